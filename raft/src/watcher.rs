//! Monitors a replica: who leads, whether consensus still runs, and whether all replicas have the same state.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use api::session::Mark;
use model::{ControllerId, Timestamp, health::ControllerFindings};
use openraft::{ServerState, async_runtime::WatchReceiver, errors::Fatal};
use storage::failure::StorageError;

use crate::{
    clock,
    core::{Core, SharedCore},
    peer::CallError,
    status::{Fenced, HashAt, Leadership, MemberStatus, QuorumStatus, Report, Role, comparable, differences},
    wire::{Answer, Call, REMOVED_KEY},
};

/// Interval between two comparisons of hashes. A difference means a bug or disk corruption, and should be found quickly.
const COMPARE_INTERVAL: Duration = Duration::from_secs(5);
/// A member that does not report within this counts as unreachable.
const REPORT_DEADLINE: Duration = Duration::from_secs(1);
/// Time to wait for a regular shutdown to show, after consensus has ended without an error.
const LAST_WORDS: Duration = Duration::from_millis(500);

/// Publishes the leader. `leading` becomes true when this leader has applied everything before its own first entry.
pub async fn leadership_loop(core: SharedCore) {
    let mut metrics = core.raft.server_metrics();
    loop {
        let now = seen(&core, &metrics.borrow_watched());
        publish(&core, now);
        let mine = core.leadership().leader == Some(ControllerId(core.id));
        if mine && !core.leadership().leading {
            tokio::select! {
                changed = metrics.changed() => if changed.is_err() { return },
                ready = caught_up(&core) => if ready { lead(&core, now.term) },
            }
        } else if metrics.changed().await.is_err() {
            return;
        }
    }
}

/// Ends the process when consensus has failed. An error of the disk has done that before, with its own words.
pub async fn failure_loop(core: SharedCore) {
    // The full metrics change with every entry. These change with the leader, and close when consensus has ended.
    let mut seldom = core.raft.server_metrics();
    while seldom.changed().await.is_ok() {}
    let state = core.raft.metrics().borrow_watched().running_state.clone();
    let why = match state {
        Err(Fatal::Stopped) if core.stopping() => return,
        Err(fatal) => fatal.to_string(),
        Ok(()) => {
            // Consensus also ends without an error when it panics. The process would then keep running without taking part, and
            // nothing would restart it. If the whole runtime is shutting down instead, this task ends during the sleep.
            tokio::time::sleep(LAST_WORDS).await;
            if core.stopping() {
                return;
            }
            "it has panicked".into()
        }
    };
    (core.on_failure)(&StorageError::Consensus(why));
}

/// Surveys all members at intervals. The leader logs once when a member stops answering.
pub async fn compare_loop(core: SharedCore) {
    let (mut silent, mut has_yielded) = (BTreeSet::new(), false);
    // The members are known once consensus has started.
    core.within_elections(|| !core.members().is_empty()).await;
    loop {
        let (status, ()) = tokio::join!(core.survey(), core.must_be_original());
        if core.leadership().leading {
            for member in status.members {
                if !member.reachable && silent.insert(member.id) {
                    tracing::warn!(controller = %member.id, address = member.address, kind = "controller-unreachable", "alert: a controller does not answer");
                } else if member.reachable && silent.remove(&member.id) {
                    tracing::info!(controller = %member.id, "a controller answers again");
                }
                let index = member.applied.unwrap_or(0);
                if core.lacks(Mark { index, digest: None }).await == Ok(true) {
                    core.rollback
                        .halt(&format!("{} has committed log entry {index}, which {} lacks", member.id, status.id));
                }
            }
            // Another leader has sound files to send.
            has_yielded = has_yielded || (core.peers.observed.damage().is_some() && core.hand_over().await.is_ok());
        } else {
            silent.clear();
        }
        tokio::time::sleep(COMPARE_INTERVAL).await;
    }
}

