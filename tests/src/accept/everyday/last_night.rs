//! One file out of an incremental backup of a guest that was running, and the other ways back to that backup.

use std::{process::Command, time::Instant};

use super::{questions::Reader, samples::sh};
use crate::accept::{
    Seen,
    guests::booted::{Lab, with_image},
};

pub fn one_file() -> Seen {
    with_image(r#"cp "$small" image"#, |lab| {
        let web = lab.console("web");
        lab.ask("vm create web --image it --flavor it --wait-for guest");
        web.finds("seq 200000 >/data/numbers && echo draft >/data/report.txt");
        lab.run("backup create web --wait");
        // Part of `numbers` is then in each backup. Nothing is synced: the backup has to see to that.
        web.finds("seq 200001 300000 >>/data/numbers && echo final >/data/report.txt");
        lab.run("backup create web --wait");
        web.finds("rm /data/numbers /data/report.txt && sync");
        let [full, increment] = [0, 1].map(|number| lab.ask("backup list")[number].clone());
        assert_eq!(increment["chain_length"], 2);
        let [full, increment] = [&full, &increment].map(|it| it["name"].as_str().expect("a name"));

        let began = Instant::now();
        lab.sh(r#""$0" backup files "$1" /data/numbers --to numbers; seq 300000 | cmp - numbers"#, increment);
        let took = began.elapsed();
        let report = |backup| lab.0.run(&["backup", "files", backup, "/data/report.txt", "--to", "-"]).unwrap();
        assert_eq!([full, increment, "web"].map(report), ["draft\n", "final\n", "final\n"]);
        follows_the_page(lab);

        lab.sh(r#""$0" backup export "$1" alone.qcow2"#, increment);
        // The small guest's root file system begins at 21 MiB.
        let read = "qemu-img convert -O raw alone.qcow2 raw; debugfs -R 'cat /data/report.txt' 'raw?offset=22020096'";
        assert_eq!(sh(lab.0.dir(), read), "final\n");

        lab.run(&format!("vm stop web --wait; backup restore {increment} --in-place --discard-changes --wait"));
        lab.run("vm start web --wait");
        web.says("boots=2", 0);
        web.types("echo $(cat /data/report.txt; wc -l </data/numbers).", "final 300000.");
        // Debian's busybox alone would crash on this option.
        web.types("echo $(wget -T 4 -q -O - 127.0.0.1).", "ok.");
        format!("all of it; a file of 2 MB came in {took:.1?}")
    })
}

fn follows_the_page(lab: &Lab) {
    let folder = tempfile::tempdir().expect("a folder");
    let mut trefoil = Command::new(lab.0.binary());
    trefoil.env("TREFOIL_CONFIG", lab.0.config());
    Reader { folder: folder.path(), trefoil }.follows("backup-files.md");
}
