//! Computes a host's next steps from the difference between its desired and its observed state. The code is pure; the agent
//! carries the steps out.
//!
//! `steps` returns everything that can be done now, at most one step per VM, network or image. A step that has to wait, such as a
//! start that needs its image and network, appears in a later call, after the agent has inspected the host again. Steps are
//! idempotent, so running one twice does no harm. A host that is in its desired state has no steps.
//!
//! ```text
//!  nothing ── fetch image ── make disk ──┐
//!                ensure network ─────────┴─ start ──► running ◄── resume / suspend ──► suspended
//!                                             ▲          │
//!                                             │          │ press power, and after the grace period: power off
//!                                             └── off ◄──┘
//!  older epoch, or not assigned: quarantine      desired state absent: remove      reboot: switch off as above, then start
//! ```
//!
//! - A guest that switched itself off is not restarted. It is reported, and the quorum changes its desired state.
//! - A guest that crashed is restarted on this host, with back-off. The quorum gets a report when the restart fails repeatedly.
//! - A step that failed repeatedly is reported, and not retried until the quorum requests another attempt. If a VM's creation
//!   never completed, all its resources are removed before that report: the report proves that nothing is left on the host.
//! - A disk is created only once. If the disk of a VM that has run is missing, the VM fails: it never boots with a blank disk.
//! - Otherwise a disk is deleted only when its VM's desired state is absent. A guest that has left according to the assignment is
//!   switched off and set aside. A guest that the assignment does not mention is left as it is, and the agent asks the quorum
//!   about it (`strays`).
//!
//! An executor calls all this through its [`Ledger`]. Deliberately not here: the contents of an assignment, and running the
//! steps.

use std::{
    collections::{BTreeMap, BTreeSet},
    iter,
};

use crate::{
    Assignment, Capacity, DesiredImage, DesiredVm, Digest, DiskLimit, ImageId, NetworkId, Phase, Power, VmId,
    command::{BackupReport, RehearsalReport, Report, Topic, VmReport},
};

pub use ledger::{Done, Fault, FaultKind, Ledger, Scan, Turn};
pub use power::failed_starts;
pub use step::{Step, Subject};
pub use unconfirmed::Unconfirmed;
pub use volumes::{Plugged, ScannedStorage};

mod backup;
mod caps;
mod images;
mod ledger;
mod moving;
mod power;
mod rehearsal;
mod step;
mod unconfirmed;
mod volumes;

/// Time for which an unwanted blob is kept. An upload is stored before the quorum knows the image, and a base that was just
/// used is likely to be used again. Nobody pays for the blob meanwhile, so the time is not long. The agent drops a deleted
/// image at once.
pub const IMAGE_IDLE_MILLIS: u64 = 600_000;
/// A guest that is still booting ignores the power button, so it is pressed again after this time.
pub const PRESS_AGAIN_MILLIS: u64 = 10_000;
/// Consecutive failures before the agent reports to the quorum. A daemon's restart or a lost image source resolves itself within a
/// few seconds.
pub const FAILURES_BEFORE_REPORT: u32 = 3;

