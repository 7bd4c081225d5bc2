//! Each file system in its usual and its rarer forms, clean and as a running guest leaves it.

use diskfiles::protocol::{Asked, Kind};

use super::{Backup, Bench};

/// Makes the folder `tree`. `holes` has more extents than fit in an inode.
const TREE: &str = r"
    mkdir -p tree/etc tree/many tree/deep/er
    echo 127.0.0.1 >tree/etc/hosts; chmod 640 tree/etc/hosts; touch -d @1700000000 tree/etc/hosts
    : >tree/empty; seq 30 >tree/small; head -c 5000000 /dev/urandom >tree/large; echo latin >tree/$'gr\xfcn'
    for at in $(seq 0 40); do echo $at | dd of=tree/holes bs=1 seek=$((at * 70000)) conv=notrunc status=none; done
    (cd tree/many; touch $(seq -f a-rather-long-name-%04g 600))
    ln -s ../../etc tree/deep/er/up; ln -s /etc/hosts tree/absolute; ln -s ring tree/ring
    ln -s /$(printf 'deep/../%.0s' $(seq 20))small tree/long; mkfifo tree/pipe
";

#[track_caller]
fn has_the_tree(bench: &Bench, backup: &Backup) {
    for name in ["etc/hosts", "empty", "small", "large", "holes"] {
        assert!(backup.file(name) == bench.bytes(&format!("tree/{name}")), "{name} differs");
    }
    for path in ["/absolute", "/deep/er/up/hosts", "/../../etc/./hosts"] {
        assert_eq!(backup.file(path), b"127.0.0.1\n", "{path}");
    }
    assert_eq!(backup.file("/long"), bench.bytes("tree/small"));
    assert_eq!(backup.file(r"/gr\xfcn"), b"latin\n");
    assert_eq!(backup.names("/many").len(), 600);
    let etc = backup.page("/deep/er/up", "", 10);
    let hosts = &etc.entries[0];
    assert_eq!((etc.path.as_str(), hosts.kind, hosts.size_bytes, hosts.mode), ("/etc", Kind::File, 10, 0o640));
    assert_eq!(backup.page("/deep/er", "", 10).entries[0].target, "../../etc");
}

#[test]
fn ext4_is_read_in_all_its_forms() {
    let bench = Bench::new();
    bench.sh(TREE);
    for options in [
        "-t ext4 -b 4096",
        "-t ext2 -b 1024 -I 128",
        "-t ext3 -b 2048",
        "-t ext4 -b 1024 -g 1024 -N 1024 -O meta_bg,^resize_inode",
        "-t ext4 -b 4096 -O inline_data,^64bit,^metadata_csum",
        "-t ext4 -b 1024 -O bigalloc",
    ] {
        // `e2fsck -D` gives the large folder an index.
        bench.sh(&format!("rm -f disk; mke2fs -q {options} -d tree disk 64M; e2fsck -fyD disk || [ $? = 1 ]"));
        println!("{options}");
        has_the_tree(&bench, &bench.raw("disk"));
        assert_eq!(bench.raw("disk").page("/etc/hosts", "", 1).entries[0].modified_at_millis, 1_700_000_000_000);
    }
}

#[test]
fn wrong_paths_are_answered_with_the_cause() {
    let bench = Bench::new();
    let backup = bench.sh(TREE).sh("mkfs.ext4 -q -d tree disk 32M").raw("disk");
    assert_eq!(backup.refusal("/etc/host"), "/etc has no 'host', only hosts");
    assert_eq!(backup.refusal("/many/x/y"), "/many has no 'x'");
    assert_eq!(backup.refusal("/small/x"), "/small is no folder");
    assert_eq!(backup.refusal("/etc"), "/etc is a folder; name a file in it");
    assert_eq!(backup.refusal("/pipe"), "/pipe is a device, socket or pipe");
    assert_eq!(backup.refusal("/ring"), "/ring leads through more than 40 links");
    assert_eq!(backup.refusal("sdb|/small"), "there is no file system 'sdb', only root");
    let (first, second) = (backup.page("/many", "", 400), backup.page("/many", "a-rather-long-name-0400", 400));
    assert_eq!((first.next.as_str(), second.entries.len(), second.next.as_str()), ("a-rather-long-name-0400", 200, ""));
    let rest = backup.download(Asked::File { place: Backup::place("/large"), offset: 4_999_000 }, 4_999_000);
    assert_eq!(rest.unwrap(), bench.bytes("tree/large")[4_999_000..]);
}

