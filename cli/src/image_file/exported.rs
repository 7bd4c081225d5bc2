//! Takes apart a file of `backup export`: a root disk as qcow2, and a ZIP archive of the other parts (ADR 0075).

use std::{
    fs::File,
    io::{self, Read, Seek, SeekFrom},
    ops::Range,
    os::unix::fs::FileExt,
};

use zip::{ZipArchive, result::ZipError};

use super::{
    Source, ends,
    tool::{append, reopen, scratch, unreadable},
};

/// The archive begins at a multiple of this.
const ALIGNMENT: u64 = 64 << 10;

pub struct Exported {
    file: File,
    /// The root disk first, then the data disks.
    disks: Vec<(String, Range<u64>)>,
    /// Whether it has UEFI variables, a TPM or memory, which an import leaves out.
    pub has_more: bool,
}

/// Continues a sentence that begins with the file's name.
pub const LEFT_OUT: &str = "also has UEFI variables, a TPM or memory, which an import leaves out";

impl Exported {
    /// Returns whether a qcow2 file ends with the end record of a ZIP archive.
    pub fn is_one(head: &[u8], tail: &[u8]) -> bool {
        head.starts_with(b"QFI\xfb") && tail.last_chunk::<22>().is_some_and(|end| end.starts_with(b"PK\x05\x06"))
    }

    /// Returns whether an archive begins behind a qcow2 file's last cluster, at `end`, and has lost its end record.
    pub fn is_cut_off(file: &File, end: u64) -> bool {
        let mut start = [0; 4];
        file.read_exact_at(&mut start, end.next_multiple_of(ALIGNMENT)).is_ok()
            && start == *b"PK\x03\x04"
            && ends(file).is_ok_and(|(head, tail, _)| !Self::is_one(&head, &tail))
    }

    /// Takes a backup that has only a root disk, and so no archive.
    pub fn of_root(file: File, bytes: u64) -> Self {
        Self { file, disks: vec![("root".into(), 0..bytes)], has_more: false }
    }

    pub fn open(file: File) -> Result<Self, String> {
        let mut archive = ZipArchive::new(&file).map_err(damaged)?;
        let (mut disks, mut has_more) = (vec![("root".to_owned(), 0..u64::MAX)], false);
        for index in 0..archive.len() {
            let part = archive.by_index_raw(index).map_err(damaged)?;
            disks[0].1.end = disks[0].1.end.min(part.header_start());
            match part.name().map_err(damaged)?.strip_suffix(".qcow2").zip(part.data_start()) {
                Some((name, start)) => disks.push((name.into(), start..start.saturating_add(part.compressed_size()))),
                None => has_more = true,
            }
        }
        Ok(Self { file, disks, has_more })
    }

    /// Compares each part of the archive with its checksum; the root disk has none. Returns warnings.
    pub fn check_parts(&self, source: &Source) -> Result<Vec<String>, String> {
        if self.disks.len() == 1 && !self.has_more {
            return Ok(Vec::new());
        }
        let (mut archive, mut warnings) = (ZipArchive::new(&self.file).map_err(damaged)?, Vec::new());
        for index in 0..archive.len() {
            let mut part = archive.by_index(index).map_err(damaged)?;
            if let Err(error) = io::copy(&mut part, &mut io::sink()) {
                let name = part.name().map_err(damaged)?;
                warnings.push(source.mismatch(format!("has the part {name:?}, which is damaged: {error}"))?);
            }
        }
        Ok(warnings)
    }

    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.disks.iter().map(|(name, _)| name.as_str())
    }

    /// Copies one of the disks that `names` lists into a scratch file.
    pub fn disk(&self, index: usize) -> Result<File, String> {
        let (mut from, copy, range) = (reopen(&self.file)?, scratch()?, &self.disks[index].1);
        from.seek(SeekFrom::Start(range.start)).map_err(unreadable)?;
        append(&copy, from.take(range.end - range.start), &|_| ()).map(|()| copy)
    }
}

fn damaged(_: ZipError) -> String {
    "is a backup whose archive of disks is damaged; export it again".into()
}
