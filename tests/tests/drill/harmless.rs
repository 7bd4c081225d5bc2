//! A drill leaves the cloud as it found it, however it ends, and ignores no option.

use super::*;

/// Lists what all tenants have.
pub(super) fn inventory(up: &Up) -> Vec<String> {
    let ids = |words: &[&str], rows: &str, key: &str| {
        let mut list = up.command(&[words, &["--output", "json"]].concat());
        let all: Value = serde_json::from_slice(&list.env_remove("TREFOIL_TENANT").output().unwrap().stdout).unwrap();
        all[rows].as_array().unwrap().iter().map(|it| format!("{rows} {}", it[key])).collect::<Vec<_>>()
    };
    [
        ids(&["tenant", "list"], "tenants", "id"),
        ids(&["vm", "list"], "vms", "id"),
        ids(&["image", "list"], "images", "id"),
        ids(&["network", "list"], "networks", "id"),
        ids(&["parameter", "list", "--tenant", "acme"], "parameters", "key"),
    ]
    .concat()
}

/// A simulated guest boots if its disk is a qcow2 file.
fn bootable_disk(up: &Up) -> String {
    let disk = up.dir.join("boots.qcow2").display().to_string();
    assert!(Command::new("qemu-img").args(["create", "-qf", "qcow2", &disk, "1M"]).status().unwrap().success());
    disk
}

#[test]
#[ignore = "make test-long PART=drills"]
fn a_live_drill_that_loses_its_terminal_at_any_step_leaves_nothing() {
    let up = Up::begin();
    furnish(&up);
    up.typed(&format!("image import {} --name boots", bootable_disk(&up)));
    up.typed("vm create db --image boots --flavor tiny --network blue --wait");
    up.typed("backup create db --wait");
    up.ok(&["parameter", "set", "drill", "quorum db"]);
    let before = inventory(&up);
    for drill in ["backup-restore", "leader-transfer"] {
        for step in 0.. {
            let (mut child, mut told) = up.begin_drill(&[drill, "--live", "--hold", "1s"]);
            let has_ended = told.nth(step).is_none();
            drop(told);
            signal(&child, Signal::SIGHUP);
            let status = child.wait().unwrap().code();
            assert!(matches!(status, Some(0 | 6)), "{drill}, step {step}: {status:?}");
            assert_eq!(inventory(&up), before, "{drill}, step {step}");
            if has_ended {
                break;
            }
        }
    }
}

#[test]
#[ignore = "make test-long PART=drills"]
fn the_next_drill_removes_what_a_killed_one_has_left_and_nothing_else() {
    let up = Up::begin();
    furnish(&up);
    let disk = bootable_disk(&up);
    // Drills of 0.2.0 used these names.
    up.typed("tenant create drill");
    up.typed("network create drill --range 10.1.0.0/24 --tenant drill");
    up.typed(&format!("image import {disk} --name drill --tenant drill"));
    up.typed("vm create drill-1 --image drill --flavor tiny --network drill --tenant drill --wait");
    let (before, page) = (inventory(&up), up.dir.join("report.html"));
    let missing = up.run(&["drill", "run", "backup-restore", "--image", "/no/such/file"]);
    assert!(!missing.status.success() && inventory(&up) == before, "{missing:?}");

    fs::write(&page, "passed").unwrap();
    let report = page.display().to_string();
    let (mut child, mut told) = up.begin_drill(&["node-power", "--image", &disk, "--hold", "10m", "--report", &report]);
    heard(&mut told, "is declared lost");
    let second = up.run(&["drill", "run", "leader-kill"]);
    assert!(String::from_utf8_lossy(&second.stderr).contains("another drill runs on this cloud"), "{second:?}");
    child.kill().unwrap();
    child.wait().unwrap();
    assert!(fs::read_to_string(&page).unwrap().contains("did not end") && inventory(&up) != before);

    passed(&up.drill(&["leader-transfer", "--hold", "1s"]));
    assert_eq!(inventory(&up), before);
}

#[test]
fn an_option_that_a_drill_cannot_honour_is_refused() {
    for (line, refusal) in [
        ("run leader-kill --live --node rack1", "does not take --node"),
        ("run agent-hang --live --node rack1 --accept-data-loss", "does not take --accept-data-loss"),
        ("run leader-kill --max-outage 10s", "does not take --max-outage"),
        ("run node-power --max-outage 0s", "longer than 0s"),
        ("run leader-kill --live --dir /elsewhere", "does not take --dir"),
        ("run leader-kill --live --tenant acme", "does not take --tenant"),
        ("run leader-kill --config /etc/other.toml", "unless --live is given"),
        ("schedule node-power --calendar daily --live --print", "say with --node"),
        ("schedule --list --times 2", "cannot be used with"),
    ] {
        let mut command = Command::new(testkit::cluster::binary().unwrap());
        command.arg("drill").args(line.split(' ')).env("TREFOIL_CONFIG", "/no/such/file");
        let output = command.env("TREFOIL_DIR", "/no/such/directory").output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(2) && said.contains(refusal), "{line}: {said}");
    }
}
