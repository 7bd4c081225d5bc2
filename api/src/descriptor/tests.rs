//! Tests descriptors as VMware, Proxmox and libvirt write them.

use super::*;

const VMX: &str = r#".encoding = "UTF-8"
config.version = "8"
displayName = "Shop %2f 1"
annotation = "Ask |22ops|22|0Afirst: 100%"
numvcpus = "4"
MemSize = "2048"
guestOS = "debian12-64"
scsi0.present = "TRUE"
scsi0.virtualDev = "pvscsi"
scsi0:10.present = "TRUE"
scsi0:10.fileName = "sub/late.vmdk"
scsi0:2.present = "true"
scsi0:2.fileName = "shop.vmdk"
scsi0:3.present = "FALSE"
scsi0:3.fileName = "removed.vmdk"
nvme0:0.present = "TRUE"
nvme0:0.fileName = "fast.vmdk"
sata0:0.present = "TRUE"
sata0:0.deviceType = "cdrom-image"
sata0:0.fileName = "/vmfs/volumes/iso/a.iso"
ethernet0.present = "TRUE"
ethernet0.virtualDev = "vmxnet3"
ethernet0.networkName = "VM Network"
ethernet0.addressType = "static"
ethernet0.generatedAddress = "00:0c:29:00:00:01"
ethernet0.address = "00:50:56:00:00:02"
"#;

const CONF: &str = "#Ask%3A ops
boot: order=ide2;scsi1;net0
cores: 2
sockets: 2
memory: 4096
name: db
ide2: none,media=cdrom
net0: virtio=BC:24:11:00:00:01,bridge=vmbr0,tag=20
scsi0: nas:100/vm-100-disk-1.raw,size=4G
scsi1: nas:100/vm-100-disk-0.qcow2,iothread=1,size=4G
scsihw: virtio-scsi-single
ostype: l26
";

const XML: &str = "<domain type='kvm'><name>mail</name><memory unit='KiB'>1048576</memory><vcpu current='2'>8</vcpu>
<os><type arch='x86_64'>hvm</type></os><devices>
<disk type='file' device='disk'><driver type='raw'/><source file='/mnt/nas/vms/b.img'/><target dev='sdb' bus='scsi'/></disk>
<disk type='file' device='disk'><driver type='qcow2'/><source file='/mnt/nas/vms/a.img'/><target dev='sda' bus='scsi'/></disk>
<disk type='file' device='cdrom'><target dev='hda' bus='ide'/></disk><controller type='scsi' index='0' model='lsisas1068'/>
<interface type='bridge'><mac address='52:54:00:00:00:01'/><source bridge='br0'/><model type='e1000'/></interface>
<channel type='spicevmc'/><redirdev bus='usb' type='spicevmc'/></devices></domain>";

fn files(vm: &Descriptor) -> Vec<(&str, DiskFormat)> {
    vm.disks.iter().map(|disk| (&*disk.href, disk.format.unwrap())).collect()
}

fn obstacles(text: &str) -> String {
    read(text).unwrap().obstacles.join("\n")
}

#[test]
fn a_vmx_has_its_disks_of_every_bus_in_their_order_however_it_was_saved() {
    let utf16: Vec<u8> = [0xff, 0xfe].into_iter().chain(VMX.encode_utf16().flat_map(u16::to_le_bytes)).collect();
    for bytes in [VMX.into(), format!("\u{feff}{}\0\0", VMX.replace('\n', "\r\n")).into_bytes(), utf16] {
        let vm = read(&decode(&bytes).unwrap()).unwrap();
        assert_eq!((&*vm.name, vm.vcpus, vm.memory_bytes), ("Shop / 1", 4, 2 << 30));
        assert_eq!(files(&vm), ["shop.vmdk", "sub/late.vmdk", "fast.vmdk"].map(|it| (it, DiskFormat::Vmdk)));
        assert_eq!((&*vm.cards[0], &*vm.macs[0]), ("VM Network", "00:50:56:00:00:02"));
        assert_eq!(vm.notes_label().0, "Ask \"ops\" first: 100%");
        assert_eq!((vm.left_out.len(), vm.obstacles.len()), (1, 0));
    }
    assert_eq!(read(&format!("{VMX}bios.hddOrder = \"nvme0:0\"")).unwrap().disks[0].href, "fast.vmdk");
}

