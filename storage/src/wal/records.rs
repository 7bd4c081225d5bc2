//! Finds damage among the records of one file of RocksDB's write-ahead log.
//!
//! The format is that of RocksDB's `db/log_format.h`: blocks of 32 KiB with records that do not cross them,
//! `masked crc32c of type and payload u32 | length u16 | type u8 | payload`, little-endian. Log files are not recycled
//! here, so the longer header of recycled ones does not occur.

use crc32c::crc32c;

pub const BLOCK_BYTES: usize = 32 << 10;
pub const HEADER_BYTES: usize = 7;
pub const SECTOR_BYTES: usize = 512;
const CRC_MASK: u32 = 0xa282_ead8;

/// Returns the position at which the intact records end.
pub fn end(bytes: &[u8]) -> usize {
    let mut at = 0;
    loop {
        let left = BLOCK_BYTES - at % BLOCK_BYTES;
        if left < HEADER_BYTES {
            at += left;
        }
        match intact(bytes, at) {
            Some(next) => at = next,
            None => return at,
        }
    }
}

/// Returns the position of the last record, if a part of it was never written. A file system may commit a file's new size before
/// its data. The unwritten part is zeros: from a sector's start or the record's, to that sector's end or the file's.
pub fn unwritten(bytes: &[u8]) -> Option<usize> {
    let at = end(bytes);
    let header = bytes.get(at..at + HEADER_BYTES)?;
    let record_end = at + HEADER_BYTES + usize::from(u16::from_le_bytes([header[4], header[5]]));
    let sector_end = |from: usize| (from + 1).next_multiple_of(SECTOR_BYTES);
    let is_zeros = |from: usize| bytes[from..sector_end(from).min(bytes.len())].iter().all(|byte| *byte == 0);
    let mut parts = [at].into_iter().chain((sector_end(at)..record_end).step_by(SECTOR_BYTES));
    // A record that ends beyond the file may be one that a running controller is writing. RocksDB accepts it as it is.
    (record_end <= bytes.len() && parts.any(is_zeros) && damage(bytes).is_none()).then_some(at)
}

/// Returns the position of the first broken record, if an intact one follows it.
pub fn damage(bytes: &[u8]) -> Option<usize> {
    let at = end(bytes);
    // A record ends with its block, so the next one begins in this block or at the start of a later one.
    let block_end = (at / BLOCK_BYTES + 1) * BLOCK_BYTES;
    let in_block = at + 1..block_end.min(bytes.len());
    let later = (block_end..bytes.len()).step_by(BLOCK_BYTES);
    in_block.chain(later).any(|behind| intact(bytes, behind).is_some()).then_some(at)
}

/// Returns the end of the record that begins at `at`, if it is whole and its checksum is right.
fn intact(bytes: &[u8], at: usize) -> Option<usize> {
    let header = bytes.get(at..at + HEADER_BYTES)?;
    let stored = u32::from_le_bytes([header[0], header[1], header[2], header[3]]);
    let length = usize::from(u16::from_le_bytes([header[4], header[5]]));
    let end = at + HEADER_BYTES + length;
    let in_block = at % BLOCK_BYTES + HEADER_BYTES + length <= BLOCK_BYTES;
    // Type 0 is the zeros of preallocated space.
    if header[6] == 0 || !in_block || end > bytes.len() {
        return None;
    }
    (checksum(&bytes[at + HEADER_BYTES - 1..end]) == stored).then_some(end)
}

/// Returns the checksum of a record's type and payload, as its header has it.
pub fn checksum(content: &[u8]) -> u32 {
    crc32c(content).rotate_right(15).wrapping_add(CRC_MASK)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checksum_is_crc32c() {
        assert_eq!(crc32c(b"123456789"), 0xe306_9283);
    }

    fn record(payload: &[u8]) -> Vec<u8> {
        let mut content = vec![1];
        content.extend_from_slice(payload);
        let crc = crc32c(&content).rotate_right(15).wrapping_add(CRC_MASK);
        let length = u16::try_from(payload.len()).unwrap();
        [&crc.to_le_bytes()[..], &length.to_le_bytes(), &content].concat()
    }

    #[test]
    fn any_flipped_bit_before_the_last_record_is_damage_and_a_cut_is_not() {
        let records: Vec<Vec<u8>> = (0..20u8).map(|i| record(&[i; 90])).collect();
        let good = records.concat();
        let last = good.len() - records[19].len();
        assert_eq!(damage(&good), None);
        for at in 0..last {
            for bit in [0x01, 0x40, 0x80] {
                let mut bad = good.clone();
                bad[at] ^= bit;
                assert!(damage(&bad).is_some(), "flipped {bit:#x} at {at}");
            }
        }
        for cut in 0..good.len() {
            assert_eq!(damage(&good[..cut]), None, "cut at {cut}");
            assert_eq!(damage(&[&good[..cut], &[0; 5000][..]].concat()), None, "zeros from {cut}");
        }
    }
}
