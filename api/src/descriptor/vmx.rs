//! Reads VMware's `.vmx`: lines of `key = "value"`, whose keys ignore case.

use std::collections::BTreeMap;

use super::{Descriptor, Disk, IS_SUSPENDED, Origin, disconnected, ovf::is_windows};
use crate::Firmware;

/// The kinds of disk controller, in the order in which VMware's firmware tries them.
const BUSES: [&str; 4] = ["scsi", "sata", "nvme", "ide"];
/// Devices by the beginning of their keys.
const LEFT_OUT: [(&str, &str); 6] = [
    ("pcipassthru", "the PCI device"),
    ("nvdimm", "the NVDIMM"),
    ("floppy", "the floppy drive"),
    ("serial", "the serial port"),
    ("parallel", "the parallel port"),
    ("sound", "the sound card"),
];

struct Settings(BTreeMap<String, String>);

/// Returns the values by their keys in lower case. A disk's descriptor has such lines too.
pub(super) fn settings(text: &str) -> BTreeMap<String, String> {
    let pairs = text.lines().filter(|line| !line.trim_start().starts_with('#')).filter_map(|it| it.split_once('='));
    let setting = |(key, value): (&str, &str)| {
        let value = value.trim();
        let value = value.strip_prefix('"').and_then(|rest| rest.split('"').next()).unwrap_or(value);
        // VMware escapes a byte as `|22`.
        let escaped = value.replace('%', "%25").replace('|', "%");
        (key.trim().to_ascii_lowercase(), unescaped(&escaped))
    };
    pairs.map(setting).collect()
}

/// vSphere's names have `%2f` for a slash.
fn unescaped(text: &str) -> String {
    percent_encoding::percent_decode_str(text).decode_utf8_lossy().into()
}

/// Returns `None` if the text is no `.vmx`.
pub(super) fn read(text: &str) -> Option<Descriptor> {
    let all = Settings(settings(text));
    let is_encrypted = !all.get("encryption.keysafe").is_empty();
    if !is_encrypted && all.get("config.version").is_empty() && all.get("virtualhw.version").is_empty() {
        return None;
    }
    let is_uefi = all.get("firmware").eq_ignore_ascii_case("efi");
    let mut found = Descriptor {
        origin: Origin::Vmware,
        name: unescaped(all.get("displayname")),
        vcpus: all.get("numvcpus").parse().unwrap_or(1),
        memory_bytes: all.get("memsize").parse::<u64>().unwrap_or(0).saturating_mul(1 << 20),
        firmware: Some(if is_uefi { Firmware::Uefi } else { Firmware::Bios }),
        notes: all.get("annotation").into(),
        is_windows: is_windows(all.get("guestos")),
        has_tpm: all.is_on("vtpm.present"),
        secure_boot: is_uefi.then(|| all.is_on("uefi.secureboot.enabled")),
        ..Descriptor::default()
    };
    // A VM with a TPM has its own files encrypted, and often not its disks. Each disk's descriptor tells.
    if is_encrypted && all.get("memsize").is_empty() {
        found.obstacles.push("it is encrypted; decrypt it there first".into());
    }
    found.obstacles.extend((!all.get("checkpoint.vmstate").is_empty()).then(|| IS_SUSPENDED.into()));
    for card in all.devices("ethernet") {
        let get = |name: &str| all.get(&format!("{card}.{name}"));
        let first = |names: &[&'static str]| names.iter().copied().map(get).find(|it| !it.is_empty()).unwrap_or("");
        let is_static = get("addresstype").eq_ignore_ascii_case("static");
        let mac = first(if is_static { &["address"] } else { &["generatedaddress", "address"] });
        let network = first(&["networkname", "dvs.portgroupid", "opaquenetwork.id", "vnet", "connectiontype"]);
        if get("startconnected").eq_ignore_ascii_case("false") {
            found.left_out.push(disconnected(card));
        } else {
            found.add_card(&unescaped(network), mac, get("virtualdev"));
        }
    }
    add_disks(&all, &mut found);
    for (kind, what) in LEFT_OUT {
        found.left_out.extend(all.devices(kind).iter().map(|device| format!("{what} {device}")));
    }
    Some(found)
}

fn add_disks(all: &Settings, found: &mut Descriptor) {
    let mut drives: Vec<&str> = BUSES.iter().flat_map(|bus| all.devices(bus)).filter(|it| it.contains(':')).collect();
    let order = all.get("bios.hddorder").to_ascii_lowercase();
    drives.sort_by_key(|drive| order.split(',').position(|it| it.trim() == *drive).unwrap_or(usize::MAX));
    let mut buses = Vec::new();
    for drive in drives {
        let get = |name| all.get(&format!("{drive}.{name}"));
        let (file, kind) = (get("filename"), get("devicetype").to_ascii_lowercase());
        let controller = drive.split(':').next().unwrap_or_default();
        let is_shared = get("sharing").eq_ignore_ascii_case("multi-writer")
            || !["", "none"].contains(&&*all.get(&format!("{controller}.sharedbus")).to_ascii_lowercase());
        if kind.contains("cdrom") {
            found.left_out.extend((kind == "cdrom-image").then(|| format!("the CD {file:?}")));
        } else if kind.contains("passthru") || !file.to_ascii_lowercase().ends_with(".vmdk") {
            found.obstacles.push(format!("its drive {drive} is a device of its host; copy the data to a virtual disk"));
        } else if file.starts_with('/') || file.contains(":\\") || file.starts_with("\\\\") {
            // Another datastore often has a folder and a file of the same names.
            found.obstacles.push(format!("its disk {file:?} is on another datastore; move that beside the .vmx first"));
        } else if is_shared {
            found.obstacles.push(format!("it shares its disk {file:?} with other VMs"));
        } else {
            let forgets = get("mode").to_ascii_lowercase().contains("nonpersistent");
            found.left_out.extend(forgets.then(|| format!("the reset of {drive} at each power-off")));
            found.disks.push(Disk::of(&file.replace('\\', "/"), "vmdk"));
            buses.push(all.get(&format!("{controller}.virtualdev")).to_ascii_lowercase());
        }
    }
    found.note_buses(&buses);
}

impl Settings {
    fn get(&self, key: &str) -> &str {
        self.0.get(key).map_or("", String::as_str)
    }

    fn is_on(&self, key: &str) -> bool {
        ["true", "yes", "1"].iter().any(|word| self.get(key).eq_ignore_ascii_case(word))
    }

    /// Lists the devices of a kind that are present, such as `scsi0` and `scsi0:10`, by their numbers.
    fn devices(&self, kind: &str) -> Vec<&str> {
        let numbered = self.0.keys().filter(|key| self.is_on(key)).filter_map(|key| {
            let device = key.strip_suffix(".present")?;
            let numbers = device.strip_prefix(kind)?.split_terminator(':').map(|it| it.parse::<u32>().ok());
            Some((numbers.collect::<Option<Vec<_>>>()?, device))
        });
        numbered.collect::<BTreeMap<_, _>>().into_values().collect()
    }
}
