//! Describes volumes to libvirt, and finds them, the other disks and the cards in a domain's XML.
//!
//! Only a running domain has volumes. Its definition never names one, so nobody but the agent can make a guest open it: a
//! `virsh start` would write to Ceph as a client that the quorum does not know.

use std::{
    io,
    ops::Range,
    path::{Path, PathBuf},
};

use model::{DataDisks, MovedDisk, VolumeAttachment, VolumeId};
use quick_xml::{
    Reader, XmlVersion,
    events::{BytesStart, Event},
};

use super::{
    HypervisorError, Result,
    domain_xml::{CARD_PORTS, CDROMS, Connection, DISK, DISKS, Xml, document, element, in_port, leaf, text, uuid_of},
    guest_dir::data_disk_number,
    local_xml::format_name,
    moved_xml::unfit,
    volumes::GuestVolume,
};
use crate::pool::{Access, Backing, RbdAccess};

/// libvirt's target names, by slot. They follow those of the data disks.
const TARGETS: [&str; 9] = [DISK, "vdk", "vdl", "vdm", "vdn", "vdo", "vdp", "vdq", "vdr"];
/// Slots 1 to 8 are the PCI slots after this one, which is the last that libvirt gives out by itself.
const LAST_BUILT_IN_SLOT: u8 = 0x07;
/// libvirt keeps an alias with this prefix, also through a migration.
const ALIAS: &str = "ua-";

/// A disk of a domain.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Disk {
    pub target: String,
    /// libvirt's and QEMU's name for it while the domain runs.
    pub alias: String,
    /// Told by the disk's source, because a disk keeps its alias when it moves to another pool.
    pub volume: Option<VolumeId>,
    pub is_shared: bool,
    pub is_read_only: bool,
    /// True for a drive whose disc the owner chooses. A seed on a CD does not count.
    pub is_cdrom: bool,
    /// The file with its data; `None` in a shared pool, and for an empty drive.
    pub file: Option<PathBuf>,
    /// The bytes of the XML that describe it.
    pub element: Range<usize>,
    /// The bytes of the XML that say where its data is.
    source: Range<usize>,
    /// The bytes of its opening tag, and of its driver.
    tag: Range<usize>,
    driver: Range<usize>,
    has_io_thread: bool,
}

/// Which of a guest's disks one is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Identity {
    /// A file of the guest's own, by its number.
    Own(u64),
    Volume(VolumeId),
}

impl Identity {
    /// Returns what a disk is before its move.
    pub fn of(disk: &MovedDisk) -> Self {
        disk.from.map_or(Self::Own(disk.number), Self::Volume)
    }
}

impl Disk {
    pub fn identity(&self) -> Option<Identity> {
        let own =
            if self.target == DISK { Some(DataDisks::ROOT) } else { self.file.as_deref().and_then(data_disk_number) };
        self.volume.map(Identity::Volume).or(own.map(Identity::Own))
    }
}

/// A network card of a domain.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Card {
    pub mac: String,
    /// libvirt's name for it while the domain runs.
    pub alias: String,
    pub bridge: String,
    /// Where its element is in the XML.
    pub element: std::ops::Range<usize>,
}

/// The disk that has taken a volume's place still has its alias.
fn free_alias(volume: VolumeId, domain: &str) -> String {
    let mut alias = format!("{ALIAS}{volume}");
    while domain.contains(&format!("<alias name='{alias}'")) {
        alias.push('_');
    }
    alias
}

/// Adds volumes to the XML of a guest that is about to boot. A root volume is connected as `root` says, and data disks on its bus.
///
/// # Errors
/// When libvirt cannot open one of them.
pub fn with_volumes(xml: &str, volumes: &[GuestVolume], root: Connection) -> Result<String> {
    let (head, tail) = xml.rsplit_once("</devices>").ok_or_else(|| unfit("it has no devices"))?;
    let connection = |volume: &GuestVolume| match VolumeAttachment::data_disk_position(volume.slot) {
        Some(position) => root.of_data_disk(position),
        None if volume.is_root() => root,
        None => Connection::default(),
    };
    let disks = volumes.iter().map(|volume| disk_xml(volume, xml, connection(volume))).collect::<Result<String>>()?;
    Ok(format!("{head}{disks}</devices>{tail}"))
}

