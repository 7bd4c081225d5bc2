//! Reads the XML of a libvirt domain, as `virsh dumpxml` prints it.

use super::{
    Descriptor, Disk, Origin, disconnected, other_architecture,
    xml::{self, Element},
};
use crate::{Firmware, quantity};

const LEFT_OUT: [(&str, &str); 4] = [
    ("hostdev", "a device of its host"),
    ("filesystem", "a shared folder"),
    ("sound", "the sound card"),
    ("redirdev", "the redirection of USB devices"),
];

/// Returns `None` if the XML is of something else.
pub(super) fn read(text: &str) -> Result<Option<Descriptor>, String> {
    let document = xml::read(text).map_err(|why| format!("is not XML: {why}"))?;
    let Some(domain) = child(Element(document.root()), "domain") else { return Ok(None) };
    let text = |name| child(domain, name).map_or("", Element::text);
    let (os, devices) =
        (child(domain, "os"), Vec::from_iter(child(domain, "devices").into_iter().flat_map(Element::children)));
    let loader = os.and_then(|it| child(it, "loader"));
    let is_uefi =
        os.is_some_and(|it| it.get("firmware") == "efi") || loader.is_some_and(|it| it.get("type") == "pflash");
    let unit = child(domain, "memory").map(|it| it.get("unit")).filter(|it| !it.is_empty()).unwrap_or("KiB");
    let (memory, present_vcpus) = (format!("{} {unit}", text("memory")), attribute(domain, "vcpu", "current"));
    let mut found = Descriptor {
        origin: Origin::Libvirt,
        name: text("name").into(),
        vcpus: present_vcpus.parse().or(text("vcpu").parse()).unwrap_or(1),
        memory_bytes: quantity::bytes(&memory).unwrap_or(0),
        firmware: Some(if is_uefi { Firmware::Uefi } else { Firmware::Bios }),
        notes: [text("title"), text("description")].join("\n"),
        is_windows: !domain.all(&["hyperv"]).is_empty(),
        has_tpm: devices.iter().any(|it| it.name() == "tpm"),
        secure_boot: loader.filter(|_| is_uefi).map(|it| it.get("secure") == "yes"),
        ..Descriptor::default()
    };
    let machine = os.and_then(|it| child(it, "type")).map_or("", |it| it.get("arch"));
    if !["", "x86_64", "i686"].contains(&machine) {
        found.obstacles.push(other_architecture(machine));
    }
    if os.and_then(|it| child(it, "kernel")).is_some() {
        found.obstacles.push("it boots a kernel from its host, and not from its disk".into());
    }
    for card in devices.iter().copied().filter(|it| it.name() == "interface") {
        if attribute(card, "link", "state") == "down" {
            found.left_out.push(disconnected(attribute(card, "mac", "address")));
            continue;
        }
        let names = ["portgroup", "network", "bridge", "dev"].map(|name| attribute(card, "source", name));
        let network = names.into_iter().find(|it| !it.is_empty()).unwrap_or_default();
        let network = match child(card, "vlan").map(|it| attribute(it, "tag", "id")) {
            Some(tag) => format!("{network}.{tag}"),
            None => network.into(),
        };
        found.add_card(&network, attribute(card, "mac", "address"), attribute(card, "model", "type"));
    }
    add_disks(&devices, &mut found);
    let has = |kind: &str| devices.iter().any(|it| it.name() == kind);
    found.left_out.extend(LEFT_OUT.into_iter().filter(|(kind, _)| has(kind)).map(|(_, what)| what.into()));
    Ok(Some(found))
}

fn add_disks(devices: &[Element], found: &mut Descriptor) {
    let mut drives: Vec<Element> = devices.iter().copied().filter(|it| it.name() == "disk").collect();
    drives.sort_by_key(|it| {
        let target = attribute(*it, "target", "dev");
        (attribute(*it, "boot", "order").parse().unwrap_or(u32::MAX), !target.starts_with("vd"), target.len(), target)
    });
    let mut buses = Vec::new();
    for drive in drives {
        let (target, source) = (attribute(drive, "target", "dev"), |name| attribute(drive, "source", name));
        let file = if source("volume").is_empty() { source("file").into() } else { format!("/{}", source("volume")) };
        if ["cdrom", "floppy"].contains(&drive.get("device")) {
            found.left_out.extend((!file.is_empty()).then(|| format!("the CD or floppy {file:?}")));
        } else if file.is_empty() {
            found.obstacles.push(format!("its disk {target:?} is no file; copy it to the export first"));
        } else if child(drive, "shareable").is_some() {
            found.obstacles.push(format!("it shares its disk {file:?} with other VMs"));
        } else if !drive.all(&["encryption"]).is_empty() {
            found.obstacles.push(format!("its disk {file:?} is encrypted; decrypt it first"));
        } else {
            let format = Some(attribute(drive, "driver", "type")).filter(|it| !it.is_empty()).unwrap_or("raw");
            found.disks.push(Disk::of(&file, format));
            buses.push(bus_of(drive, devices).to_owned());
        }
    }
    found.note_buses(&buses);
}

/// Returns the model of a SCSI disk's controller, and the bus of any other.
fn bus_of<'a>(drive: Element<'a>, devices: &[Element<'a>]) -> &'a str {
    let number = |text: &str| text.parse().unwrap_or(0);
    let (bus, index) = (attribute(drive, "target", "bus"), number(attribute(drive, "address", "controller")));
    let is_it =
        |it: &&Element| it.name() == "controller" && it.get("type") == "scsi" && number(it.get("index")) == index;
    devices.iter().find(is_it).filter(|_| bus == "scsi").map_or(bus, |it| it.get("model"))
}

fn child<'a>(parent: Element<'a>, name: &str) -> Option<Element<'a>> {
    parent.children().find(|it| it.name() == name)
}

fn attribute<'a>(parent: Element<'a>, name: &str, attribute: &str) -> &'a str {
    child(parent, name).map_or("", |it| it.get(attribute))
}
