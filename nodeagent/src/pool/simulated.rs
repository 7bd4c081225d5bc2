//! A simulated Ceph with one pool, which several agents on one machine share through a directory.
//!
//! ```text
//! DIR/fsid            the cluster's id
//! DIR/log.jsonl       everything that happened (`log`)
//! DIR/away            while it exists, no host gets an answer
//! DIR/cut-off-HOST    the same for one host
//! DIR/full            while it exists, nothing can be written
//! DIR/slow            while it exists, a client takes as long to leave as in a real Ceph
//! DIR/space           `USED TOTAL` in bytes, for probes
//! ```
//! An image holds one number, which each write of a guest raises (`disk`). Deliberately not here: time. A call that would hang
//! fails at once, and an image is made in one step.

use std::{
    fs,
    path::{Path, PathBuf},
};

use serde::Deserialize;

use super::{
    Access, BASE_SNAPSHOT, Client, Content, Exported, Fencing, ImageInfo, Pool, PoolError, Result, Since, Snapshot,
    Snapshots, Source, Space, check_job, check_name, check_small, checked_size,
};
use crate::job::Job;
pub use disk::{Disk, Written};
use log::{Data, Event, Image, State};

mod disk;
pub(crate) mod file;
mod log;
mod overlay;
#[cfg(test)]
mod tests;

/// What a probe says without the file `space`.
const TOTAL_BYTES: u64 = 1 << 50;
const SLOW_LISTING: std::time::Duration = std::time::Duration::from_millis(1500);

/// A host's way to a simulated Ceph: the file `DATA/pools/NAME/simulated.json`.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Place {
    pub dir: PathBuf,
    pub host: String,
}

impl Place {
    pub fn read(folder: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(folder.join("simulated.json")).ok()?).ok()
    }

    pub fn fsid(&self) -> Result<String> {
        self.reach()?;
        let unknown = |_| PoolError::Lacking(format!("{} is no simulated Ceph", self.dir.display()));
        Ok(fs::read_to_string(self.dir.join("fsid")).map_err(unknown)?.trim().into())
    }

    fn reach(&self) -> Result<()> {
        if self.dir.join("away").exists() || self.is_cut_off(&self.host) {
            return Err(PoolError::Away(format!(
                "the simulated {}",
                model::PoolAccess::no_answer(model::PoolKind::Ceph)
            )));
        }
        Ok(())
    }

    fn is_cut_off(&self, host: &str) -> bool {
        self.dir.join(format!("cut-off-{host}")).exists()
    }

    fn is_full(&self) -> bool {
        self.dir.join("full").exists()
    }

    fn has_room(&self) -> Result<()> {
        if self.is_full() { Err(PoolError::full()) } else { Ok(()) }
    }
}

#[derive(Clone, Debug)]
pub struct SimulatedPool {
    place: Place,
    fsid: String,
}

impl SimulatedPool {
    pub fn new(dir: &Path, host: &str, fsid: &str) -> Self {
        Self { place: Place { dir: dir.to_owned(), host: host.into() }, fsid: fsid.into() }
    }

    fn connect(&self) -> Result<()> {
        let found = self.place.fsid()?;
        if found.eq_ignore_ascii_case(&self.fsid) { Ok(()) } else { Err(PoolError::other_fsid(&found, &self.fsid)) }
    }

    fn look<T>(&self, look: impl Fn(&State) -> Result<T>) -> Result<T> {
        self.connect()?;
        log::decide(&self.place.dir, |state| Ok((None, look(state)?)))
    }

    /// Replaces an image by what `change` makes of it. `None` stands for no image.
    fn change(&self, name: &str, change: impl Fn(&State, Option<Image>) -> Result<Option<Image>>) -> Result<()> {
        check_name(name)?;
        self.connect()?;
        log::decide(&self.place.dir, |state| {
            let before = state.images.get(name);
            let event = match change(state, before.cloned())? {
                after if after.as_ref() == before => return Ok((None, ())),
                Some(value) => Event::Put { image: name.into(), value },
                None => Event::Removed { image: name.into() },
            };
            self.place.has_room().map(|()| (Some(event), ()))
        })
    }

    fn edit(&self, name: &str, edit: impl Fn(&mut Image)) -> Result<()> {
        self.change(name, |_, image| {
            let mut image = image.ok_or_else(|| PoolError::no_image(name))?;
            edit(&mut image);
            Ok(Some(image))
        })
    }

    fn make(&self, name: &str, job: &Job, make: impl Fn(&State) -> Result<Image>) -> Result<()> {
        check_job(job)?;
        self.change(name, |state, image| image.map_or_else(|| make(state), Ok).map(Some))
    }