#[test]
fn a_descriptor_is_read_in_the_encoding_that_it_names() {
    // These two bytes are also valid UTF-8, for another letter.
    let bytes = [&b".encoding = \"GBK\"\nconfig.version = \"8\"\ndisplayName = \""[..], b"\xce\xbb\""].concat();
    assert_eq!(read(&decode(&bytes).unwrap()).unwrap().name, "位");
}

#[test]
fn a_conf_counts_without_its_pending_changes() {
    let vm = read(&format!("{CONF}\n[PENDING]\nbios: ovmf\nmemory: 1\n")).unwrap();
    assert_eq!((&*vm.name, vm.vcpus, vm.memory_bytes, vm.firmware), ("db", 4, 4 << 30, Some(Firmware::Bios)));
    assert_eq!(
        files(&vm),
        [("100/vm-100-disk-0.qcow2", DiskFormat::Qcow2), ("100/vm-100-disk-1.raw", DiskFormat::Raw)]
    );
    assert_eq!((&*vm.cards[0], &*vm.macs[0], &*vm.notes), ("vmbr0.20", "BC:24:11:00:00:01", "Ask: ops"));
    assert_eq!(
        vm.places_of(&vm.disks[1], "pve"),
        ["pve/images/100/vm-100-disk-1.raw", "/images/100/vm-100-disk-1.raw"]
    );
    assert_eq!(vm.obstacles, [""; 0]);
}

#[test]
fn libvirts_xml_is_read_whatever_devices_it_has() {
    let vm = read(XML).unwrap();
    assert_eq!((&*vm.name, vm.vcpus, vm.memory_bytes), ("mail", 2, 1 << 30));
    assert_eq!(files(&vm), [("/mnt/nas/vms/a.img", DiskFormat::Qcow2), ("/mnt/nas/vms/b.img", DiskFormat::Raw)]);
    assert_eq!(vm.places_of(&vm.disks[0], ""), ["/mnt/nas/vms/a.img", "/nas/vms/a.img", "/vms/a.img", "/a.img"]);
    assert_eq!(vm.left_out, ["the redirection of USB devices"]);
    for other in ["<network><name>a</name></network>", "arch: amd64\nrootfs: a\nboot: x", "a = b", ""] {
        assert!(read(other).unwrap_err().starts_with("is no .vmx"), "{other}");
    }
}

#[test]
fn hardware_is_what_the_system_has_drivers_and_firmware_for() {
    use {Firmware::*, HardwareKind::*};
    let windows = |text: &str| text.replace("l26", "win11").replace("debian12", "windows9");
    for (text, firmware, kind, cards) in [
        (VMX.to_owned(), Bios, Vmware, ""),
        (VMX.into(), Uefi, Compatible, ""),
        (windows(VMX), Uefi, Windows, ""),
        (windows(VMX) + "firmware = \"efi\"", Uefi, Compatible, ""),
        (XML.into(), Bios, VmwareSas, "e1000e"),
        (CONF.into(), Uefi, Virtio, ""),
        (windows(CONF), Bios, Compatible, "virtio"),
    ] {
        let (vm, mut body) = (read(&text).unwrap(), CreateVmRequest::default());
        vm.keep_card_model(&mut body, vm.hardware_for(firmware));
        assert_eq!((vm.hardware_for(firmware), &*body.cards), (kind, cards), "{text}");
    }
    assert!(read(VMX).unwrap().differences(Compatible, Uefi)[0].contains("SATA"));
}

