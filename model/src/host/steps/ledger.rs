//! The ledger: the state that an executor keeps, and the rules for updating it. The agent and the simulation each have one.
//!
//! ```text
//!   assignment ──► obey ──┐
//!   the host ────► see ───┴──► turn ──► steps to begin ──► (journal, then act) ──► finish
//! ```
//!
//! All times are milliseconds on the host's clock. Deliberately not here: inspecting the host, running steps and writing the
//! journal.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{
    Observed, ObservedGuest, ObservedPower, Seen, Stale, Step, Subject, VmRecord, accept,
    caps::has_room,
    conflicts::{Conflict, conflict},
    power::{is_going_down, last_words},
    steps,
};
use crate::{
    AbruptEnd, Assignment, Capacity, DesiredNetwork, DesiredVm, Digest, EndKind, ImageId, NetworkId, Phase, Power,
    VmId,
    assignment::DesiredStorage,
    command::{BackupReport, Report, Topic},
};

pub use finish::{Done, Fault, FaultKind};

mod applied;
mod devices;
mod finish;
mod storage;

/// A guest that ran this long since it crashed has recovered.
const RECOVERED_MILLIS: u64 = 60_000;
/// Time after which a failure is forgotten, counted from the end of its back-off.
const FORGET_MILLIS: u64 = 600_000;
/// Ends a wait for higher priorities on a host that has lost its quorum meanwhile.
const MAX_START_WAIT_MILLIS: u64 = 1_800_000;

/// The state of an executor: its assignment, its last observation of the host, and its started, failed and reported steps.
#[derive(Debug, Default)]
pub struct Ledger {
    seen: Seen,
    assignment: Option<Arc<Assignment>>,
    observed: Observed,
    busy: BTreeMap<Subject, Step>,
    /// VMs whose backup is in progress and was not cancelled.
    copying: BTreeSet<VmId>,
    /// The point in time that each VM's finished backup captured.
    copied_at_millis: BTreeMap<VmId, u64>,
}

/// One observation of the host. The fields mean the same as in [`Observed`].
#[derive(Clone, Debug, Default)]
pub struct Scan {
    pub guests: BTreeMap<VmId, ObservedGuest>,
    pub crash_causes: BTreeMap<VmId, String>,
    /// `None` when the networks were not inspected. They then keep the state from the last observation or step.
    pub networks: Option<BTreeMap<NetworkId, bool>>,
    pub images: BTreeMap<Digest, u64>,
    pub pinned_images: BTreeSet<Digest>,
    pub expected: BTreeMap<VmId, u64>,
    pub sizes: BTreeMap<VmId, Capacity>,
    pub has: BTreeMap<VmId, Capacity>,
    pub disk_limits: BTreeMap<VmId, crate::DiskLimit>,
    pub storage: super::ScannedStorage,
    pub cards: BTreeMap<VmId, BTreeSet<crate::Mac>>,
    pub cdroms: BTreeMap<VmId, Vec<Option<Digest>>>,
    pub disks: BTreeMap<VmId, super::GuestDisks>,
}

/// The work that an executor must do after an observation of the host.
#[derive(Debug, Default)]
pub struct Turn {
    /// Steps to carry out, after the journal is written. Call [`Ledger::finish`] when a step ends, except for reports.
    pub begin: Vec<Step>,
    /// Subjects whose running step blocks other work and must be cancelled.
    pub cancel: Vec<Subject>,
    /// Steps that wait for an earlier one of their subject.
    pub blocked: Vec<Step>,
    /// True when nothing is left to do or to wait for.
    pub calm: bool,
}

impl Ledger {
    /// Restores the ledger from the journal of the previous agent process. The other fields of each `VmRecord` are observed again.
    pub fn resume(seen: Seen, mut records: BTreeMap<VmId, VmRecord>) -> Self {
        for record in records.values_mut() {
            (record.disk_made, record.removed) = (false, false);
            (record.pressed_first_millis, record.pressed_last_millis) = (None, None);
        }
        Self { seen, observed: Observed { records, ..Observed::default() }, ..Self::default() }
    }

