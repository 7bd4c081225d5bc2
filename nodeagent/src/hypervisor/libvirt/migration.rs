//! Live migration: libvirt's own peer-to-peer migration between two daemons, with a copy of the disk.
//!
//! All traffic goes through unix sockets that the agents relay, so that no hypervisor listens on a network. The guest arrives
//! paused (`super::super::migration` says why). These states of libvirt were observed on the destination:
//!
//! ```text
//! paused (starting up), paused (migrating)       transient      Arriving
//! paused (user)                                  persistent     Arrived: made persistent in its last step
//! ```
//! Only the overlay's data is copied, into an overlay on the same base image. Data disks and local volumes are copied whole, and
//! volumes in shared pools not at all, unless they change their pool (ADR 0161).

use std::{
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use model::VmId;
use virt::{
    domain::{DomainPausedReason, DomainState, DomainStateReason, DomainStateReasonEnum, MigrateParameters},
    sys,
};

use super::{
    super::{
        GuestPower, GuestSpec, Hypervisor, HypervisorError, Result,
        devices::Media,
        guest_dir::remove_file,
        job::Job,
        migration::{Destination, Route},
        moved_xml::moved_xml,
        volume_xml::{Disk, Identity},
    },
    Libvirt, Record, Remembered, Seen, backup, domain_job, fs_freeze,
    handle::Handle,
    increment, limits, lock, not_handed_over, other_placement, pause,
};

/// Interval at which an abort is repeated. At some moments libvirt cannot abort a job, and ignores the request.
const TELL_AGAIN: Duration = Duration::from_secs(1);

/// QEMU 9.0. Before it, emulated guests lose writes when their memory is copied in several passes, although the migration
/// completes. The fix is QEMU's "physmem: Fix migration dirty bitmap coherency with TCG memory access".
const TRACKS_EMULATED_WRITES: u32 = 9_000_000;
/// The longest downtime that QEMU takes, in milliseconds. With it, QEMU pauses the guest and copies its memory in one pass.
const ONE_PASS: u64 = 2_000_000;

const FLAGS: u32 = sys::VIR_MIGRATE_LIVE
    | sys::VIR_MIGRATE_PEER2PEER
    | sys::VIR_MIGRATE_PERSIST_DEST
    | sys::VIR_MIGRATE_PAUSED
    // Aborts on an I/O error, because a guest that stays on the source is better than one that cannot be started again.
    | sys::VIR_MIGRATE_ABORT_ON_ERROR
    // Throttles a guest that dirties memory faster than the network can copy it, until the migration converges.
    | sys::VIR_MIGRATE_AUTO_CONVERGE;

/// Returns the state of a guest's incoming migration; `None` if the guest is no longer incoming.
pub fn arrival(domain: &Handle) -> Result<Option<GuestPower>> {
    if !matches!(domain.seen()?, Seen::Starting | Seen::Suspended) {
        return Ok(None);
    }
    let persistent = domain.call("looking at", |d| d.is_persistent())?;
    Ok(Some(if persistent { GuestPower::Arrived } else { GuestPower::Arriving }))
}

/// Refuses to start a guest that comes from another host and was not handed over.
pub fn must_not_be_coming(h: &Libvirt, vm: VmId, seen: Seen) -> Result<()> {
    let record = h.dirs.read::<Record>(vm)?.filter(|record| record.arriving);
    let paused = seen.is_on() && seen != Seen::Running;
    let coming = |record: Record| paused || record.remembered == Remembered::Arrived;
    if record.is_some_and(coming) { Err(not_handed_over(vm)) } else { Ok(()) }
}

pub fn prepare(h: &Libvirt, spec: &GuestSpec) -> Result<Destination> {
    // Data disks are copied in full, except for their holes, so they are created empty.
    let media = Media { disk_images: Vec::new(), ..spec.media.clone() };
    let spec = &GuestSpec { base_parts: Default::default(), media, ..spec.clone() };
    let (vm, found) = (spec.vm, h.domain(spec.vm)?);
    match &found {
        Some(domain) => {
            if let Some(mark) = domain.mark()?.filter(|mark| mark.epoch != spec.epoch) {
                return Err(other_placement(spec, mark.epoch));
            }
        }
        // An earlier attempt may have written to the disk: its data would stay where the next attempt writes nothing.
        None if h.dirs.read::<Record>(vm)?.is_some_and(|record| record.arriving && record.epoch == spec.epoch) => {
            remove_file(&h.dirs.paths(vm).disk)?;
            h.make_disk(spec)?;
            h.amend(vm, |record| record.disk_limit = spec.disk_limit)?;
        }
        None => {
            h.make_disk(spec)?;
            // The guest may arrive before it has grown to its assigned size, so its size is unknown.
            h.amend(vm, |record| (record.arriving, record.blank, record.assigned) = (true, false, Default::default()))?;
        }
    }
    let paths = h.dirs.paths(vm);
    let mut local = h.local(spec, &paths.disk)?;
    local.token = local.token.map(|_| crate::pool::Token::of_arrival(&spec.cluster, vm, spec.epoch));
    if found.is_none() {
        // The guest brings the cards that it has, whatever `spec` says.
        h.amend(vm, |record| record.devices_changed = true)?;
        h.start_tpm(spec, &paths.disk)?;
    }
    Ok(Destination { local, ..Destination::of(spec, paths) })
}

pub fn migrate(h: &Libvirt, vm: VmId, to: &Destination, route: &Route, job: &Job) -> Result<()> {
    let domain = h.domain(vm)?.ok_or_else(|| HypervisorError::Transient(format!("{vm} is not on this host")))?;
    if h.observe(vm, &domain)? == MOVED {
        return Ok(());
    }
    h.running(vm)?;
    h.must_not_be_held(vm)?;
    backup::clear(h, vm)?;
    fs_freeze::must_be_thawed(h, vm, &domain)?;
    increment::forget(h, vm, &domain)?;
    if let Some(why) = job.must_end() {
        return Err(HypervisorError::Transient(why.into()));
    }
    let here = h.dirs.paths(vm);
    let described = |flags| {
        let flags = flags | sys::VIR_DOMAIN_XML_MIGRATABLE | sys::VIR_DOMAIN_XML_SECURE;
        moved_xml(&domain.call("describing", |d| d.xml_desc(flags))?, &here, to)
    };
    let socket = |path: &std::path::Path| path.to_string_lossy().replace('\0', "");
    let disks = domain.disks()?;
    let moved: Vec<_> = to.moved.iter().map(Identity::of).collect();
    let is_moved = |disk: &Disk| disk.identity().is_some_and(|it| moved.contains(&it));
    if disks.iter().filter(|it| is_moved(it)).count() != moved.len() {
        return Err(HypervisorError::Transient("its guest has ejected a disk that is to move".into()));
    }
    let is_copied = |disk: &&Disk| is_moved(disk) || (!disk.is_shared && !disk.is_read_only);
    let files: Vec<_> = disks.iter().filter(is_copied).map(|it| it.target.clone()).collect();
    let flags = match () {
        () if files.is_empty() => FLAGS,
        // An incremental copy would leave an overlay's image out, and libvirt 9 refuses one into Ceph.
        () if !moved.is_empty() => FLAGS | sys::VIR_MIGRATE_NON_SHARED_DISK,
        () => FLAGS | sys::VIR_MIGRATE_NON_SHARED_INC,
    };
    let parameters = MigrateParameters {
        dest_xml: Some(described(0)?),
        persist_xml: Some(described(sys::VIR_DOMAIN_XML_INACTIVE)?),
        uri: Some(format!("unix://{}", socket(&route.memory))),
        disks_uri: (!files.is_empty()).then(|| format!("unix://{}", socket(&route.disk))),
        // Without a list libvirt copies every disk that can be written.
        migrate_disks: if disks.iter().any(|disk| disk.is_shared) { files } else { Vec::new() },
        bandwidth: Some(to.bytes_per_second >> 20).filter(|mib| *mib > 0),
        ..MigrateParameters::default()
    };
    let destination = format!("qemu+unix:///system?socket={}", socket(&route.control));
    let is_old = domain.call("looking at", |_| domain.connect.hyp_version())? < TRACKS_EMULATED_WRITES;
    // The guest may have started before its host had KVM.
    let is_emulated = domain.call("looking at", |d| d.xml_desc(0))?.starts_with("<domain type='qemu'");
    let downtime = (is_old && is_emulated).then_some(ONE_PASS);
    let over = AtomicBool::new(false);
    let moved = thread::scope(|scope| {
        let attendant = scope.spawn(|| attend(&domain, job, downtime, &over));
        let moved = domain.call("moving", |d| d.migrate_to_uri3(Some(&destination), parameters, flags));
        over.store(true, Ordering::Relaxed);
        // The guest is paused until this step has ended.
        attendant.thread().unpark();
        moved
    });
    // Records the result before returning it, because libvirtd forgets why a guest is off. This also shows whether the guest moved
    // although the response was lost.
    match h.observe(vm, &domain) {
        Ok(MOVED) => {
            // QEMU tells no progress in the last pass, which may be the only one.
            let total_bytes = job.progress().total_bytes;
            job.note(total_bytes, total_bytes);
            Ok(())
        }
        Ok(_) => {
            Err(moved.err().map_or_else(|| HypervisorError::Transient("it did not move".into()), |e| late(job, e)))
        }
        Err(e) => Err(moved.err().unwrap_or(e)),
    }
}

const MOVED: GuestPower = GuestPower::Off(super::super::OffReason::Moved);

/// Notes the progress of the migration, and aborts it when the job must end.
///
/// `downtime` is set after the first progress was noted: QEMU tells none while it copies a paused guest.
fn attend(domain: &Handle, job: &Job, mut downtime: Option<u64>, over: &AtomicBool) {
    let mut told = None::<Instant>;
    while !over.load(Ordering::Relaxed) {
        if let Ok(Some(stats)) = domain_job::running(domain) {
            job.note(stats.done_bytes, stats.total_bytes);
            downtime
                .take_if(|millis| stats.total_bytes > 0 && domain.domain.migrate_set_max_downtime(*millis, 0).is_ok());
        }
        if job.must_end().is_some() && told.is_none_or(|at| at.elapsed() >= TELL_AGAIN) {
            match domain_job::abort(&domain.domain) {
                Ok(()) => told = Some(Instant::now()),
                // The migration has not begun yet, or is in its last step.
                Err(e) => tracing::debug!(error = e.message(), "a migration could not be ended just now"),
            }
        }
        thread::park_timeout(domain_job::GLANCE);
    }
}

/// Returns why the migration failed. When the job had to end, that is the reason.
fn late(job: &Job, error: HypervisorError) -> HypervisorError {
    job.must_end().map_or(error, |why| HypervisorError::Transient(why.into()))
}

pub fn finish(h: &Libvirt, spec: &GuestSpec, run: bool) -> Result<()> {
    let vm = spec.vm;
    let absent = || HypervisorError::Transient(format!("{vm} has not arrived here"));
    let domain = h.domain(vm)?.ok_or_else(absent)?;
    if let Some(mark) = domain.mark()?.filter(|mark| mark.epoch != spec.epoch) {
        return Err(other_placement(spec, mark.epoch));
    }
    let record = h.dirs.read::<Record>(vm)?;
    match record.as_ref().map(|record| (record.arriving, record.remembered)) {
        Some((true, Remembered::Arrived)) => {
            return h.amend(vm, |record| (record.arriving, record.remembered) = (false, Remembered::OffByAgent));
        }
        // The guest was already handed over, so this call does not change its power state.
        Some((false, _)) => return Ok(()),
        _ => {}
    }
    if h.arrives(vm)? {
        match arrival(&domain)? {
            Some(GuestPower::Arrived) if run => pause::go_on(vm, &domain)?,
            Some(GuestPower::Arrived) => {}
            Some(_) => return Err(HypervisorError::Transient(format!("{vm} is still arriving"))),
            None => {}
        }
        limits::share_cpus(vm, &domain);
        h.amend(vm, |record| (record.arriving, record.remembered) = (false, Remembered::On))?;
    }
    if domain.seen()?.is_on() { Ok(()) } else { Err(absent()) }
}

pub fn cancel(h: &Libvirt, vm: VmId) -> Result<()> {
    let Some(domain) = h.domain(vm)? else { return Ok(()) };
    domain_job::end(&domain)?;
    // If the source's libvirtd restarted at the end of the migration, the guest stays paused until it is resumed explicitly.
    if left_paused(&domain)? && !h.arrives(vm)? {
        pause::go_on(vm, &domain)?;
    }
    // First records why the guest is off, in case no scan has recorded it yet.
    h.observe(vm, &domain)?;
    let _records = lock(&h.records);
    if let Some(mut record) = h.dirs.read::<Record>(vm)?.filter(|record| record.remembered == Remembered::Moved) {
        record.remembered = Remembered::OffByAgent;
        h.dirs.write(vm, &record)?;
    }
    Ok(())
}

fn left_paused(domain: &Handle) -> Result<bool> {
    let (state, reason) = domain.call("looking at", |d| d.state())?;
    let by_migration = match reason {
        DomainStateReasonEnum::Known(DomainStateReason::Paused(reason)) => {
            matches!(reason.known(), Some(DomainPausedReason::Migration | DomainPausedReason::PostCopy))
        }
        _ => false,
    };
    Ok(state.known() == Some(DomainState::Paused) && by_migration)
}
