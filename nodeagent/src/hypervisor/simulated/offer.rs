//! The CPU models and machine types of a simulated host. A test sets them in a file, at any time.
//!
//! `DIR/sim-offer.json`: `{"cpu_models": ["Nehalem"], "machine_types": ["pc-i440fx-7.2"], "uuid": "…", "tpm": false,
//! "secure_boot": false, "cpu_flags": ["ssbd"], "address_bits": 39, "devices": […]}`, each part optional.

use std::{fs, io, path::Path};

use model::{Hardware, HardwareKind, Offer, PciDevice, PciFunction, cpu::CpuFlags};
use serde::Deserialize;

use super::super::{HypervisorError, Result, domain_xml::uuid_of, guest_dir::failed};

pub const FILE: &str = "sim-offer.json";

/// What a host offers where the file does not say.
const CPU_MODELS: [&str; 4] = ["Nehalem", "Westmere", "SandyBridge", "Haswell-noTSX"];
const MACHINE_TYPES: [&str; 4] = ["pc-i440fx-7.2", "pc-i440fx-10.0", "pc-q35-7.2", "pc-q35-10.0"];

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Told {
    cpu_models: Option<Vec<String>>,
    machine_types: Option<Vec<String>>,
    uuid: Option<String>,
    tpm: Option<bool>,
    secure_boot: Option<bool>,
    cpu_flags: Option<Vec<String>>,
    address_bits: Option<u8>,
    devices: Option<Vec<PciDevice>>,
}

pub(super) fn read(dir: &Path) -> Result<Offer> {
    let file = dir.join(FILE);
    let told = match fs::read(&file).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Told::default(),
        other => other.map_err(|e| failed("read", &file, e))?,
    };
    Ok(Offer {
        cpu_models: told.cpu_models.unwrap_or_else(|| CPU_MODELS.map(String::from).into()),
        machine_types: told.machine_types.unwrap_or_else(|| MACHINE_TYPES.map(String::from).into()),
        uuid: told.uuid.unwrap_or_else(|| uuid_of("host", "", &dir.to_string_lossy())),
        tpm: told.tpm.unwrap_or(true),
        secure_boot: told.secure_boot.unwrap_or(true),
        cpu_flags: CpuFlags::of(|flag| told.cpu_flags.iter().flatten().any(|it| it == flag)),
        address_bits: told.address_bits.unwrap_or(0),
        devices: told.devices.unwrap_or_else(|| vec![made_up_device()]),
        ..Offer::default()
    })
}

fn made_up_device() -> PciDevice {
    let function = PciFunction { address: "0000:41:00.0".into(), ids: "1234:0001/1234:0001".into() };
    PciDevice { function, kind: "accelerator".into(), group: Some(1), can_reset: true, ..PciDevice::default() }
}

/// Refuses hardware that the host with this folder lacks.
pub(super) fn must_run(dir: &Path, hardware: &Hardware) -> Result<()> {
    let Hardware { cpu_model, machine_type, kind, .. } = hardware;
    let offer = read(dir)?;
    if !matches!(cpu_model.as_str(), "" | "host-model" | "host-passthrough") && !offer.cpu_models.contains(cpu_model) {
        return Err(HypervisorError::Permanent(format!("the host lacks the CPU model {cpu_model}")));
    }
    if !machine_type.is_empty() && !offer.machine_types.contains(machine_type) {
        return Err(HypervisorError::Permanent(format!("the host lacks the machine type {machine_type}")));
    }
    if *kind == HardwareKind::Windows && !(offer.tpm && offer.secure_boot) {
        return Err(HypervisorError::Permanent("the host lacks a TPM or firmware with Secure Boot".into()));
    }
    super::super::pci::must_have(hardware, || offer.devices)
}