    /// Changes the blocklist, which a full Ceph still does.
    fn blocklist(&self, client: Client, fenced: bool) -> Result<()> {
        if client.nonce == 0 {
            return Err(PoolError::whole_host(client));
        }
        self.connect()?;
        log::decide(&self.place.dir, |state| {
            let event = if fenced { Event::Fenced { client } } else { Event::Lifted { client } };
            Ok(((state.blocklist.contains(&client) != fenced).then_some(event), ()))
        })
    }
}

impl Pool for SimulatedPool {
    fn probe(&self) -> Result<Space> {
        self.connect()?;
        let text = fs::read_to_string(self.place.dir.join("space")).unwrap_or_default();
        let mut numbers = text.split_whitespace().filter_map(|number| number.parse().ok());
        let (used_bytes, total_bytes) = (numbers.next().unwrap_or(0), numbers.next().unwrap_or(TOTAL_BYTES));
        let full = self.place.is_full();
        Ok(Space { used_bytes: if full { total_bytes } else { used_bytes }, total_bytes, full })
    }

    fn overlays(&self) -> Option<&dyn super::Overlays> {
        Some(self)
    }

    fn images(&self) -> Result<Vec<String>> {
        self.look(|state| Ok(state.images.keys().cloned().collect()))
    }

    fn info(&self, image: &str) -> Result<Option<ImageInfo>> {
        check_name(image)?;
        let info = |image: &Image| ImageInfo {
            bytes: image.data.bytes,
            parent: image.parent.clone().map(|(image, _)| image),
            snapshots: image.snapshots.iter().map(|(name, _)| name.clone()).collect(),
        };
        self.look(|state| Ok(state.images.get(image).map(info)))
    }

    fn create(&self, image: &str, bytes: u64, content: &Content, _epoch: u64, job: &Job) -> Result<()> {
        self.make(image, job, |state| {
            let (data, parent) = match content {
                Content::Empty => (Data::default(), None),
                Content::Clone(of) => (state.snapshot(*of)?, Some((of.image.into(), of.name.into()))),
                Content::Copy(of) => (state.snapshot(*of)?, None),
                Content::File(source) => (data_of(source)?, None),
            };
            Ok(Image { data: Data { bytes: checked_size(bytes.max(data.bytes))?, ..data }, parent, ..Image::default() })
        })
    }

    fn grow(&self, image: &str, bytes: u64) -> Result<u64> {
        let bytes = checked_size(bytes)?;
        self.edit(image, |image| image.data.bytes = image.data.bytes.max(bytes))?;
        self.look(|state| Ok(state.image(image)?.data.bytes))
    }

    fn delete(&self, image: &str, job: &Job) -> Result<()> {
        check_job(job)?;
        self.change(image, |state, _| {
            // A client that never wrote may be dead and unknown to the quorum. A real Ceph forgets it after 30 s.
            if state.watchers(image).any(|(_, open)| open.has_written) {
                return Err(PoolError::InUse(format!("the image {image} is open")));
            }
            if state.parents().any(|parent| parent.image == image) {
                return Err(PoolError::InUse(format!("the image {image} has a clone")));
            }
            Ok(None)
        })
    }

    fn copy(&self, image: &str, to: &Path, job: &Job) -> Result<Exported> {
        check_job(job)?;
        let data = self.look(|state| Ok(state.image(image)?.data))?;
        write_copy(to, &file::bytes(data.bytes, data.number, None), data.bytes)
    }

    fn read_small(&self, image: &str) -> Result<Option<Vec<u8>>> {
        check_name(image)?;
        let read = |image: &Image| {
            check_small(image.data.bytes, None)?;
            let mut bytes = image.small.clone();
            bytes.resize(image.data.bytes as usize, 0);
            Ok(bytes)
        };
        self.look(|state| state.images.get(image).map(read).transpose())
    }

    fn write_small(&self, image: &str, bytes: &[u8], _epoch: u64) -> Result<()> {
        self.change(image, |_, image| {
            check_small(bytes.len() as u64, image.as_ref().map(|image| image.data.bytes))?;
            let data = Data { bytes: bytes.len() as u64, number: 0 };
            Ok(Some(Image { data, small: bytes.into(), ..image.unwrap_or_default() }))
        })
    }

    fn access(&self, image: &str) -> Result<Access> {
        check_name(image)?;
        Ok(Access::Simulated(Disk { dir: self.place.dir.clone(), host: self.place.host.clone(), image: image.into() }))
    }

    fn snapshots(&self) -> Result<&dyn Snapshots> {
        Ok(self)
    }