    /// Returns the highest assignment generation and VM epochs that were accepted.
    pub fn seen(&self) -> &Seen {
        &self.seen
    }

    /// Returns the assignment in force; `None` before the first of this process.
    pub fn assignment(&self) -> Option<&Arc<Assignment>> {
        self.assignment.as_ref()
    }

    /// Returns the last observation of the host, with the agent's own records.
    pub fn observed(&self) -> &Observed {
        &self.observed
    }

    /// Returns true while a step works on a network. Observations skip the networks during that time.
    pub fn works_on_networks(&self) -> bool {
        self.busy.keys().any(|subject| matches!(subject, Subject::Network(_)))
    }

    /// Repeats all reports, for a session before which the host may have been lost. Failures of VMs are not repeated: each report of
    /// one counts as an attempt.
    pub fn begin_session(&mut self) {
        self.observed.last_reports.retain(|_, told| told.of_vm().is_some_and(|told| told.phase == Phase::Failed));
    }

    /// Puts an assignment in force. Returns the subjects whose running step is no longer wanted and must be cancelled.
    ///
    /// # Errors
    /// When it is older than one that this host has obeyed. Nothing changes then.
    pub fn obey(&mut self, new: &Arc<Assignment>) -> Result<Vec<Subject>, Stale> {
        accept(&self.seen, new)?;
        self.seen = Seen {
            generation: new.generation,
            epochs: new.vms.iter().map(|desired| (desired.vm, desired.epoch)).collect(),
        };
        let old = self.assignment.replace(new.clone());
        self.doubt_networks(old.as_ref().map_or(&[], |old| &old.networks));
        if old.is_none() {
            let ordered = new.vms.iter().filter(|it| it.starts_in_order && it.power == Power::Running);
            self.observed.start_waits = ordered.map(|it| (it.vm, (it.attempt, 0))).collect();
        }
        let asked = |desired: &DesiredVm| (desired.epoch, desired.attempt, desired.power, desired.reboots);
        let before: BTreeMap<VmId, _> =
            old.iter().flat_map(|old| &old.vms).map(|desired| (desired.vm, asked(desired))).collect();
        for desired in new.vms.iter().filter(|desired| before.get(&desired.vm) != Some(&asked(desired))) {
            self.forgive(desired);
        }
        let assigned = AssignmentIndex::of(new);
        self.obey_storage(old.as_ref().map(|old| &old.storage), &assigned);
        self.obey_devices(&assigned);
        let Observed { last_reports, failures, .. } = &mut self.observed;
        for image in new.images.iter().filter(|image| !last_reports.contains_key(&Topic::Image(image.digest))) {
            image.digests().for_each(|digest| drop(failures.remove(&Subject::Image(digest))));
        }
        last_reports.retain(|_, report| assigned.asks_for(report));
        let unwanted = self.busy.iter().filter(|(_, step)| match **step {
            Step::Migrate { vm, epoch } => !assigned.moves(vm, epoch),
            Step::Rehearse { image, epoch } => !assigned.rehearsals.contains(&(image, epoch)),
            Step::RunJob(ref job) => !assigned.has_job(job.id, job.epoch),
            _ => false,
        });
        Ok(unwanted.map(|(subject, _)| *subject).collect())
    }

    /// Forgets earlier failures of a VM that is asked for anew.
    fn forgive(&mut self, desired: &DesiredVm) {
        let networks = desired.nics.iter().map(|nic| Subject::Network(nic.network));
        let images = desired.images().chain([&desired.image]).flat_map(crate::DesiredImage::digests);
        for subject in images.map(Subject::Image).chain(networks).chain([Subject::Vm(desired.vm)]) {
            self.observed.failures.remove(&subject);
        }
    }

