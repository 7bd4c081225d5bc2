//! Stores the parts of a backup other than the root disk, in a ZIP archive at the end of its qcow2 file (ADR 0075).
//!
//! ```text
//!  root disk, qcow2 │ NAME.qcow2 of each data disk │ variables.fd │ memory │ memory.json │ directory
//! ```
//! `variables.fd` also holds the state of a TPM (`firmware_state`).
//! QEMU ignores the archive. The agent opens it only for parts that the quorum names, and so never in an uploaded image.

use std::{
    fs::{self, File},
    io::{self, BufReader, Read, Seek, SeekFrom},
    os::unix::fs::OpenOptionsExt,
    path::Path,
};

use zip::{ZipArchive, ZipWriter, write::SimpleFileOptions};

use super::{
    Result,
    guest_dir::{failed, names},
};

pub const VARIABLES: &str = "variables.fd";
const CHUNK_BYTES: usize = 1 << 20;

/// Moves the files of a folder to the end of a backup. An empty folder leaves the backup as it is.
pub fn append(backup: &Path, folder: &Path) -> Result<()> {
    let names = names(folder)?;
    let append = || {
        let mut file = File::options().write(true).open(backup)?;
        // The last cluster of a qcow2 file may be cut short, and its rest must read as zeros.
        file.seek(SeekFrom::Start(file.metadata()?.len().next_multiple_of(64 << 10)))?;
        let mut archive = ZipWriter::new(file);
        for name in &names {
            archive.start_file(name, SimpleFileOptions::default().large_file(true).unix_permissions(0o600))?;
            io::copy(&mut BufReader::with_capacity(CHUNK_BYTES, File::open(folder.join(name))?), &mut archive)?;
            fs::remove_file(folder.join(name))?;
        }
        io::Result::Ok(archive.finish().map(drop)?)
    };
    if names.is_empty() { Ok(()) } else { append().map_err(|e| failed("write", backup, e)) }
}

/// Copies one part of a backup into a file.
pub fn extract(backup: &Path, name: &str, to: &Path) -> Result<()> {
    let extract = || {
        let mut archive = ZipArchive::new(File::open(backup)?)?;
        let mut file = File::options().write(true).create(true).truncate(true).mode(0o600).open(to)?;
        io::copy(&mut BufReader::with_capacity(CHUNK_BYTES, archive.by_name(name)?), &mut file).map(drop)
    };
    extract().map_err(|e| failed(&format!("take {name} from"), backup, e))
}

/// Returns one small part of a backup.
pub fn read(backup: &Path, name: &str, most_bytes: usize) -> Result<Vec<u8>> {
    let read = || at_most(ZipArchive::new(File::open(backup)?)?.by_name(name)?, most_bytes);
    read().map_err(|e| failed(&format!("take {name} from"), backup, e))
}

/// Reads to the end, and fails if that is too far.
pub(super) fn at_most(from: impl Read, most_bytes: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    from.take(most_bytes as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > most_bytes {
        Err(io::Error::other(format!("it has more than {most_bytes} bytes")))
    } else {
        Ok(bytes)
    }
}
