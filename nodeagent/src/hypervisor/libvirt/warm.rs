//! Starts a new machine from a frozen one (ADR 0064).
//!
//! ```text
//!  copy disk and memory ──▶ restore, paused ──▶ hot-plug the NIC ──▶ resume ──▶ "TREFOIL-AWAKE"
//!           └────────── any error, or no message: destroy, recreate the disk, boot cold
//! ```

use std::{
    path::PathBuf,
    thread,
    time::{Duration, Instant},
};

use model::{Firmware, HardwareKind, VmId};
use virt::sys;

use super::{
    super::{
        GuestNic, GuestSpec, HypervisorError, Result, WakeAddress,
        access::Started,
        domain_xml::{card_xml, domain_xml},
        guest_dir::{remove_file, write_whole},
        local_xml::{Local, local_xml},
        seed::wake_seed,
    },
    Libvirt, Record, disk, freeze,
    handle::Handle,
    lock, stopped,
};

/// The wake program prints this on the console when the guest has its identity.
const AWAKE: &str = "TREFOIL-AWAKE";
/// Bytes of console output that are searched for `AWAKE`, which is among the first things that a guest prints.
const FIRST_WORDS_BYTES: usize = 64 << 10;
/// Timeout for a warm start. An emulated guest needs a second, and sixteen guests may start at once.
const WAKE_LIMIT: Duration = Duration::from_secs(30);
const GLANCE: Duration = Duration::from_millis(20);

/// Warm-starts a domain whose disk is blank. If it returns `Cold`, the domain is off and ready to boot.
pub fn start(h: &Libvirt, spec: &GuestSpec, local: &Local, address: WakeAddress, domain: &Handle) -> Result<Started> {
    let (vm, began) = (spec.vm, Instant::now());
    let cold = |reason: &str| Ok(Started::Cold { reason: reason.into() });
    let ([nic], Firmware::Bios, []) = (&spec.nics[..], spec.firmware, &spec.disks.list[..]) else {
        return cold("a warm start needs BIOS, one network card and no data disk");
    };
    if spec.hardware.kind != HardwareKind::Virtio || spec.media.cdroms.iter().any(Option::is_some) {
        return cold("a warm start needs virtio hardware and empty CD drives");
    }
    let Ok(key) = freeze::key(h, spec) else { return cold("its node could not look for a frozen machine") };
    if !h.freezer.store.has(&key) {
        return cold(h.freezer.request_frozen(key, spec));
    }
    lock(&h.waking).insert(vm);
    let started = match restore(h, spec, local, &key, address, domain).and_then(|()| wake(h, spec, nic, domain)) {
        Ok(()) => Ok(Started::Warm { millis: began.elapsed().as_millis() as u64 }),
        Err(error) => {
            tracing::warn!(%vm, %error, "a warm start failed, the guest boots cold");
            h.freezer.give_up(&key);
            undo(h, spec, domain).and_then(|()| cold("the warm start failed"))
        }
    };
    lock(&h.waking).remove(&vm);
    started
}

/// Returns whether this process is starting the guest warm. Otherwise ends a warm start that was cut short: a guest without its
/// identity is switched off, and its next start is a boot.
pub fn settle_warm_start(h: &Libvirt, vm: VmId, domain: &Handle) -> Result<bool> {
    if lock(&h.waking).contains(&vm) {
        return Ok(true);
    }
    // The start may have ended since the caller read the record.
    if h.dirs.read::<Record>(vm)?.is_some_and(|record| record.waking) {
        if !is_awake(h, vm)? {
            switch_off(h, vm, domain)?;
        }
        h.amend(vm, |record| record.waking = false)?;
    }
    Ok(false)
}

fn restore(
    h: &Libvirt,
    spec: &GuestSpec,
    local: &Local,
    key: &str,
    address: WakeAddress,
    domain: &Handle,
) -> Result<()> {
    let (paths, memory) = (h.dirs.paths(spec.vm), memory_file(h, spec.vm));
    h.amend(spec.vm, |record| record.waking = true)?;
    write_whole(&paths.seed, &wake_seed(spec, address)?)?;
    let xml = domain_xml(&GuestSpec { nics: vec![], ..spec.clone() }, &paths, h.proven_kind()?);
    let part = paths.disk.with_extension("part");
    h.freezer.store.copy(key, &local_xml(&xml, local)?, &part, &memory)?;
    disk::put_in_place(&part, &paths.disk)?;
    let restored = domain.connect.restore_domain_flags(&memory.to_string_lossy(), None, sys::VIR_DOMAIN_SAVE_PAUSED);
    domain.call("restoring", |_| restored)?;
    remove_file(&memory)
}

fn wake(h: &Libvirt, spec: &GuestSpec, nic: &GuestNic, domain: &Handle) -> Result<()> {
    let (vm, card) = (spec.vm, card_xml(&spec.cluster, &spec.hardware, nic));
    domain.call("plugging the card into", |d| d.attach_device_flags(&card, sys::VIR_DOMAIN_AFFECT_LIVE))?;
    domain.call("resuming", |d| d.resume().map(drop))?;
    let began = Instant::now();
    while !is_awake(h, vm)? {
        if began.elapsed() > WAKE_LIMIT {
            return Err(HypervisorError::Transient(format!("its console did not say {AWAKE}")));
        }
        thread::sleep(GLANCE);
    }
    Ok(())
}

/// Undoes a failed warm start. Keeps the disk if the guest woke at the last moment, because its owner's programs may have written
/// to it.
fn undo(h: &Libvirt, spec: &GuestSpec, domain: &Handle) -> Result<()> {
    switch_off(h, spec.vm, domain)?;
    if !is_awake(h, spec.vm)? {
        disk::make_overlay(spec, &h.dirs.paths(spec.vm).disk, h.tool_user(&h.dirs.dir(spec.vm))?)?;
    }
    h.amend(spec.vm, |record| *record = Record::new(spec))
}

fn switch_off(h: &Libvirt, vm: VmId, domain: &Handle) -> Result<()> {
    stopped::end(h, vm);
    domain.destroy()?;
    remove_file(&memory_file(h, vm))
}

fn is_awake(h: &Libvirt, vm: VmId) -> Result<bool> {
    Ok(String::from_utf8_lossy(&h.dirs.read_console(vm, Some(0), FIRST_WORDS_BYTES)?.data).contains(AWAKE))
}

pub fn memory_file(h: &Libvirt, vm: VmId) -> PathBuf {
    h.dirs.dir(vm).join("memory")
}