    /// Marks a network as incomplete when its desired state has changed since it was scanned.
    fn doubt_networks(&mut self, before: &[DesiredNetwork]) {
        let now = self.observed.now_millis;
        let networks = self.assignment.iter().flat_map(|assignment| &assignment.networks);
        for desired in networks.filter(|desired| !before.contains(desired)) {
            self.observed.networks.entry(desired.network).and_modify(|complete| *complete = false);
            // A network that fails in one part still gets its new rules at once.
            self.observed.failures.entry(Subject::Network(desired.network)).and_modify(|it| it.not_before_millis = now);
        }
    }

    /// Records which replicas are in the host's bucket.
    pub fn see_bucket(&mut self, replicas: BTreeSet<Digest>) {
        self.observed.in_bucket = replicas;
    }

    /// Records an observation of the host, and drops obsolete records. `under` is the assignment that was in force when the
    /// observation began. Returns the backups that the quorum no longer asks about.
    pub fn see(&mut self, scan: Scan, under: Option<&Assignment>, now_millis: u64) -> Vec<BackupReport> {
        if let Some(networks) = scan.networks {
            self.see_networks(networks, under);
        }
        let observed = &mut self.observed;
        for (vm, guest) in scan.guests.iter().filter(|(_, guest)| guest.power == ObservedPower::Crashed) {
            if observed.guests.get(vm) != Some(guest) {
                let cause = scan.crash_causes.get(vm).cloned().unwrap_or_default();
                observed.ends.insert(*vm, (guest.epoch, AbruptEnd { kind: EndKind::Crashed, mark: now_millis, cause }));
            }
        }
        (observed.now_millis, observed.guests, observed.expected) = (now_millis, scan.guests, scan.expected);
        (observed.images, observed.pinned_images, observed.sizes) = (scan.images, scan.pinned_images, scan.sizes);
        (observed.has, observed.disk_limits, observed.storage) = (scan.has, scan.disk_limits, scan.storage);
        (observed.cards, observed.cdroms, observed.disks) = (scan.cards, scan.cdroms, scan.disks);
        observed.set_going = self.busy.values().filter_map(Step::sets_going).collect();
        let Some(assignment) = self.assignment.clone() else { return Vec::new() };
        let assigned = AssignmentIndex::of(&assignment);
        self.tidy(&assigned);
        self.see_storage(&assignment);
        self.see_devices();
        for desired in &assignment.vms {
            // A VM that is off on request does not count as having switched itself off.
            if desired.power == Power::Stopped {
                self.record(desired).stop_requested = true;
            }
            // The disk of a guest that was seen is never made anew.
            if self.observed.guest(desired).is_some_and(|guest| guest.epoch == desired.epoch) {
                self.record(desired).ran = true;
            }
        }
        self.copied_at_millis.retain(|vm, _| assigned.backs_up(*vm));
        self.observed.backups.extract_if(.., |vm, _| !assigned.backs_up(*vm)).map(|(_, report)| report).collect()
    }

    fn tidy(&mut self, assigned: &AssignmentIndex) {
        let observed = &mut self.observed;
        let now = observed.now_millis;
        let up = |vm: &VmId| observed.guests.get(vm).is_some_and(|guest| guest.power.is_on());
        observed.failures.retain(|subject, failure| {
            let recovered =
                matches!(subject, Subject::Vm(vm) if up(vm)) && now > failure.not_before_millis + RECOVERED_MILLIS;
            !recovered && now < failure.not_before_millis + FORGET_MILLIS
        });
        observed.start_waits.retain(|vm, (attempt, since)| {
            *since = if *since == 0 { now } else { *since };
            let desired = assigned.vms.get(vm).filter(|it| (it.attempt, it.power) == (*attempt, Power::Running));
            let is_off_here =
                |it: &&DesiredVm| observed.guests.get(vm).is_some_and(|guest| guest.epoch == it.epoch) && !up(vm);
            desired.is_some_and(is_off_here) && now.saturating_sub(*since) < MAX_START_WAIT_MILLIS
        });
        observed.ends.retain(|vm, _| observed.guests.contains_key(vm));
        observed.answered.retain(|vm, _| assigned.vms.contains_key(vm));
        observed.rehearsals.retain(|image, report| assigned.rehearsals.contains(&(*image, report.epoch)));
        observed.moves_failed.retain(|vm, (epoch, _)| assigned.moves(*vm, *epoch));
        observed.records.retain(|vm, _| assigned.vms.contains_key(vm) || observed.guests.contains_key(vm));
        for (vm, record) in &mut observed.records {
            if !(up(vm) && assigned.vms.get(vm).is_some_and(|desired| is_going_down(desired, record))) {
                (record.pressed_first_millis, record.pressed_last_millis) = (None, None);
            }
        }
    }

