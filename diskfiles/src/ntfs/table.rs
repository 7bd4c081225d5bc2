//! Shows the crate `ntfs` a master file table that is in one piece.
//!
//! The crate finds only the pieces that the table's first record names, and no record that lies across two of them.
//! So it gets a device that has the whole table once more behind the file system, and a first record that points there.

use crate::{
    Result, damaged,
    device::{Device, Mapped},
};

/// Beyond any disk, and a multiple of any cluster.
const PLACE: u64 = 1 << 60;
/// Where the record has its one attribute, and how long that is.
const DATA: usize = 72;
const DATA_BYTES: usize = 88;

pub fn joined(opened: &ntfs::Ntfs, device: &Device, table: &Device) -> Result<Device> {
    let first = opened.mft_position().value().map(u64::from).filter(|at| *at < PLACE / 2);
    let first = first.ok_or_else(|| damaged("its boot sector"))?;
    let record = Device::new(record(opened.file_record_size().into(), opened.cluster_size().into(), table.size()));
    let (mut joined, rest) = (Mapped::new(PLACE.saturating_add(table.size())), first + record.size());
    joined.push(0, first, device, 0)?;
    joined.push(first, record.size(), &record, 0)?;
    joined.push(rest, PLACE - rest, device, rest)?;
    joined.push(PLACE, table.size(), table, 0)?;
    Ok(Device::new(joined))
}

/// Makes a record whose data is one run at `PLACE`. Its check values are all zero.
fn record(record_bytes: u64, cluster_bytes: u64, table_bytes: u64) -> Vec<u8> {
    let mut record = b"FILE".to_vec();
    record.resize(record_bytes.max(512) as usize, 0);
    for (at, width, number) in [
        // The place and count of the check values.
        (4, 2, 48),
        (6, 2, record_bytes / 512 + 1),
        // The first attribute, and the bytes used and allocated.
        (20, 2, DATA as u64),
        (24, 4, (DATA + DATA_BYTES + 8) as u64),
        (28, 4, record_bytes),
        // `$DATA`, not resident, with the place of its runs and its size.
        (DATA, 4, 0x80),
        (DATA + 4, 4, DATA_BYTES as u64),
        (DATA + 8, 1, 1),
        (DATA + 32, 2, 64),
        (DATA + 48, 8, table_bytes),
        // A run of two numbers of eight bytes, and the end of the attributes.
        (DATA + 64, 1, 0x88),
        (DATA + 65, 8, table_bytes.div_ceil(cluster_bytes)),
        (DATA + 73, 8, PLACE / cluster_bytes),
        (DATA + DATA_BYTES, 4, u64::MAX),
    ] {
        record[at..][..width].copy_from_slice(&number.to_le_bytes()[..width]);
    }
    record
}
