//! File systems in partitions, on data disks and in LVM, and the guest's view of them by its `/etc/fstab`.

use super::Bench;

/// `volume NAME SIZE OPTIONS…` makes the file NAME: ext4 with the folder `NAME.tree`, and a file `name` that says NAME.
/// `put FILE MEBIBYTES` copies a file into `disk`.
const TOOLS: &str = r#"
    volume() { mkdir -p $1.tree; echo -n $1 >$1.tree/name; mkfs.ext4 -q -d $1.tree "${@:3}" $1 $2; }
    put() { dd if=$1 of=disk bs=1M seek=$2 conv=notrunc,sparse status=none; }
"#;

#[test]
fn a_guests_view_spans_partitions_and_data_disks() {
    let bench = Bench::new();
    bench.sh(&format!(
        r#"{TOOLS}
        mkdir -p system.tree/{{etc,boot,srv,home,vol}}; ln -s /srv/name system.tree/link
        printf '%s\n' '# a comment' 'UUID=1234 / ext4 defaults' 'LABEL=start /boot/ ext4 defaults 0 2' 'tmpfs /etc tmpfs rw' \
          'PARTUUID=0A0B0C0D-1111-2222-3333-444455556666 /home ext4 rw' '/dev/disk/by-id/virtio-db /srv ext4 rw' \
          'UUID="AAAAAAAA-1111-2222-3333-444455556666" /srv/my\040logs ext4 rw' 'UUID=99 /vol xfs rw' >system.tree/etc/fstab
        volume boot 4M -L start; volume system 8M; volume home 4M; volume db 4M
        volume logs 4M -U aaaaaaaa-1111-2222-3333-444455556666; truncate -s 1M swap; mkswap -q swap
        truncate -s 32M disk
        printf 'label: gpt\n1M,4M\n5M,8M\nstart=13M,size=4M,uuid=0a0b0c0d-1111-2222-3333-444455556666\n17M,1M\n' | sfdisk -q disk
        put boot 1; put system 5; put home 13; put swap 17; qemu-img convert -c -O qcow2 disk backup
        rm disk; truncate -s 16M disk; printf 'label: dos\n1M,1M\n2M,13M,E\n3M,1M\n5M,4M\n' | sfdisk -q disk; put logs 5
        qemu-img convert -O qcow2 disk logs.qcow2; qemu-img convert -O qcow2 db db.qcow2"#
    ));
    bench.append("backup", &[("db.qcow2", "db.qcow2"), ("logs.qcow2", "logs.qcow2")]);
    let backup = bench.chain(&["backup"], &["db", "logs"]);
    let expected = [
        "root:1 ext4 /boot",
        "root:2 ext4 /",
        "root:3 ext4 /home",
        "root:4 swap it is swap, and only ext4, XFS and NTFS are read",
        "db ext4 /srv",
        "logs:1 unknown it holds no known file system",
        "logs:5 unknown it holds no known file system",
        "logs:6 ext4 /srv/my logs",
    ];
    assert_eq!(backup.filesystems(), expected);
    for (path, name) in [
        ("/name", "system"),
        ("/boot/name", "boot"),
        ("/home/../boot/name", "boot"),
        ("/link", "db"),
        ("/srv/my logs/name", "logs"),
        ("logs:6|name", "logs"),
        ("start|/name", "boot"),
    ] {
        assert_eq!(backup.file(path), name.as_bytes(), "{path}");
    }
    assert!(backup.refusal("/vol/x").starts_with("/vol is mounted from UUID=99, which is not known as a readable"));
    assert!(backup.names("root:2|/vol").is_empty());
}

#[test]
fn an_encrypted_system_is_named_and_its_boot_partition_is_not_taken_for_it() {
    let bench = Bench::new();
    bench.sh(&format!(
        r"{TOOLS} volume boot 4M; printf 'LUKS\xba\xbe' >luks; truncate -s 32M disk blank
          printf '1M,4M\n5M,20M\n' | sfdisk -q disk; put boot 1; put luks 5"
    ));
    assert!(bench.raw("disk").refusal("/name").contains("--filesystem: root:1, root:2 (it is encrypted)"));
    let refusal = bench.raw("disk").refusal("root:2|/name");
    assert!(refusal.contains("it is encrypted") && refusal.contains("volume create NAME --from-image"), "{refusal}");
    assert_eq!(bench.raw("disk").file("root:1|/name"), b"boot");
    assert_eq!(bench.raw("blank").filesystems(), ["root unknown it holds no known file system"]);
}