    /// Chooses the steps that the last observation calls for, and records them as started. If `shuts_down` is true, the host only
    /// sends reports.
    pub fn turn(&mut self, shuts_down: bool) -> Turn {
        let Some(assignment) = self.assignment.clone() else { return Turn { calm: true, ..Turn::default() } };
        let todo =
            if shuts_down { last_words(&assignment, &self.observed) } else { steps(&assignment, &self.observed) };
        let mut turn = Turn { calm: !shuts_down && todo.is_empty() && !self.waits(), ..Turn::default() };
        turn.cancel.extend(self.jobs_to_cancel());
        let assigned = AssignmentIndex::of(&assignment);
        for step in todo {
            match (step.subject(), step) {
                (_, Step::Report(report)) => turn.begin.push(Step::Report(self.note_report(&assigned, report))),
                (Some(subject), step) if self.busy.contains_key(&subject) => turn.blocked.push(step),
                // Cancel the backup: it locks the disk of a stopped guest while it copies, and a start should not wait hours for
                // that. The start waits only once, because a backup locks nothing after the copying.
                (_, Step::Start { vm, .. }) if self.copying.remove(&vm) => turn.cancel.push(Subject::Backup(vm)),
                (Some(subject), step) => match conflict(&self.busy, &step, &assignment, &self.observed) {
                    Some(Conflict::Cancel(subjects)) => turn.cancel.extend(subjects),
                    None if has_room(&self.busy, &step, &assignment) => {
                        self.note_intent(&assigned, subject, &step);
                        turn.begin.push(step);
                    }
                    Some(Conflict::Wait) | None => {}
                },
                _ => {}
            }
        }
        turn
    }

    /// Returns true while a step, the pause after a failure, an arrival, a guest's shutdown or an unplugging is under way.
    fn waits(&self) -> bool {
        let observed = &self.observed;
        !self.busy.is_empty()
            || !observed.expected.is_empty()
            || observed.failures.values().any(|failure| observed.now_millis < failure.not_before_millis)
            || observed.records.values().any(|record| record.pressed_first_millis.is_some())
            || observed.storage_records.plugs.values().any(|record| record.unplugged_millis.is_some())
            || observed.device_records.values().any(|record| record.waits(observed.now_millis))
    }

    /// Records a report as sent, and returns it in the form to send. A backup report gets the current age of the copy.
    fn note_report(&mut self, assigned: &AssignmentIndex, mut report: Report) -> Report {
        self.observed.last_reports.insert(report.topic(), report.clone());
        self.note_storage_report(assigned, &report);
        self.note_devices_report(&report);
        if let Report::Vm(report) = &report
            && let Some(desired) = assigned.vms.get(&report.vm)
        {
            self.observed.answered.insert(desired.vm, desired.power);
            if matches!(report.phase, Phase::Running | Phase::Suspended | Phase::Stopped | Phase::Interrupted) {
                self.record(desired).existed = true;
            }
        }
        if let Report::Backup(BackupReport { vm, outcome: Ok(made), .. }) = &mut report
            && let Some(at) = self.copied_at_millis.get(vm)
        {
            made.age_millis = self.observed.now_millis.saturating_sub(*at);
        }
        report
    }

