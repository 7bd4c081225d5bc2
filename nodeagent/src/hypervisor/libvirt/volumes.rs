//! Gives real guests their volumes, and takes them back. QEMU opens a Ceph volume itself, and a local one by its link.
#![allow(unsafe_code)]

use std::{
    collections::BTreeSet,
    ffi::CString,
    fs,
    path::Path,
    thread,
    time::{Duration, Instant},
};

use model::{Consistency, VmId, VolumeAttachment, VolumeId};
use virt::{domain::Domain, error::Error, sys};

use super::{
    super::{
        GuestPower, GuestSpec, HypervisorError, Result,
        confinement::User,
        domain_xml::{Connection, DISKS, domain_xml},
        guest_dir::GuestDirs,
        job::Job,
        local_xml::{Local, local_xml, token_in},
        migration::Destination,
        qcow2,
        volume_xml::{Disk, disk_xml, disks, secret_xml, with_volumes},
        volumes::{Copied, CopyPlan, GuestVolume, GuestVolumes},
    },
    Libvirt, Record, Seen,
    domain_job::GLANCE,
    fs_freeze,
    handle::Handle,
    increment, migration, start, volume_copy,
};
use crate::pool::{Access, Token};

/// Time for a short call of this agent, such as a measurement, to leave a guest.
const IDLE_LIMIT: Duration = Duration::from_secs(2);
/// libvirtd saves each running domain here after each change, for its own restart.
const STATUS_FILES: &str = "/run/libvirt/qemu";

impl GuestVolumes for Libvirt {
    fn dirs(&self) -> &GuestDirs {
        &self.dirs
    }

    fn power(&self, vm: VmId) -> Result<Option<GuestPower>> {
        self.unless_gone(vm, |domain| self.observe(vm, domain))
    }

    fn open_volumes(&self, vm: VmId) -> Result<BTreeSet<VolumeId>> {
        let xml = self.unless_gone(vm, |domain| domain.xml_at_once())?.unwrap_or_default();
        Ok(disks(&xml).into_iter().filter_map(|disk| disk.volume).collect())
    }

    fn must_be_idle(&self, vm: VmId) -> Result<()> {
        let (Some(domain), began) = (self.domain(vm)?, Instant::now()) else { return Ok(()) };
        while is_busy(&domain.domain) {
            if began.elapsed() > IDLE_LIMIT {
                return Err(HypervisorError::Unreachable(format!("an earlier call still waits for {vm}")));
            }
            thread::sleep(GLANCE);
        }
        Ok(())
    }

    fn tool_user(&self, folder: &Path) -> Result<User> {
        Libvirt::tool_user(self, folder)
    }

    fn token(&self, vm: VmId) -> Result<Option<Token>> {
        Ok(token_in(&self.running(vm)?.0.xml_at_once()?))
    }

    fn tracked_bitmap(&self, vm: VmId) -> Result<Option<String>> {
        increment::tracked(self, vm)
    }

    fn start_with(&self, spec: &GuestSpec, volumes: &[GuestVolume]) -> Result<()> {
        start::start(self, spec, volumes)
    }

    fn release(&self, vm: VmId) -> Result<()> {
        match self.running(vm)? {
            (_, Seen::Starting) => Err(HypervisorError::Unreachable(format!("it still starts {vm}"))),
            (domain, Seen::Suspended) => domain.call("resuming", |d| d.resume().map(drop)),
            _ => Ok(()),
        }
    }

    fn prepare_with(&self, spec: &GuestSpec, volumes: &[GuestVolume]) -> Result<Destination> {
        let mut destination = migration::prepare(self, spec)?;
        // A file is not checked: it is empty, or a guest that has arrived has it open.
        volumes.iter().try_for_each(|volume| set_secret(self, volume))?;
        destination.local.volumes = volumes.to_vec();
        Ok(destination)
    }