    fn fencing(&self) -> Result<&dyn Fencing> {
        Ok(self)
    }
}

impl Snapshots for SimulatedPool {
    fn import(&self, image: &str, source: &Source, _epoch: u64, job: &Job) -> Result<()> {
        self.make(image, job, |_| {
            let data = data_of(source)?;
            let data = Data { bytes: checked_size(data.bytes)?, ..data };
            Ok(Image { data, snapshots: vec![(BASE_SNAPSHOT.into(), data)], ..Image::default() })
        })
    }

    fn flatten(&self, image: &str, job: &Job) -> Result<()> {
        check_job(job)?;
        self.edit(image, |image| image.parent = None)
    }

    fn snapshot(&self, snapshot: Snapshot) -> Result<()> {
        snapshot.check()?;
        self.edit(snapshot.image, |image| {
            if image.snapshots.iter().all(|(name, _)| name != snapshot.name) {
                image.snapshots.push((snapshot.name.into(), image.data));
            }
        })
    }

    fn rename_snapshot(&self, snapshot: Snapshot, name: &str) -> Result<()> {
        snapshot.check().and(check_name(name))?;
        self.change(snapshot.image, |state, mut image| {
            state.snapshot(snapshot)?;
            if state.snapshot(Snapshot { name, ..snapshot }).is_ok() {
                return Err(PoolError::Failed(format!("the image {} has a snapshot {name}", snapshot.image)));
            }
            let all = image.iter_mut().flat_map(|image| &mut image.snapshots);
            all.filter(|(old, _)| old == snapshot.name).for_each(|(old, _)| *old = name.into());
            Ok(image)
        })
    }

    fn delete_snapshot(&self, snapshot: Snapshot, job: &Job) -> Result<()> {
        snapshot.check().and(check_job(job))?;
        self.change(snapshot.image, |state, mut image| {
            if state.parents().any(|parent| parent == snapshot) {
                return Err(PoolError::InUse(format!("the snapshot {snapshot} has a clone")));
            }
            image.iter_mut().for_each(|image| image.snapshots.retain(|(name, _)| name != snapshot.name));
            Ok(image)
        })
    }

    fn last_deletion(&self, image: &str) -> Result<u64> {
        self.look(|state| Ok(state.images.get(image).map_or(0, |image| image.last_deletion)))
    }

    fn mark_deletion(&self, image: &str, epoch: u64) -> Result<()> {
        self.edit(image, |image| image.last_deletion = epoch)
    }

    fn export(&self, snapshot: Snapshot, since: Option<Since>, to: &Path, job: &Job) -> Result<Exported> {
        check_job(job)?;
        let (data, parent) = self.look(|state| {
            let data = state.snapshot(snapshot)?;
            let earlier =
                || state.images[snapshot.image].snapshots.iter().take_while(|(name, _)| name != snapshot.name);
            let fits = |since: &Since| earlier().any(|(name, then)| name == since.snapshot && then.bytes == data.bytes);
            Ok((data, since.filter(fits).map(|since| since.parent)))
        })?;
        write_copy(to, &file::bytes(data.bytes, data.number, parent), data.bytes).map(|it| Exported { parent, ..it })
    }
}

fn write_copy(to: &Path, bytes: &[u8], virtual_bytes: u64) -> Result<Exported> {
    let written = durable::replace(to, bytes, durable::PRIVATE);
    written.map_err(|e| PoolError::Failed(format!("cannot write {}: {e}", to.display())))?;
    Ok(Exported { size_bytes: bytes.len() as u64, virtual_bytes, parent: None })
}

impl Fencing for SimulatedPool {
    fn clients(&self, image: &str) -> Result<Vec<Client>> {
        check_name(image)?;
        if self.place.dir.join("slow").exists() {
            std::thread::sleep(SLOW_LISTING);
        }
        self.look(|state| {
            state.image(image)?;
            // Only a client that has written holds a lock, by which it is found when it no longer watches.
            let seen = state.watchers(image).filter(|(_, open)| open.has_written || !self.place.is_cut_off(&open.host));
            Ok(seen.map(|(client, _)| *client).collect())
        })
    }

    fn fence(&self, image: &str, client: Client, job: &Job) -> Result<()> {
        check_name(image).and(check_job(job))?;
        self.blocklist(client, true)
    }

    fn lift(&self, client: Client) -> Result<()> {
        self.blocklist(client, false)
    }
}

fn data_of(source: &Source) -> Result<Data> {
    Ok(Data { bytes: source.open()?.bytes, number: file::number(source.file)? })
}
