//! Extracts the disk from a tar archive: the file that an OVA's descriptor names (DMTF DSP0243), or the archive's only file.
//!
//! Archive members are read through a pipe, so their names never become paths on this machine.

use std::{collections::BTreeMap, fs::File, process::Command};

use quick_xml::{
    Reader, XmlVersion,
    events::{BytesStart, Event},
};

use super::tool::{output_of, reopen, text_of};

/// The `ResourceType` of memory.
const MEMORY: &str = "4";

#[derive(Default)]
pub struct Descriptor {
    /// Names of the members that are disks.
    pub disks: Vec<String>,
    pub memory_bytes: u64,
}

/// Returns the disk, and the bytes of memory that the descriptor asks for; 0 when it does not say.
pub fn disk(archive: &File) -> Result<(File, u64), String> {
    let tar = |arguments: &[&str]| output_of(Command::new("tar").args(arguments).stdin(reopen(archive)?), "unpacked");
    let member = |name: &str| tar(&["-xOf", "-", "--", name]);
    let listed = text_of(&tar(&["-tf", "-"])?)?;
    let names: Vec<String> = listed.lines().filter(|name| !name.ends_with('/')).map(Into::into).collect();
    let descriptor = match names.iter().find(|name| name.ends_with(".ovf")) {
        Some(name) => read(&text_of(&member(name)?)?).map_err(|e| format!("has a descriptor that is not XML: {e}"))?,
        None => Descriptor { disks: names, memory_bytes: 0 },
    };
    match &descriptor.disks[..] {
        [disk] => Ok((member(disk)?, descriptor.memory_bytes)),
        disks => Err(format!(
            "has {} disks, but must have one; unpack it with 'tar -xf' and give the one that boots to 'trefoil image import'",
            disks.len()
        )),
    }
}

/// Reads an OVF descriptor.
pub fn read(xml: &str) -> Result<Descriptor, quick_xml::Error> {
    let (mut reader, mut found) = (Reader::from_str(xml), Descriptor::default());
    let (mut files, mut item, mut open) = (BTreeMap::new(), BTreeMap::new(), String::new());
    loop {
        match reader.read_event()? {
            Event::Start(element) | Event::Empty(element) => {
                open = element.local_name().as_ref().to_owned();
                match open.as_str() {
                    "File" => files.extend(attribute(&element, "id").zip(attribute(&element, "href"))),
                    "Disk" => found.disks.extend(attribute(&element, "fileRef").and_then(|id| files.remove(&id))),
                    "Item" => item.clear(),
                    _ => {}
                }
            }
            Event::Text(text) => drop(item.insert(std::mem::take(&mut open), text.trim().to_owned())),
            // Take only the first memory item. Later ones belong to other deployment options.
            Event::End(element) if element.local_name().as_ref() == "Item" && found.memory_bytes == 0 => {
                found.memory_bytes = memory_bytes(&item).unwrap_or(0);
            }
            Event::Eof => return Ok(found),
            _ => {}
        }
    }
}

fn attribute(element: &BytesStart, name: &str) -> Option<String> {
    let found = element.attributes().flatten().find(|attribute| attribute.key.local_name().as_ref() == name)?;
    Some(found.normalized_value(XmlVersion::Implicit1_0).ok()?.into_owned())
}

fn memory_bytes(item: &BTreeMap<String, String>) -> Option<u64> {
    item.get("ResourceType").filter(|kind| *kind == MEMORY)?;
    let exponent = match item.get("AllocationUnits")?.replace(' ', "").as_str() {
        // VirtualBox writes the unit as a word.
        "MegaBytes" => 20,
        unit => unit.strip_prefix("byte*2^")?.parse().ok()?,
    };
    item.get("VirtualQuantity")?.parse::<u64>().ok()?.checked_mul(2u64.checked_pow(exponent)?)
}
