//! A VM's backups with two volumes follow what it writes, and are right after each thing that may break a chain.

use std::{process::Command, time::Instant};

use anyhow::{Result, ensure};
use serde_json::Value;
use testkit::{
    cloud::{Cloud, finish},
    guest::{Guest, build_image},
    storage_cloud::{POOL, StorageCloud, image_of},
};

use super::{Measured, Site, kills, sizes::compare};
use crate::accept::{Seen, figure, story};

/// Sets `$db` and `$logs` to the volumes' devices.
const DISKS: &str =
    "for d in /sys/block/vd*; do case $(cat $d/serial) in db) db=/dev/${d##*/};; logs) logs=/dev/${d##*/};; esac; done";
/// Each step writes this much to each volume.
const CHANGED_MIB: u64 = 4;

/// What happens before a backup, and whether that is an increment with `logs` in Ceph, and in `local`.
const STEPS: [(&str, [bool; 2]); 9] = [
    ("", [false, false]),
    ("", [true, true]),
    ("volume backup db --wait; volume backup logs --wait; volume snapshot create logs early --wait", [true, true]),
    ("volume detach logs --wait; volume attach logs both --wait", [true, true]),
    ("vm migrate both --wait", [true, false]),
    ("volume grow logs 24M --wait", [false, false]),
    ("volume detach logs --wait; volume revert logs early --wait; volume attach logs both --wait", [false, false]),
    ("vm stop both --wait; vm start both --wait", [true, true]),
    ("volume backup logs --wait; volume backup logs --wait", [true, true]),
];

pub(super) fn two_volumes(site: &mut Site) -> Measured {
    let (storage, mut most) = (&site.storage, 0.0f64);
    for (turn, pool) in [POOL, "local"].into_iter().enumerate() {
        let db = storage.ask(&format!("volume create db 16M --storage-pool {POOL} --wait"))?;
        storage.run(&format!("volume create logs 16M --storage-pool {pool} --wait"))?;
        storage.run(&format!(
            "vm create both --image guest --flavor it --network blue --storage-pool {POOL} --volume db,logs --wait"
        ))?;
        for (number, (lines, is_increment)) in STEPS.into_iter().enumerate() {
            if !lines.is_empty() {
                storage.run(lines)?;
            }
            let guest = storage.has_moved("both")?;
            guest.booted(&storage.cloud)?;
            let write = format!("dd if=/dev/urandom of=$d bs=1M count={CHANGED_MIB} seek={number} conv=fsync,notrunc");
            guest.runs(&storage.cloud, &format!("{DISKS}; for d in $db $logs; do {write} || exit 1; done"))?;
            let backup = storage.ask("backup create both --wait")?["copy"].take();
            ensure!((backup["parent"] != "") == is_increment[turn], "{pool}, after '{lines}': {backup}");
            ["db", "logs"].into_iter().try_for_each(|name| is_as_in_the_guest(storage, &guest, &backup, name))?;
            // Without a boot before it, the root disk has no changes.
            if (1..=3).contains(&number) {
                most = most.max(backup["size_bytes"].as_f64().unwrap_or(f64::MAX) / ((2 * CHANGED_MIB) << 20) as f64);
            }
        }
        let snapshots = storage.ceph.rbd(&["snap", "ls", &image_of(&db)?])?;
        ensure!(snapshots.matches("-of-").count() == 2 && snapshots.lines().count() == 3, "db has {snapshots}");
        storage.run("vm delete both --wait; volume snapshot delete early --wait")?;
        storage.run("volume delete db --wait; volume delete logs --wait")?;
    }
    Ok((most <= 1.5, format!("{} backups were right; an increment is {most:.2} times the change", 2 * STEPS.len())))
}

fn is_as_in_the_guest(storage: &StorageCloud, guest: &Guest, backup: &Value, name: &str) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let id = backup["id"].as_str().unwrap_or_default();
    storage.run(&format!("backup export {id} {}/disk.qcow2 --disk {name}", folder.path().display()))?;
    let script = "qemu-img convert disk.qcow2 raw; md5sum <raw";
    let exported = finish(script, &Command::new("sh").args(["-ec", script]).current_dir(&folder).output()?)?;
    let seen =
        guest.runs(&storage.cloud, &format!("{DISKS}; dd if=${name} bs=1M iflag=direct 2>/dev/null | md5sum"))?;
    ensure!(seen.trim() == exported.trim(), "{name} has {seen} in the guest, and {exported} in {id}");
    Ok(())
}

pub(super) fn chains(mut cloud: Cloud) -> Measured {
    let tools = tempfile::tempdir()?;
    let gate = kills::install_gate(tools.path())?;
    cloud.tools = Some(tools.path().into());
    let storage = StorageCloud::open(&cloud)?;
    storage.import(&build_image(&[])?, "guest")?;
    let mut script = story::script("volumes/chains.py")?;
    script.env("TREFOIL_DIR", cloud.dir()).env("TREFOIL_CONFIG", cloud.config()).env("GATE", gate);
    let seen =
        story::run(script.env("TREFOIL_TENANT", "acme").env("TREFOIL_OFFLINE", "true"), |step| eprintln!("{step}"))?;
    Ok((matches!(seen, Seen::Reached(_)), format!("{seen:?}")))
}

/// Times full backups and increments of `web`, each kind by itself.
pub(super) fn empty_volume(site: &mut Site) -> Result<Seen> {
    let (storage, mut is_reached, mut seen) = (&site.storage, true, Vec::new());
    storage.run(&format!("volume create small 1G --storage-pool {POOL} --wait"))?;
    storage.run(&format!("volume create large 1T --storage-pool {POOL} --wait"))?;
    for (kind, option) in [("full", " --full"), ("increment", "")] {
        let (holds, figures) = compare(2.0, |turn| {
            let name = ["small", "large"][turn];
            storage.run(&format!("volume attach {name} web --wait; backup create web --full --wait"))?;
            let began = Instant::now();
            storage.run(&format!("backup create web --wait{option}"))?;
            let took = began.elapsed();
            storage.run(&format!("volume detach {name} --wait")).map(|()| took)
        })?;
        is_reached &= holds;
        seen.push(format!("{kind}: {figures}"));
    }
    storage.run("volume delete small --wait; volume delete large --wait")?;
    Ok(figure(is_reached, seen.join("; ")))
}