/// The host's actual state as the agent observed it, and the agent's own records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Observed {
    /// The present time on the host's clock, which all times here are in.
    pub now_millis: u64,
    /// Every guest of this cloud.
    pub guests: BTreeMap<VmId, ObservedGuest>,
    /// Every network of this cloud by id, and whether it is as the assignment wants it.
    pub networks: BTreeMap<NetworkId, bool>,
    /// Verified blobs, each with the milliseconds since it was last used or written.
    pub images: BTreeMap<Digest, u64>,
    /// Blobs that must stay whatever the assignment says, because they are the bases of disks that were set aside.
    pub pinned_images: BTreeSet<Digest>,
    /// Replicas in the host's bucket. They need no file on the host.
    pub in_bucket: BTreeSet<Digest>,
    /// VMs that a step in progress starts or resumes. Their observed state may be older than that step.
    pub set_going: BTreeSet<VmId>,
    pub records: BTreeMap<VmId, VmRecord>,
    pub failures: BTreeMap<Subject, Failure>,
    /// The last report to the quorum on each topic.
    pub last_reports: BTreeMap<Topic, Report>,
    /// The desired power state of each VM at the time of its last report.
    pub answered: BTreeMap<VmId, Power>,
    /// The result of each VM's last backup, as long as this process remembers it.
    pub backups: BTreeMap<VmId, BackupReport>,
    /// The results of rehearsals.
    pub rehearsals: BTreeMap<ImageId, RehearsalReport>,
    /// Guests that may migrate here, each with the epoch that it will have here. Their source hosts may connect.
    pub expected: BTreeMap<VmId, u64>,
    /// Guests that are migrating away now.
    pub leaving: BTreeSet<VmId>,
    /// Moves that failed, with their epoch and the reason, as long as this process remembers them.
    pub moves_failed: BTreeMap<VmId, (u64, String)>,
    /// The size that each guest was last started with or asked to grow to, even if it could not.
    pub sizes: BTreeMap<VmId, Capacity>,
    /// The vCPUs and the memory that each growing guest has.
    pub has: BTreeMap<VmId, Capacity>,
    /// The limit that is in force on each guest's disks.
    pub disk_limits: BTreeMap<VmId, DiskLimit>,
    pub storage: ScannedStorage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ObservedGuest {
    pub epoch: u64,
    pub power: ObservedPower,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObservedPower {
    Running,
    Suspended,
    /// The guest put itself to sleep, and has to be woken.
    Asleep,
    /// The guest is paused because a disk write failed: its host is out of space.
    Stalled,
    /// Memory and disk of the guest are on their way to this host.
    Arriving,
    /// All of the guest is here, paused, and was not handed over to this host yet.
    Arrived,
    /// Off because it went to another host.
    Moved,
    /// Off because the guest switched itself off.
    OffByGuest,
    /// Off because the agent did it.
    OffByAgent,
    /// Off for any other reason: a crash, a killed process, or the host going down.
    Crashed,
}

/// The agent's records about a VM at one placement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VmRecord {
    pub epoch: u64,
    /// Number of the last requested reboot that was carried out. A start counts as all reboots that were requested before it.
    pub rebooted: u32,
    /// True if a stop was requested since the VM's last start. If the VM is off, the guest then did not switch itself off unasked.
    pub stop_requested: bool,
    /// True if resources may have been created for this placement and not removed since.
    pub begun: bool,
    /// The disk was made, or seen to be there, since the agent started.
    pub disk_made: bool,
    /// True if the guest was seen at this placement. Its disk then holds data, so a missing disk is never re-created.
    pub ran: bool,
    /// The VM was removed, and nothing is left.
    pub removed: bool,
    /// True if the VM's creation was reported to the quorum, or is about to be. From then on its disk may hold data.
    pub existed: bool,
    /// Epoch of the move in which the VM was sent away. It is set before the transfer and kept until the move is settled, so that a
    /// move is tried only once.
    pub leaving: Option<u64>,
    /// The revision of the data disks that their files are known to have.
    pub disks_revision: u64,
    pub pressed_first_millis: Option<u64>,
    pub pressed_last_millis: Option<u64>,
}

/// The consecutive failures of the steps of one `Subject`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    pub count: u32,
    /// The earliest time of the next attempt.
    pub not_before_millis: u64,
    /// True when the step will fail the same way until the assignment changes.
    pub permanent: bool,
    /// Generation of the assignment under which the step last failed.
    pub generation: u64,
    /// The reason, in one sentence.
    pub reason: String,
}

/// The highest assignment generation and VM epochs that this host has ever accepted. Kept across restarts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Seen {
    pub generation: u64,
    pub epochs: BTreeMap<VmId, u64>,
}

/// The reason why an assignment is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Stale {
    #[error("assignment {new} is older than assignment {seen}, which this host has obeyed")]
    Generation { seen: u64, new: u64 },
    #[error("assignment {generation} places {vm} by epoch {new}, older than epoch {seen}, which this host has obeyed")]
    Epoch { generation: u64, vm: VmId, seen: u64, new: u64 },
}

/// Checks that an assignment is not stale. The same generation is accepted again, because a new session repeats it.
///
/// # Errors
/// When it, or one placement in it, is older than one that this host has obeyed.
fn accept(seen: &Seen, new: &Assignment) -> Result<(), Stale> {
    if new.generation < seen.generation {
        return Err(Stale::Generation { seen: seen.generation, new: new.generation });
    }
    for vm in &new.vms {
        match seen.epochs.get(&vm.vm) {
            Some(&epoch) if vm.epoch < epoch => {
                return Err(Stale::Epoch { generation: new.generation, vm: vm.vm, seen: epoch, new: vm.epoch });
            }
            _ => {}
        }
    }
    Ok(())
}