/// LVM writes its labels and texts without activating anything. The test puts the file systems where LVM says they are.
#[test]
fn logical_volumes_are_joined_across_disks() {
    let Some(bench) = Bench::for_root("logical_volumes_are_joined_across_disks", &[]) else { return };
    bench.sh(&format!(
        r#"{TOOLS}
        mkdir -p system.tree/{{etc,var}} var.tree; head -c 9M /dev/urandom | tee system.tree/large >var.tree/large
        echo '/dev/mapper/my--group-var /var ext4 defaults' >system.tree/etc/fstab; volume system 16M; volume var 16M
        truncate -s 24M one two; A=$(losetup -f --show one); B=$(losetup -f --show two); trap "losetup -d $A $B" EXIT
        export LVM_SYSTEM_DIR=$PWD
        lvm() {{ command lvm $1 --devices $A,$B --driverloaded n --nolocking --config 'backup {{ backup=0 archive=0 }}' "${{@:2}}"; }}
        lvm vgcreate -s 1M my-group $A $B
        lvm lvcreate -an -Zn -n system -L 6M my-group $A:0-5; lvm lvextend -L 16M my-group/system $B:0-9
        lvm lvcreate -an -Zn -n var -i 2 -I 512K -L 16M my-group $A:6-13 $B:10-17
        [ $(lvm pvs --noheadings --units b -o pe_start $A) = 1048576B ]
        copy() {{ dd if=$1 skip=$2 of=$3 seek=$4 count=$5 bs=512K conv=notrunc,fsync status=none; }}
        copy system 0 $A 2 12; copy system 12 $B 2 20
        for n in $(seq 0 15); do copy var $((2 * n)) $A $((14 + n)) 1; copy var $((2 * n + 1)) $B $((22 + n)) 1; done
        truncate -s 26M disk; echo 1M,24M,8e | sfdisk -q disk; put one 1
        qemu-img convert -O qcow2 disk backup; qemu-img convert -O qcow2 two more.qcow2"#
    ));
    let lacking = "the file system my-group/var cannot be read: a part of it is on a disk that is not in this backup";
    assert!(bench.chain(&["backup"], &[]).refusal("my-group/var|/name").starts_with(lacking));
    bench.append("backup", &[("more.qcow2", "more.qcow2")]);
    let backup = bench.chain(&["backup"], &["more"]);
    assert_eq!(backup.filesystems(), ["my-group/system ext4 /", "my-group/var ext4 /var"]);
    assert!(backup.file("/large") == bench.bytes("system.tree/large"));
    assert!(backup.file("/var/large") == bench.bytes("var.tree/large"));
}

#[test]
fn logical_volumes_are_told_from_their_copies() {
    let Some(bench) = Bench::for_root("logical_volumes_are_told_from_their_copies", &[]) else { return };
    bench.sh(&format!(
        r#"{TOOLS}
        export LVM_SYSTEM_DIR=$PWD
        lvm() {{ command lvm $1 --devices $A --driverloaded n --nolocking --config 'backup {{ backup=0 archive=0 }}' "${{@:2}}"; }}
        for it in other group; do (
            truncate -s 10M $it; A=$(losetup -f --show $it); trap "losetup -d $A" EXIT
            lvm vgcreate -s 1M vg $A; lvm lvcreate -an -Zn -n system -L 4M vg; lvm lvcreate -an -Zn -n srv -L 4M vg
            id() {{ echo /dev/disk/by-id/dm-uuid-LVM-$(lvm lvs --noheadings -o vg_uuid,lv_uuid vg/$1 | tr -d ' -'); }}
            printf '%s\n' "$(id system) / ext4" "$(id srv) /srv ext4" >fstab
        ); done
        for it in system copy; do install -D fstab $it.tree/etc/fstab; volume $it 4M; done; volume srv 4M
        truncate -s 22M disk; printf '1M,10M\n11M,10M\n' | sfdisk -q disk; put group 1; put system 2; put srv 6
        put copy 11; cp disk copied; put other 11; cp disk namesakes; put group 11"#
    ));
    for backup in [bench.raw("copied"), bench.raw("namesakes")] {
        assert_eq!((backup.file("/name"), backup.file("/srv/name")), (b"system".into(), b"srv".into()));
    }
    assert!(bench.raw("namesakes").refusal("vg/srv|/name").ends_with("vg/system:1, vg/srv:1, vg/system:2, vg/srv:2"));
    assert!(bench.raw("disk").refusal("vg/srv|/name").contains("two of its physical volumes have one id"));
}

#[test]
fn a_file_that_a_mount_by_hand_may_hide_is_refused() {
    let bench = Bench::new();
    bench.sh(&format!(
        "{TOOLS}
        mkdir -p system.tree/{{etc,srv}}; echo 'LABEL=top / ext4 rw' >system.tree/etc/fstab
        echo -n old | tee system.tree/srv/name >system.tree/srv/other; volume system 8M -L top
        truncate -s 8M db; mkntfs -qFf db; echo -n new >name; ntfscp db name name
        qemu-img convert -O qcow2 system backup; qemu-img convert -O qcow2 db db.qcow2"
    ));
    bench.append("backup", &[("db.qcow2", "db.qcow2")]);
    let backup = bench.chain(&["backup"], &["db"]);
    assert!(backup.refusal("/srv/name").ends_with("--filesystem: root, db"));
    assert_eq!([backup.file("/srv/other"), backup.file("root|/srv/name")], [b"old"; 2]);
}
