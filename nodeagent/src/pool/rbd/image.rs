//! Inspects, changes and removes images and snapshots that exist. Names are checked by the caller.

use nix::errno::Errno;
use serde::Deserialize;

use super::{
    super::{ImageInfo, PoolError, Result, Snapshot},
    fence,
    session::{Session, unless},
};

/// A key of an image's metadata.
const LAST_DELETION: &str = "trefoil.last-snapshot-deletion";

#[derive(Deserialize)]
pub struct Header {
    pub size: u64,
    parent: Option<Named>,
}

#[derive(Deserialize)]
struct Named {
    image: String,
}

#[derive(Deserialize)]
pub struct Taken {
    pub name: String,
    pub size: u64,
    protected: String,
}

impl Taken {
    pub fn is_protected(&self) -> bool {
        self.protected == "true"
    }
}

pub fn list(s: &Session) -> Result<Vec<String>> {
    let mut names: Vec<String> = s.ask(&["ls", s.pool()])?;
    names.sort();
    Ok(names)
}

pub fn is_listed(s: &Session, image: &str) -> Result<bool> {
    Ok(list(s)?.iter().any(|name| name == image))
}

pub fn header(s: &Session, image: &str) -> Result<Option<Header>> {
    Ok(unless(Errno::ENOENT, s.ask(&["info", &s.name(image)]))?)
}

fn existing(s: &Session, image: &str) -> Result<Header> {
    header(s, image)?.ok_or_else(|| PoolError::no_image(image))
}

/// Lists an image's snapshots, the oldest first. An image that is gone has none.
pub fn snapshots(s: &Session, image: &str) -> Result<Vec<Taken>> {
    Ok(unless(Errno::ENOENT, s.ask(&["snap", "ls", &s.name(image)]))?.unwrap_or_default())
}

pub fn find(s: &Session, snapshot: Snapshot) -> Result<Option<Taken>> {
    Ok(snapshots(s, snapshot.image)?.into_iter().find(|taken| taken.name == snapshot.name))
}

pub fn info(s: &Session, image: &str) -> Result<Option<ImageInfo>> {
    let Some(header) = header(s, image)? else { return Ok(None) };
    let snapshots = snapshots(s, image)?.into_iter().map(|taken| taken.name).collect();
    Ok(Some(ImageInfo { bytes: header.size, parent: header.parent.map(|parent| parent.image), snapshots }))
}

pub fn flatten(s: &Session, image: &str) -> Result<()> {
    let header = existing(s, image)?;
    if header.parent.is_some() {
        fence::spare_guest(s, image)?;
        s.write(s.long("rbd", &["flatten", &s.name(image)], header.size))?;
    }
    Ok(())
}

pub fn grow(s: &Session, image: &str, bytes: u64) -> Result<u64> {
    let present = existing(s, image)?.size;
    if present >= bytes {
        return Ok(present);
    }
    fence::spare_guest(s, image)?;
    match resize(s, image, bytes) {
        Ok(()) => Ok(bytes),
        // Another call may have grown it meanwhile.
        Err(error @ PoolError::Failed(_)) => Some(existing(s, image)?.size).filter(|size| *size >= bytes).ok_or(error),
        Err(error) => Err(error),
    }
}

/// Without `--allow-shrink`, Ceph itself refuses a smaller size.
pub fn resize(s: &Session, image: &str, bytes: u64) -> Result<()> {
    Ok(s.change(&["resize", "--no-progress", "--size", &format!("{bytes}B"), &s.name(image)])?)
}

pub fn snapshot(s: &Session, snapshot: Snapshot) -> Result<()> {
    fence::spare_guest(s, snapshot.image)?;
    match unless(Errno::EEXIST, s.change(&["snap", "create", "--no-progress", &s.name(snapshot)])) {
        Err(failure) if failure.errno == Some(Errno::ENOENT) => existing(s, snapshot.image).and(Err(failure.error)),
        other => Ok(other.map(drop)?),
    }
}

