//! Disks on which a path could mean several files. The guest would see NEW, and OLD is what a move by `cp` leaves behind.

use diskfiles::protocol::{Answer, Asked};

use super::{Backup, Bench};

/// The folders `1`, `2` and `3` become partitions, with the labels `one`, `data` and `three`. A case may change `after`,
/// which runs when they are the files `1.fs` and so on.
const BEFORE: &str = r#"
    rm -rf ./*; U=1/etc/systemd/system; mkdir -p $U/local-fs.target.wants 1/{srv,data,usr/lib/systemd} 2/srv 3
    touch 1/usr/lib/systemd/systemd; echo -n OLD | tee 1/srv/f >3/f; echo -n NEW | tee 2/f >2/srv/f
    tab() { printf '%s\n' "$@" >>1/etc/fstab; }
    unit() { printf '[Mount]\nWhat = /dev/disk/by-label/%s\nWhere=/srv\n' $1 >${2:-$U}/srv.mount; }
    want() { ln -s ../$1 $U/local-fs.target.wants; }
    system() { mkdir -p $1/etc; echo "$2 / ext4 rw" >>$1/etc/fstab; }
    luks() { printf 'LUKS\xba\xbe%162sabcd\0' '' >$1.fs; }
    last() { tune2fs -M $2 $1.fs; }
    after() { :; }
"#;
const AFTER: &str = r"
    for it in 1:one 2:data 3:three; do mke2fs -q -L ${it#*:} -d ${it%:*} ${it%:*}.fs 1M; done; after
    truncate -s 5M disk; printf '1M,1M\n2M,1M\n3M,1M\n' | sfdisk -q --no-reread --no-tell-kernel --wipe never disk
    for it in 1 2 3; do dd if=$it.fs of=disk bs=1M seek=$it conv=notrunc status=none; done
";

/// Takes scripts, each with what fetching `path` gives: the file and its file system, or a part of the refusal.
#[track_caller]
fn check(path: &str, cases: &[(&str, &str)]) {
    let bench = Bench::new();
    let wrong = |(script, expected): &(&str, &str)| {
        let backup = bench.sh(&format!("{BEFORE}{script}{AFTER}")).raw("disk");
        let told = match backup.ask(Asked::File { place: Backup::place(path), offset: 0 }) {
            Ok((Answer::File(file), bytes)) => format!("{} from {}", bytes.escape_ascii(), file.filesystem),
            other => other.unwrap_err().to_string(),
        };
        (!told.contains(expected)).then(|| format!("{script}\n  gives: {told}\n  and not: {expected}\n"))
    };
    let wrong: String = cases.iter().filter_map(wrong).collect();
    assert!(wrong.is_empty(), "{wrong}");
}

const NEW: &str = "NEW from root:2";
const NOT_MOUNTED: &str = "OLD from root:1";

#[test]
fn each_line_of_fstab_is_followed_or_blocks_its_path() {
    let cases = [
        ("tab '#LABEL=data /srv ext4' 'LABEL=x none swap sw' 'host:/a /data nfs'", NOT_MOUNTED),
        ("tab 'LABEL=data /srv ext4 noauto,x-systemd.automount'", NEW),
        ("tab 'LABEL=data /srv'", NEW),
        (r"tab 'LABEL=data //data/../\163rv/. auto'", NEW),
        (r"tab '/dev/disk/by-label/a\x20b /srv ext4'; after() { e2label 2.fs 'a b'; }", NEW),
        ("ln -s srv 1/link; tab 'LABEL=data /link ext4'", NEW),
        ("mv 1/srv 1/real; ln -s real 1/srv; tab 'LABEL=data /srv ext4'", NEW),
        ("tab 'LABEL=data /srv ext4' '/dev/vda2 /srv ext4'", NEW),
        ("seq -f '# %070g' 1000 >1/etc/fstab; tab 'LABEL=data /srv ext4'", NEW),
        ("truncate -s 2M 1/etc/fstab", "/etc/fstab cannot be read: it is too large"),
        ("tab 'LABEL=data /srv ext4 noauto'", "says noauto; name one by --filesystem: root:1, root:2"),
        (
            "tab 'LABEL=data /srv ext4' 'LABEL=three /srv ext4'",
            "more than once; name one by --filesystem: root:2, root:3",
        ),
        ("tab 'LABEL=data /srv ext4'; after() { e2label 3.fs data; }", "--filesystem: root:2, root:3"),
        ("tab 'LABEL=data TYPE=ext4 /srv ext4 rw'", "is malformed"),
        ("tab 'LABEL=three /srv ext4 X-mount.subdir=a'", "X-mount.subdir is not understood"),
        ("tab 'tmpfs /srv tmpfs'", "in the guest's memory"),
        ("tab '/dev/sr0 /srv iso9660'", "as iso9660, which is not read"),
        ("tab 'overlay /srv overlay lowerdir=/srv'", "as overlay, which is not read"),
    ];
    check("/srv/f", &cases);
}

#[test]
fn bind_mounts_are_followed() {
    let cases = [
        ("tab 'LABEL=data /data ext4' '/data/srv /srv none bind'", NEW),
        ("tab '/data/srv /srv none rbind' 'LABEL=data /data ext4'", NEW),
        ("tab 'LABEL=data /data ext4' '/data/f /srv/f none bind'", NEW),
        ("mkdir 1/a; tab '/a/b /srv none bind' '/data/srv /a/b none bind' 'LABEL=data /data ext4'", NEW),
        ("tab '/srv /srv none bind,ro'", NOT_MOUNTED),
        ("rm -r 1/usr; tab '/data/srv /srv none bind' 'LABEL=data /data ext4'", "has it before /data"),
        ("tab 'host:/a /data nfs' '/data/srv /srv none bind'", "but /data is mounted from host:/a"),
        ("tab '/ /data none bind' 'LABEL=data /data/srv ext4'", "what is mounted on /data/srv"),
    ];
    check("/srv/f", &cases);
}

#[test]
fn mounts_outside_fstab_count() {
    let cases = [
        ("unit data; want srv.mount", NEW),
        ("unit data; want srv.automount", NEW),
        ("mkdir -p 3/lib/systemd/system; unit data 3/lib/systemd/system; want srv.mount; tab 'LABEL=three /usr'", NEW),
        ("mkdir -p 1/lib/systemd/system; unit three 1/lib/systemd/system; unit data; want srv.mount", NEW),
        ("unit three; want srv.mount; mkdir $U/srv.mount.d; echo What=LABEL=data >$U/srv.mount.d/a.conf", NEW),
        ("unit data", "is not enabled; name one by --filesystem: root:1, root:2"),
        ("unit data; want srv.mount; echo ConditionHost=a >>$U/srv.mount", "has ConditionHost"),
        ("unit data; tab 'LABEL=three /srv'", "more than once"),
        ("ln -s /dev/null $U/srv.mount; tab 'LABEL=three /srv'", "is masked"),
        ("echo '/srv auto.srv' >1/etc/auto.master", "as autofs"),
        ("echo '/- auto.all' >1/etc/auto.master; echo '/srv host:/a' >1/etc/auto.all", "as autofs"),
        ("after() { last 2 /srv; }", "may be mounted from root:2: that was last mounted there"),
        ("tab 'LABEL=data /srv'; after() { last 2 /srv; last 3 /srv; }", NEW),
    ];
    check("/srv/f", &cases);
}

#[test]
fn the_root_is_chosen_by_evidence_or_not_at_all() {
    let both = "the guest has at /; name one by --filesystem: root:1, root:2";
    let cases = [
        ("system 1 LABEL=data; system 2 LABEL=data", NEW),
        ("system 2 LABEL=data; echo 'LABEL=one /old ext4' >>2/etc/fstab", NEW),
        ("system 1 LABEL=one; system 2 LABEL=data", both),
        ("system 1 /dev/root; system 2 /dev/root", both),
        ("system 1 LABEL=one; system 2 LABEL=one; after() { last 2 /; }", both),
        ("system 1 LABEL=one; system 2 LABEL=one; after() { e2label 2.fs one; }", both),
        ("system 1 LABEL=one; mkdir -p 2/Windows/System32", both),
        ("rm -r 1/etc", both),
        ("system 1 /dev/mapper/root; after() { luks 2; }", "root:1, root:2 (it is encrypted); a machine can mount it"),
        ("system 1 LABEL=one; after() { luks 2; }", both),
        ("system 1 LABEL=one; echo home UUID=abcd >1/etc/crypttab; after() { luks 2; }", NOT_MOUNTED),
        ("system 1 LABEL=data; after() { debugfs -wR 'feature compression' 2.fs; }", "root:2 cannot be read"),
    ];
    check("/srv/f", &cases);
}

#[test]
fn a_named_file_system_is_one_and_is_not_left() {
    let cases = [
        ("ln -sf srv/f 2/f", NEW),
        ("after() { e2label 3.fs data; }", "the label 'data'; name one by --filesystem: root:2, root:3"),
        ("ln -sf /srv/f 2/f", "/f is a link to /srv/f, which begins outside this file system"),
        ("ln -sf ../srv/f 2/f", "leads out of this file system"),
        // The disk had NTFS before it got a table.
        ("echo '...NTFS    ' >disk", NEW),
    ];
    check("data|/f", &cases);
    let member = r"after() { printf '\xfc\x4e\x2b\xa9' | dd of=2.fs bs=1K seek=1016 conv=notrunc; }";
    check("root:2|/f", &[(member, "a member of a software RAID")]);
}
