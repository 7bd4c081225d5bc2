//! Reads the `.conf` of a Proxmox VM, as its manual page qm.conf(5) describes it.

use std::collections::{BTreeMap, BTreeSet};

use super::{Descriptor, Disk, HAS_SNAPSHOTS, IS_SUSPENDED, Origin, disconnected, other_architecture};
use crate::Firmware;

const BUSES: [&str; 4] = ["virtio", "scsi", "sata", "ide"];
const DEFAULT_MEMORY_MIB: u64 = 512;
const LEFT_OUT: [(&str, &str); 6] = [
    ("unused", "the unused disk"),
    ("hostpci", "the PCI device"),
    ("usb", "the USB device"),
    ("audio", "the sound card"),
    ("virtiofs", "the shared folder"),
    ("ipconfig", "the cloud-init setting"),
];

/// The settings of a VM that no import carries over.
const SETTINGS: [(&str, &str); 3] =
    [("args", "its own arguments for QEMU"), ("protection", "its protection"), ("startup", "its start order")];
/// The same for the options of a NIC or a disk.
const OPTIONS: [(&str, &str); 6] = [
    ("firewall", "the firewall"),
    ("trunks", "the VLAN trunks"),
    ("mtu", "the MTU"),
    ("rate", "the rate limit"),
    ("ro", "the write protection"),
    ("serial", "the serial number"),
];

struct Settings<'a>(BTreeMap<&'a str, &'a str>);

/// Returns `None` if the text is no such file.
pub(super) fn read(text: &str) -> Option<Descriptor> {
    let lines = || text.lines().map(str::trim);
    // Snapshots and pending changes repeat the keys, each in a section.
    let present = || lines().take_while(|line| !line.starts_with('['));
    let pairs = present().filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once(':'));
    let all = Settings(pairs.map(|(key, value)| (key.trim(), value.trim())).collect());
    let is_vm = ["smbios1", "scsihw", "boot", "bootdisk", "sockets"].iter().any(|key| all.0.contains_key(key));
    if !is_vm || all.0.contains_key("rootfs") {
        return None;
    }
    let number = |key| all.get(key).parse::<u64>().ok();
    let memory = option(all.get("memory"), "current").or(first(all.get("memory"))).and_then(|it| it.parse().ok());
    let notes = present().filter_map(|line| line.strip_prefix('#')).collect::<Vec<_>>().join("\n");
    let is_uefi = all.get("bios") == "ovmf";
    let mut found = Descriptor {
        origin: Origin::Proxmox,
        name: all.get("name").into(),
        vcpus: number("vcpus").unwrap_or(number("cores").unwrap_or(1).saturating_mul(number("sockets").unwrap_or(1))),
        memory_bytes: memory.unwrap_or(DEFAULT_MEMORY_MIB).saturating_mul(1 << 20),
        firmware: Some(if is_uefi { Firmware::Uefi } else { Firmware::Bios }),
        notes: percent_encoding::percent_decode_str(&notes).decode_utf8_lossy().into(),
        is_windows: all.get("ostype").starts_with('w'),
        has_tpm: !all.get("tpmstate0").is_empty(),
        secure_boot: is_uefi.then(|| option(all.get("efidisk0"), "pre-enrolled-keys") == Some("1")),
        ..Descriptor::default()
    };
    let is_snapshot = |line: &str| line.starts_with('[') && line != "[PENDING]" && !line.starts_with("[special:");
    found.obstacles.extend(lines().any(is_snapshot).then(|| HAS_SNAPSHOTS.into()));
    match all.get("lock") {
        "" => {}
        "suspended" | "suspending" => found.obstacles.push(IS_SUSPENDED.into()),
        lock => found.obstacles.push(format!("Proxmox has locked it for {lock:?}; wait until that has ended")),
    }
    found.left_out.extend(lines().any(|line| line == "[PENDING]").then(|| "its pending changes".into()));
    found.left_out.extend(SETTINGS.iter().filter(|(key, _)| !["", "0"].contains(&all.get(key))).map(|it| it.1.into()));
    if !["", "x86_64"].contains(&all.get("arch")) {
        found.obstacles.push(other_architecture(all.get("arch")));
    }
    for (key, card) in all.devices("net") {
        if option(card, "link_down") == Some("1") {
            found.left_out.push(disconnected(key));
            continue;
        }
        let (model, mac) = card.split(',').next().and_then(|it| it.split_once('=')).unwrap_or_default();
        let (bridge, tag) = (option(card, "bridge").unwrap_or_default(), option(card, "tag"));
        let network = tag.map_or_else(|| bridge.into(), |tag| format!("{bridge}.{tag}"));
        let (model, mac) = (option(card, "model").unwrap_or(model), option(card, "macaddr").unwrap_or(mac));
        found.add_card(&network, if mac.contains(':') { mac } else { "" }, model);
        found.left_out.extend(left_out_of(key, card));
    }
    add_disks(&all, &mut found);
    for (kind, what) in LEFT_OUT {
        found.left_out.extend(all.devices(kind).iter().map(|(key, _)| format!("{what} {key}")));
    }
    Some(found)
}

