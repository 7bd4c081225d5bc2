//! The reconciliation loop: scans the host, compares it with the desired state, runs the missing steps, and scans again.
//!
//! ```text
//!   assignment ──┐
//!   a probe ─────┤
//!   an arrival ──┤
//!   every 5 s ───┼──► scan ──► model::steps ──► journal ──► act, one step at a time per object ─┐
//!   step done ───┘     ▲                                └──► report, into the outbox            │
//!                      └────────────────────────────────────────────────────────────────────────┘
//! ```
//!
//! A single task owns all state, so nothing here needs a lock. The journal is written before the action that it records. The
//! executor leaves guests untouched until this process gets its first assignment.
//! Deliberately not here: the decisions and the state behind them; `model::steps::Ledger` has both.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
    time::{Duration, Instant},
};

use model::{
    Assignment, Mac,
    steps::{Done, Fault, FaultKind, Ledger, Scan, Step, Subject, Turn, failed_starts, strays},
};
use tokio::{
    sync::{mpsc, watch},
    task::spawn_blocking,
    time::sleep,
};

use crate::{
    clock,
    host::Host,
    hypervisor::{HypervisorError, job::Job},
    journal::Journal,
    outbox::Outbox,
    pool_probes::Probes,
};
use act::act;
use outages::Outages;
use session_updates::SessionUpdates;

mod act;
mod applied;
mod backups;
mod devices;
mod images;
mod jobs;
mod moving;
mod observe;
mod outages;
mod session_updates;
mod silence;
mod thaws;
mod volumes;

/// Longest pause between two scans of the host. Unreported changes are found within this time.
const SCAN_PERIOD: Duration = Duration::from_secs(5);
/// Pause between scans while the host is busy, or waits for a guest or a retry.
const BUSY_SCAN_PERIOD: Duration = Duration::from_secs(1);
/// Timeout for a migration or a backup that does not advance. A backup may wait for hours, for its pool or its turn.
const COPY_LIMIT: Duration = Duration::from_secs(24 * 3600);
/// Timeout for a storage job. It is enough to copy the largest volume at 30 MB/s.
const JOB_LIMIT: Duration = Duration::from_secs(30 * 24 * 3600);
/// Extra time, on top of a rehearsal's boot timeout, to create the disk and to switch the guest on and off. It bounds a call that
/// hangs.
const AROUND_REHEARSAL: Duration = Duration::from_secs(120);

pub struct Executor {
    host: Arc<Host>,
    outbox: Arc<Outbox>,
    journal: Journal,
    ledger: Ledger,
    /// Jobs of the steps that take long and can be cancelled.
    jobs: BTreeMap<Subject, Arc<Job>>,
    probes: Probes,
    done_sender: mpsc::UnboundedSender<Ended>,
    /// Holds at most one message for each busy subject.
    done: mpsc::UnboundedReceiver<Ended>,
    /// Since when the guests cannot be seen, and why.
    hypervisor_outage: Option<(Instant, String)>,
    taps: applied::Taps,
    thaws: thaws::Thaws,
    outages: Outages,
    /// MAC addresses of machines that may not run here now: the host does not answer for their floating IPs.
    silent: BTreeSet<Mac>,
}

struct Ended {
    step: Step,
    result: Result<Done, Fault>,
}

impl Executor {
    pub fn new(host: Arc<Host>, outbox: Arc<Outbox>, journal: Journal) -> Self {
        let (done_sender, done) = mpsc::unbounded_channel();
        Self {
            outages: Outages::open(&host.data),
            host,
            outbox,
            ledger: Ledger::resume(journal.seen(), journal.records()),
            journal,
            jobs: BTreeMap::new(),
            probes: Probes::default(),
            done_sender,
            done,
            hypervisor_outage: None,
            taps: applied::Taps::default(),
            thaws: thaws::Thaws::default(),
            silent: BTreeSet::new(),
        }
    }

    /// Works like `run`, and returns its error only when the disk works again. Until then a new process would fail too, and its
    /// restarts would cost the lease. Heartbeats go on, and tell of the disk.
    pub async fn run_or_wait_for_disk(
        self,
        assignments: watch::Receiver<Option<Arc<Assignment>>>,
        incarnation: watch::Receiver<u64>,
    ) -> io::Result<()> {
        let host = self.host.clone();
        let Err(error) = self.run(assignments, incarnation).await else { return Ok(()) };
        tracing::error!(%error, "the journal cannot be written: this agent changes nothing, and ends when it can");
        host.view.attachment.vitals.wait_for_disk(&host.data).await;
        Err(error)
    }

