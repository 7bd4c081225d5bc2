//! Checks RocksDB's write-ahead log before it is opened.
//!
//! In the last 32 KiB of the file, RocksDB mistakes a corrupt length for a torn tail, and silently drops the acknowledged records
//! after it. A crash leaves nothing intact after the tear, so an intact record there means corruption. (The file systems in use
//! write data before they extend a file over it, so a crash leaves no such record.)

use std::{fs, path::Path};

use crate::{directory, failure::StorageError};

mod records;

/// Refuses a log directory whose write-ahead log has intact records behind a broken one.
///
/// # Errors
/// When it has, or when it cannot be read.
pub fn check(directory: &Path) -> Result<(), StorageError> {
    for (name, path) in directory::entries(directory)? {
        let number = name.strip_suffix(".log").filter(|n| n.bytes().all(|b| b.is_ascii_digit()));
        if number.is_none_or(str::is_empty) {
            continue;
        }
        let bytes = fs::read(&path).map_err(StorageError::file(&path))?;
        if let Some(at) = records::damage(&bytes) {
            return Err(StorageError::damaged(format!("byte {at} or later of the write-ahead log '{name}'")));
        }
    }
    Ok(())
}