#[test]
fn what_cannot_boot_from_its_files_says_why() {
    for (text, why) in [
        (VMX.replace("sub/late", "/vmfs/volumes/other/shop/shop"), "another datastore"),
        (VMX.replace("sub/late", "D:\\vms\\late"), "another datastore"),
        (format!("{VMX}scsi0:2.sharing = \"multi-writer\""), "shares its disk"),
        (format!("{VMX}checkpoint.vmState = \"shop.vmss\""), "suspended"),
        ("encryption.keySafe = \"vmware:key\"".into(), "encrypted"),
        (format!("{CONF}[before]\nmemory: 1"), "snapshots"),
        (format!("lock: backup\n{CONF}"), "locked"),
        (CONF.replace("nas:100/vm-100-disk-1.raw", "lvm:vm-100-disk-1"), "is no file"),
        (CONF.replace("nas:100/vm-100-disk-1", "nas:9/base-9-disk-0.raw/100/vm-100-disk-1"), "linked clone"),
        (CONF.replace("nas:100/vm-100-disk-1", "local:100/vm-100-disk-1"), "several storages"),
        (format!("{CONF}unused0: other:100/vm-100-disk-1.raw"), "unused disk"),
        (XML.replace("file='/mnt/nas/vms/b.img'", "dev='/dev/sdb'"), "is no file"),
        (XML.replace("x86_64", "aarch64"), "architecture"),
    ] {
        assert!(obstacles(&text).contains(why), "{why}: {}", obstacles(&text));
    }
}

#[test]
fn only_a_flat_vmdk_is_opened_and_its_file_may_have_any_name() {
    let flat = "# Disk DescriptorFile\nCID=1\nparentCID=ffffffff\ncreateType=\"vmfs\"\nRW 2048 VMFS \"my data.bin\"\n";
    assert_eq!(vmdk::flat_file(flat.as_bytes()).unwrap(), ("my data.bin".into(), 1 << 20));
    for (text, why) in [
        (flat.replace("ffffffff", "0a1b2c3d"), "snapshot"),
        (flat.replace("VMFS", "SESPARSE"), "no flat VMDK"),
        (flat.replace("\"vmfs\"", "\"vmfsRawDeviceMap\""), "device"),
        (flat.replace("my data.bin", "/etc/shadow"), "leads out"),
        (flat.replace(".bin\"", ".bin\" 63"), "no flat VMDK"),
        (format!("{flat}RW 1 FLAT \"b\" 0"), "several files"),
        (format!("{flat}encryption.keySafe = \"a\""), "encrypted"),
        ("KDMV".into(), "sparse"),
        ("a\0b".into(), "no descriptor"),
    ] {
        assert!(vmdk::flat_file(text.as_bytes()).unwrap_err().contains(why), "{why}");
    }
}

#[test]
fn a_disconnected_nic_stays_behind_and_what_is_not_carried_over_is_named() {
    for text in [
        format!("{VMX}ethernet0.startConnected = \"FALSE\""),
        CONF.replace("tag=20", "link_down=1"),
        XML.replace("</interface>", "<link state='down'/></interface>"),
    ] {
        let vm = read(&text).unwrap();
        assert!(vm.cards.is_empty() && vm.left_out.concat().contains("the disconnected NIC"), "{vm:?}");
    }
    let conf = format!("{CONF}protection: 1").replace("tag=20", "trunks=10;20,firewall=0").replace("iothread", "ro");
    let left_out = read(&conf).unwrap().left_out;
    assert_eq!(left_out, ["its protection", "the VLAN trunks of net0", "the write protection of scsi1"]);
    assert_eq!(read(CONF).unwrap().disks[0].capacity_bytes, Some(4 << 30));
    assert!(obstacles(&format!("{CONF}arch: aarch64")).contains("architecture"));
    assert_eq!(read(&VMX.replace("VM Network", "10.1.2.0%2f24")).unwrap().cards, ["10.1.2.0/24"]);
}
