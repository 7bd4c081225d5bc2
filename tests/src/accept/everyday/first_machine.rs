//! From `trefoil up` to a machine that has booted, with nothing but an image's name and a machine's name.

use std::time::Instant;

use testkit::{
    cloud::{Cloud, obstacle, until},
    guest::{BOOT, build_image},
};

use super::samples::Mirror;
use crate::accept::{Seen, guests::booted::Lab};

/// The small guest stands for Debian on the mirror, because tests do not reach the vendors.
pub fn on_real_hosts() -> Seen {
    if let Some(why) = obstacle() {
        return Seen::Skipped(why);
    }
    let folder = tempfile::tempdir().expect("a folder");
    let mirror = Mirror::of(folder.path(), &build_image(&[]).unwrap());
    let lab = Lab(Cloud::new(&std::env::temp_dir().join(format!("tfe-{}", std::process::id()))).unwrap());
    lab.0.up().unwrap();
    let began = Instant::now();
    let commands = ["trefoil image import debian-13", "trefoil vm create web"];
    let surroundings = r#"unset TREFOIL_TENANT; export TREFOIL_MIRROR=$1 no_proxy='*' PATH=${0%/*}:$PATH"#;
    lab.sh(&format!("{surroundings}; {} >said 2>&1 || {{ cat said >&2; exit 1; }}", commands.join("; ")), &mirror.url);
    let said = std::fs::read_to_string(lab.0.dir().join("said")).unwrap();
    assert!(["log in", "open"].iter().all(|it| said.contains(it)), "it does not say how to get in: {said}");
    let booted =
        || Ok(lab.0.run(&["vm", "console", "web", "--log"])?.contains("TREFOIL-READY host=web ip=10.").then_some(()));
    until("web has booted", BOOT, booted).unwrap();
    let seconds = began.elapsed().as_secs();
    Seen::Reached(format!("{}: {}; it had booted after {seconds} s", commands.len(), commands.join(", ")))
}