fn add_disks(all: &Settings, found: &mut Descriptor) {
    let mut drives: Vec<_> = BUSES.iter().flat_map(|bus| all.devices(bus)).collect();
    let order = option(all.get("boot"), "order").unwrap_or(all.get("bootdisk"));
    drives.sort_by_key(|(key, _)| order.split(';').position(|it| it == *key).unwrap_or(usize::MAX));
    let (mut buses, mut storages) = (Vec::new(), BTreeSet::new());
    for (key, drive) in drives {
        let volume = option(drive, "file").or(first(drive)).unwrap_or_default();
        let (storage, path) = volume.split_once(':').unwrap_or_default();
        let is_unused = |(_, unused): &(&str, &str)| unused.split_once(':').is_some_and(|(_, it)| it == path);
        if option(drive, "media") == Some("cdrom") {
            found.left_out.extend((volume != "none").then(|| format!("the CD {volume:?}")));
        } else if volume.starts_with('/') || !path.contains('/') {
            found.obstacles.push(format!("its disk {volume:?} is no file; move it to the NFS storage there first"));
        } else if path.matches('/').count() > 1 {
            found.obstacles.push(format!("its disk {volume:?} is a linked clone; make a full clone there first"));
        } else if all.devices("unused").iter().any(is_unused) {
            // Nothing tells which of the two storages is the export.
            found.obstacles.push(format!("it has an unused disk with the name of {volume:?}; remove that there first"));
        } else {
            let extension = path.rsplit('.').next().unwrap_or_default();
            let capacity_bytes = option(drive, "size").and_then(size);
            found.disks.push(Disk { capacity_bytes, ..Disk::of(path, option(drive, "format").unwrap_or(extension)) });
            found.left_out.extend(left_out_of(key, drive));
            let bus = key.trim_end_matches(char::is_numeric);
            buses.push(if bus == "scsi" { all.get("scsihw") } else { bus }.to_owned());
            storages.insert(storage);
        }
    }
    if storages.len() > 1 {
        let named = Vec::from_iter(storages).join(", ");
        found.obstacles.push(format!("its disks are in several storages ({named}); move all to the NFS storage first"));
    }
    found.note_buses(&buses);
}

fn left_out_of(key: &str, device: &str) -> impl Iterator<Item = String> {
    let is_set = |name| option(device, name).is_some_and(|it| it != "0");
    OPTIONS.into_iter().filter(move |(name, _)| is_set(name)).map(move |(_, what)| format!("{what} of {key}"))
}

/// Reads a size such as `32G`, whose units are binary. One without a unit is in bytes.
fn size(text: &str) -> Option<u64> {
    text.parse().ok().or_else(|| crate::quantity::bytes(&format!("{text}iB")).ok())
}

/// Returns one value of a list such as `nas:100/disk.raw,size=4G`.
fn option<'a>(list: &'a str, name: &str) -> Option<&'a str> {
    list.split(',').find_map(|it| it.trim().strip_prefix(name)?.strip_prefix('='))
}

/// Returns the value of such a list that has no name.
fn first(list: &str) -> Option<&str> {
    list.split(',').map(str::trim).find(|it| !it.contains('='))
}

impl<'a> Settings<'a> {
    fn get(&self, key: &str) -> &'a str {
        self.0.get(key).copied().unwrap_or_default()
    }

    /// Lists keys such as `net0` and `net10` with their values, by their numbers.
    fn devices(&self, kind: &str) -> Vec<(&'a str, &'a str)> {
        let number = |key: &str| key.strip_prefix(kind)?.parse::<u32>().ok();
        let numbered = self.0.iter().filter_map(|(key, value)| Some((number(key)?, (*key, *value))));
        numbered.collect::<BTreeMap<_, _>>().into_values().collect()
    }
}
