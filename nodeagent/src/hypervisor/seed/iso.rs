//! Writes a few files as a CD: ISO 9660 (ECMA-119) with one folder, and no extensions.
//!
//! ```text
//!  16 unused sectors │ volume descriptor │ terminator │ path table, twice │ root folder │ files
//! ```
//! Names are stored in capitals. Linux shows them in small letters, and Windows ignores the case.

const SECTOR_BYTES: usize = 2048;
const DESCRIPTOR: usize = 16;
const PATH_TABLE: usize = 18;
const ROOT: usize = 20;
/// 1970-01-01, so that equal files give equal bytes.
const DATE: [u8; 7] = [70, 1, 1, 0, 0, 0, 0];

/// Returns a CD of a multiple of `step_bytes`. The folder is one sector, which holds more than thirty short names.
pub fn write(label: &str, files: &[(&str, &[u8])], step_bytes: usize) -> Vec<u8> {
    let mut files: Vec<_> = files.iter().map(|(name, text)| (format!("{}.;1", name.to_uppercase()), text)).collect();
    files.sort();
    let mut cd = vec![0; (ROOT + 1) * SECTOR_BYTES];
    let [own, parent] = [0, 1].map(|name| record(&[name], ROOT, SECTOR_BYTES, true));
    let mut folder = [own.clone(), parent].concat();
    for (name, text) in files {
        folder.extend(record(name.as_bytes(), cd.len() / SECTOR_BYTES, text.len(), false));
        cd.extend_from_slice(text);
        cd.resize(cd.len().next_multiple_of(SECTOR_BYTES), 0);
    }
    cd.resize(cd.len().next_multiple_of(step_bytes), 0);
    let descriptor = descriptor(label, cd.len() / SECTOR_BYTES, &own);
    let mut put = |sector: usize, bytes: &[u8]| cd[sector * SECTOR_BYTES..][..bytes.len()].copy_from_slice(bytes);
    put(DESCRIPTOR, &descriptor);
    put(DESCRIPTOR + 1, b"\xffCD001\x01");
    put(PATH_TABLE, &[1, 0, ROOT as u8, 0, 0, 0, 1, 0, 0, 0]);
    put(PATH_TABLE + 1, &[1, 0, 0, 0, 0, ROOT as u8, 0, 1, 0, 0]);
    put(ROOT, &folder);
    cd
}

/// Returns the primary volume descriptor (ECMA-119, 8.4).
fn descriptor(label: &str, sectors: usize, root: &[u8]) -> Vec<u8> {
    let mut bytes = vec![0; SECTOR_BYTES];
    let mut put = |at: usize, field: &[u8]| bytes[at..][..field.len()].copy_from_slice(field);
    put(0, b"\x01CD001\x01");
    put(8, format!("{:32}{label:32}", "").as_bytes());
    put(80, &both_orders(sectors));
    // One volume in the set, which is the first; and sectors of 2048 bytes.
    put(120, &[1, 0, 0, 1, 1, 0, 0, 1, 0, 8, 8, 0]);
    put(132, &both_orders(10));
    put(140, &(PATH_TABLE as u32).to_le_bytes());
    put(148, &(PATH_TABLE as u32 + 1).to_be_bytes());
    put(156, root);
    // No publisher or other names, no dates, and version 1 of the structures.
    put(190, &[b' '; 623]);
    put(813, &b"0000000000000000\0".repeat(4));
    put(881, &[1]);
    bytes
}

/// Returns a folder's record of a file or folder (ECMA-119, 9.1).
fn record(name: &[u8], sector: usize, length: usize, is_folder: bool) -> Vec<u8> {
    let rest = [if is_folder { 2 } else { 0 }, 0, 0, 1, 0, 0, 1, name.len() as u8];
    let mut bytes = [&[0, 0][..], &both_orders(sector), &both_orders(length), &DATE, &rest, name].concat();
    bytes.resize(bytes.len().next_multiple_of(2), 0);
    bytes[0] = bytes.len() as u8;
    bytes
}

fn both_orders(number: usize) -> Vec<u8> {
    [(number as u32).to_le_bytes(), (number as u32).to_be_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use std::{fs, process::Command};

    use super::*;

    #[test]
    fn another_program_reads_the_label_and_the_files() {
        let (dir, long) = (tempfile::tempdir().unwrap(), "x".repeat(5000));
        let cd = write("CIDATA", &[("user-data", long.as_bytes()), ("meta-data", "a: b\n".as_bytes())], 1 << 20);
        fs::write(dir.path().join("seed"), cd).unwrap();
        let mut xorriso = Command::new("xorriso");
        xorriso.args(["-osirrox", "on", "-indev", "seed", "-extract", "/", "files", "-pvd_info"]);
        let Ok(said) = xorriso.current_dir(dir.path()).output() else {
            return testkit::skip::skipped("the seed as a CD", "xorriso is not installed");
        };
        assert!(String::from_utf8_lossy(&said.stdout).contains(": CIDATA\n"), "{said:?}");
        let read = |name| fs::read_to_string(dir.path().join("files").join(name)).unwrap();
        assert_eq!([read("META-DATA"), read("USER-DATA")], ["a: b\n", &long]);
    }
}
