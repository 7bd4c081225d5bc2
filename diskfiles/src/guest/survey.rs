//! Finds what may hold a file system in a backup: whole disks, partitions and logical volumes.

use std::rc::Rc;

use crate::{
    Result,
    backup::{Backup, ROOT},
    device::Device,
    filesystem::{self, Filesystem, UNKNOWN},
    lvm::{self, Logical, Physical},
    partitions::{self, Partition},
};

/// Limits the volumes of a backup, because each is opened for each request. A hardened server has about ten.
const MOST: usize = 64;

pub struct Volume {
    /// `DISK`, `DISK:PARTITION` or `GROUP/VOLUME`.
    pub name: String,
    pub kind: &'static str,
    pub label: String,
    pub size: u64,
    /// The names by which the guest's `/etc/fstab` may call it. A UUID is in lower case and has no dashes.
    pub sources: Vec<String>,
    pub opened: Result<Rc<dyn Filesystem>>,
}

/// Lists the volumes: those of the root disk first, and logical ones last.
pub fn volumes(backup: &Backup) -> Vec<Volume> {
    let (mut found, mut physical) = (Vec::new(), Vec::new());
    for disk in backup.disk_names() {
        let pieces = match backup.disk(&disk).and_then(|device| pieces(&disk, &device)) {
            Ok(pieces) => pieces,
            Err(error) => {
                found.push(Volume::new(disk, 0, Vec::new(), Err(error)));
                continue;
            }
        };
        for (name, sources, device) in pieces {
            match Physical::find(&device) {
                Some(volume) => physical.push(volume),
                None if found.len() < MOST => found.push(Volume::new(name, device.size(), sources, Ok(device))),
                None => {}
            }
        }
    }
    let room = MOST.saturating_sub(found.len());
    found.extend(lvm::volumes(&physical).into_iter().take(room).map(of_lvm));
    found
}

/// Splits a disk into its partitions, each with its name and its sources.
fn pieces(disk: &str, device: &Device) -> Result<Vec<(String, Vec<String>, Device)>> {
    // A guest sees the name of a data disk as its serial number. Only the root disk's letter is certain.
    let sources = |number: &str| match disk {
        ROOT => ["vda", "sda", "xvda"].map(|name| format!("/dev/{name}{number}")).to_vec(),
        _ if number.is_empty() => vec![format!("/dev/disk/by-id/virtio-{disk}")],
        _ => vec![format!("/dev/disk/by-id/virtio-{disk}-part{number}")],
    };
    let is_whole = matches!(filesystem::kind_of(device), "ntfs" | "xfs" | "vfat" | "bitlocker");
    let all = if is_whole { Vec::new() } else { partitions::of(device)? };
    if all.is_empty() {
        return Ok(vec![(disk.into(), sources(""), device.clone())]);
    }
    let piece = |Partition { number, uuid, label, device }| {
        let named = [format!("PARTUUID={uuid}"), format!("PARTLABEL={label}")];
        (format!("{disk}:{number}"), [&sources(&number.to_string())[..], &named].concat(), device)
    };
    Ok(all.into_iter().map(piece).collect())
}

fn of_lvm(Logical { group, name, size, device }: Logical) -> Volume {
    let mapped = format!("/dev/mapper/{}-{}", group.replace('-', "--"), name.replace('-', "--"));
    Volume::new(format!("{group}/{name}"), size, vec![format!("/dev/{group}/{name}"), mapped], device)
}

impl Volume {
    fn new(name: String, size: u64, mut sources: Vec<String>, device: Result<Device>) -> Self {
        let kind = device.as_ref().map_or(UNKNOWN, filesystem::kind_of);
        let opened = device.and_then(|device| filesystem::open(kind, &device));
        let label = opened.as_ref().map(|opened| opened.label()).unwrap_or_default();
        if let Ok(opened) = &opened {
            sources.extend([format!("UUID={}", opened.uuid()), format!("LABEL={label}")]);
        }
        Self { name, kind, label, size, sources, opened }
    }
}
