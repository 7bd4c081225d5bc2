//! Offline migration: a stopped guest moves to another host as its disk file, without libvirt's migration. The domain stays
//! defined on the source until it is removed, and is defined on the destination once its disk has arrived.
//!
//! Deliberately not here: how the bytes are transferred (`relay::disk`).

use std::path::{Path, PathBuf};

use model::VmId;

use super::{
    super::{GuestPower, GuestSpec, HypervisorError, OffReason, Result, tpm},
    Libvirt, Record, Remembered, disk, lock, not_handed_over, other_placement,
};

pub fn disk(h: &Libvirt, vm: VmId) -> Result<Option<PathBuf>> {
    let domain = h.domain(vm)?.ok_or_else(|| HypervisorError::Transient(format!("{vm} is not on this host")))?;
    match h.observe(vm, &domain)? {
        power if power.is_on() => Ok(None),
        GuestPower::Arriving | GuestPower::Arrived => Err(not_handed_over(vm)),
        GuestPower::Off(OffReason::Moved) => Err(HypervisorError::Transient(format!("{vm} has moved"))),
        _ => super::data_disk::must_be_there(h, vm).map(|()| Some(h.dirs.paths(vm).disk)),
    }
}

/// Accepts a disk from another host. QEMU must not open a file that untrusted bytes name, so the backing file is reset to the local
/// path of the base. The arrival is recorded last, so an interrupted call does not count as an arrival.
pub fn take_in(h: &Libvirt, spec: &GuestSpec, disk: &Path) -> Result<()> {
    let vm = spec.vm;
    match h.dirs.read::<Record>(vm)?.filter(|record| record.arriving) {
        Some(record) if record.epoch != spec.epoch => return Err(other_placement(spec, record.epoch)),
        Some(record) if record.remembered == Remembered::Arrived => return Ok(()),
        Some(_) => {}
        None => return Err(HypervisorError::Transient(format!("{vm} is not expected here"))),
    }
    // It was started in case the guest came while it runs.
    tpm::stop(disk);
    if spec.root_volume().is_none() {
        disk::set_backing_file(spec, disk, h.tool_user(&h.dirs.dir(vm))?)?;
    }
    disk::put_in_place(disk, &h.dirs.paths(vm).disk)?;
    h.define(spec, &h.local(spec, &h.dirs.paths(vm).disk)?)?;
    h.amend(vm, |record| (record.remembered, record.disk_limit) = (Remembered::Arrived, spec.disk_limit))
}

pub fn let_go(h: &Libvirt, vm: VmId) -> Result<()> {
    let domain = h.domain(vm)?.ok_or_else(|| HypervisorError::Transient(format!("{vm} is not on this host")))?;
    let _records = lock(&h.records);
    if domain.seen()?.is_on() {
        return Err(HypervisorError::Transient(format!("{vm} is on")));
    }
    let record = h.dirs.read::<Record>(vm)?;
    let record = record.ok_or_else(|| HypervisorError::Transient(format!("there is no record of {vm}")))?;
    h.dirs.write(vm, &Record { remembered: Remembered::Moved, ..record })
}