/// Returns every step that can be taken now towards the desired state; none when the host is as it should be.
pub fn steps(desired: &Assignment, observed: &Observed) -> Vec<Step> {
    let mut out = Vec::new();
    networks(desired, observed, &mut out);
    images::fetches(desired, observed, &mut out);
    // Skip guests that are being started: this observation may be older than the start.
    for vm in desired.vms.iter().filter(|vm| !observed.set_going.contains(&vm.vm)) {
        if vm.power == Power::Arriving {
            moving::arrival(desired.generation, vm, observed, &mut out);
            continue;
        }
        machine(desired.generation, vm, observed, &mut out);
        out.extend(power::limit_disks(desired.generation, vm, observed));
        out.extend(power::report_size(vm, observed));
        moving::departure(desired.generation, vm, observed, &mut out);
        backup::backup(desired.generation, vm, observed, &mut out);
    }
    rehearsal::rehearsals(desired, observed, &mut out);
    leftovers(desired, observed, &mut out);
    images::image_reports(desired, observed, &mut out);
    out
}

/// The next thing to do about a VM.
#[allow(clippy::large_enum_variant, reason = "it is returned and matched, and never stored")]
enum Next {
    Do(Step),
    /// Something else has to happen first.
    Wait,
    /// The VM is in its desired state, or only the quorum can decide the next step.
    Rest {
        phase: Phase,
        reason: &'static str,
        retry: bool,
    },
}

const fn rest(phase: Phase) -> Next {
    Next::Rest { phase, reason: "", retry: false }
}

impl Observed {
    fn may_try(&self, subject: Subject, generation: u64) -> bool {
        let other = |failure: &Failure| !failure.permanent || generation > failure.generation;
        self.pause_is_over(subject) && self.failures.get(&subject).is_none_or(other)
    }

    fn pause_is_over(&self, subject: Subject) -> bool {
        self.failures.get(&subject).is_none_or(|failure| self.now_millis >= failure.not_before_millis)
    }

    /// Returns the last report about the state of a VM.
    pub fn last_report_of(&self, vm: VmId) -> Option<&VmReport> {
        self.last_reports.get(&Topic::Vm(vm))?.of_vm()
    }

    /// Returns the last report about a VM, if it answers exactly this desired state.
    fn answer(&self, desired: &DesiredVm) -> Option<&VmReport> {
        let told = self
            .last_report_of(desired.vm)
            .filter(|told| (told.epoch, told.attempt) == (desired.epoch, desired.attempt));
        told.filter(|_| self.answered.get(&desired.vm) == Some(&desired.power))
    }

    /// Returns the step that sends `report`. Returns `None` when it equals the last report on its topic.
    fn report_if_changed(&self, report: Report) -> Option<Step> {
        (self.last_reports.get(&report.topic()) != Some(&report)).then_some(Step::Report(report))
    }

    /// Returns whether the quorum was told that this attempt failed.
    fn given_up(&self, desired: &DesiredVm) -> bool {
        self.answer(desired).is_some_and(|told| told.phase == Phase::Failed)
    }

    /// Returns whether the owner asked for the VM again after the quorum was told that it is off, or asleep (`known`).
    fn asked_again(&self, desired: &DesiredVm, known: Phase) -> bool {
        let told = self.last_report_of(desired.vm).filter(|told| told.epoch == desired.epoch);
        told.is_some_and(|told| told.phase == known && told.attempt < desired.attempt)
    }

    /// Returns whether this placement needs no cleanup: nothing was created, or the VM was fully created and is kept.
    fn free_of(&self, desired: &DesiredVm) -> bool {
        let record = self.record(desired);
        let made = self.guest(desired).is_some_and(|guest| guest.epoch == desired.epoch);
        record.existed || !(record.begun || made)
    }

    /// Returns whether the host has the image and all its parents.
    pub fn holds(&self, image: &DesiredImage) -> bool {
        image.digests().all(|digest| self.images.contains_key(&digest))
    }

    fn first_missing(&self, image: &DesiredImage) -> Option<DesiredImage> {
        image.first_missing(|digest| self.images.contains_key(&digest))
    }

    fn guest(&self, desired: &DesiredVm) -> Option<ObservedGuest> {
        self.guests.get(&desired.vm).copied()
    }

    /// Returns the agent's records for this placement, ignoring those of an earlier placement. A guest without records was started
    /// before they were lost. It is accepted as it is, not rebooted.
    pub fn record(&self, desired: &DesiredVm) -> VmRecord {
        let kept = self.records.get(&desired.vm).filter(|kept| kept.epoch == desired.epoch);
        let existed = self.guest(desired).is_some_and(|guest| guest.epoch == desired.epoch);
        let rebooted = if existed { desired.reboots } else { 0 };
        kept.copied().unwrap_or(VmRecord {
            epoch: desired.epoch,
            rebooted,
            existed,
            ran: existed,
            ..VmRecord::default()
        })
    }

