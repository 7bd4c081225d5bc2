//! Checks the files that an image is made from, before any program follows their headers.

use std::{
    fs::File,
    iter,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use model::{Digest, ImageFormat};
use serde_json::{Value, json};

use super::{PoolError, Result, rbd::tool::path_of};
use crate::{confinement::User, qcow2};

/// An image or a backup chain in this host's store, or the disk of a guest that is off.
#[derive(Clone, Copy, Debug)]
pub struct Source<'a> {
    pub file: &'a Path,
    pub format: ImageFormat,
    /// The parents of an increment, the nearest first, in the same folder. With `None` the backing files are those that the
    /// headers name, and the caller must have checked these names.
    pub parents: Option<&'a [Digest]>,
    /// Runs `qemu-img`. The files must be readable for this user; their folders need not be.
    pub user: User,
}

/// The open files of a source, the top one first.
pub(super) struct Chain {
    pub layers: Vec<(File, ImageFormat)>,
    /// The size that a guest sees.
    pub bytes: u64,
}

impl Chain {
    /// Names the chain for a `qemu-img` that is given its files. It is spelled out, so QEMU follows no header.
    pub fn node(&self) -> Value {
        self.layers.iter().rev().fold(Value::Null, |below, (file, format)| {
            let file = json!({ "driver": "file", "filename": path_of(file) });
            match format {
                ImageFormat::Raw | ImageFormat::Iso => json!({ "driver": "raw", "file": file }),
                ImageFormat::Qcow2 => json!({ "driver": "qcow2", "file": file, "backing": below }),
            }
        })
    }
}

impl Source<'_> {
    pub(super) fn open(&self) -> Result<Chain> {
        let top = open(self.file)?;
        if self.format == ImageFormat::Raw {
            let bytes = top.metadata().map_err(|e| unreadable(self.file, &e))?.len();
            return Ok(Chain { layers: vec![(top, ImageFormat::Raw)], bytes });
        }
        let below: Vec<PathBuf> = match self.parents {
            Some(parents) => {
                qcow2::chain_is(self.file, parents).map_err(|why| unfit(self.file, why))?;
                parents.iter().map(|digest| self.file.with_file_name(digest.to_string())).collect()
            }
            None => qcow2::files_under(self.file),
        };
        // A qcow2 header has the size at offset 24.
        let mut size = [0; 8];
        top.read_exact_at(&mut size, 24).map_err(|e| unreadable(self.file, &e))?;
        let mut layers = Vec::new();
        for (depth, path) in iter::once(self.file).chain(below.iter().map(PathBuf::as_path)).enumerate() {
            let (file, mut magic) = (open(path)?, [0; 4]);
            // Only the image under a guest's disk can be raw.
            if depth > 0 && !(file.read_exact_at(&mut magic, 0).is_ok() && magic == *b"QFI\xfb") {
                layers.push((file, ImageFormat::Raw));
                break;
            }
            if qcow2::backing(path).map_err(|why| unfit(path, why))?.is_some() && depth == below.len() {
                return Err(PoolError::Invalid(format!("{} has too many backing files", self.file.display())));
            }
            layers.push((file, ImageFormat::Qcow2));
        }
        Ok(Chain { layers, bytes: u64::from_be_bytes(size) })
    }
}

fn open(path: &Path) -> Result<File> {
    File::open(path).map_err(|e| unreadable(path, &e))
}

fn unfit(path: &Path, why: qcow2::Unfit) -> PoolError {
    match why {
        qcow2::Unfit::Io(error) => unreadable(path, &error),
        why => PoolError::Invalid(format!("{} {why}", path.display())),
    }
}

fn unreadable(path: &Path, error: &std::io::Error) -> PoolError {
    PoolError::Failed(format!("cannot read {}: {error}", path.display()))
}
