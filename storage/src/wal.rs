//! Checks RocksDB's write-ahead log before it is opened, and cuts off what a power cut has left unwritten.
//!
//! In the last 32 KiB of the file, RocksDB mistakes a corrupt length for a torn tail, and silently drops the acknowledged records
//! after it. So an intact record behind a broken one is refused. RocksDB also mistakes zeros inside the last record for corruption,
//! though ext4 leaves them after a power cut. That record was never synced, so nobody relies on it.

use std::{
    fs,
    path::{Path, PathBuf},
};

use crate::{directory, failure::StorageError};

mod records;

/// Refuses a database whose write-ahead log has intact records behind a broken one. Returns the files that end in an unwritten
/// record, each with the length of its sound part.
///
/// # Errors
/// When it has, or when it cannot be read.
pub fn check(directory: &Path) -> Result<Vec<(PathBuf, u64)>, StorageError> {
    let number = |name: &str| name.strip_suffix(".log")?.parse::<u64>().ok();
    let mut files = directory::entries(directory)?;
    // The manifest is appended to in the same format.
    files.retain(|(name, _)| number(name).is_some() || name.starts_with("MANIFEST-"));
    files.sort_by_key(|(name, _)| std::cmp::Reverse(number(name)));
    let (mut torn, mut has_later) = (Vec::new(), false);
    for (name, path) in files {
        let (bytes, is_log) = (fs::read(&path).map_err(StorageError::file(&path))?, number(&name).is_some());
        let unwritten = records::unwritten(&bytes);
        if is_log && let Some(at) = records::damage(&bytes).or(unwritten.filter(|_| has_later)) {
            return Err(StorageError::damaged(format!("byte {at} or later of the write-ahead log '{name}'")));
        }
        torn.extend(unwritten.map(|at| (path, at as u64)));
        has_later |= records::end(&bytes) > 0;
    }
    Ok(torn)
}

/// Works like [`check`], and cuts those files to their sound part.
///
/// # Errors
/// As [`check`], or when the disk fails.
pub fn repair(directory: &Path) -> Result<(), StorageError> {
    for (path, length) in check(directory)? {
        tracing::warn!(file = %path.display(), length, "a record that a power cut has left unwritten is cut off");
        let file = fs::File::options().write(true).open(&path);
        file.and_then(|file| file.set_len(length).and_then(|()| file.sync_all())).map_err(StorageError::file(&path))?;
    }
    Ok(())
}
