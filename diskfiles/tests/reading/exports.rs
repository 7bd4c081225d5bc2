//! Chains of increments: their files, and their export, which QEMU and `unzip` judge.

use std::fs;

use diskfiles::protocol::Asked;

use super::{Backup, Bench};

fn export(bench: &Bench, backup: &Backup, disk: &str, to: &str) {
    fs::write(bench.path(to), backup.download(Asked::Export { disk: disk.into() }, 0).unwrap()).unwrap();
}

#[test]
fn each_backup_of_a_chain_has_the_file_of_its_time() {
    let bench = Bench::new();
    bench.sh("mkdir tree; echo monday >tree/report; mkfs.ext4 -q -d tree disk 16M; qemu-img convert -O qcow2 disk full
              echo tuesday >new; printf 'rm report\nwrite new report\n' | debugfs -w disk
              qemu-img create -q -f qcow2 -F raw -b disk increment; qemu-img rebase -F qcow2 -b full increment");
    assert_eq!(bench.chain(&["full"], &[]).file("/report"), b"monday\n");
    assert_eq!(bench.chain(&["increment", "full"], &[]).file("/report"), b"tuesday\n");
}

#[test]
fn an_exported_increment_is_one_sound_file_with_all_its_disks() {
    let bench = Bench::new();
    // The disk ends inside a cluster, the files differ in their clusters, and the last increment zeroes what the first has.
    bench.sh("layer() { qemu-img create -q -f qcow2 $2 $1 2147484160; for write in \"${@:3}\"; do qemu-io -c \"write -q $write\" $1; done; }
              for d in r d; do
                layer ${d}0 '' '-P 1 0 3M' '-P 2 1G 100k' '-c -P 3 600M 64k'
                layer ${d}1 \"-F qcow2 -b ${d}0 -o cluster_size=4k\" '-P 4 1000k 8k' '-P 5 2G 512' '-z 2052k 4k'
              done
              layer r2 '-F qcow2 -b r1' '-z 0 128k' '-P 6 511M 2M'; layer d2 '-F qcow2 -b d1' '-P 7 1G 4k'; seq 999 >variables");
    for number in ["0", "1", "2"] {
        bench.append(&format!("r{number}"), &[("db.qcow2", &format!("d{number}")), ("variables.fd", "variables")]);
    }
    let backup = bench.chain(&["r2", "r1", "r0"], &["db"]);
    for (disk, to) in [("", "all"), ("root", "root"), ("db", "db")] {
        export(&bench, &backup, disk, to);
    }
    bench.sh("for file in all root db; do qemu-img check $file; qemu-img info $file >info; ! grep backing info || exit 1; done
              qemu-img compare all r2; qemu-img compare root r2; qemu-img compare db d2; [ $(stat -c %s root) -lt 7000000 ]
              python3 -m zipfile -e all parts; cmp parts/db.qcow2 db; cmp parts/variables.fd variables
              if command -v unzip; then unzip -tq all; fi
              qemu-io -c 'write 700M 1M' root; qemu-img check root");
    export(&bench, &bench.chain(&["all"], &["db"]), "", "again");
    assert!(bench.bytes("again") == bench.bytes("all"), "it is read like any full backup");
    let refused = backup.download(Asked::Export { disk: "logs".into() }, 0).map(drop).unwrap_err();
    assert_eq!(refused.to_string(), "there is no disk 'logs', only root, db");
}

#[test]
fn subclusters_on_zstd_read_as_qemu_reads_them() {
    let bench = Bench::new();
    bench.sh("seq 500000 >raw; truncate -s 600M raw; echo end >>raw; qemu-img convert -c -O qcow2 -o compression_type=zstd raw full
              qemu-img create -q -f qcow2 -F qcow2 -b full -o extended_l2=on top
              for write in '-P 1 2k 2k' '-P 2 62k 6k' '-z 100k 4k' '-z 256k 64k' '-P 3 260k 512' '-c -P 4 1M 64k' '-P 5 262140k 1M'; do
                qemu-io -c \"write -q $write\" top
              done");
    export(&bench, &bench.chain(&["top", "full"], &[]), "", "flat");
    bench.sh("qemu-img check flat; qemu-img compare flat top");
}

#[test]
fn a_disk_without_data_is_exported_and_a_cut_one_is_refused() {
    let bench = Bench::new();
    bench.sh("qemu-img create -q -f qcow2 blank 8T; qemu-img create -q -f qcow2 cut 1G; qemu-io -c 'write 0 1M' cut; truncate -s 512k cut");
    export(&bench, &bench.chain(&["blank"], &[]), "", "flat");
    bench.sh("qemu-img check flat; qemu-img compare flat blank");
    let refused = bench.chain(&["cut"], &[]).download(Asked::Export { disk: String::new() }, 0).map(drop).unwrap_err();
    assert_eq!(refused.to_string(), "a table of its disk is damaged");
}
