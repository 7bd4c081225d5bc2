//! The files of a backup as its guest sees them: lists folders, and opens files.
//!
//! `survey` finds the file systems, `mounts` tells where the guest has each, and `walk` follows a path through them.

use crate::{
    Error, Result,
    backup::Backup,
    device::Device,
    filesystem::{Facts, Filesystem, MOST_TARGET_BYTES, Node},
    protocol::{Entry, Found, Kind, Listing, Place},
};

mod mounts;
mod survey;
mod walk;

use mounts::Mounts;
use survey::Volume;
use walk::{Step, shown};

/// Limits the names and targets of one page, so that it fits in a message even if JSON makes six bytes of each.
const MOST_PAGE_BYTES: usize = 400 << 10;

pub struct Guest {
    volumes: Vec<Volume>,
    mounts: Mounts,
}

impl Guest {
    pub fn of(backup: &Backup) -> Self {
        let volumes = survey::volumes(backup);
        Self { mounts: Mounts::of(&volumes), volumes }
    }

    /// Lists a folder, or describes a file. Without a path it succeeds even if no file system can be read.
    ///
    /// # Errors
    /// When the place is not in the backup, or cannot be read.
    pub fn list(&self, place: &Place, after: &str, limit: usize) -> Result<Listing> {
        let filesystems = (0..).zip(&self.volumes).map(|(index, volume)| self.found(index, volume)).collect();
        let listing = Listing { filesystems, path: "/".into(), is_folder: true, ..Listing::default() };
        let (path, step) = match self.find(place) {
            Err(_) if place.path.is_empty() && place.filesystem.is_empty() => return Ok(listing),
            found => found?,
        };
        let listing = Listing { filesystem: self.volumes[step.volume].name.clone(), path, ..listing };
        if step.facts.kind != Kind::Folder {
            return Ok(Listing { is_folder: false, entries: vec![entry(shown(&step.name), step.facts)], ..listing });
        }
        let names = step.filesystem.names(&step.node).map_err(|error| unreadable(&listing.path, &error))?;
        let mut names: Vec<_> = names.into_iter().map(|(name, id)| (shown(&name), name, id)).collect();
        names.retain(|(shown, ..)| shown.as_str() > after);
        names.sort_unstable();
        let (mut entries, mut bytes, mut next) = (Vec::<Entry>::new(), 0, String::new());
        for (shown, name, id) in names {
            if let Some(last) = entries.last().filter(|_| entries.len() >= limit || bytes > MOST_PAGE_BYTES) {
                next.clone_from(&last.name);
                break;
            }
            let found = described(&*step.filesystem, &step.node.child(&name, id), shown);
            bytes += found.name.len() + found.target.len();
            entries.push(found);
        }
        Ok(Listing { entries, next, ..listing })
    }

    /// Opens a file. A link is followed, and the file keeps the link's name.
    ///
    /// # Errors
    /// When the place is not in the backup, is no file, or cannot be read.
    pub fn file(&self, place: &Place) -> Result<(Entry, Device)> {
        let (path, step) = self.find(place)?;
        match step.facts.kind {
            Kind::File => {}
            Kind::Folder => return Err(Error::Invalid(format!("{path} is a folder; name a file in it"))),
            Kind::Link | Kind::Other => return Err(Error::Invalid(format!("{path} is a device, socket or pipe"))),
        }
        let contents = step.filesystem.contents(&step.node).map_err(|error| unreadable(&path, &error))?;
        let name = step.asked_as.as_ref().unwrap_or(&step.name);
        Ok((Entry { size_bytes: contents.size(), ..entry(shown(name), step.facts) }, contents))
    }

    fn find(&self, place: &Place) -> Result<(String, Step)> {
        if place.filesystem.is_empty() {
            return walk::to(&self.volumes, &self.mounts, &place.path);
        }
        let named = self.volumes.iter().position(|volume| volume.name == place.filesystem);
        let Some(index) = named.or_else(|| self.volumes.iter().position(|volume| volume.label == place.filesystem))
        else {
            let names: Vec<_> = self.volumes.iter().map(|volume| volume.name.as_str()).collect();
            return Err(Error::Missing(format!(
                "there is no file system '{}', only {}",
                place.filesystem,
                names.join(", ")
            )));
        };
        walk::to(&self.volumes, &Mounts::only(index), &place.path)
    }

    fn found(&self, index: usize, volume: &Volume) -> Found {
        Found {
            name: volume.name.clone(),
            kind: volume.kind.into(),
            label: volume.label.clone(),
            size_bytes: volume.size,
            mounted_at: self.mounts.place_of(index, volume),
            unreadable: volume.opened.as_ref().err().map(Error::to_string).unwrap_or_default(),
        }
    }
}

/// Describes an entry of a folder. One that is damaged keeps its name, and hides no other.
fn described(filesystem: &dyn Filesystem, node: &Node, name: String) -> Entry {
    let facts = filesystem.facts(node).unwrap_or_default();
    let mut target = if facts.kind == Kind::Link { filesystem.target(node).unwrap_or_default() } else { Vec::new() };
    target.truncate(MOST_TARGET_BYTES as usize);
    Entry { target: shown(&target), ..entry(name, facts) }
}

fn entry(name: String, facts: Facts) -> Entry {
    let Facts { kind, size_bytes, modified_at_millis, mode } = facts;
    let size_bytes = if kind == Kind::File { size_bytes } else { 0 };
    Entry { name, kind, size_bytes, modified_at_millis, target: String::new(), mode }
}

fn unreadable(what: &str, why: &Error) -> Error {
    Error::Unreadable(format!("{what} cannot be read: {why}"))
}