    /// Runs the reconciliation loop for as long as it is polled.
    ///
    /// # Errors
    /// When the journal cannot be written: a host that cannot keep what it promised must not act.
    pub async fn run(
        mut self,
        assignments: watch::Receiver<Option<Arc<Assignment>>>,
        incarnation: watch::Receiver<u64>,
    ) -> io::Result<()> {
        let mut updates = SessionUpdates::new(assignments, incarnation);
        loop {
            if self.heeds_permit() {
                updates.redeliver();
            }
            let Some(scan) = self.scan(&mut updates).await? else { return Ok(()) };
            let calm = self.reconcile(scan)?;
            let pause = match calm {
                _ if updates.since_scan => Duration::ZERO,
                true => SCAN_PERIOD,
                false => BUSY_SCAN_PERIOD,
            };
            tokio::select! {
                update = updates.next() => match update {
                    Some(update) => self.apply_update(update)?,
                    None => return Ok(()),
                },
                Some(done) = self.done.recv() => self.finish(done)?,
                () = self.host.pools.changed() => {}
                () = self.host.arrivals.transfer_ended() => {}
                Ok(()) = self.host.network.flushed() => {}
                () = sleep(pause) => {}
            }
            while let Ok(done) = self.done.try_recv() {
                self.finish(done)?;
            }
        }
    }

    fn obey(&mut self, new: Arc<Assignment>) -> io::Result<()> {
        if (new.node, &new.cluster) != (self.host.node, &self.host.cluster) {
            tracing::error!(node = %new.node, cluster = new.cluster, "refused an assignment that is for another host");
            return Ok(());
        }
        let (old, new) = (self.ledger.assignment().cloned(), silence::without(&self.silent, new));
        match self.ledger.obey(&new) {
            Ok(unwanted) => self.cancel(&unwanted),
            Err(stale) => {
                tracing::error!(%stale, "refused an assignment from the past");
                return Ok(());
            }
        }
        if old.as_ref().is_none_or(|old| old.generation != new.generation) {
            tracing::info!(
                generation = new.generation,
                vms = new.vms.len(),
                networks = new.networks.len(),
                "a new assignment"
            );
        }
        self.host.network.set_encryption(new.encryption, &new.networks);
        images::let_go(&self.host.images, old.as_deref(), &new);
        self.save()?;
        self.host.leases.assigned(&new);
        self.host.pools.sources.follow(&new);
        self.probes.follow(&self.host, &new.storage.pools);
        Ok(())
    }

    fn cancel(&self, subjects: &[Subject]) {
        subjects.iter().filter_map(|subject| self.jobs.get(subject)).for_each(|job| job.cancel());
    }

    /// Starts the steps that the result of the scan requires. Returns true when nothing is left to do or to wait for.
    fn reconcile(&mut self, scan: Result<Scan, HypervisorError>) -> io::Result<bool> {
        let scan = match scan {
            Ok(scan) => scan,
            Err(error) => {
                self.mark_hypervisor_unreachable(Instant::now(), error.to_string());
                self.reconcile_networks();
                return Ok(false);
            }
        };
        if self.hypervisor_outage.take().is_some() {
            tracing::info!("the guests of this host can be seen again");
        }
        self.ledger.see_bucket(self.host.buckets.obey(self.ledger.assignment().cloned()));
        let settled = self.ledger.see(scan, None, clock::boottime_millis());
        self.note_uptime();
        self.see_taps();
        self.thaws.try_again(&self.host.hypervisor);
        self.tell_unapplied();
        let (assignment, observed) = (self.ledger.assignment().cloned(), self.ledger.observed());
        self.host.view.set_machines(Some(observe::machines(assignment.as_deref(), observed)));
        let Some(assignment) = assignment else { return Ok(true) };
        self.host.view.expect_directors(&assignment);
        self.host.images.settle_uploads(assignment.generation, &images::kept(&assignment), &assignment.awaited);
        settled.iter().for_each(|backup| images::settle_backup(&self.host.images, &assignment, backup));
        self.host.arrivals.retain(&moving::arriving(&assignment));
        self.outbox.strays(strays(&assignment, observed));
        self.outbox.failed_starts(failed_starts(&assignment, observed));
        let Turn { begin, cancel, blocked, calm } = self.ledger.turn(self.host.shutdown.has_begun());
        self.cancel(&cancel);
        blocked.iter().for_each(|step| self.free(step));
        self.save()?;
        begin.into_iter().for_each(|step| self.begin(&assignment, step));
        self.host.view.attachment.vitals.note_reconciled(assignment.generation);
        Ok(calm)
    }

