//! Edits Secure Boot in a file of UEFI variables: EDK II's store of authenticated variables, inside a firmware volume.
//!
//! The certificates are Microsoft's public ones of 2023 (<https://github.com/microsoft/secureboot_objects>). Those of 2011, which
//! alone older templates have, ended in 2026. A guest writes the file, so no length in it is trusted.

use std::ops::Range;

use model::SecureBoot;

type Guid = [u8; 16];

const STORE: Guid = guid(0xaaf32c78_947b_439a_a180_2e144ec37792);
const GLOBAL: Guid = guid(0x8be4df61_93ca_11d2_aa0d_00e098032b8c);
const DATABASE: Guid = guid(0xd719b2cb_3d3a_4596_a3bc_dad00e67656f);
const SWITCH: Guid = guid(0xf0a30bc7_af08_4556_99c4_001009c93a44);
const X509: Guid = guid(0xa5c059a1_94e4_4aa7_87b5_ab155c2bf072);
const MICROSOFT: Guid = guid(0x77fa9abd_0359_4d32_bd60_28f4e78f784b);

const CERTIFICATES: [(&str, Guid, &[u8]); 4] = [
    ("KEK", GLOBAL, include_bytes!("secure_boot/ms-kek-2023.der")),
    ("db", DATABASE, include_bytes!("secure_boot/windows-2023.der")),
    ("db", DATABASE, include_bytes!("secure_boot/ms-uefi-2023.der")),
    ("db", DATABASE, include_bytes!("secure_boot/ms-uefi-rom-2023.der")),
];

const STORE_HEADER_BYTES: usize = 28;
/// A variable begins with a mark, its state, attributes and time. The lengths of its name and data follow.
const HEAD_BYTES: usize = 36;
const MARK: [u8; 2] = [0xaa, 0x55];
/// The states of a variable that counts, and of one that counts until its successor is whole.
const ADDED: u8 = 0x3f;
const BEING_REPLACED: u8 = 0x3e;
/// Non-volatile, and only for the time of the boot.
const SWITCH_ATTRIBUTES: u8 = 3;

#[derive(Clone, PartialEq)]
struct Variable {
    head: [u8; HEAD_BYTES],
    /// Its vendor and its name, as stored.
    key: Vec<u8>,
    data: Vec<u8>,
}

/// Returns whether a template enforces Secure Boot: without a platform key, anything boots.
pub fn is_enrolled(file: &[u8]) -> bool {
    let wanted = [key("PK", GLOBAL), key("KEK", GLOBAL), key("db", DATABASE)];
    read(file).is_some_and(|(_, all)| wanted.iter().all(|key| all.iter().any(|it| it.key == *key)))
}

/// Makes a file follow a choice. Returns whether that has changed it.
///
/// # Errors
/// When it is damaged or full. It is then unchanged.
pub fn apply(file: &mut [u8], choice: SecureBoot) -> Result<bool, &'static str> {
    let (room, before) = read(file).ok_or("its UEFI variables are damaged")?;
    let mut all = before.clone();
    let (switch, data) = (key("SecureBootEnable", SWITCH), vec![u8::from(choice != SecureBoot::Off)]);
    match all.iter_mut().find(|it| it.key == switch) {
        Some(found) => found.data = data,
        None => {
            let mut head = [0; HEAD_BYTES];
            head[..5].copy_from_slice(&[MARK[0], MARK[1], ADDED, 0, SWITCH_ATTRIBUTES]);
            all.push(Variable { head, key: switch, data });
        }
    }
    for (name, vendor, der) in CERTIFICATES.into_iter().filter(|_| choice == SecureBoot::Renew) {
        let list = all.iter_mut().find(|it| it.key == key(name, vendor)).ok_or("its Secure Boot has no keys")?;
        if !list.data.windows(der.len()).any(|it| it == der) {
            // An EFI_SIGNATURE_LIST with one entry: its length, that of its header, and that of the entry.
            let lengths = [44 + der.len(), 0, 16 + der.len()].map(number).concat();
            list.data.extend([&X509[..], &lengths, &MICROSOFT, der].concat());
        }
    }
    if all == before {
        return Ok(false);
    }
    let mut bytes = Vec::new();
    for Variable { head, key, data } in &all {
        bytes.extend([&head[..], &number(key.len() - size_of::<Guid>()), &number(data.len()), key, data].concat());
        bytes.resize(bytes.len().next_multiple_of(4), 0xff);
    }
    if bytes.len() > room.len() {
        return Err("its UEFI variables have no room left");
    }
    bytes.resize(room.len(), 0xff);
    file[room].copy_from_slice(&bytes);
    Ok(true)
}

