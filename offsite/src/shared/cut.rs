//! Cuts a backup into pieces, so that a cluster of a guest's disk is the same piece in each backup, wherever the file has it.
//!
//! A qcow2 file has its clusters on a grid of 64 KiB, and between those its compressed clusters, each a zstd frame. The disks in
//! the archive at a backup's end (ADR 0075) have grids of their own. A wrong guess only makes pieces that no other file has.

use std::ops::Range;

const CLUSTER: usize = 64 << 10;
/// Bytes that are read at a time.
const WINDOW: u64 = 4 << 20;
const ZSTD_MAGIC: &[u8] = b"\x28\xb5\x2f\xfd";
const ZIP_MAGIC: &[u8] = b"PK\x03\x04";

#[derive(Default)]
pub(super) struct Cutter {
    at: u64,
    file_bytes: u64,
    /// The place of the archive's member that is being cut.
    member: Option<Range<u64>>,
}

impl Cutter {
    pub fn new(file_bytes: u64) -> Self {
        Self { file_bytes, ..Self::default() }
    }

    /// Returns the range that `cut` needs next; `None` at the file's end.
    pub fn window(&self) -> Option<Range<u64>> {
        (self.at < self.file_bytes).then(|| self.at..self.file_bytes.min(self.at + WINDOW))
    }

    /// Cuts the bytes of `window`. Their end may be left for the next call.
    pub fn cut<'a>(&mut self, mut bytes: &'a [u8]) -> Vec<&'a [u8]> {
        let (is_last, mut pieces) = (self.at + bytes.len() as u64 >= self.file_bytes, Vec::new());
        while bytes.len() >= CLUSTER || (is_last && !bytes.is_empty()) {
            let piece;
            (piece, bytes) = bytes.split_at(self.next_length(&bytes[..bytes.len().min(CLUSTER)]));
            self.at += piece.len() as u64;
            pieces.push(piece);
        }
        pieces
    }

    fn next_length(&mut self, ahead: &[u8]) -> usize {
        self.member.take_if(|member| member.end <= self.at);
        if self.member.is_none()
            && let Some((header, bytes)) = zip_header(ahead)
        {
            let start = self.at + header as u64;
            self.member = Some(start..start.saturating_add(bytes));
            return header;
        }
        let Range { start, end } = self.member.clone().unwrap_or(0..self.file_bytes);
        let frame = ahead.starts_with(ZSTD_MAGIC).then(|| zstd::zstd_safe::find_frame_compressed_size(ahead).ok());
        let to_grid = CLUSTER - ((self.at - start) % CLUSTER as u64) as usize;
        let length = frame.flatten().unwrap_or(to_grid).min(ahead.len());
        (end - self.at).min(length as u64) as usize
    }
}

/// Reads a local header with 64-bit sizes (APPNOTE.TXT, 4.3.7 and 4.5.3). Returns its length, and that of the member.
fn zip_header(ahead: &[u8]) -> Option<(usize, u64)> {
    let number = |at: usize| Some(usize::from(u16::from_le_bytes(*ahead.get(at..)?.first_chunk()?)));
    if !ahead.starts_with(ZIP_MAGIC) || number(8)? != 0 {
        return None;
    }
    let (extension, extension_bytes) = (30 + number(26)?, number(28)?);
    let bytes = u64::from_le_bytes(*ahead.get(extension + 4..)?.first_chunk()?);
    let header = extension + extension_bytes;
    (number(extension)? == 1 && extension_bytes >= 20 && header <= ahead.len()).then_some((header, bytes))
}
