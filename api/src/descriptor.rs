//! What other hypervisors' files say of a VM, in one form, and the hardware, names and NICs that an import makes of it.

use model::HardwareKind;

use crate::{
    Firmware,
    proto::{CreateVmRequest, NewNic},
};

mod libvirt;
pub mod ovf;
mod proxmox;
#[cfg(test)]
mod tests;
pub mod vmdk;
mod vmx;
mod xml;

/// Limits a descriptor of a VM or a disk. VMware's have some kilobytes.
pub const MAX_BYTES: u64 = 1 << 20;
/// Limits a derived name, so that `-disk9` still fits into the 63 characters of an image's name.
pub const MAX_NAME_BYTES: usize = 57;
/// A VM has a root disk and at most eight data disks, and at most eight cards.
pub const MAX_DISKS: usize = 9;
pub const MAX_CARDS: usize = 8;
pub const MAX_NOTES_CHARS: usize = 256;

#[derive(Debug, Default)]
pub struct Descriptor {
    pub origin: Origin,
    /// The machine's name, as it was typed where it was made.
    pub name: String,
    /// How many machines it describes.
    pub machines: usize,
    /// The ids of its deployment options, and the one that the other fields describe.
    pub configurations: Vec<String>,
    pub configuration: String,
    /// The disks that have a file. The first one boots.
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
    /// The MAC address of each card as it is written; empty for one that has none.
    pub macs: Vec<String>,
    /// The model of each card, in lower case.
    pub card_models: Vec<String>,
    pub notes: String,
    pub is_windows: bool,
    pub has_tpm: bool,
    pub secure_boot: Option<bool>,
    /// Every disk is at a virtio controller, and every card is virtio: so its system has the drivers.
    pub has_only_virtio: bool,
    /// The hardware that has the controller of its first disk, if that is one of VMware's.
    pub vmware_kind: Option<HardwareKind>,
    /// What it describes and no import carries over.
    pub left_out: Vec<String>,
    /// Why it cannot boot from its files. Each is a clause about the VM.
    pub obstacles: Vec<String>,
}

/// The kind of file that a descriptor was read from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Origin {
    #[default]
    Ovf,
    Vmware,
    Proxmox,
    Libvirt,
}