    fn note_intent(&mut self, assigned: &AssignmentIndex, subject: Subject, step: &Step) {
        self.busy.insert(subject, step.clone());
        let (Subject::Vm(vm) | Subject::Backup(vm)) = subject else { return };
        let Some(desired) = assigned.vms.get(&vm) else { return };
        self.note_storage_intent(desired, step);
        match step {
            Step::MakeDisk(_) | Step::Start { .. } => {
                let record = self.record(desired);
                (record.begun, record.removed) = (true, false);
                if let Step::Start { reboots, .. } = step {
                    (record.rebooted, record.stop_requested) = (*reboots, false);
                }
            }
            Step::Migrate { epoch, .. } => {
                self.record(desired).leaving = Some(*epoch);
                self.observed.leaving.insert(vm);
            }
            Step::BackUp { .. } => drop(self.copying.insert(vm)),
            // Create the VM's `VmRecord` now, because it is updated when the step finishes.
            Step::PressPower(_) | Step::Reset { .. } | Step::Remove(_) => drop(self.record(desired)),
            _ => {}
        }
    }

    /// Returns the `VmRecord` for this placement. It replaces the `VmRecord` of an earlier placement.
    fn record(&mut self, desired: &DesiredVm) -> &mut VmRecord {
        let known = self.observed.record(desired);
        self.observed.records.entry(desired.vm).insert_entry(known).into_mut()
    }
}

struct AssignmentIndex<'a> {
    vms: BTreeMap<VmId, &'a DesiredVm>,
    images: BTreeSet<Digest>,
    /// Each backup with the epoch of its rehearsal.
    rehearsals: BTreeSet<(ImageId, u64)>,
    storage: &'a DesiredStorage,
}

impl<'a> AssignmentIndex<'a> {
    fn of(assignment: &'a Assignment) -> Self {
        Self {
            vms: assignment.vms.iter().map(|desired| (desired.vm, desired)).collect(),
            images: assignment.images.iter().map(|desired| desired.digest).collect(),
            rehearsals: assignment.rehearsals.iter().map(|desired| (desired.image, desired.epoch)).collect(),
            storage: &assignment.storage,
        }
    }

    fn moves(&self, vm: VmId, epoch: u64) -> bool {
        self.vms.get(&vm).and_then(|desired| desired.moves.as_ref()).is_some_and(|end| end.epoch == epoch)
    }

    fn backs_up(&self, vm: VmId) -> bool {
        self.vms.get(&vm).is_some_and(|desired| desired.backup.is_some())
    }

    fn asks_for(&self, report: &Report) -> bool {
        match report {
            // A rebuilt quorum may want back what was removed, and later needs to hear of a removal again.
            Report::Vm(report) => {
                self.vms.get(&report.vm).is_some_and(|it| report.phase != Phase::Absent || it.power == Power::Absent)
            }
            Report::Image(report) => self.images.contains(&report.digest),
            Report::Backup(report) => self.backs_up(report.vm),
            Report::Rehearsal(report) => self.rehearsals.contains(&(report.image, report.epoch)),
            Report::Move(report) => self.moves(report.vm, report.epoch),
            Report::Size(report) => self.vms.get(&report.vm).is_some_and(|desired| desired.is_growing),
            Report::Pool(report) => self.storage.pool(report.pool).is_some(),
            Report::Job(report) => self.has_job(report.job, report.epoch),
            Report::Volume(report) => self.volume(report.vm, report.volume).is_some() || self.has_claim(report),
            Report::Outage(_) | Report::AddressTaken(_) => false,
            Report::Lifted(report) => self.storage.fences.iter().any(|fence| fence.client == report.client),
            Report::Devices(report) => self.vms.get(&report.vm).is_some_and(|desired| desired.devices.is_asked),
        }
    }
}