/// Waits for this leader's own first entry, which comes after everything of earlier terms.
async fn caught_up(core: &Core) -> bool {
    let Some(index) = core.confirm().await else {
        // There is no quorum now; the caller asks again after this pause.
        tokio::time::sleep(Duration::from_millis(core.timing.heartbeat_millis)).await;
        return false;
    };
    let mut applied = core.machine.watch_applied();
    applied.wait_for(|applied| *applied >= index).await.is_ok()
}

fn seen(core: &Core, metrics: &openraft::metrics::RaftServerMetrics<crate::dialect::TypeConfig>) -> Leadership {
    let mut leader = metrics.current_leader;
    if leader == Some(core.id) && metrics.state != ServerState::Leader {
        leader = None;
    }
    Leadership { leader: leader.map(ControllerId), term: metrics.vote.leader_id().term, leading: false }
}

fn publish(core: &Core, now: Leadership) {
    core.leadership.send_if_modified(|known| {
        // The vitals of a successor may have brought a later term already.
        if (known.leader, known.term) == (now.leader, now.term) || now.term < known.term {
            return false;
        }
        tracing::info!(leader = ?now.leader.map(|id| id.0), term = now.term, "leadership changed");
        *known = now;
        true
    });
}

fn lead(core: &Core, term: u64) {
    core.leadership.send_if_modified(|known| {
        let mine = known.leader == Some(ControllerId(core.id)) && known.term == term;
        let news = mine && !known.leading;
        known.leading |= mine;
        news
    });
}

