//! A disk as a real guest sees it: found by its serial number, with its size and the words that a test wrote to it.

use anyhow::{Result, ensure};

use crate::{
    cloud::{CHANGE, Cloud, until},
    guest::Guest,
};

/// The name under which a guest's first disk is found, whatever its serial number.
pub const ROOT: &str = "vda";
/// What [`shows`] finds of a disk that the guest does not have.
pub const ABSENT: &str = "absent";
/// The two places for words, in MiB. On a root disk they lie behind the image's partitions, and apart from a counter's numbers.
pub const NEAR: u32 = 50;
pub const FAR: u32 = 100;

/// Returns shell code that sets `$disk` to the disk's name in `/dev`.
fn find(serial: &str) -> String {
    let is_it = "${d##*/}|\"$(cat $d/serial)\") disk=${d##*/};;";
    format!("for d in /sys/block/vd*; do case {serial} in {is_it} esac; done")
}

/// Writes a word at this MiB, and flushes it.
pub fn write(cloud: &Cloud, guest: &Guest, serial: &str, mib: u32, word: &str) -> Result<()> {
    let write = format!("echo {word} | dd of=/dev/$disk seek={} conv=sync,fsync,notrunc", mib * 2048);
    guest.runs(cloud, &format!("{}; [ -n \"$disk\" ] && {write}", find(serial))).map(drop)
}

/// Waits until the disk has this size in MiB and these words, as in `128 near far`. They are read past the guest's cache.
pub fn shows(cloud: &Cloud, guest: &Guest, serial: &str, expected: &str) -> Result<()> {
    let word = "dd if=/dev/$disk count=1 skip=$((mib * 2048)) iflag=direct 2>/dev/null | tr -d '\\0'";
    let show = format!("echo $(($(cat /sys/block/$disk/size) / 2048)) $(for mib in {NEAR} {FAR}; do {word}; done)");
    let script = format!("{}; if [ -z \"$disk\" ]; then echo {ABSENT}; else {show}; fi", find(serial));
    until(&format!("{} sees '{expected}' on {serial}", guest.name), CHANGE, || {
        let seen = guest.runs(cloud, &script)?;
        ensure!(seen.trim() == expected, "it sees '{}'", seen.trim());
        Ok(Some(()))
    })
}
