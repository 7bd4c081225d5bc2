//! Copies a snapshot out of Ceph into a backup file, whole or as an increment (ADR 0032).
//!
//! An increment begins as an empty qcow2 file. QEMU opens it with the snapshot under it, and reads what `rbd diff` lists with
//! copy-on-read. So the file gets exactly those clusters, also the zeroed ones. Then its header is given the parent's digest.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::OpenOptionsExt,
    path::Path,
};

use serde::Deserialize;
use serde_json::json;

use super::{
    super::{Exported, PoolError, Result, Since, Snapshot, check_small},
    image,
    session::{Session, parse},
    tool::{Tool, path_of},
};

/// Limits one read, which `qemu-io` holds in memory. It is the usual size of an RBD object.
const READ_BYTES: u64 = 4 << 20;
/// Reads of one `qemu-io`. The progress is noted after each.
const READS_AT_A_TIME: usize = 1024;
/// From this size on, a diff takes longer than the question whether the image is empty.
const LARGE_BYTES: u64 = 16 << 30;

#[derive(Deserialize)]
struct Extent {
    offset: u64,
    length: u64,
}

pub fn export(s: &Session, snapshot: Snapshot, since: Option<Since>, to: &Path) -> Result<Exported> {
    let taken = image::snapshots(s, snapshot.image)?;
    let at = taken.iter().position(|it| it.name == snapshot.name).ok_or_else(|| PoolError::no_snapshot(snapshot))?;
    let bytes = taken[at].size;
    let since = since.filter(|since| taken[..at].iter().any(|it| it.name == since.snapshot && it.size == bytes));
    let failed = |e: io::Error| PoolError::Failed(format!("cannot write {}: {e}", to.display()));
    let write = || {
        let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(to).map_err(failed)?;
        match since {
            Some(since) => increment(s, snapshot, since, &file, bytes)?,
            None => whole(s, snapshot, &file, bytes)?,
        }
        run(s, s.long("qemu-img", &["check", "-q", &on(&file, None)], 0), &file)?;
        file.sync_all().and_then(|()| file.metadata()).map_err(failed)
    };
    let written = write().inspect_err(|_| drop(fs::remove_file(to)))?;
    Ok(Exported { size_bytes: written.len(), virtual_bytes: bytes, parent: since.map(|since| since.parent) })
}

pub fn read_small(s: &Session, image: &str) -> Result<Option<Vec<u8>>> {
    let Some(header) = image::header(s, image)? else { return Ok(None) };
    check_small(header.size, None)?;
    Ok(Some(s.run(s.tool("rbd", &["export", "--no-progress", &s.name(image), "-"]))?.stdout))
}

fn whole(s: &Session, snapshot: Snapshot, file: &File, bytes: u64) -> Result<()> {
    let from = format!("json:{}", s.node(snapshot.image, Some(snapshot.name)));
    run(s, s.long("qemu-img", &["convert", "-p", "-O", "qcow2", &from, &path_of(file)], bytes), file)
}

fn increment(s: &Session, snapshot: Snapshot, since: Since, file: &File, bytes: u64) -> Result<()> {
    let diff = ["diff", "--format", "json", &format!("--from-snap={}", since.snapshot), &s.name(snapshot)];
    // This diff asks each object, and so trusts no map of changes. It takes as long for an empty image as for a full one.
    let changed: Vec<Extent> = match bytes >= LARGE_BYTES && image::is_unwritten(s, snapshot.image)? {
        true => Vec::new(),
        false => parse(&s.run(s.long("rbd", &diff, 0))?.stdout)?,
    };
    let (parent, path, size) = (since.parent.to_string(), path_of(file), bytes.to_string());
    run(s, s.tool("qemu-img", &["create", "-q", "-f", "qcow2", &path, &size]), file)?;
    let reads: Vec<Extent> = changed.iter().flat_map(pieces).collect();
    let (total, mut done) = (reads.iter().map(|read| read.length).sum(), 0);
    let overlay = on(file, Some(s.node(snapshot.image, Some(snapshot.name))));
    for reads in reads.chunks(READS_AT_A_TIME) {
        let input: String = reads.iter().map(|read| format!("read -q {} {}\n", read.offset, read.length)).collect();
        // `qemu-io` does not fail if its cache cannot be written when it closes the file.
        run(s, Tool { input: input + "flush\n", ..s.long("qemu-io", &["-C", &overlay], 0) }, file)?;
        done += reads.iter().map(|read| read.length).sum::<u64>();
        s.job.inspect(|job| job.note(done, total));
    }
    run(s, s.tool("qemu-img", &["rebase", "-q", "-u", "-f", "qcow2", "-F", "qcow2", "-b", &parent, &path]), file)
}

fn pieces(extent: &Extent) -> impl Iterator<Item = Extent> {
    let end = extent.offset + extent.length;
    (extent.offset..end)
        .step_by(READ_BYTES as usize)
        .map(move |offset| Extent { offset, length: READ_BYTES.min(end - offset) })
}

/// Names the qcow2 file with `backing` or nothing under it, in place of what its header names.
fn on(file: &File, backing: Option<serde_json::Value>) -> String {
    let file = json!({ "driver": "file", "filename": path_of(file) });
    format!("json:{}", json!({ "driver": "qcow2", "file": file, "backing": backing }))
}

fn run<'a>(s: &Session, mut tool: Tool<'a>, file: &'a File) -> Result<()> {
    tool.files.push(file);
    Ok(s.run(tool).map(drop)?)
}
