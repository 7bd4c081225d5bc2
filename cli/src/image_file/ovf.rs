//! Reads the descriptor of an exported machine (DMTF DSP0243): its disks and their files, CPUs, memory, firmware and cards.
//!
//! Firmware, TPM and the kind of system are not in the standard. They are read as VMware and VirtualBox write them.

use std::collections::BTreeMap;

use api::{Firmware, quantity};
use quick_xml::{
    Reader, XmlVersion,
    events::{BytesStart, Event},
};

/// Values of `ResourceType`, from the class `CIM_ResourceAllocationSettingData`.
const PROCESSOR: &str = "3";
const MEMORY: &str = "4";
const ETHERNET: &str = "10";
const DISK_CONTROLLERS: [&str; 3] = ["5", "6", "20"];
const DISK: [&str; 2] = ["17", "31"];
/// The elements that describe a device; OVF 2 has added the last two.
const ITEMS: [&str; 3] = ["Item", "StorageItem", "EthernetPortItem"];

#[derive(Debug, Default)]
pub struct Descriptor {
    /// The machine's name, as it was typed where it was made.
    pub name: String,
    /// How many machines it describes.
    pub machines: usize,
    /// The disks that have a file, in the order in which the machine has them.
    pub disks: Vec<Disk>,
    /// The sizes of the disks that have none.
    pub empty_disks: Vec<Option<u64>>,
    /// 0 when it does not say, as for the memory.
    pub vcpus: u64,
    pub memory_bytes: u64,
    /// The amount of memory as it is written, if that is no known size.
    pub unknown_memory: Option<String>,
    pub firmware: Option<Firmware>,
    /// The network of each card.
    pub cards: Vec<String>,
    pub is_windows: bool,
    pub has_tpm: bool,
    /// Every disk is at a virtio controller, and every card is virtio: so its system has the drivers.
    pub has_only_virtio: bool,
}

#[derive(Clone, Debug, Default)]
pub struct Disk {
    pub(super) id: String,
    /// A URL, relative to the descriptor.
    pub href: String,
    pub file_bytes: Option<u64>,
    /// The size that a guest sees.
    pub capacity_bytes: Option<u64>,
}

/// A device: the text of each of its elements.
#[derive(Default)]
struct Item(BTreeMap<String, String>);

pub fn read(xml: &str) -> Result<Descriptor, quick_xml::Error> {
    let (mut reader, mut found) = (Reader::from_str(xml), Descriptor::default());
    let (mut files, mut items, mut open) = (BTreeMap::new(), Vec::new(), String::new());
    let (mut item, mut text, mut in_system_section) = (Item::default(), String::new(), false);
    loop {
        match reader.read_event()? {
            Event::Start(element) | Event::Empty(element) => {
                (open, text) = (element.local_name().as_ref().to_owned(), String::new());
                match open.as_str() {
                    "File" => files.extend(attribute(&element, "id").zip(file(&element))),
                    "Disk" => found.add_disk(&element, &files),
                    "OperatingSystemSection" => {
                        in_system_section = true;
                        found.is_windows |= attribute(&element, "osType").is_some_and(|kind| is_windows(&kind));
                    }
                    name if ITEMS.contains(&name) => item = Item::default(),
                    _ => found.note(&element),
                }
            }
            Event::Text(more) => text.push_str(&more),
            // A reference such as `&amp;` separates words. Names lose such signs anyway.
            Event::GeneralRef(_) => text.push(' '),
            Event::End(element) => match element.local_name().as_ref() {
                "OperatingSystemSection" => in_system_section = false,
                "Description" | "OSType" if in_system_section => found.is_windows |= is_windows(&text),
                name if ITEMS.contains(&name) => items.push(std::mem::take(&mut item)),
                name if name == open => drop(item.0.insert(std::mem::take(&mut open), text.trim().to_owned())),
                _ => {}
            },
            Event::Eof => break,
            _ => {}
        }
    }
    found.add_devices(&items);
    Ok(found)
}