#[derive(Clone, Debug, Default)]
pub struct Disk {
    /// In an OVF a URL, relative to it. Otherwise a path, which [`Descriptor::places_of`] looks for.
    pub href: String,
    pub file_bytes: Option<u64>,
    /// The size that a guest sees.
    pub capacity_bytes: Option<u64>,
    /// As the descriptor says. It is never guessed from the contents, which a guest could have written.
    pub format: Option<DiskFormat>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFormat {
    Raw,
    Qcow2,
    Vmdk,
}

impl Disk {
    fn of(path: &str, format: &str) -> Self {
        let known = [("raw", DiskFormat::Raw), ("qcow2", DiskFormat::Qcow2), ("vmdk", DiskFormat::Vmdk)];
        let format = known.into_iter().find(|(name, _)| name.eq_ignore_ascii_case(format)).map(|(_, it)| it);
        Self { href: path.into(), format, ..Self::default() }
    }
}

/// Returns whether a file of this name may describe a VM.
pub fn is_named_like_one(name: &str) -> bool {
    let extension = name.rsplit_once('.').map_or("", |(_, it)| it).to_ascii_lowercase();
    !name.starts_with('.') && ["vmx", "conf", "xml"].contains(&extension.as_str())
}

/// Decodes a descriptor. VMware's name their encoding.
///
/// # Errors
/// The rest of a sentence that begins with the file's name.
pub fn decode(bytes: &[u8]) -> Result<String, String> {
    // A disk's descriptor may be padded to whole sectors.
    let is_utf16 = encoding_rs::Encoding::for_bom(bytes).is_some_and(|(it, _)| it != encoding_rs::UTF_8);
    let end = bytes.iter().rposition(|byte| is_utf16 || *byte != 0).map_or(0, |last| last + 1);
    let lines = vmx::settings(&String::from_utf8_lossy(&bytes[..end]));
    let label = lines.get(".encoding").or(lines.get("encoding"));
    let named = label.and_then(|it| encoding_rs::Encoding::for_label(it.as_bytes()));
    // An editor may have saved it anew, and kept that line.
    match named.map(|encoding| encoding.decode(&bytes[..end])).filter(|(.., is_malformed)| !is_malformed) {
        Some((text, ..)) => Ok(text.into_owned()),
        None => crate::text::decode(&bytes[..end]).map_err(|why| why.to_string()),
    }
}

/// Reads a `.vmx`, a Proxmox `.conf` or libvirt's XML.
///
/// # Errors
/// The rest of a sentence that begins with the file's name.
pub fn read(text: &str) -> Result<Descriptor, String> {
    let text = text.trim_start_matches(crate::text::MARK).trim_start();
    let found =
        if text.starts_with('<') { libvirt::read(text)? } else { vmx::read(text).or_else(|| proxmox::read(text)) };
    let mut found = found.ok_or("is no .vmx, Proxmox .conf or libvirt XML of a VM")?;
    found.machines = 1;
    found.left_out.extend(found.has_tpm.then(|| "the contents of its TPM".into()));
    found.left_out.extend((found.firmware == Some(Firmware::Uefi)).then(|| "its UEFI variables".into()));
    Ok(found)
}

impl Descriptor {
    /// Lists the paths in the export at which a disk's file may be, the likeliest first. `folder` has the descriptor.
    pub fn places_of(&self, disk: &Disk, folder: &str) -> Vec<String> {
        let ancestors = || std::path::Path::new(folder).ancestors().map(|it| it.to_string_lossy());
        match self.origin {
            Origin::Ovf | Origin::Vmware => vec![format!("{folder}/{}", disk.href)],
            Origin::Proxmox => ancestors().map(|top| format!("{top}/images/{}", disk.href)).collect(),
            // The path begins with the unknown place at which its host has mounted the export.
            Origin::Libvirt => {
                let ends = disk.href.match_indices('/').map(|(at, _)| &disk.href[at..]);
                ends.flat_map(|end| ancestors().map(move |top| format!("{top}{end}"))).collect()
            }
        }
    }

    /// Chooses hardware that its system has drivers for, and that the firmware boots from.
    pub fn hardware_for(&self, firmware: Firmware) -> HardwareKind {
        // A Windows that ran without Secure Boot may have drivers that it would not load with it.
        let is_secure_windows = self.is_windows && self.secure_boot != Some(false);
        match (firmware, self.vmware_kind) {
            (Firmware::Uefi, _) if is_secure_windows || self.has_tpm => HardwareKind::Windows,
            _ if self.has_only_virtio => HardwareKind::Virtio,
            (Firmware::Bios, Some(kind)) => kind,
            _ => HardwareKind::Compatible,
        }
    }

    /// Gives the request the model of the VM's cards, where this hardware can have it and would have another.
    pub fn keep_card_model(&self, body: &mut CreateVmRequest, kind: HardwareKind) {
        let all_are = |model| !self.card_models.is_empty() && self.card_models.iter().all(|it| it.contains(model));
        if body.cards.is_empty() && kind != HardwareKind::Virtio && all_are("virtio") {
            body.cards = "virtio".into();
        } else if body.cards.is_empty() && kind.is_vmware() && all_are("e1000") {
            body.cards = "e1000e".into();
        }
    }

    /// Says what the VM will have otherwise on this hardware. Each text continues a sentence that begins with its name.
    pub fn differences(&self, kind: HardwareKind, firmware: Firmware) -> Vec<String> {
        let secure_boot = match (self.secure_boot, kind == HardwareKind::Windows) {
            (Some(false), true) => Some("has Secure Boot off, but the hardware 'windows' has it on"),
            (Some(true), false) => Some("is imported without Secure Boot, which only the hardware 'windows' has"),
            _ => None,
        };
        let controller = (self.vmware_kind.is_some() && firmware == Firmware::Uefi).then_some(
            "gets SATA disks, because UEFI boots from none of VMware's controllers here; its system needs the driver ahci",
        );
        let names = (kind == HardwareKind::Virtio && self.origin != Origin::Ovf)
            .then_some("has its disks as /dev/vda and so on, so /etc/fstab must not name a /dev/sda");
        [secure_boot, controller, names].into_iter().flatten().map(Into::into).collect()
    }

