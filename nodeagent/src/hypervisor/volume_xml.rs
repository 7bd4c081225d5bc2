//! Describes volumes to libvirt, and finds them again in a domain's XML.
//!
//! Only a running domain has volumes. Its definition never names one, so nobody but the agent can make a guest open it: a
//! `virsh start` would write to Ceph as a client that the quorum does not know.

use std::{io, ops::Range};

use model::VolumeId;
use quick_xml::{
    Reader,
    events::{BytesStart, Event},
};

use super::{
    HypervisorError, Result,
    domain_xml::{DISK, Xml, document, element, leaf, text, uuid_of},
    local_xml::format_name,
    moved_xml::unfit,
    volumes::GuestVolume,
};
use crate::pool::{Access, RbdAccess};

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
    pub volume: Option<VolumeId>,
    pub is_in_ceph: bool,
    pub is_read_only: bool,
    /// The bytes of the XML that say where its data is.
    source: Range<usize>,
}

pub fn alias(volume: VolumeId) -> String {
    format!("{ALIAS}{volume}")
}

/// Adds volumes to the XML of a guest that is about to boot.
///
/// # Errors
/// When libvirt cannot open one of them.
pub fn with_volumes(xml: &str, volumes: &[GuestVolume]) -> Result<String> {
    let (head, tail) = xml.rsplit_once("</devices>").ok_or_else(|| unfit("it has no devices"))?;
    let disks = volumes.iter().map(|volume| disk_xml(volume, xml)).collect::<Result<String>>()?;
    Ok(format!("{head}{disks}</devices>{tail}"))
}

/// Describes a volume as a device of the domain that has this XML.
///
/// # Errors
/// When libvirt cannot open it.
pub fn disk_xml(volume: &GuestVolume, domain: &str) -> Result<String> {
    let (kind, mut driver) = match &volume.access {
        // An error pauses the guest: one that is fenced must not go on as if its disk were broken.
        Access::Rbd(_) => {
            ("network", vec![("type", "raw"), ("cache", "none"), ("error_policy", "stop"), ("rerror_policy", "stop")])
        }
        Access::File { format, .. } => ("file", vec![("type", format_name(*format)), ("cache", "writeback")]),
        Access::Simulated(_) => return Err(HypervisorError::Permanent("its storage pool is simulated".into())),
    };
    driver.extend([("name", "qemu"), ("discard", "unmap")]);
    driver.extend(domain.contains("<iothreads>").then_some(("iothread", "1")));
    let no_slot = || HypervisorError::Permanent(format!("a volume cannot have the slot {}", volume.slot));
    let target = TARGETS.get(usize::from(volume.slot)).ok_or_else(no_slot)?;
    let slot = format!("{:#04x}", LAST_BUILT_IN_SLOT + volume.slot);
    // A guest that an earlier version started may have another device there. libvirt then chooses a slot.
    let is_fixed = !volume.is_root() && !domain.contains(&format!("bus='0x00' slot='{slot}'"));
    Ok(document(|w| {
        element(w, "disk", &[("type", kind), ("device", "disk")], |w| {
            leaf(w, "driver", &driver)?;
            source(w, &volume.access)?;
            leaf(w, "target", &[("dev", target), ("bus", "virtio")])?;
            text(w, "serial", &[], &volume.name)?;
            leaf(w, "alias", &[("name", &alias(volume.volume))])?;
            if is_fixed { leaf(w, "address", &[("type", "pci"), ("slot", &slot)]) } else { Ok(()) }
        })
    }))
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
        xml.replace_range(disk.source, document(|w| source(w, &volume.access)).trim_end());
        found += 1;
    }
    if found == volumes.len() { Ok(xml) } else { Err(unfit("it lacks one of its volumes")) }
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
            "disk" => disk = Disk { is_in_ceph: value(&element, "type") == "network", ..Disk::default() },
            "source" => disk.source = from..reader.buffer_position() as usize,
            "target" => disk.target = value(&element, "dev"),
            "alias" => disk.volume = value(&element, "name").strip_prefix(ALIAS).and_then(|id| id.parse().ok()),
            "readonly" => disk.is_read_only = true,
            _ => {}
        }
    }
}

fn value(element: &BytesStart, name: &str) -> String {
    element.try_get_attribute(name).ok().flatten().map(|found| found.value.into_owned()).unwrap_or_default()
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
        Access::Simulated(_) => Ok(()),
    }
}

/// The path of the settings differs for each pool, and for each agent that shares a libvirtd.
fn secret_uuid(access: &RbdAccess) -> String {
    uuid_of("secret", "", &access.conf.to_string_lossy())
}

#[cfg(test)]
mod tests;