impl Core {
    pub fn report(&self) -> Report {
        let applied = self.machine.applied();
        Report {
            applied,
            process: self.process,
            began_with: self.began_with,
            durable: self.log.synced().min(applied),
            marks: vec![self.first_mark, self.log.mark(applied)],
            went_back: self.rollback.proof().map(Into::into),
            reverted: self.peers.observed.reverted(),
            damage: self.peers.observed.damage(),
            vitals: Some(self.vitals()),
            hashes: self.machine.hashes(),
            matched: self.matched().into_iter().collect(),
            version: env!("CARGO_PKG_VERSION").into(),
            knows: self.knows,
            wall_millis: clock::wall_millis(),
            up_millis: u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX),
        }
    }

    pub fn status(&self) -> QuorumStatus {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let (leading, voters) = (self.leadership_is_mine(), self.certain_voters());
        let own = self.report();
        let leader = self.leadership().leader;
        let heard = self.last_contact().map(|at| at.elapsed());
        let lately = Duration::from_millis(2 * self.timing.election_max_millis);
        let member = |(id, address): (u64, String)| {
            let me = id == self.id;
            let led_by = leader == Some(ControllerId(id));
            MemberStatus {
                id: ControllerId(id),
                address,
                role: match () {
                    () if led_by => Role::Leader,
                    () if voters.contains(&id) => Role::Voter,
                    () => Role::Learner,
                },
                reachable: me
                    || if leading { self.reachable(id) } else { led_by && heard.is_some_and(|t| t <= lately) },
                matched: own.matched.iter().find(|(member, _)| *member == id).map(|(_, index)| *index),
                applied: me.then_some(own.applied),
                hash: if me { own.hashes.last().copied() } else { None },
                version: me.then(|| own.version.clone()),
                knows: me.then_some(own.knows),
                up: None,
                clock: None,
                findings: ControllerFindings::default(),
            }
        };
        QuorumStatus {
            id: ControllerId(self.id),
            leader,
            term: metrics.current_term,
            last: metrics.last_log_index.unwrap_or(0),
            committed: metrics.local_committed.as_ref().map_or(0, |id| id.index),
            applied: own.applied,
            snapshot: metrics.snapshot.as_ref().map_or(0, |id| id.index),
            members: self.members().into_iter().map(member).collect(),
            hashes_agree: true,
            time: self.now(),
        }
    }

    /// Asks every member and compares what they say. A difference is logged as an error.
    pub async fn survey(&self) -> QuorumStatus {
        let mut status = self.status();
        let ask = status.members.iter().map(|member| self.fetch_report(member.id));
        let reports: Vec<Option<Report>> = futures::future::join_all(ask).await;
        let ours = self.machine.hashes();
        let matched = reports.iter().flatten().map(|r| &r.matched).max_by_key(|m| m.len()).cloned().unwrap_or_default();
        let (observed, all) = (&self.peers.observed, || reports.iter().flatten());
        let reverted: Vec<u64> = all().flat_map(|r| r.reverted.clone()).chain(observed.reverted()).collect();
        let newest = all().map(|r| r.applied).max().unwrap_or(0);
        for (member, report) in status.members.iter_mut().zip(&reports) {
            let stalled = observed.stalled(member.id.0, report.as_ref().map(|r| r.applied), newest, Instant::now());
            member.findings = ControllerFindings {
                has_lost_entries: report.as_ref().is_some_and(|r| reverted.contains(&r.process)),
                stalled_seconds: stalled.map(|it| it.as_secs()),
                damage: report.as_ref().and_then(|r| r.damage.clone()),
                answers_instead: self.trust.answers_instead(member.id).filter(|_| report.is_none()),
                vitals: report.as_ref().and_then(|r| r.vitals.clone()),
                is_running: self.monitor.broken_link(member.id.0).is_some_and(|passes_small| {
                    passes_small
                        || self.monitor.hears(member.id)
                        || all().filter_map(|r| r.vitals.as_ref()).any(|it| it.reaches(member.id))
                }),
            };
            member.clock = report.as_ref().map(|r| Timestamp(r.wall_millis));
            member.reachable = report.is_some();
            member.applied = report.as_ref().map(|r| r.applied);
            member.version = report.as_ref().map(|r| r.version.clone());
            member.knows = report.as_ref().map(|r| r.knows);
            member.up = report.as_ref().map(|r| Duration::from_millis(r.up_millis));
            member.hash = report.as_ref().and_then(|r| comparable(&ours, &r.hashes));
            member.matched = matched.iter().find(|(id, _)| *id == member.id.0).map(|(_, index)| *index);
        }
        let said: Vec<(ControllerId, &[HashAt])> = status
            .members
            .iter()
            .zip(&reports)
            .filter_map(|(member, report)| report.as_ref().map(|r| (member.id, r.hashes.as_slice())))
            .collect();
        for (at, (a, hashes)) in said.iter().enumerate() {
            for (b, others) in &said[at + 1..] {
                if let Some(index) = differences(hashes, others).first() {
                    tracing::error!(index, %a, %b, "two controllers have different states at the same index");
                    status.hashes_agree = false;
                }
            }
        }
        status
    }

    pub async fn fetch_report(&self, id: ControllerId) -> Option<Report> {
        if id.0 == self.id {
            return Some(self.report());
        }
        match self.call(id, &Call::Report, REPORT_DEADLINE).await {
            Ok(Answer::Report(report)) => {
                self.peers.observed.note(id.0, &report);
                self.compare_history(id, &report);
                Some(*report)
            }
            Err(CallError::Unclear(refusal)) if refusal.metadata().contains_key(REMOVED_KEY) => {
                self.trust.fence(Fenced::Removed { by: id });
                None
            }
            Ok(_) | Err(_) => None,
        }
    }

    /// Calls this member's own address. Of two processes with one identity, the member is the one that the others reach.
    async fn must_be_original(&self) {
        let answer = self.call(ControllerId(self.id), &Call::Report, REPORT_DEADLINE).await;
        if matches!(answer, Ok(Answer::Report(report)) if report.process != self.process) {
            self.trust.fence(Fenced::Copy { address: self.members().remove(&self.id).unwrap_or_default() });
        }
    }
}