    /// Gives the NICs the MAC addresses that the VM has for them. Returns whether it has any.
    pub fn keep_macs(&self, body: &mut CreateVmRequest) -> bool {
        if self.macs.iter().all(String::is_empty) || !body.subnet.is_empty() {
            return false;
        }
        if body.nics.is_empty() {
            // A NIC without a network is in the default one.
            body.nics.push(NewNic::default());
        }
        let open = body.nics.iter_mut().zip(&self.macs).filter(|(nic, mac)| nic.mac.is_empty() && !mac.is_empty());
        open.map(|(nic, mac)| nic.mac.clone_from(mac)).count() > 0
    }

    /// Returns the notes as a label's value, which is one line of limited length, and whether they are cut short.
    pub fn notes_label(&self) -> (String, bool) {
        let line = self.notes.split_whitespace().collect::<Vec<_>>().join(" ").replace(char::is_control, "");
        let kept: String = line.chars().take(MAX_NOTES_CHARS).collect();
        let is_cut = kept != line;
        (kept.trim_end().into(), is_cut)
    }

    fn add_card(&mut self, network: &str, mac: &str, model: &str) {
        self.cards.push(network.into());
        self.macs.push(mac.into());
        self.card_models.push(model.to_ascii_lowercase());
    }

    /// `buses` has the controller of each disk. Windows needs another driver for virtio-scsi than for virtio disks.
    fn note_buses(&mut self, buses: &[String]) {
        let has_driver = |bus: &String| bus == "virtio" || (bus.starts_with("virtio") && !self.is_windows);
        self.has_only_virtio =
            !buses.is_empty() && buses.iter().all(has_driver) && self.card_models.iter().all(|it| it == "virtio");
        self.vmware_kind = buses.first().and_then(|bus| vmware_kind(bus));
    }
}

/// Takes the name of a disk controller in lower case, as any of the hypervisors writes it.
fn vmware_kind(controller: &str) -> Option<HardwareKind> {
    match controller {
        "pvscsi" | "vmpvscsi" | "virtualscsi" => Some(HardwareKind::Vmware),
        "lsisas1068" | "lsilogicsas" => Some(HardwareKind::VmwareSas),
        _ => None,
    }
}

/// Makes a name of any text: lower-case letters, digits, the characters in `kept`, and dashes for all else.
pub fn plain_name(text: &str, kept: &str, most_bytes: usize) -> Option<String> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !kept.contains(c)).filter(|word| !word.is_empty());
    let name = format!("{:.most_bytes$}", words.collect::<Vec<_>>().join("-").to_ascii_lowercase());
    Some(name.trim_matches(|c: char| !c.is_ascii_alphanumeric()).to_owned()).filter(|name| !name.is_empty())
}

/// Connected, such a NIC could take a living server's address.
fn disconnected(nic: &str) -> String {
    format!("the disconnected NIC {nic}")
}

fn other_architecture(name: &str) -> String {
    format!("it is for the architecture {name:?}, and hosts run x86-64")
}

const HAS_SNAPSHOTS: &str = "it has snapshots; delete them there first, so that its disks hold all its data";
const IS_SUSPENDED: &str = "it is suspended; resume it there, and shut it down";

impl crate::proto::ImportCheck {
    /// Returns the findings under their titles.
    pub fn sections(&self) -> [(&'static str, &[String]); 4] {
        [
            ("In the way", &self.obstacles),
            ("Comes along", &self.comes_along),
            ("Differs", &self.left_out),
            ("Do last", &self.last_steps),
        ]
    }
}

impl crate::proto::ImportChecks {
    /// Adds an obstacle to each VM that would get the name or a MAC address of an earlier one.
    pub fn note_clashes(&mut self) {
        let mut taken = std::collections::BTreeMap::new();
        for vm in &mut self.vms {
            let macs = vm.macs.iter().map(|mac| format!("the MAC address {}", mac.to_ascii_lowercase()));
            for what in macs.chain((!vm.name.is_empty()).then(|| format!("the name {}", vm.name))) {
                let first = taken.entry(what.clone()).or_insert_with(|| vm.source.clone());
                vm.obstacles.extend((*first != vm.source).then(|| format!("{first} gets {what} too; give it another")));
            }
        }
    }
}
