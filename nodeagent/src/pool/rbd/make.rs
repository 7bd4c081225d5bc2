//! Makes images so that none is ever seen half made, and deletes them with what their making left.
//!
//! ```text
//!  remove earlier drafts ──► IMAGE.draft-EPOCH: create or clone, fill ──► rename to IMAGE
//! ```
//! A rename is not atomic either. It writes the object `rbd_id.IMAGE`, changes the pool's directory, and removes the draft's
//! `rbd_id`. After the first step alone the image opens under both names. So only the listing says which name counts.

use std::path::Path;

use model::ImageFormat;
use nix::errno::Errno;

use super::{
    super::{
        BASE_SNAPSHOT, Content, PoolError, Result, Snapshot, Source, check_small, checked_size, draft_name, draft_of,
        image_of, source::Chain,
    },
    fence, image,
    session::{Session, unless},
    tool::{Tool, in_memory, path_of},
};
use crate::confinement::User;

/// The object map makes it quick to delete and export a large image that is mostly empty, and it needs the exclusive lock.
const FEATURES: &str = "--image-feature=layering,exclusive-lock,object-map,fast-diff,deep-flatten";

pub fn create(s: &Session, image: &str, bytes: u64, content: &Content, epoch: u64) -> Result<()> {
    drafted(s, image, epoch, |draft| match content {
        Content::Empty => empty(s, draft, bytes),
        Content::Clone(snapshot) => clone(s, *snapshot, draft, bytes),
        Content::Copy(snapshot) => clone(s, *snapshot, draft, bytes).and_then(|()| image::flatten(s, draft)),
        Content::File(source) => from_file(s, source, draft, bytes),
    })
}

pub fn import(s: &Session, image: &str, source: &Source, epoch: u64) -> Result<()> {
    drafted(s, image, epoch, |draft| {
        let base = Snapshot { image: draft, name: BASE_SNAPSHOT };
        from_file(s, source, draft, 0)?;
        image::snapshot(s, base)?;
        image::protect(s, base)
    })
}

pub fn write_small(s: &Session, image: &str, bytes: &[u8], epoch: u64) -> Result<()> {
    let present = if image::is_listed(s, image)? { image::header(s, image)? } else { None };
    check_small(bytes.len() as u64, present.as_ref().map(|header| header.size))?;
    let file = in_memory(bytes).map_err(|e| PoolError::Failed(format!("cannot hold a small image: {e}")))?;
    let (path, user) = (path_of(&file), User::of_this_process());
    let source = Source { file: Path::new(&path), format: ImageFormat::Raw, parents: None, user };
    if present.is_none() {
        return create(s, image, 0, &Content::File(source), epoch);
    }
    if present.is_some_and(|header| header.size < bytes.len() as u64) {
        image::resize(s, image, bytes.len() as u64)?;
    }
    // Without the search for zeros it is one write.
    convert(s, &source.open()?, user, image, &["-S", "0"])
}

pub fn delete(s: &Session, image: &str) -> Result<()> {
    let listed = image::list(s)?;
    if !listed.iter().any(|name| image_of(name) == image) {
        return Ok(());
    }
    remove_drafts(s, &listed, image, u64::MAX)?;
    // A draft may have become the image meanwhile.
    if listed.iter().any(|name| name == image) || image::is_listed(s, image)? {
        image::remove(s, image)?;
    } else {
        remove_stray_name(s, image);
    }
    match image::list(s)?.into_iter().find(|name| image_of(name) == image) {
        Some(name) => Err(PoolError::Failed(format!("Ceph still lists the image {name}"))),
        None => Ok(()),
    }
}

/// Lets `fill` make a draft, and gives that the image's name.
fn drafted(s: &Session, image: &str, epoch: u64, fill: impl FnOnce(&str) -> Result<()>) -> Result<()> {
    let listed = image::list(s)?;
    remove_drafts(s, &listed, image, epoch)?;
    if listed.iter().any(|name| name == image) {
        return Ok(());
    }
    if drafts(&listed, image).any(|(_, other)| other > epoch) {
        return Err(PoolError::Failed(format!("a later attempt is making the image {image}")));
    }
    let draft = draft_name(image, epoch);
    let made = fill(&draft).and_then(|()| rename(s, &draft, image));
    if let Err(PoolError::Failed(_) | PoolError::Invalid(_) | PoolError::Missing(_)) = made {
        // The job may be over, so this has a session of its own. The next attempt or `delete` removes what is left.
        let _ = Session::begin(s.rbd, None).and_then(|s| remove_draft(&s, &draft));
    }
    made
}