    /// Returns the failure that keeps a VM from its desired state, if it is worth reporting. It may be the VM's own failure or that
    /// of a dependency.
    fn failure(&self, desired: &DesiredVm) -> Option<&Failure> {
        self.failures_of(desired).find(|failure| failure.is_news())
    }

    fn failures_of<'a>(&'a self, desired: &DesiredVm) -> impl Iterator<Item = &'a Failure> {
        let up = self.guest(desired).is_some_and(|guest| guest.power.is_on());
        let starts = !up && matches!(desired.power, Power::Running | Power::Suspended | Power::Arriving);
        let image = self.first_missing(&desired.image).filter(|_| starts).map(|image| Subject::Image(image.digest));
        let networks = desired.nics.iter().filter(move |nic| starts && self.networks.get(&nic.network) != Some(&true));
        iter::once(Subject::Vm(desired.vm))
            .chain(image)
            .chain(networks.map(|nic| Subject::Network(nic.network)))
            .filter_map(|subject| self.failures.get(&subject))
    }
}

impl ObservedPower {
    /// Returns whether the guest's process runs here and the guest belongs to this host.
    pub fn is_on(self) -> bool {
        matches!(self, Self::Running | Self::Suspended | Self::Asleep | Self::Stalled)
    }
}

impl Failure {
    fn is_news(&self) -> bool {
        self.permanent || self.count >= FAILURES_BEFORE_REPORT
    }
}

fn networks(desired: &Assignment, observed: &Observed, out: &mut Vec<Step>) {
    for network in &desired.networks {
        let complete = observed.networks.get(&network.network) == Some(&true);
        if !complete && observed.may_try(Subject::Network(network.network), desired.generation) {
            out.push(Step::EnsureNetwork(network.clone()));
        }
    }
}

fn machine(generation: u64, desired: &DesiredVm, observed: &Observed, out: &mut Vec<Step>) {
    let (phase, reason, retry) = match next(desired, observed) {
        Next::Rest { phase, reason, retry } => (phase, reason.to_owned(), retry),
        _ if desired.power != Power::Absent && observed.given_up(desired) => return,
        pending => {
            let failure = observed.failure(desired);
            let clean_up = failure.is_some() && desired.power != Power::Absent && !observed.free_of(desired);
            let step = match pending {
                _ if clean_up => Some(Step::Remove(desired.vm)),
                Next::Do(step) if failure.is_none() || desired.power == Power::Absent => Some(step),
                _ => None,
            };
            let subject = Subject::Vm(desired.vm);
            let may_try =
                if clean_up { observed.pause_is_over(subject) } else { observed.may_try(subject, generation) };
            out.extend(step.filter(|_| may_try));
            match failure {
                Some(failure) if !clean_up => (Phase::Failed, failure.reason.clone(), !failure.permanent),
                _ => return,
            }
        }
    };
    out.extend(report(desired, observed, phase, reason, retry).map(Step::Report));
}

/// Makes a report, or returns `None` when the same report was sent already. A changed reason alone is not worth a log entry,
/// because reasons may contain numbers that change with each try. A new request for the VM always gets a report: the quorum waits
/// for an answer, even when there was nothing to do.
fn report(desired: &DesiredVm, observed: &Observed, phase: Phase, reason: String, retry: bool) -> Option<Report> {
    let rebooted = observed.record(desired).rebooted;
    let report =
        VmReport { vm: desired.vm, epoch: desired.epoch, attempt: desired.attempt, phase, rebooted, reason, retry };
    let same = |told: &VmReport| (told.phase, told.rebooted, told.retry) == (phase, rebooted, retry);
    (!observed.answer(desired).is_some_and(same)).then_some(Report::Vm(report))
}

fn next(desired: &DesiredVm, observed: &Observed) -> Next {
    let record = observed.record(desired);
    match (desired.power, observed.guest(desired)) {
        // The guest has a newer epoch than this assignment, so wait for the newer assignment.
        (_, Some(guest)) if guest.epoch > desired.epoch => Next::Wait,
        (Power::Absent, None) if record.removed => rest(Phase::Absent),
        (Power::Absent, _) => Next::Do(Step::Remove(desired.vm)),
        (_, Some(guest)) if guest.epoch < desired.epoch => {
            Next::Do(Step::Quarantine { vm: desired.vm, epoch: guest.epoch })
        }
        (Power::Stopped, None) => power::OFF_AS_DESIRED,
        (_, Some(guest)) if moving::comes_first(desired, guest.power, record) => {
            moving::settle(desired, guest.power, record)
        }
        (Power::Stopped, Some(guest)) => power::stop(desired, guest.power, record, observed.now_millis),
        (Power::Arriving, _) => Next::Wait,
        (Power::Running | Power::Suspended, None) => start(desired, observed, record, false),
        (Power::Running | Power::Suspended, Some(guest)) => power::keep_on(desired, guest.power, observed, record),
    }
}