    fn begin(&mut self, assignment: &Arc<Assignment>, step: Step) {
        let desired = match step.subject() {
            Some(Subject::Vm(vm) | Subject::Backup(vm)) => assignment.vms.iter().find(|desired| desired.vm == vm),
            _ => None,
        };
        let request = desired.map(|desired| tracing::field::display(desired.request));
        tracing::info!(request, %step, generation = assignment.generation, "step");
        let limit = match step {
            Step::Report(report) => return self.outbox.report(report),
            Step::Migrate { .. } | Step::BackUp { .. } => Some(COPY_LIMIT),
            Step::RunJob(_) => Some(JOB_LIMIT),
            Step::Rehearse { image, .. } => {
                let desired = assignment.rehearsals.iter().find(|desired| desired.image == image);
                desired.map(|desired| Duration::from_millis(desired.limit_millis) + AROUND_REHEARSAL)
            }
            _ => None,
        };
        let job =
            if matches!(step, Step::BackUp { .. } | Step::Migrate { .. }) { Job::while_advancing } else { Job::new };
        let job = limit.map(|limit| Arc::new(job(limit)));
        self.jobs.extend(step.subject().zip(job.clone()));
        match (&step, job.clone()) {
            (Step::RunJob(it), Some(job)) if let Some(volume) = it.progress_key() => {
                self.host.view.begin_job(volume, job)
            }
            // Clients take the progress of a backup as proof that its moment is fixed.
            (Step::BackUp { vm, in_pool: false, .. }, Some(job)) => self.host.view.begin_backup(*vm, job),
            _ => {}
        }
        let (host, assignment, done) = (self.host.clone(), assignment.clone(), self.done_sender.clone());
        tokio::spawn(async move {
            let result = act(host, assignment, step.clone(), job).await;
            // The receiver is gone when the agent stops.
            let _ = done.send(Ended { step, result });
        });
    }

    /// Kills a guest that is to be removed or quarantined, if the guard has stopped its process. The running step may be waiting
    /// for that process to answer, which would block the next step too.
    fn free(&self, step: &Step) {
        let vm = match *step {
            Step::Quarantine { vm, .. } | Step::Remove(vm) => vm,
            // A guest with volumes is switched off before it is removed.
            Step::PowerOff(vm) if self.ledger.observed().storage.plugged.contains_key(&vm) => vm,
            _ => return,
        };
        let hypervisor = self.host.hypervisor.clone();
        spawn_blocking(move || hypervisor.end_if_stopped(vm));
    }

    fn finish(&mut self, Ended { step, result }: Ended) -> io::Result<()> {
        self.jobs.retain(|subject, _| Some(*subject) != step.subject());
        match &step {
            Step::RunJob(it) if let Some(volume) = it.progress_key() => self.host.view.end_job(volume),
            Step::BackUp { vm, .. } => self.host.view.end_backup(*vm),
            _ => {}
        }
        match (&step, result.as_ref().map_err(|fault| &fault.kind)) {
            (_, Err(FaultKind::NotNow)) => {}
            (Step::Start { vm, .. }, _) | (Step::MakeDisk(vm), Err(FaultKind::Transient)) => {
                self.host.view.attachment.vitals.note_start(*vm, result.is_ok())
            }
            _ => {}
        }
        match (&step, &result) {
            (_, Ok(_)) => {}
            (_, Err(Fault { kind: FaultKind::NotNow, reason })) => tracing::warn!(reason, "not possible just now"),
            (Step::BackUp { vm, number, .. }, Err(fault)) => {
                tracing::warn!(%vm, number, reason = fault.reason, "a backup failed")
            }
            (_, Err(fault)) => tracing::warn!(reason = fault.reason, "a step failed"),
        }
        // The log has the whole reason, and the quorum a shortened one.
        let result = result.map_err(|fault| Fault { reason: act::shortened(&fault.reason), ..fault });
        self.ledger.finish(&step, result, clock::boottime_millis());
        self.save()
    }

    fn save(&mut self) -> io::Result<()> {
        self.journal.save(self.ledger.seen(), &self.ledger.observed().records)
    }
}

#[cfg(test)]
mod tests;