impl Descriptor {
    fn add_disk(&mut self, element: &BytesStart, files: &BTreeMap<String, Disk>) {
        let unit = attribute(element, "capacityAllocationUnits").unwrap_or_else(|| "byte".into());
        let capacity_bytes = attribute(element, "capacity").and_then(|capacity| bytes(&capacity, &unit));
        match (attribute(element, "fileRef").and_then(|id| files.get(&id)), attribute(element, "diskId")) {
            (Some(file), id) => self.disks.push(Disk { id: id.unwrap_or_default(), capacity_bytes, ..file.clone() }),
            (None, Some(_)) => self.empty_disks.push(capacity_bytes),
            // VirtualBox has an element of this name among its own settings too.
            (None, None) => {}
        }
    }

    /// Reads what an element says of the machine in its attributes.
    fn note(&mut self, element: &BytesStart) {
        let of = |name| attribute(element, name).unwrap_or_default().trim().to_ascii_lowercase();
        match (element.local_name().as_ref(), of("key").as_str(), of("value").as_str()) {
            ("VirtualSystem", ..) => {
                self.machines += 1;
                self.name = attribute(element, "id").unwrap_or_default();
            }
            ("Config" | "ExtraConfig", "firmware", "efi") => self.firmware = Some(Firmware::Uefi),
            ("Config" | "ExtraConfig", "firmware", "bios") => self.firmware = Some(Firmware::Bios),
            ("Firmware", ..) if of("type").starts_with("efi") => self.firmware = Some(Firmware::Uefi),
            ("TrustedPlatformModule", ..) => self.has_tpm |= !["", "none"].contains(&of("type").as_str()),
            _ => {}
        }
    }

    fn add_devices(&mut self, items: &[Item]) {
        // Only the first item of CPUs and of memory counts. Later ones belong to other deployment options.
        let first = |kind| items.iter().find(|item| item.is(&[kind]));
        self.vcpus = first(PROCESSOR).and_then(|item| item.get("VirtualQuantity").parse().ok()).unwrap_or(0);
        if let Some([amount, unit]) = first(MEMORY).map(|it| [it.get("VirtualQuantity"), it.get("AllocationUnits")]) {
            self.memory_bytes = bytes(amount, unit).unwrap_or(0);
            self.unknown_memory = (self.memory_bytes == 0).then(|| format!("{amount:.40} {unit:.40}").trim().into());
        }
        let cards: Vec<&Item> = items.iter().filter(|item| item.is(&[ETHERNET])).collect();
        self.cards = cards.iter().map(|card| card.get("Connection").to_owned()).collect();
        self.has_tpm |= items.iter().any(|item| item.model().contains("vtpm"));

        let drives: Vec<&Item> = items.iter().filter(|item| item.is(&DISK)).collect();
        let places: BTreeMap<&str, usize> = drives
            .iter()
            .zip(0..)
            .map(|(it, at)| (it.get("HostResource").rsplit('/').next().unwrap_or(""), at))
            .collect();
        self.disks.sort_by_key(|disk| places.get(disk.id.as_str()).copied().unwrap_or(usize::MAX));
        let virtio = items.iter().filter(|item| item.is(&DISK_CONTROLLERS) && item.model().contains("virtio"));
        let virtio: std::collections::BTreeSet<&str> = virtio.map(|item| item.get("InstanceID")).collect();
        self.has_only_virtio = !drives.is_empty()
            && drives.iter().all(|drive| virtio.contains(drive.get("Parent")))
            && cards.iter().all(|card| card.model().contains("virtio"));
    }
}

impl Item {
    fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", String::as_str)
    }

    fn is(&self, kinds: &[&str]) -> bool {
        kinds.contains(&self.get("ResourceType"))
    }

    fn model(&self) -> String {
        self.get("ResourceSubType").to_ascii_lowercase()
    }
}

/// Recognizes `windows2019srv_64Guest`, `winNetStandardGuest` and `Microsoft Windows 11`, and not `darwin20_64Guest`.
fn is_windows(system: &str) -> bool {
    system.to_ascii_lowercase().split_whitespace().any(|word| word.starts_with("win"))
}

fn file(element: &BytesStart) -> Option<Disk> {
    let file_bytes = attribute(element, "size").and_then(|size| size.parse().ok());
    Some(Disk { id: String::new(), href: attribute(element, "href")?, file_bytes, capacity_bytes: None })
}

