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
    ops::Range,
    os::unix::fs::OpenOptionsExt,
    path::Path,
};

use zip::{ZipArchive, ZipWriter, write::SimpleFileOptions};

use super::{
    Result,
    guest_dir::{failed, names},
    job::Job,
};

pub const VARIABLES: &str = "variables.fd";
const CHUNK_BYTES: usize = 1 << 20;
/// Bytes between two looks at the job, which ends at the host's reserve.
const STEP_BYTES: u64 = 16 << 20;

/// Moves the files of a folder to the end of a backup. An empty folder leaves the backup as it is.
pub fn append(backup: &Path, folder: &Path, job: &Job) -> Result<()> {
    let names = names(folder)?;
    let append = || {
        let mut file = File::options().write(true).open(backup)?;
        // The last cluster of a qcow2 file may be cut short, and its rest must read as zeros.
        file.seek(SeekFrom::Start(file.metadata()?.len().next_multiple_of(64 << 10)))?;
        let mut archive = ZipWriter::new(file);
        for name in &names {
            archive.start_file(name, SimpleFileOptions::default().large_file(true).unix_permissions(0o600))?;
            let mut part = BufReader::with_capacity(CHUNK_BYTES, File::open(folder.join(name))?);
            while io::copy(&mut part.by_ref().take(STEP_BYTES), &mut archive)? > 0 {
                job.must_end().map_or(Ok(()), |why| Err(io::Error::other(why.to_owned())))?;
            }
            fs::remove_file(folder.join(name))?;
        }
        io::Result::Ok(archive.finish().map(drop)?)
    };
    if names.is_empty() { Ok(()) } else { append().map_err(|e| failed("write", backup, e)) }
}

/// Lists the parts of a backup, each with its place in the file.
pub fn parts(backup: &Path) -> Result<Vec<(String, Range<u64>)>> {
    let list = || -> io::Result<_> {
        let mut archive = ZipArchive::new(File::open(backup)?)?;
        let mut parts = Vec::new();
        for number in 0..archive.len() {
            let part = archive.by_index(number)?;
            let start = part.data_start().ok_or(io::ErrorKind::InvalidData)?;
            parts.push((part.name()?.into_owned(), start..start + part.size()));
        }
        Ok(parts)
    };
    list().map_err(|e| failed("read", backup, e))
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
