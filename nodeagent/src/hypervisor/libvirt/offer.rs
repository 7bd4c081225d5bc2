//! Asks libvirt what this host can run.

use std::{
    fs,
    path::Path,
    time::{Duration, Instant},
};

use model::{HypervisorKind, Offer, cpu::CpuFlags};

use super::{
    super::{
        Result,
        capabilities::{Capabilities, cpu_flags, host_model, takes_external_tpm, usable_cpu_models},
        domain_xml::type_of,
        local_xml::find_firmware,
        pci, secure_boot, tpm,
    },
    Libvirt,
    connection::Connection,
    lock,
};

/// libvirt scans the host for each answer, so one is kept for a while. An upgrade of QEMU shows after this time.
const KEPT_FOR: Duration = Duration::from_secs(60);

/// An answer, and the connection that gave it. libvirtd reads its settings only when it starts, which ends the connection.
pub struct Kept {
    capabilities: Capabilities,
    connection: u64,
    since: Instant,
}

impl Libvirt {
    pub(super) fn capabilities(&self) -> Result<Capabilities> {
        self.connection.get()?;
        let (mut kept, connection) = (lock(&self.capabilities), self.connection.number());
        if let Some(kept) = kept.as_ref().filter(|it| it.connection == connection && it.since.elapsed() < KEPT_FOR) {
            return Ok(kept.capabilities.clone());
        }
        let capabilities = read_capabilities(&self.connection)?;
        *kept = Some(Kept { capabilities: capabilities.clone(), connection, since: Instant::now() });
        Ok(capabilities)
    }
}

pub fn read_capabilities(connection: &Connection) -> Result<Capabilities> {
    let connect = connection.get()?;
    let xml = connect.capabilities().map_err(|e| connection.explain(&connect, "asking for capabilities", e))?;
    Ok(Capabilities::read(&xml))
}

pub fn offer(h: &Libvirt) -> Result<Offer> {
    let (Capabilities { uuid, machine_types, .. }, kind) = (h.capabilities()?, h.proven_kind()?);
    let connect = h.connection.get()?;
    let xml = connect
        .domain_capabilities(None, Some("x86_64"), Some("pc"), Some(type_of(kind)), 0)
        .map_err(|e| h.connection.explain(&connect, "asking for CPU models", e))?;
    let template = find_firmware(true).and_then(|(_, template)| fs::read(template).ok());
    let is_kvm = kind == HypervisorKind::Kvm;
    Ok(Offer {
        cpu_models: usable_cpu_models(&xml),
        machine_types,
        uuid,
        tpm: tpm::is_installed() && takes_external_tpm(&xml),
        secure_boot: template.is_some_and(|it| secure_boot::is_enrolled(&it)),
        cpu_flags: if is_kvm { flags_of_host(h, &xml)? } else { CpuFlags::default() },
        address_bits: is_kvm.then(address_bits).flatten().unwrap_or(0),
        accelerator: h.trials.accelerator,
        time_zone: time_zone().unwrap_or_default(),
        devices: pci::devices(Path::new("/")),
        machine: api::upkeep::this_machine(),
    })
}

/// libvirt describes the host as a model and the differences from it, so the model's own flags have to be asked for.
fn flags_of_host(h: &Libvirt, capabilities: &str) -> Result<CpuFlags> {
    let Some(cpu) = host_model(capabilities) else { return Ok(CpuFlags::default()) };
    let expanded = h.connection.get()?.baseline_cpu(&[&cpu], virt::sys::VIR_CONNECT_BASELINE_CPU_EXPAND_FEATURES);
    Ok(cpu_flags(&cpu, &expanded.unwrap_or_default()))
}

fn address_bits() -> Option<u8> {
    let cpus = fs::read_to_string("/proc/cpuinfo").ok()?;
    cpus.split_once(" bits physical")?.0.rsplit(' ').next()?.parse().ok()
}

fn time_zone() -> Option<String> {
    Some(fs::read_link("/etc/localtime").ok()?.to_str()?.split_once("zoneinfo/")?.1.into())
}