/// Describes a volume as a device of the domain that has this XML.
///
/// # Errors
/// When libvirt cannot open it.
pub fn disk_xml(volume: &GuestVolume, domain: &str, connection: Connection) -> Result<String> {
    let (kind, driver) = driver(&volume.access, connection.is_virtio() && domain.contains("<iothreads>"))?;
    let no_slot = || HypervisorError::Permanent(format!("a volume cannot have the slot {}", volume.slot));
    let position = VolumeAttachment::data_disk_position(volume.slot);
    let target = position.map_or(TARGETS.get(usize::from(volume.slot)), |at| DISKS.get(1 + at)).ok_or_else(no_slot)?;
    let slot = format!("{:#04x}", LAST_BUILT_IN_SLOT + volume.slot);
    // A guest that an earlier version started may have another device there. libvirt then chooses a slot.
    let is_free = !domain.contains(&format!("bus='0x00' slot='{slot}'"));
    // The quotes keep a machine's name from being taken for the controller.
    let is_q35 = ["model='pcie-root'", "model=\"pcie-root\""].iter().any(|controller| domain.contains(controller));
    Ok(document(|w| {
        element(w, "disk", &[("type", kind), ("device", "disk")], |w| {
            leaf(w, "driver", &driver)?;
            source(w, &volume.access)?;
            connection.write(w, target)?;
            text(w, "serial", &[], &volume.name)?;
            leaf(w, "alias", &[("name", &free_alias(volume.volume, domain))])?;
            if let Some(position) = position {
                return connection.write_data_disk_slot(w, position);
            }
            match volume.is_root() {
                false if is_q35 => in_port(w, CARD_PORTS + usize::from(volume.slot)),
                false if is_free => leaf(w, "address", &[("type", "pci"), ("slot", &slot)]),
                _ => Ok(()),
            }
        })
    }))
}

type Attributes = Vec<(&'static str, &'static str)>;

/// Returns the type of a disk, and the attributes of its driver.
fn driver(access: &Access, has_io_thread: bool) -> Result<(&'static str, Attributes)> {
    // An error pauses the guest: one that is fenced must not go on as if its disk were broken.
    let shared =
        |format| vec![("type", format), ("cache", "none"), ("error_policy", "stop"), ("rerror_policy", "stop")];
    let (kind, mut driver) = match access {
        Access::Rbd(_) => ("network", shared("raw")),
        Access::Mounted { .. } => ("file", shared("qcow2")),
        Access::File { format, .. } => ("file", vec![("type", format_name(*format)), ("cache", "writeback")]),
        Access::Simulated(_) => return Err(HypervisorError::Permanent("its storage pool is simulated".into())),
    };
    driver.extend([("name", "qemu"), ("discard", "unmap")]);
    driver.extend(has_io_thread.then_some(("iothread", "1")));
    Ok((kind, driver))
}

/// Gives the disks that change their pool their new places. The guest sees no difference.
///
/// # Errors
/// When the XML lacks one of them, so that its target would stay empty.
pub fn with_replacements(xml: &str, replaced: &[(Identity, Access)]) -> Result<String> {
    let (mut xml, mut found) = (xml.to_owned(), 0);
    for disk in disks(&xml).into_iter().rev() {
        let Some((_, access)) = replaced.iter().find(|(which, _)| Some(*which) == disk.identity()) else { continue };
        let (kind, mut driver) = driver(access, disk.has_io_thread)?;
        // NFS 3 shows no holes, so the copy of a raw file would fill its target with zeros.
        driver.push(("detect_zeroes", "unmap"));
        let source = document(|w| leaf(w, "driver", &driver).and_then(|()| source(w, access)));
        let mut changes = [(disk.source, source), (disk.driver, String::new())];
        changes.sort_by_key(|(range, _)| std::cmp::Reverse(range.start));
        changes.into_iter().for_each(|(range, text)| xml.replace_range(range, &text));
        xml.replace_range(disk.tag, &format!("<disk type='{kind}' device='disk'>"));
        found += 1;
    }
    if found == replaced.len() { Ok(xml) } else { Err(unfit("it lacks a disk that is to move")) }
}

