//! Mistakes that people make with ISOs, hardware and backups: each gets one sentence with its cause, and changes nothing.

use serde_json::{Value, json};
use testkit::test_cloud::TestCloud;

use super::samples::{ext4, iso};
use crate::accept::{
    Seen,
    hosts::generations::{offers, start_cloud},
};

pub async fn is_refused() -> Seen {
    let mut cloud = start_cloud(1).await;
    offers(&mut cloud, 0, &json!({ "tpm": false })).await;
    let (dull, files) = (iso(cloud.folder(), "dull.iso", false), ext4(cloud.folder(), "files.raw"));
    cloud.typed(&format!("image import {dull} --name drivers --data"));
    // A simulated guest writes no files, so an image stands for its backup.
    cloud.typed(&format!("image import {files} --name files --format raw"));
    cloud.typed("vm create web --image disk --flavor tiny --wait");
    cloud.typed("vm stop web --wait");
    cloud.typed("backup schedule web --at 01:00 --zone Asia/Tokyo");
    let target = cloud.folder().join("fetched");

    let mistakes = [
        (format!("image import {dull} --name dull"), "boot"),
        ("vm create new --cdrom drivers --disk 1G".into(), "boot"),
        ("vm create new --image drivers".into(), "ISO"),
        ("vm cdrom insert web disk".into(), "ISO"),
        ("vm create new --image disk --flavor normal --hardware windows --firmware uefi".into(), "TPM"),
        ("vm hardware web --hardware windows --firmware uefi".into(), "TPM"),
        ("backup schedule web --at 02:30 --zone Europe/Berlim".into(), "Europe/Berlim"),
        ("backup schedule --all --at 02:30 --zone ../../etc/hosts".into(), "zone"),
        ("backup schedule --all --at 25:00 --zone UTC".into(), "25:00"),
        ("backup files files /etc/nothing".into(), "nothing"),
        (format!("backup files files /etc/nothing --to {}", target.display()), "nothing"),
    ];
    let before = everything(&cloud);
    for (line, cause) in &mistakes {
        let output = cloud.trefoil(&line.split(' ').collect::<Vec<_>>());
        let said = String::from_utf8_lossy(&output.stderr);
        let is_one_sentence =
            said.starts_with("error: ") && said.trim().lines().count() == 1 && output.stdout.is_empty();
        assert!(!output.status.success() && is_one_sentence && said.contains(cause), "{line}: {output:?}");
        assert_eq!(everything(&cloud), before, "{line}");
    }
    assert!(!target.exists(), "a file was made for a path that is not in the backup");
    cloud.stop().await;
    Seen::Reached(format!("so it was, for {} mistakes", mistakes.len()))
}

/// Returns what the mistakes could change.
fn everything(cloud: &TestCloud) -> Value {
    let pick = |list: &str, rows: &str, fields: &[&str]| -> Vec<Value> {
        let list = cloud.typed(list);
        let row = |row: &Value| fields.iter().map(|field| row.pointer(field).expect(field).clone()).collect();
        list[rows].as_array().expect("a list").iter().map(row).collect()
    };
    json!([
        pick("vm list", "vms", &["/name", "/status", "/hardware", "/cdroms", "/backups/schedule"]),
        pick("image list", "images", &["/name"]),
        pick("network list", "networks", &["/name"]),
        cloud.typed("backup schedule"),
    ])
}