#[test]
fn room_that_was_never_written_reads_as_zeros_and_not_as_a_deleted_file() {
    let bench = Bench::new();
    bench.sh("head -c 8M /dev/urandom >disk; mkfs.ext4 -qF -b 4096 -E nodiscard disk; echo start >start
              printf 'write start file\nfallocate file 1 99\nsif file size 409600\n' | debugfs -w disk
              debugfs -R 'ex file' disk | grep Uninit; truncate -s 409600 start");
    assert!(bench.raw("disk").file("/file") == bench.bytes("start"));
}

#[test]
fn xfs_is_read() {
    let bench = Bench::new();
    bench.sh("echo 127.0.0.1 >hosts; head -c 5000000 /dev/urandom >large; truncate -s 320M disk
              { printf '/\n0 0\nd--755 0 0\nlarge ---644 0 0 large\nlink l--777 0 0 etc/hosts\nmany d--755 0 0\n'
                seq -f 'name-%04g ---644 0 0 hosts' 600; printf '$\netc d--755 0 0\nhosts ---640 0 0 hosts\n$\n$\n'; } >proto");
    for options in ["", "-m bigtime=0,crc=1 -i size=1024"] {
        let began = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() * 1000;
        let backup = bench.sh(&format!("mkfs.xfs -qf -L data {options} -p proto disk")).raw("disk");
        assert_eq!(backup.names("data|/"), ["etc", "large", "link", "many"]);
        assert_eq!((backup.file("/link"), backup.names("/many").len()), (bench.bytes("hosts"), 600));
        assert!(backup.file("/large") == bench.bytes("large"));
        let hosts = &backup.page("/etc", "", 1).entries[0];
        assert_eq!((hosts.size_bytes, hosts.mode), (10, 0o640));
        assert!(hosts.modified_at_millis.abs_diff(began) < 3_600_000, "{hosts:?}");
    }
}

#[test]
fn ntfs_is_read() {
    let bench = Bench::new();
    bench.sh("truncate -s 32M disk; mkntfs -qFQ -L Daten disk; echo hello >small; head -c 3000000 /dev/urandom >large
              ntfscp -q disk small 'Größe und mehr.txt'; ntfscp -q disk large large.bin");
    let backup = bench.raw("disk");
    assert_eq!(backup.filesystems(), ["root ntfs C:"]);
    assert_eq!(backup.names("Daten|"), ["Größe und mehr.txt", "large.bin"]);
    assert_eq!(backup.file(r"c:\GRößE UND MEHR.TXT"), b"hello\n");
    assert!(backup.file("/large.bin") == bench.bytes("large"));
    assert_eq!(backup.refusal(r"D:\large.bin"), "it is not known which file system is D:; name one of root");
    // Room that was never written lies on random bytes.
    bench.sh("head -c 32M /dev/urandom >disk; mkntfs -qFQ disk; head -c 5000 large >start; ntfscp -q disk start file
              ntfsfallocate -l 400000 disk file; truncate -s 400000 start");
    assert!(bench.raw("disk").file("/file") == bench.bytes("start"));
}

#[test]
fn ntfs_has_folders_junctions_and_compressed_and_scattered_files() {
    let Some(bench) = Bench::for_root("ntfs_has_folders_junctions_and_compressed_and_scattered_files", &["fuse"])
    else {
        return;
    };
    // A junction to C:\Users, as [MS-FSCC] 2.1.2.5 describes it.
    let target: String = r"\??\C:\Users".bytes().map(|letter| format!("{letter:02x}00")).collect();
    bench.mounting(&format!(
        "truncate -s 64M disk; mkntfs -qFQ disk; ntfs-3g -o compression disk mnt; trap 'umount mnt' EXIT
         set_attribute() {{ python3 -c 'import os, sys; os.setxattr(*sys.argv[1:3], bytes.fromhex(sys.argv[3]))' \"$@\"; }}
         mkdir -p mnt/Windows/System32 mnt/Users/Ann mnt/packed mnt/many mnt/Old; echo notes >mnt/Users/Ann/Notes.txt
         touch -d @1700000000 mnt/Users/Ann/Notes.txt; (cd mnt/many; touch $(seq -f a-rather-long-name-%04g 300))
         set_attribute mnt/Old system.ntfs_reparse_data 030000a024000000000018001a000000{target}00000000
         set_attribute mnt/packed system.ntfs_attrib 10080000
         {{ seq 100000; head -c 200000 /dev/urandom; head -c 200000 /dev/zero; head -c 4095 /dev/urandom; }} >mixed
         cp mixed mnt/packed/; [ $(stat -c %b mnt/packed/mixed) -lt 1800 ]
         python3 -c 'import sys
for name in sys.argv[1:]:
    with open(name, \"wb\") as file:
        for at in range(700): file.seek(at * 8192); file.write(b\"%d\" % at); file.flush()' scattered mnt/scattered"
    ));
    let backup =
        bench.sh("flock disk true; ntfsinfo -f -F scattered disk >info; grep -q ATTRIBUTE_LIST info").raw("disk");
    assert_eq!(backup.file(r"C:\old\ann\notes.txt"), b"notes\n");
    let ann = backup.page(r"\OLD\ANN", "", 1);
    assert_eq!((ann.path.as_str(), ann.entries[0].modified_at_millis), ("/Users/Ann", 1_700_000_000_000));
    assert_eq!(backup.names("/many").len(), 300);
    assert!(backup.file("/packed/mixed") == bench.bytes("mixed"));
    assert!(backup.file("/scattered") == bench.bytes("scattered"));
}

/// The table grows into the gaps of a full disk. With the smaller clusters, a record may lie across two of them.
#[test]
fn ntfs_is_read_with_a_scattered_master_file_table() {
    let Some(bench) = Bench::for_root("ntfs_is_read_with_a_scattered_master_file_table", &["fuse"]) else { return };
    for (cluster, file) in [(1024, 2048), (512, 1536)] {
        bench.mounting(&format!(
            "rm -f disk; truncate -s 8M disk; mkntfs -qFQ -c {cluster} disk; ntfs-3g disk mnt; trap 'umount mnt' EXIT
             mkdir mnt/a mnt/b; RANDOM=1; n=0; while printf %{file}s >mnt/a/$n; do n=$((n + 1)); done
             for it in mnt/a/*; do if ((RANDOM % 2)); then : >$it; fi; done
             n=0; while echo -n $n >mnt/b/$n; do n=$((n + 1)); done; rm -f mnt/b/$n"
        ));
        let backup = bench.sh("ntfsinfo -f -i 0 disk >info; grep -q ATTRIBUTE_LIST info").raw("disk");
        let entries = backup.page("/b", "", 10_000).entries;
        assert!(entries.len() > 300 && entries.iter().all(|it| it.size_bytes == it.name.len() as u64));
        for entry in entries.iter().step_by(100) {
            assert_eq!(backup.file(&format!("/b/{}", entry.name)), entry.name.as_bytes());
        }
    }
}

#[test]
fn ntfs_gives_no_other_bytes_in_place_of_a_file() {
    let Some(bench) = Bench::for_root("ntfs_gives_no_other_bytes_in_place_of_a_file", &["fuse"]) else { return };
    bench.mounting(
        r#"truncate -s 8M disk; mkntfs -qFQ disk; ntfs-3g disk mnt; trap 'umount mnt' EXIT; (cd mnt
           echo 1 >Name; echo 2 >NAME; echo 'of another file' >reused; touch stub
           python3 -c 'import os; os.setxattr("stub", "system.ntfs_reparse_data", bytes.fromhex("1300008000000000"))')"#,
    );
    // The record gets the next sequence number, and its folder keeps the old one.
    let mut disk = bench.bytes("disk");
    let record = disk.windows(15).position(|bytes| bytes == b"of another file").unwrap() / 1024 * 1024;
    disk[record + 16] += 1;
    std::fs::write(bench.path("copy"), disk).unwrap();
    let backup = bench.raw("copy");
    assert_eq!(backup.file("/Name"), b"1\n");
    assert_eq!(backup.refusal("/name"), "/ has several names like 'name': NAME, Name");
    assert!(backup.refusal("/stub").contains("deduplication"));
    assert!(backup.refusal("/reused").contains("being made or deleted"));
}

/// The disk is copied while it is mounted, as a backup of a guest without an agent is.
#[test]
fn files_that_are_only_in_the_journal_are_found() {
    let Some(bench) = Bench::for_root("files_that_are_only_in_the_journal_are_found", &["ext4", "xfs"]) else { return };
    bench.sh(TREE);
    for make in ["mkfs.ext4 -q", "mkfs.ext4 -q -O ^64bit,^metadata_csum", "mkfs.ext3 -q", "mkfs.xfs -q"] {
        bench.mounting(&format!(
            "rm -f disk; truncate -s 320M disk; {make} disk; mount -o loop disk mnt
             cp -a tree/many mnt/gone; sync mnt/gone; rm -r mnt/gone; sync mnt
             cp -a tree/. mnt; find mnt -type f ! -empty -exec sync {{}} +; sync mnt
             cp --sparse=always disk copy; umount mnt"
        ));
        println!("{make}");
        bench.sh(
            "! debugfs -R 'stat /small' copy 2>&1 | grep Inode: && ! xfs_db -r -c 'ls /etc' copy 2>&1 | grep hosts",
        );
        has_the_tree(&bench, &bench.raw("copy"));
        assert!(!bench.raw("copy").names("/").contains(&"gone".into()));
    }
}
