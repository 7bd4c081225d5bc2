//! Runs `qemu-img` on local volumes. It runs as the job's user, gets its files as descriptors, and follows no backing file.

use std::{fs::File, ops::Range, os::unix::fs::MetadataExt, path::Path, time::Duration};

use serde_json::json;

use super::{
    super::{
        rbd::tool::{Cut, Tool, path_of},
        source::Chain,
    },
    PoolError, Result, failed,
    workplace::pool_error,
};
use crate::{
    confinement::{User, give},
    job::Job,
};

/// Growing writes a few clusters. The limit is for a host whose disk is very busy.
const GROW_LIMIT: Duration = Duration::from_secs(300);

/// Makes the empty file `draft` an image of this size, with the content of `source` if there is one.
pub fn make(draft: &Path, bytes: u64, source: Option<&Chain>, user: User, job: &Job) -> Result<()> {
    lent(draft, user, |file| {
        let create = tool(&["create", "-q", "-f", "qcow2", &path_of(file), &bytes.to_string()], user);
        run(Tool { files: vec![file], job: Some(job), ..create })?;
        let Some(chain) = source else { return Ok(()) };
        let from = format!("json:{}", chain.node());
        let to = alone(file);
        let convert =
            tool(&["convert", "-p", "-n", "--target-is-zero", "-t", "writeback", "-O", "qcow2", &from, &to], user);
        let files = chain.layers.iter().map(|(layer, _)| layer).chain([file]).collect();
        run(Tool { files, job: Some(job), total_bytes: chain.bytes, ..convert })
    })
}

pub fn grow(volume: &Path, bytes: u64, user: User) -> Result<()> {
    lent(volume, user, |file| {
        // A QEMU that was killed leaves the bitmaps of backups broken, and then the file cannot be resized.
        if crate::qcow2::has_bitmaps(volume).map_err(failed("read", volume))? {
            let (node, limit) = (alone(file), Some(GROW_LIMIT));
            let info = output(Tool { files: vec![file], limit, ..tool(&["info", "--output=json", &node], user) })?;
            for (name, _) in crate::qcow2::bitmaps_in(&info) {
                run(Tool { files: vec![file], limit, ..tool(&["bitmap", "--remove", "--", &node, &name], user) })?;
            }
        }
        let resize = tool(&["resize", "-q", &alone(file), &bytes.to_string()], user);
        run(Tool { files: vec![file], limit: Some(GROW_LIMIT), ..resize })
    })
}

/// Copies a volume into the empty file `to`. QEMU's own lock refuses a volume that a guest has open.
pub fn copy(volume: &Path, to: &Path, user: User, job: &Job) -> Result<()> {
    lent(volume, user, |from| {
        // POSIX counts blocks of 512 bytes.
        let total_bytes = from.metadata().map_err(failed("look at", volume))?.blocks() * 512;
        lent(to, user, |to| {
            let convert = tool(&["convert", "-p", "-t", "writeback", "-O", "qcow2", &alone(from), &path_of(to)], user);
            run(Tool { files: vec![from, to], job: Some(job), total_bytes, ..convert })
        })
    })
}

/// Compresses the image at `bytes` of a file into the empty file `to`.
pub fn compress(file: &Path, bytes: Range<u64>, to: &Path, user: User, job: &Job) -> Result<()> {
    let total_bytes = bytes.end - bytes.start;
    lent(file, user, |from| {
        let whole = json!({ "driver": "file", "filename": path_of(from) });
        let part = json!({ "driver": "raw", "offset": bytes.start, "size": total_bytes, "file": whole });
        let image = json!({ "driver": "qcow2", "file": if bytes.start == 0 { whole } else { part }, "backing": null });
        lent(to, user, |to| {
            let (image, target) = (format!("json:{image}"), path_of(to));
            let options =
                ["convert", "-p", "-c", "-W", "-t", "writeback", "-O", "qcow2", "-o", "compression_type=zstd"];
            let convert = tool(&[&options[..], &[&image, &target]].concat(), user);
            run(Tool { files: vec![from, to], job: Some(job), total_bytes, is_background: true, ..convert })
        })
    })
}

/// Makes the file this user's while `work` runs.
fn lent(path: &Path, user: User, work: impl FnOnce(&File) -> Result<()>) -> Result<()> {
    let file = File::open(path).map_err(failed("open", path))?;
    give(path, user).map_err(pool_error)?;
    work(&file).and(give(path, User::of_this_process()).map_err(pool_error))
}

/// Names a qcow2 file with nothing under it, whatever its header says.
fn alone(file: &File) -> String {
    let file = json!({ "driver": "file", "filename": path_of(file) });
    format!("json:{}", json!({ "driver": "qcow2", "file": file, "backing": null }))
}

fn tool<'a>(arguments: &[&str], user: User) -> Tool<'a> {
    let arguments = arguments.iter().map(|argument| (*argument).to_owned()).collect();
    Tool { program: "qemu-img", arguments, user: Some(user), ..Tool::default() }
}

fn run(tool: Tool) -> Result<()> {
    output(tool).map(drop)
}

fn output(tool: Tool) -> Result<Vec<u8>> {
    Err(PoolError::Failed(match tool.run() {
        Ok(ended) if ended.status.success() => return Ok(ended.stdout),
        Ok(ended) => format!("qemu-img {} ended with {}: {}", tool.arguments[0], ended.status, ended.stderr.trim()),
        Err(Cut::NotInstalled) => "qemu-img is not installed; install the package qemu-utils".into(),
        Err(Cut::Late | Cut::NoLease) => "qemu-img was not done in time".into(),
        Err(Cut::Job(why)) => why,
        Err(Cut::Io(error)) => format!("cannot run qemu-img: {error}"),
    }))
}