fn start(desired: &DesiredVm, observed: &Observed, record: VmRecord, after_crash: bool) -> Next {
    if moving::may_have_left(desired, record) {
        return Next::Wait;
    }
    if !observed.holds(&desired.image) {
        return Next::Wait;
    }
    if !record.disk_made {
        return Next::Do(if record.ran { Step::CheckDisk(desired.vm) } else { Step::MakeDisk(desired.vm) });
    }
    if desired.nics.iter().any(|nic| observed.networks.get(&nic.network) != Some(&true)) {
        return Next::Wait;
    }
    Next::Do(Step::Start { vm: desired.vm, reboots: desired.reboots, after_crash })
}

/// Returns the guests on this host that are not in the assignment, each with its epoch. The agent asks the quorum about them,
/// because a VM that is missing from an assignment has not necessarily left.
pub fn strays(desired: &Assignment, observed: &Observed) -> BTreeMap<VmId, u64> {
    let assigned: BTreeSet<VmId> = desired.vms.iter().map(|vm| vm.vm).collect();
    observed.guests.iter().filter(|(vm, _)| !assigned.contains(vm)).map(|(vm, guest)| (*vm, guest.epoch)).collect()
}

fn desired_networks(desired: &Assignment) -> BTreeSet<NetworkId> {
    let plugged =
        desired.vms.iter().filter(|vm| vm.power != Power::Absent).flat_map(|vm| &vm.nics).map(|nic| nic.network);
    desired.networks.iter().map(|network| network.network).chain(plugged).collect()
}

/// Returns whether all networks outside the assignment are cleaned up. The result is valid only while no network is being created.
pub fn is_swept(desired: &Assignment, observed: &Observed) -> bool {
    let networks = desired_networks(desired);
    observed.networks.keys().all(|id| networks.contains(id))
}

/// Removes what is on the host but not in the assignment. Networks are removed last, because a remaining guest may be plugged into
/// one.
fn leftovers(desired: &Assignment, observed: &Observed, out: &mut Vec<Step>) {
    let assigned: BTreeMap<VmId, &DesiredVm> = desired.vms.iter().map(|vm| (vm.vm, vm)).collect();
    for (vm, epoch) in strays(desired, observed) {
        let leaves = desired.leaving.get(&vm).is_some_and(|leaving| leaving.epoch == epoch);
        if leaves && observed.may_try(Subject::Vm(vm), desired.generation) {
            out.push(Step::Quarantine { vm, epoch });
        }
    }
    let all_wanted = observed.guests.iter().all(|(vm, guest)| {
        assigned.get(vm).is_some_and(|desired| desired.power != Power::Absent && desired.epoch == guest.epoch)
    });
    let networks = desired_networks(desired);
    for id in observed.networks.keys() {
        if all_wanted && !networks.contains(id) && observed.may_try(Subject::Network(*id), desired.generation) {
            out.push(Step::RemoveNetwork(*id));
        }
    }
    let bases = desired.vms.iter().map(|vm| &vm.image);
    let rehearsed = desired.rehearsals.iter().map(|rehearsal| &rehearsal.base);
    let made = observed.backups.values().filter_map(|backup| backup.outcome.as_ref().ok()).map(|made| made.digest);
    let replicas =
        desired.images.iter().flat_map(|image| image.digests().filter(|it| !observed.in_bucket.contains(it)));
    let kept: BTreeSet<Digest> = bases
        .chain(rehearsed)
        .flat_map(DesiredImage::digests)
        .chain(replicas)
        .chain(made)
        .chain(desired.awaited.iter().copied())
        .collect();
    for (digest, idle_millis) in &observed.images {
        let wanted =
            kept.contains(digest) || observed.pinned_images.contains(digest) || !all_wanted || desired.rebuilding;
        if !wanted && *idle_millis >= IMAGE_IDLE_MILLIS && observed.may_try(Subject::Image(*digest), desired.generation)
        {
            out.push(Step::DropImage(*digest));
        }
    }
}

#[cfg(test)]
mod tests;