/// Makes the volumes in a domain's XML those of this host: its links, and its monitors, settings and secret for Ceph.
///
/// # Errors
/// Unless the XML has exactly these volumes. A migration would leave the file of a volume that the guest has ejected empty.
pub fn with_sources(xml: &str, volumes: &[GuestVolume]) -> Result<String> {
    let (mut xml, mut found) = (xml.to_owned(), 0);
    for disk in disks(&xml).into_iter().rev() {
        let Some(id) = disk.volume else { continue };
        let volume = volumes.iter().find(|volume| volume.volume == id);
        let volume = volume.ok_or_else(|| unfit(&format!("it has {id}, which is not expected")))?;
        if let Access::Mounted { backing: Some(backing), .. } = &volume.access {
            // The chain's end stands behind the source, so that keeps its place.
            let rest = disk.source.end..disk.element.end;
            let chain =
                xml[rest.clone()].replace("<backingStore/>", document(|w| backing_store(w, backing)).trim_end());
            xml.replace_range(rest, &chain);
        }
        xml.replace_range(disk.source, document(|w| source(w, &volume.access)).trim_end());
        found += 1;
    }
    if found == volumes.len() { Ok(xml) } else { Err(unfit("it lacks one of its volumes")) }
}

/// Empties the CD drives in a domain's XML.
pub fn without_discs(xml: &str) -> String {
    let mut emptied = xml.to_owned();
    for drive in disks(xml).into_iter().rev().filter(|disk| disk.is_cdrom) {
        emptied.replace_range(drive.source, "");
    }
    emptied
}

/// Describes the secret with a pool's key. libvirt keeps it in memory only, and shows it to nobody.
pub fn secret_xml(access: &RbdAccess) -> String {
    let uuid = secret_uuid(access);
    document(|w| {
        element(w, "secret", &[("ephemeral", "yes"), ("private", "yes")], |w| {
            text(w, "uuid", &[], &uuid)?;
            element(w, "usage", &[("type", "ceph")], |w| text(w, "name", &[], &format!("trefoil-{uuid}")))
        })
    })
}

/// Lists the disks in a domain's XML, up to the first error in it.
pub fn disks(xml: &str) -> Vec<Disk> {
    let (mut reader, mut disks, mut disk) = (Reader::from_str(xml), Vec::new(), Disk::default());
    loop {
        let from = reader.buffer_position() as usize;
        let (element, has_children) = match reader.read_event() {
            Ok(Event::Start(element)) => (element, true),
            Ok(Event::Empty(element)) => (element, false),
            Ok(Event::End(element)) if element.name().as_ref() == "disk" => {
                disk.element.end = reader.buffer_position() as usize;
                disks.push(std::mem::take(&mut disk));
                continue;
            }
            Ok(Event::Eof) | Err(_) => return disks,
            Ok(_) => continue,
        };
        let name = element.name();
        if has_children
            && matches!(name.as_ref(), "source" | "backingStore" | "mirror")
            && reader.read_to_end(name).is_err()
        {
            return disks;
        }
        match name.as_ref() {
            "disk" => {
                disk = Disk { element: from..from, tag: from..reader.buffer_position() as usize, ..Disk::default() };
            }
            "driver" => {
                (disk.driver, disk.has_io_thread) =
                    (from..reader.buffer_position() as usize, !value(&element, "iothread").is_empty());
            }
            "source" => {
                disk.source = from..reader.buffer_position() as usize;
                let (file, image) = (value(&element, "file"), value(&element, "name"));
                let stem = Path::new(if file.is_empty() { &image } else { &file }).file_stem();
                let stem = stem.and_then(|it| it.to_str()).unwrap_or_default();
                let shared = model::volume_of_image(stem);
                (disk.volume, disk.is_shared) = (shared.or(stem.parse().ok()), shared.is_some() || !image.is_empty());
                disk.file = (!file.is_empty() && !disk.is_shared).then(|| file.into());
            }
            "target" => {
                disk.target = value(&element, "dev");
                disk.is_cdrom = CDROMS.contains(&disk.target.as_str());
            }
            "alias" => disk.alias = value(&element, "name"),
            "readonly" => disk.is_read_only = true,
            _ => {}
        }
    }
}