/// Returns where the variables lie, and those that count.
fn read(file: &[u8]) -> Option<(Range<usize>, Vec<Variable>)> {
    let length = |bytes: &[u8], at| Some(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?) as usize);
    let store = length(file, 48)? & 0xffff;
    let room = store + STORE_HEADER_BYTES..store + length(file.get(store..)?.strip_prefix(&STORE)?, 0)?;
    let (mut rest, mut all) = (file.get(room.clone())?, Vec::<Variable>::new());
    while rest.starts_with(&MARK) {
        let mut head: [u8; HEAD_BYTES] = *rest.first_chunk()?;
        // The firmware ignores the lengths of a header that it has not finished.
        let lengths = if head[2] == 0xff { (0, 0) } else { (length(rest, HEAD_BYTES)?, length(rest, HEAD_BYTES + 4)?) };
        let key = HEAD_BYTES + 8..HEAD_BYTES + 8 + size_of::<Guid>() + lengths.0;
        let end = key.end + lengths.1;
        let (data, key) = (rest.get(key.end..end)?.to_vec(), rest.get(key)?.to_vec());
        if matches!(std::mem::replace(&mut head[2], ADDED), ADDED | BEING_REPLACED) {
            all.retain(|earlier| earlier.key != key);
            all.push(Variable { head, key, data });
        }
        rest = rest.get(end.next_multiple_of(4)..).unwrap_or_default();
    }
    Some((room, all))
}

fn key(name: &str, vendor: Guid) -> Vec<u8> {
    vendor.into_iter().chain(name.encode_utf16().chain([0]).flat_map(u16::to_le_bytes)).collect()
}

fn number(length: usize) -> [u8; 4] {
    (length as u32).to_le_bytes()
}

/// UEFI stores the first three groups with their lowest byte first.
const fn guid(written: u128) -> Guid {
    let b = written.to_be_bytes();
    [b[3], b[2], b[1], b[0], b[5], b[4], b[7], b[6], b[8], b[9], b[10], b[11], b[12], b[13], b[14], b[15]]
}

#[cfg(test)]
mod tests {
    use super::{super::local_xml::find_firmware, *};

    fn template(secure_boot: bool) -> Vec<u8> {
        std::fs::read(find_firmware(secure_boot).expect("the package ovmf").1).unwrap()
    }

    #[test]
    fn the_certificates_are_added_once_and_nothing_is_lost() {
        let (old, mut new) = (template(true), template(true));
        assert!(is_enrolled(&old) && !is_enrolled(&template(false)));
        apply(&mut new, SecureBoot::Renew).unwrap();
        assert_eq!(apply(&mut new, SecureBoot::Renew), Ok(false));
        let (old, all) = (read(&old).unwrap().1, read(&new).unwrap().1);
        assert!(old.iter().all(|old| all.iter().any(|it| it.key == old.key && it.data.starts_with(&old.data))));
        for (.., der) in CERTIFICATES {
            assert_eq!(new.windows(der.len()).filter(|it| *it == der).count(), 1);
        }
        assert_eq!([SecureBoot::Off, SecureBoot::On].map(|it| apply(&mut new, it)), [Ok(true); 2]);
        assert!(read(&new).unwrap().1 == all);
    }

    #[test]
    fn a_damaged_file_is_refused_unchanged_or_stays_readable() {
        let whole = template(true);
        for at in 40..400 {
            let mut file = whole.clone();
            file[at] ^= 0xff;
            let before = file.clone();
            let is_changed = apply(&mut file, SecureBoot::Off) == Ok(true);
            assert!(if is_changed { read(&file).is_some() } else { file == before }, "{at}");
        }
    }
}
