//! Writes parts as a ZIP archive without compression, as PKWARE's APPNOTE.TXT specifies it in sections 4.3 and 4.5.3.
//!
//! Every number has its 64-bit form, so the length of the archive is known beforehand. The crate `zip` cannot tell that.

use super::{Out, Part};
use crate::Result;

/// A number that stands in the 64-bit extension instead.
const SEE_EXTENSION: u64 = 0xffff_ffff;
/// Version 4.5, which has the 64-bit forms.
const VERSION: u64 = 45;
/// The upper byte of a version that was made on Unix, whose files have modes.
const UNIX: u64 = 3 << 8;
/// The flag that the checksum follows the data.
const DESCRIBED_AFTER: u64 = 1 << 3;
/// 1 January 1980, the first day that the format knows.
const DATE: u64 = 0x21;

pub(super) fn size(parts: &[(String, Part)]) -> u64 {
    let framing = |name: &str| local_header(name).len() + descriptor(0, 0).len() + entry(name, 0, 0, 0).len();
    let each = parts.iter().map(|(name, part)| part.size() + framing(name) as u64);
    if parts.is_empty() { 0 } else { each.sum::<u64>() + end(0, 0, 0).len() as u64 }
}

/// Writes the archive, which begins at `offset` of its file. Without parts there is none.
pub(super) fn write(parts: &[(String, Part)], mut offset: u64, out: Out) -> Result<()> {
    let mut directory = Vec::new();
    for (name, part) in parts {
        let (header, mut hasher) = (local_header(name), crc32fast::Hasher::new());
        out(&header)?;
        part.write(&mut |bytes| {
            hasher.update(bytes);
            out(bytes)
        })?;
        let checksum = hasher.finalize().into();
        let descriptor = descriptor(checksum, part.size());
        out(&descriptor)?;
        directory.extend(entry(name, checksum, part.size(), offset));
        offset += part.size() + (header.len() + descriptor.len()) as u64;
    }
    if parts.is_empty() {
        return Ok(());
    }
    out(&directory)?;
    out(&end(parts.len() as u64, directory.len() as u64, offset))
}

fn local_header(name: &str) -> Vec<u8> {
    let start = numbers(&[(4, 0x0403_4b50)]);
    [start, described(name, 0, 20), name.into(), numbers(&[(2, 1), (2, 16), (8, 0), (8, 0)])].concat()
}

fn descriptor(checksum: u64, size: u64) -> Vec<u8> {
    numbers(&[(4, 0x0807_4b50), (4, checksum), (8, size), (8, size)])
}

/// Makes a part's entry in the directory.
fn entry(name: &str, checksum: u64, size: u64, offset: u64) -> Vec<u8> {
    let start = numbers(&[(4, 0x0201_4b50), (2, UNIX | VERSION)]);
    let place = numbers(&[(2, 0), (2, 0), (2, 0), (4, 0o100_600 << 16), (4, SEE_EXTENSION)]);
    let extension = numbers(&[(2, 1), (2, 24), (8, size), (8, size), (8, offset)]);
    [start, described(name, checksum, 28), place, name.into(), extension].concat()
}

/// Makes the fields that a local header and an entry share.
fn described(name: &str, checksum: u64, extension_bytes: u64) -> Vec<u8> {
    let kind = [(2, VERSION), (2, DESCRIBED_AFTER), (2, 0), (2, 0), (2, DATE), (4, checksum)];
    let lengths = [(4, SEE_EXTENSION), (4, SEE_EXTENSION), (2, name.len() as u64), (2, extension_bytes)];
    numbers(&[&kind[..], &lengths].concat())
}

/// Makes the three records after a directory of `count` entries and `bytes` bytes at `offset`.
fn end(count: u64, bytes: u64, offset: u64) -> Vec<u8> {
    let wide = [(4, 0x0606_4b50), (8, 44), (2, UNIX | VERSION), (2, VERSION), (8, 0)];
    let directory = [(8, count), (8, count), (8, bytes), (8, offset)];
    let locator = [(4, 0x0706_4b50), (4, 0), (8, offset + bytes), (4, 1)];
    let narrow = [(4, 0x0605_4b50), (4, 0), (2, count), (2, count), (4, bytes), (4, SEE_EXTENSION), (2, 0)];
    numbers(&[&wide[..], &directory, &locator, &narrow].concat())
}

/// Writes pairs of width and value, little-endian.
fn numbers(fields: &[(usize, u64)]) -> Vec<u8> {
    fields.iter().flat_map(|(width, value)| value.to_le_bytes().into_iter().take(*width)).collect()
}