fn rename(s: &Session, draft: &str, image: &str) -> Result<()> {
    let rename = || s.change(&["rename", &s.name(draft), &s.name(image)]);
    if unless(Errno::EEXIST, rename())?.is_some() {
        return Ok(());
    }
    if image::is_listed(s, image)? {
        return remove_draft(s, draft);
    }
    remove_stray_name(s, image);
    Ok(rename()?)
}

/// Removes what the first step of a rename left. The image must not be listed.
fn remove_stray_name(s: &Session, image: &str) {
    // Mostly there is no such object. One that stays makes the next rename fail.
    let _ = s.run(s.tool("rados", &["--pool", s.pool(), "rm", &format!("rbd_id.{image}")]));
}

fn drafts<'a>(listed: &'a [String], image: &'a str) -> impl Iterator<Item = (&'a str, u64)> {
    listed.iter().filter_map(move |name| draft_of(name).filter(|(of, _)| *of == image).map(|it| (name.as_str(), it.1)))
}

fn remove_drafts(s: &Session, listed: &[String], image: &str, up_to_epoch: u64) -> Result<()> {
    drafts(listed, image).filter(|(_, epoch)| *epoch <= up_to_epoch).try_for_each(|(draft, _)| remove_draft(s, draft))
}

/// Ends the draft's maker first, which may still run, or be dead and count as a watcher for 30 s.
fn remove_draft(s: &Session, draft: &str) -> Result<()> {
    // The name of a draft that is no longer listed may open the finished image, so the listing is checked before each step.
    let makers = fence::clients(s, draft)?.unwrap_or_default();
    if !makers.is_empty() && image::is_listed(s, draft)? {
        makers.into_iter().try_for_each(|maker| fence::evict(s, draft, maker))?;
    }
    if image::is_listed(s, draft)? { image::remove(s, draft) } else { Ok(()) }
}

fn empty(s: &Session, draft: &str, bytes: u64) -> Result<()> {
    Ok(s.change(&["create", FEATURES, "--size", &format!("{}B", checked_size(bytes)?), &s.name(draft)])?)
}

fn clone(s: &Session, snapshot: Snapshot, draft: &str, bytes: u64) -> Result<()> {
    snapshot.check()?;
    let taken = image::find(s, snapshot)?.ok_or_else(|| PoolError::no_snapshot(snapshot))?;
    let bytes = checked_size(bytes.max(taken.size))?;
    if !taken.is_protected() {
        image::protect(s, snapshot)?;
    }
    // With format 2, deleting a parent's snapshot would move it to Ceph's trash instead of failing.
    s.change(&["clone", FEATURES, "--rbd-default-clone-format=1", &s.name(snapshot), &s.name(draft)])?;
    if bytes > taken.size { image::resize(s, draft, bytes) } else { Ok(()) }
}

fn from_file(s: &Session, source: &Source, draft: &str, bytes: u64) -> Result<()> {
    let chain = source.open()?;
    empty(s, draft, bytes.max(chain.bytes))?;
    convert(s, &chain, source.user, draft, &["--target-is-zero", "-W"])
}

/// Copies a chain of files into an image.
fn convert(s: &Session, chain: &Chain, user: User, image: &str, options: &[&str]) -> Result<()> {
    let (from, to) = (format!("json:{}", chain.node()), format!("json:{}", s.node(image, None)));
    // With the default cache mode, an error of the last writes would go unnoticed.
    let arguments = [&["convert", "-p", "-n", "-t", "none", "-O", "raw"], options, &[&from, &to]].concat();
    let mut tool = Tool { user: Some(user), ..s.long("qemu-img", &arguments, chain.bytes) };
    tool.files.extend(chain.layers.iter().map(|(file, _)| file));
    Ok(s.write(tool)?)
}
