//! Asks libvirt what this host can run.

use std::time::{Duration, Instant};

use model::Offer;

use super::{
    super::{
        Result,
        capabilities::{Capabilities, takes_external_tpm, usable_cpu_models},
        domain_xml::type_of,
        local_xml::find_firmware,
        tpm,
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
    let (tpm, secure_boot) = (tpm::is_installed() && takes_external_tpm(&xml), find_firmware(true).is_some());
    Ok(Offer { cpu_models: usable_cpu_models(&xml), machine_types, uuid, tpm, secure_boot })
}