    fn plug(&self, vm: VmId, volume: &GuestVolume) -> Result<()> {
        let (domain, _) = self.running(vm)?;
        make_ready(self, vm, volume)?;
        let disk_limit = self.dirs.read::<Record>(vm)?.map(|record| record.disk_limit).unwrap_or_default();
        let local = Local { disk_limit, volumes: vec![volume.clone()], ..Local::default() };
        let described = domain.call("describing", |d| d.xml_desc(0))?;
        let xml = disk_xml(&in_free_slot(volume, &disks(&described)), &described, Connection::default())?;
        let xml = local_xml(&xml, &local)?;
        domain.call("plugging a volume into", |d| d.attach_device_flags(&xml, sys::VIR_DOMAIN_AFFECT_LIVE))
    }

    fn unplug(&self, vm: VmId, volume: VolumeId) -> Result<()> {
        let disks = self.unless_gone(vm, |domain| domain.disks())?.unwrap_or_default();
        let Some(disk) = disks.iter().find(|disk| disk.volume == Some(volume)) else { return Ok(()) };
        let (domain, _) = self.running(vm)?;
        match domain.call("unplugging a volume from", |d| ask_back(d, &disk.alias)) {
            Err(_) if !self.open_volumes(vm)?.contains(&volume) => Ok(()),
            other => other,
        }
    }

    fn resize_volume(&self, vm: VmId, volume: VolumeId, bytes: u64) -> Result<()> {
        let (domain, _) = self.running(vm)?;
        let target = target_of(&domain, volume)?;
        // QEMU would shrink an image in Ceph without a warning.
        let bytes = bytes.max(domain.call("measuring a volume of", |d| d.block_info(&target, 0))?.capacity);
        domain.call("growing a volume of", |d| d.block_resize(&target, bytes, sys::VIR_DOMAIN_BLOCK_RESIZE_BYTES))
    }

    fn while_frozen(&self, vm: VmId, moment: &mut dyn FnMut()) -> Result<Consistency> {
        match self.domain(vm)? {
            Some(domain) if domain.seen()?.is_on() => {
                fs_freeze::around(self, vm, &domain, moment).map(|((), consistency)| consistency)
            }
            _ => {
                moment();
                Ok(Consistency::Off)
            }
        }
    }

    fn copy_volume(&self, vm: VmId, volume: VolumeId, to: &Path, job: &Job) -> Result<Consistency> {
        volume_copy::volume(self, vm, volume, to, job)
    }

    fn copy_disks(&self, vm: VmId, plan: &CopyPlan, moment: &mut dyn FnMut(), job: &Job) -> Result<Copied> {
        volume_copy::disks(self, vm, plan, moment, job)
    }
}

impl Libvirt {
    /// Asks about a guest's domain. Returns `None` if there is none, also if it goes away meanwhile.
    fn unless_gone<T>(&self, vm: VmId, ask: impl FnOnce(&Handle) -> Result<T>) -> Result<Option<T>> {
        match self.domain(vm)?.map(|domain| ask(&domain)).transpose() {
            Err(_) if self.domain(vm)?.is_none() => Ok(None),
            other => other,
        }
    }

    /// Returns whether the guest has a Ceph volume, and a call is under way that may wait for it.
    pub(super) fn waits_for_shared_pool(&self, vm: VmId) -> bool {
        self.dirs.uses_shared_pool(vm).unwrap_or(false)
            && self.domain(vm).ok().flatten().is_some_and(|it| is_busy(&it.domain))
    }

    /// Refuses to let a held guest run.
    pub(super) fn must_not_be_held(&self, vm: VmId) -> Result<()> {
        if self.dirs.is_held(vm)? {
            return Err(HypervisorError::Transient(format!(
                "{vm} waits until the clients of its volumes are recorded"
            )));
        }
        Ok(())
    }
}

impl Handle<'_> {
    /// Returns the domain's XML for a scan. Asked for it, libvirt 11 waits 30 s behind a call that hangs with the guest's pool.
    pub fn xml_at_once(&self) -> Result<String> {
        let saved = || {
            let status = fs::read_to_string(format!("{STATUS_FILES}/{}.xml", self.domain.name().ok()?)).ok()?;
            // The part before it has the disks of jobs.
            Some(status[status.find("<domain ")?..].to_owned())
        };
        is_busy(&self.domain).then(saved).flatten().map_or_else(|| self.call("describing", |d| d.xml_desc(0)), Ok)
    }

    /// Lists the disks of the running domain, or else those of its definition.
    pub fn disks(&self) -> Result<Vec<Disk>> {
        self.call("describing", |d| d.xml_desc(0)).map(|xml| disks(&xml))
    }
}