pub fn rename_snapshot(s: &Session, snapshot: Snapshot, name: &str) -> Result<()> {
    fence::spare_guest(s, snapshot.image)?;
    Ok(s.change(&["snap", "rename", &s.name(snapshot), &s.name(Snapshot { name, ..snapshot })])?)
}

/// Returns whether an image that is no clone has had no object at any snapshot. Its object maps tell that at once.
pub fn is_unwritten(s: &Session, image: &str) -> Result<bool> {
    #[derive(Deserialize)]
    struct Usage {
        images: Vec<Used>,
    }
    #[derive(Deserialize)]
    struct Used {
        used_size: u64,
    }
    if existing(s, image)?.parent.is_some() {
        return Ok(false);
    }
    let usage: Usage =
        super::session::parse(&s.run(s.long("rbd", &["du", "--format", "json", &s.name(image)], 0))?.stdout)?;
    Ok(!usage.images.is_empty() && usage.images.iter().all(|it| it.used_size == 0))
}

pub fn last_deletion(s: &Session, image: &str) -> Result<u64> {
    let said = unless(Errno::ENOENT, s.run(s.tool("rbd", &["image-meta", "get", &s.name(image), LAST_DELETION])))?;
    said.map_or(Ok(0), |said| super::session::parse(&said.stdout))
}

pub fn mark_deletion(s: &Session, image: &str, epoch: u64) -> Result<()> {
    fence::spare_guest(s, image)?;
    Ok(s.change(&["image-meta", "set", &s.name(image), LAST_DELETION, &epoch.to_string()])?)
}

/// Lets a snapshot be cloned. Ceph then refuses to delete it while it has a clone.
pub fn protect(s: &Session, snapshot: Snapshot) -> Result<()> {
    Ok(unless(Errno::EBUSY, s.change(&["snap", "protect", &s.name(snapshot)])).map(drop)?)
}

pub fn delete_snapshot(s: &Session, snapshot: Snapshot) -> Result<()> {
    if find(s, snapshot)?.is_none() {
        return Ok(());
    }
    fence::spare_guest(s, snapshot.image)?;
    let name = s.name(snapshot);
    // A snapshot that a killed call left half unprotected is listed as unprotected, so this is always tried.
    let removed = unless(Errno::EINVAL, s.change(&["snap", "unprotect", &name]))
        .and_then(|_| s.write(s.long("rbd", &["snap", "rm", "--no-progress", &name], 0)));
    match unless(Errno::ENOENT, removed) {
        Err(failure) if failure.errno == Some(Errno::EBUSY) => {
            Err(PoolError::InUse(format!("the snapshot {snapshot} has a clone")))
        }
        Err(failure) => Err(failure.error),
        Ok(_) if find(s, snapshot)?.is_some() => Err(PoolError::Failed(format!("Ceph still lists {snapshot}"))),
        Ok(_) => Ok(()),
    }
}

/// Removes an image with its snapshots, also one that is half made or half removed. Only a listing proves that it worked.
pub fn remove(s: &Session, image: &str) -> Result<()> {
    let in_use = || PoolError::InUse(format!("the image {image} is open, or was less than 30 s ago"));
    let snapshots = snapshots(s, image)?;
    if !snapshots.is_empty() {
        if fence::watchers(s, image)?.is_some_and(|watchers| !watchers.is_empty()) {
            return Err(in_use());
        }
        if let Some(clone) = s.ask::<Vec<Named>>(&["children", "--all", &s.name(image)])?.first() {
            return Err(PoolError::InUse(format!("the image {image} has the clone {}", clone.image)));
        }
        snapshots.iter().try_for_each(|taken| delete_snapshot(s, Snapshot { image, name: &taken.name }))?;
    }
    // A full Ceph allows this if an image was ever removed from the pool. Otherwise it answers that there is no such file.
    match unless(Errno::ENOENT, s.try_write(s.long("rbd", &["rm", "--no-progress", &s.name(image)], 0))) {
        Err(failure) if failure.errno == Some(Errno::EBUSY) => Err(in_use()),
        other => Ok(other.map(drop)?),
    }
}