/// Lists the cards in a domain's XML, up to the first error in it.
pub fn cards(xml: &str) -> Vec<Card> {
    let (mut reader, mut cards, mut card) = (Reader::from_str(xml), Vec::new(), Card::default());
    loop {
        let start = reader.buffer_position() as usize;
        match reader.read_event() {
            Ok(Event::Start(element) | Event::Empty(element)) => match element.name().as_ref() {
                "interface" => card = Card { element: start..start, ..Card::default() },
                "source" => card.bridge = value(&element, "bridge"),
                "mac" => card.mac = value(&element, "address"),
                "alias" => card.alias = value(&element, "name"),
                _ => {}
            },
            Ok(Event::End(element)) if element.name().as_ref() == "interface" => {
                card.element.end = reader.buffer_position() as usize;
                cards.push(std::mem::take(&mut card));
            }
            Ok(Event::Eof) | Err(_) => return cards,
            Ok(_) => {}
        }
    }
}

/// Returns an attribute's value; empty if there is none.
fn value(element: &BytesStart, name: &str) -> String {
    let found = element.try_get_attribute(name).ok().flatten();
    found.and_then(|found| Some(found.normalized_value(XmlVersion::Implicit1_0).ok()?.into_owned())).unwrap_or_default()
}

fn source(w: &mut Xml, access: &Access) -> io::Result<()> {
    match access {
        Access::Rbd(rbd) => element(w, "source", &[("protocol", "rbd"), ("name", &rbd.name)], |w| {
            for monitor in &rbd.monitors {
                let port = monitor.port.map(|port| port.to_string());
                let mut with = vec![("name", monitor.host.as_str())];
                with.extend(port.as_deref().map(|port| ("port", port)));
                leaf(w, "host", &with)?;
            }
            leaf(w, "config", &[("file", &rbd.conf.to_string_lossy())])?;
            element(w, "auth", &[("username", &rbd.user)], |w| {
                leaf(w, "secret", &[("type", "ceph"), ("uuid", &secret_uuid(rbd))])
            })
        }),
        Access::File { path, .. } => leaf(w, "source", &[("file", &path.to_string_lossy())]),
        Access::Mounted { path, .. } => mounted_source(w, path),
        Access::Simulated(_) => Ok(()),
    }
}

/// The file's owner and group are the fence, so libvirt must leave them alone.
fn mounted_source(w: &mut Xml, path: &Path) -> io::Result<()> {
    element(w, "source", &[("file", &path.to_string_lossy())], |w| {
        leaf(w, "seclabel", &[("model", "dac"), ("relabel", "no")])
    })
}

/// With its format and its end spelled out, QEMU follows nothing that the file says.
fn backing_store(w: &mut Xml, backing: &Backing) -> io::Result<()> {
    element(w, "backingStore", &[("type", "file")], |w| {
        leaf(w, "format", &[("type", format_name(backing.format))])?;
        mounted_source(w, &backing.path)?;
        leaf(w, "backingStore", &[])
    })
}

/// The path of the settings differs for each pool, and for each agent that shares a libvirtd.
fn secret_uuid(access: &RbdAccess) -> String {
    uuid_of("secret", "", &access.conf.to_string_lossy())
}

#[cfg(test)]
mod tests;