/// A data disk that has come from a file while the guest ran keeps the place that it had, whatever its volume's slot.
fn in_free_slot(volume: &GuestVolume, disks: &[Disk]) -> GuestVolume {
    let is_free = |slot: &u8| {
        let position = VolumeAttachment::data_disk_position(*slot);
        position.is_none_or(|at| disks.iter().all(|disk| disk.target != DISKS[1 + at]))
    };
    let slot = [volume.slot].into_iter().chain(VolumeAttachment::DATA_DISKS).find(is_free);
    GuestVolume { slot: slot.unwrap_or(volume.slot), ..volume.clone() }
}

/// Boots a defined guest with its volumes. The definition stays as it is, without them.
pub fn boot(h: &Libvirt, spec: &GuestSpec, local: &Local, volumes: &[GuestVolume], domain: &Handle) -> Result<()> {
    volumes.iter().try_for_each(|volume| make_ready(h, spec.vm, volume))?;
    let xml =
        with_volumes(&domain_xml(spec, &h.dirs.paths(spec.vm), h.proven_kind()?), volumes, Connection::of_root(spec))?;
    let xml = local_xml(&xml, &Local { volumes: volumes.to_vec(), ..local.clone() })?;
    let flags = if h.dirs.is_held(spec.vm)? { sys::VIR_DOMAIN_START_PAUSED } else { 0 };
    domain.call("starting", |_| domain.connect.create_domain_xml(&xml, flags)).map(drop)
}

pub fn target_of(domain: &Handle, volume: VolumeId) -> Result<String> {
    let disk = domain.disks()?.into_iter().find(|disk| disk.volume == Some(volume));
    disk.map(|disk| disk.target).ok_or_else(|| HypervisorError::Transient(format!("the guest no longer has {volume}")))
}

/// Returns whether a call is under way for a guest that is on. The next call would wait for it.
pub fn is_busy(domain: &Domain) -> bool {
    let mut info = sys::virDomainControlInfo { state: 0, details: 0, stateTime: 0 };
    // SAFETY: the domain and the local outlive the call.
    let is_told = unsafe { sys::virDomainGetControlInfo(domain.as_ptr(), &mut info, 0) } == 0;
    is_told && info.state != sys::VIR_DOMAIN_CONTROL_OK
}

/// Checks a volume's file, or gives libvirt the pool's key.
fn make_ready(h: &Libvirt, vm: VmId, volume: &GuestVolume) -> Result<()> {
    match &volume.access {
        // The QEMU of the volume's last guest could write the header.
        Access::File { path, .. } => {
            qcow2::stands_on(path, None)
                .map_err(|why| HypervisorError::Permanent(format!("the file of volume '{}' {why}", volume.name)))?;
            if let Err(error) = increment::tidy_volume(h, vm, path) {
                tracing::warn!(%vm, volume = volume.name, %error, "a volume keeps bitmaps that are of no use");
            }
            Ok(())
        }
        _ => set_secret(h, volume),
    }
}

/// libvirtd forgets the secret when it restarts, and an operator may have changed the key.
fn set_secret(h: &Libvirt, volume: &GuestVolume) -> Result<()> {
    let Access::Rbd(access) = &volume.access else { return Ok(()) };
    let connect = h.connection.get()?;
    let set = connect.define_secret_xml(&secret_xml(access), 0).and_then(|it| it.set_value(access.key.bytes(), 0));
    set.map_err(|e| h.connection.explain(&connect, "handing over a storage pool's key", e))
}

/// Calls `virDomainDetachDeviceAlias`, which the `virt` crate does not have. It does not wait for the guest's answer.
pub fn ask_back(domain: &Domain, alias: &str) -> std::result::Result<(), Error> {
    let alias = CString::new(alias)?;
    // SAFETY: the domain and the text outlive the call.
    let status =
        unsafe { sys::virDomainDetachDeviceAlias(domain.as_ptr(), alias.as_ptr(), sys::VIR_DOMAIN_AFFECT_LIVE) };
    if status < 0 { Err(Error::last_error()) } else { Ok(()) }
}
