//! Data disks and snapshots with memory, on real hosts.

use testkit::cloud::{CHANGE, until};

use super::booted::{Lab, with_image};
use crate::accept::Seen;

/// Script that prints, for each data disk, its name, its size in MiB, and the words at the start of its first three MiB.
const SHOW: &str = "echo $(for d in /sys/block/vd[c-j]; do echo $(cat $d/serial) $(($(cat $d/size) / 2048)); \
    for n in 0 1 2; do dd if=/dev/${d##*/} count=1 skip=$((n * 2048)) iflag=direct 2>/dev/null | tr -d '\\0'; done; done).";

fn write(lab: &Lab, disk: &str, mib: u32, word: &str) {
    lab.types(&format!("echo {word} | dd of=/dev/{disk} seek={} conv=sync,fsync; echo $?=done", mib * 2048), "0=done");
}

fn boots_with(lab: &Lab, boots: u32, disks: &str) {
    lab.run("vm start web --wait");
    lab.says(&format!("boots={boots}"), 0);
    lab.types(SHOW, disks);
}

/// Tests data disks with every operation that a root disk supports.
pub fn data_disks() -> Seen {
    with_image(r#"cp "$small" image"#, |lab| {
        lab.ask(
            "vm create web --image it --flavor it --network it --data-disk db=64M --data-disk log=8M --wait-for guest",
        );
        write(lab, "vdc", 0, "one");
        write(lab, "vdd", 0, "old");
        lab.run("backup create web --wait");
        write(lab, "vdc", 1, "two");
        lab.run("backup create web --wait");
        let increment = &lab.ask("backup list")[1];
        assert_eq!(increment["chain_length"], 2);
        write(lab, "vdc", 2, "three");
        lab.run("vm migrate web --wait");
        lab.types(SHOW, "db 64 one two three log 8 old.");
        lab.run("vm stop web --wait; vm grow-disk web db 128M; vm remove-disk web log; vm add-disk web log 8M");
        lab.run("snapshot create web off --wait; vm migrate web --wait");
        boots_with(lab, 2, "db 128 one two three log 8.");
        lab.run(&format!(
            "vm stop web --wait; vm recover web --from-image {} --discard-changes --wait",
            increment["id"].as_str().unwrap()
        ));
        boots_with(lab, 2, "db 128 one two log 8 old.");
        lab.run(
            "image create web template --wait; vm stop web --wait; snapshot revert web off --discard-changes --wait",
        );
        boots_with(lab, 2, "db 128 one two three log 8.");
        assert!(lab.ask("image show template")["data_disks"][0].is_null());
        assert_eq!(lab.ask("backup rehearse off --wait")["rehearsed"]["verdict"], "ok");
        lab.sh(
            "\"$0\" image export off out; qemu-img check out; python3 -m zipfile -e out .; qemu-img check db.qcow2",
            "",
        );
        "all of it".into()
    })
}

/// Reverts to a snapshot with memory. The snapshot has a shell that keeps a counter in memory and on two disks at once.
pub fn memory() -> Seen {
    const COUNT: &str = "(n=0; until [ -e /run/end ]; do for d in /dev/vdc /data/n; do \
        [ $n = 0 -o \"$(dd if=$d count=1 iflag=direct | head -n 1)\" = $n ] || echo torn >/run/torn; \
        echo $((n + 1)) | dd of=$d conv=sync,fsync,notrunc; done; n=$((n + 1)); done; \
        echo $word $(cat /run/torn /data/boots) $((n > 5)).) 2>/dev/null & echo $?=counts";
    with_image(r#"cp "$small" image"#, |lab| {
        lab.ask("vm create web --image it --flavor it --network it --data-disk db=64M --wait-for boot");
        lab.types(&format!("sync; word=kept; {COUNT}"), "0=counts");
        lab.run("snapshot create web counting --memory --wait");
        lab.types("touch /run/end", "kept 1 1.");
        lab.run("vm migrate web --wait; vm stop web --wait; snapshot revert web counting --discard-changes --wait");
        lab.run("vm start web --wait");
        let process = || Ok(Some(lab.ask("vm show web")["guest"]["process"].take()).filter(|it| !it.is_null()));
        let process = until("its host answers", CHANGE, process).unwrap();
        assert_eq!(process["cold_reason"], "");
        lab.types("sleep 2; touch /run/end", "kept 1 1.");
        lab.run("backup create web --wait; vm migrate web --wait");
        lab.types("ping -c 1 -W 30 10.0.0.1; echo $word $?", "kept 0");
        lab.run("vm stop web --wait; vm grow-disk web db 128M; snapshot revert web counting --discard-changes --wait");
        boots_with(lab, 2, "db 128");
        format!("all of it; it went on after {} ms", process["warm_millis"])
    })
}
