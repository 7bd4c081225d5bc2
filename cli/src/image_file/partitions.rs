//! Reads a disk's partition table, MBR or GPT (UEFI specification, chapter 5): which firmware boots the disk, and where it ends.

use api::Firmware;

use super::SECTOR;

/// Partition types, as GPT stores them.
const EFI_SYSTEM: &[u8] = b"\x28\x73\x2a\xc1\x1f\xf8\xd2\x11\xba\x4b\x00\xa0\xc9\x3e\xc9\x3b";
const BIOS_BOOT: &[u8] = b"Hah!IdontNeedEFI";
/// Attribute of a GPT partition from which a BIOS may boot.
const LEGACY_BOOTABLE: u8 = 1 << 2;
/// Partition types of the MBR.
const PROTECTIVE: u8 = 0xee;
const MBR_EFI_SYSTEM: u8 = 0xef;

struct Partition {
    /// Number of the first sector after the partition.
    end: u64,
    for_uefi: bool,
    for_bios: bool,
}

pub fn has_boot_sector(head: &[u8]) -> bool {
    head.get(510..512) == Some(&[0x55, 0xaa])
}

/// Returns UEFI only for a disk that a BIOS cannot boot: a BIOS starts sooner, and every host has one.
pub fn firmware(head: &[u8]) -> Firmware {
    let all = partitions(head);
    let has_code = head.iter().take(440).any(|byte| *byte != 0);
    let bios = has_code && all.iter().any(|partition| partition.for_bios);
    if !bios && all.iter().any(|partition| partition.for_uefi) { Firmware::Uefi } else { Firmware::Bios }
}

pub fn has_efi_system(head: &[u8]) -> bool {
    partitions(head).iter().any(|partition| partition.for_uefi)
}

/// Returns the end of the last partition in bytes; 0 without any.
pub fn end_bytes(head: &[u8]) -> u64 {
    partitions(head).iter().map(|partition| partition.end.saturating_mul(SECTOR)).max().unwrap_or(0)
}

fn partitions(head: &[u8]) -> Vec<Partition> {
    let entries = head.get(446..510).unwrap_or_default().chunks_exact(16);
    // A file system without a partition table has boot code where the entries would be.
    if !has_boot_sector(head) || entries.clone().any(|entry| entry[0] & 0x7f != 0) {
        return Vec::new();
    }
    if entries.clone().any(|entry| entry[4] == PROTECTIVE) {
        return gpt(head).unwrap_or_default();
    }
    let partition = |entry: &[u8]| Partition {
        end: number(&entry[8..12]) + number(&entry[12..16]),
        for_uefi: entry[4] == MBR_EFI_SYSTEM,
        for_bios: true,
    };
    entries.filter(|entry| entry[4] != 0).map(partition).collect()
}

fn gpt(head: &[u8]) -> Option<Vec<Partition>> {
    let header = head.get(512..604).filter(|header| header.starts_with(b"EFI PART"))?;
    let start = usize::try_from(number(&header[72..80]).checked_mul(SECTOR)?).ok()?;
    let (count, size) = (number(&header[80..84]) as usize, number(&header[84..88]) as usize);
    let entries = head.get(start..).filter(|_| size >= 128)?.chunks_exact(size).take(count);
    let partition = |entry: &[u8]| Partition {
        end: number(&entry[40..48]).saturating_add(1),
        for_uefi: entry.starts_with(EFI_SYSTEM),
        for_bios: entry.starts_with(BIOS_BOOT) || entry[48] & LEGACY_BOOTABLE != 0,
    };
    Some(entries.filter(|entry| entry[..16] != [0; 16]).map(partition).collect())
}

/// Reads a little-endian number of up to eight bytes.
pub fn number(bytes: &[u8]) -> u64 {
    bytes.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte))
}