fn attribute(element: &BytesStart, name: &str) -> Option<String> {
    let found = element.attributes().flatten().find(|attribute| attribute.key.local_name().as_ref() == name)?;
    Some(found.normalized_value(XmlVersion::Implicit1_0).ok()?.into_owned())
}

/// Reads an amount with a unit of DSP0004, such as `byte * 2^20`, or with a word, such as the `MegaBytes` of VirtualBox.
fn bytes(amount: &str, unit: &str) -> Option<u64> {
    let unit = unit.replace(' ', "").to_ascii_lowercase();
    let factor = match (unit.strip_prefix("byte*"), unit.as_str()) {
        (Some(power), _) => {
            let (base, exponent) = power.split_once('^').unwrap_or((power, "1"));
            base.parse::<u64>().ok()?.checked_pow(exponent.parse().ok()?)?
        }
        (None, "") => return None,
        (None, "kilobytes" | "megabytes" | "gigabytes" | "terabytes") => {
            quantity::bytes(&format!("1{unit:.1}")).ok()?
        }
        (None, _) => quantity::bytes(&format!("1 {unit}")).ok()?,
    };
    amount.trim().parse::<u64>().ok()?.checked_mul(factor)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn item(tag: &str, fields: &[(&str, &str)]) -> String {
        let fields: String = fields.iter().map(|(name, text)| format!("<r:{name}>{text}</r:{name}>")).collect();
        format!("<{tag}>{fields}</{tag}>")
    }

    fn machine(controller: &str, card: &str, more: &str) -> Descriptor {
        let drive = |id| item("Item", &[("ResourceType", "17"), ("HostResource", id), ("Parent", "3")]);
        let card =
            |tag, network| item(tag, &[("ResourceType", "10"), ("ResourceSubType", card), ("Connection", network)]);
        let items = [
            item("Item", &[("ResourceType", "3"), ("VirtualQuantity", "4")]),
            item("Item", &[("ResourceType", "6"), ("InstanceID", "3"), ("ResourceSubType", controller)]),
            drive("ovf:/disk/b"),
            drive("/disk/a"),
            card("Item", "VM Network"),
            card("EthernetPortItem", "R&amp;D"),
        ];
        let xml = format!(
            "<Envelope><File o:id='1' o:href='data'/><File o:id='2' o:href='root'/><Disk o:diskId='a' o:fileRef='1'/>\
             <Disk o:diskId='b' o:fileRef='2'/><VirtualSystem o:id='Shop 1'>{}{more}</VirtualSystem></Envelope>",
            items.concat()
        );
        read(&xml).unwrap()
    }

    #[test]
    fn a_machine_of_vmware_has_its_disks_in_the_order_of_its_drives() {
        let more = "<OperatingSystemSection o:id='1' vmw:osType='windows2019srv_64Guest'></OperatingSystemSection>\
            <vmw:Config vmw:key='firmware' vmw:value='efi'/>";
        let found = machine("lsilogicsas", "VmxNet3", more);
        assert_eq!(found.disks.iter().map(|disk| disk.href.as_str()).collect::<Vec<_>>(), ["root", "data"]);
        assert_eq!((found.name.as_str(), found.vcpus, found.firmware), ("Shop 1", 4, Some(Firmware::Uefi)));
        assert_eq!(found.cards, ["VM Network", "R D"]);
        assert!(found.is_windows && !found.has_tpm && !found.has_only_virtio);
    }

    #[test]
    fn a_machine_of_virtualbox_says_it_in_other_places() {
        let system = |name| format!("<OperatingSystemSection><v:OSType>{name}</v:OSType></OperatingSystemSection>");
        let more = format!("{}<Firmware type='EFI64'/><TrustedPlatformModule type='v2_0'/>", system("Windows11_64"));
        let found = machine("AHCI", "E1000", &more);
        assert!(found.is_windows && found.has_tpm && found.firmware == Some(Firmware::Uefi));
        let found = machine("VirtioSCSI", "virtio-net", &system("darwin20"));
        assert!(found.has_only_virtio && !found.is_windows && found.firmware.is_none());
        assert!(!machine("VirtioSCSI", "E1000", "").has_only_virtio);
    }
}
