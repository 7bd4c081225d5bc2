//! A backup with those that it stands on: its disks, and the other parts in the archive at its end (ADR 0075).

use serde::{Deserialize, Serialize};
use zip::ZipArchive;

use crate::{Error, Result, damaged, device::Device, qcow2::Chain};

/// The name of the root disk. A data disk that has this name too is `root.qcow2`, as in the archive.
pub const ROOT: &str = "root";
const DISK_SUFFIX: &str = ".qcow2";

/// What the quorum knows of a backup.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Layout {
    /// An imported image may be raw. A backup is qcow2.
    pub is_raw: bool,
    pub data_disks: Vec<String>,
    /// Whether it ends in an archive. Without this, whatever looks like one is a guest's data.
    pub has_parts: bool,
}

pub struct Backup {
    /// The files, newest first. There is at least one.
    pub files: Vec<Device>,
    pub layout: Layout,
}

impl Backup {
    /// Returns the names of the disks, the root disk first.
    pub(crate) fn disk_names(&self) -> Vec<String> {
        let named = |name: &String| if name == ROOT { part_of(name) } else { name.clone() };
        [ROOT.into()].into_iter().chain(self.layout.data_disks.iter().map(named)).collect()
    }

    /// Returns a disk as its guest sees it.
    pub(crate) fn disk(&self, name: &str) -> Result<Device> {
        match self.files.first() {
            Some(file) if self.layout.is_raw => Ok(file.clone()),
            _ => self.chain(name).map(Device::new),
        }
    }

    pub(crate) fn chain(&self, name: &str) -> Result<Chain> {
        if name == ROOT {
            return Chain::open(self.files.clone());
        }
        let Some(part) = self.layout.data_disks.iter().map(|it| part_of(it)).find(|it| *it == part_of(name)) else {
            return Err(Error::Missing(format!("there is no disk '{name}', only {}", self.disk_names().join(", "))));
        };
        let of = |file: &Device| {
            let found = parts(file)?.into_iter().find(|(name, _)| *name == part);
            found.map(|(_, bytes)| bytes).ok_or_else(|| damaged("its archive of disks"))
        };
        Chain::open(self.files.iter().map(of).collect::<Result<_>>()?)
    }

    /// Returns the parts that are no disks, such as UEFI variables. Each backup has those whole.
    pub(crate) fn other_parts(&self) -> Result<Vec<(String, Device)>> {
        let mut all = self.files.first().filter(|_| self.layout.has_parts).map_or(Ok(Vec::new()), parts)?;
        all.retain(|(name, _)| !name.ends_with(DISK_SUFFIX));
        Ok(all)
    }
}

/// Names the part that holds a data disk.
pub(crate) fn part_of(disk: &str) -> String {
    format!("{}{DISK_SUFFIX}", disk.trim_end_matches(DISK_SUFFIX))
}

/// Lists the parts of one file. They are not compressed, so each is a range of the file.
fn parts(file: &Device) -> Result<Vec<(String, Device)>> {
    let list = || {
        let mut archive = ZipArchive::new(file.cursor()).ok()?;
        let count = archive.len();
        let part = |index| {
            let part = archive.by_index_raw(index).ok()?;
            Some((part.name().ok()?.into_owned(), file.window(part.data_start()?, part.compressed_size())))
        };
        (0..count).map(part).collect::<Option<Vec<_>>>()
    };
    list().ok_or_else(|| damaged("its archive of disks"))
}
