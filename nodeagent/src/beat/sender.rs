//! Chooses who sends the heartbeats: the agent, or its guard while the agent is silent.
//!
//! ```text
//!   agent ── beat ──► controllers        each beat is noted on the lease page
//!     ✕
//!   guard: the last note is two beats old ── guard's beat ──► controllers ── grant ──► page: the permit is extended
//! ```
//!
//! The guard sends heartbeats for the incarnation (agent session) of the current permit, and extends no other permit (ADR 0015).

use std::{net::SocketAddr, sync::Arc};

use api::beat::{StatusPart, split_status};
use model::{
    lease::STANDBY_NANOS,
    permit::Permit,
    telemetry::Sample,
    vitals::{AgentVitals, LinkLoss},
};
use tokio::sync::watch;

use crate::{
    clock,
    lease::{Leases, page::Page},
    view::View,
};

const STATUS_PERIOD_MILLIS: u64 = 5_000;
/// Warns after all controllers were silent for ten beats.
const ALERT_MILLIS: u64 = 5_000;
/// Silence of all controllers after which the host counts as cut off: four beats.
const CUT_OFF_MILLIS: u64 = 2_000;
/// Time after a host was cut off in which it reports no failed uplink. The uplink may have come back too, and is checked meanwhile.
const RECHECK_MILLIS: u64 = 5_000;

/// What a heartbeat carries: a part of the status, or samples, or nothing.
#[derive(Default)]
pub struct Content {
    pub status: Option<StatusPart>,
    pub samples: Vec<Sample>,
}

/// A controller that has answered as the leader. See [`api::beat::Ack`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leader {
    pub address: SocketAddr,
    pub term: u64,
    pub generation: u64,
    pub may_wait: bool,
}

pub enum BeatSender {
    Agent(AgentSender),
    Guard(GuardSender),
}

pub struct AgentSender {
    pub view: Arc<View>,
    pub leases: Arc<Leases>,
    pub incarnation: watch::Receiver<u64>,
    /// Receives the leader's address with each of its answers.
    pub leader: watch::Sender<Option<Leader>>,
    leader_heard_at: u64,
    status_at: u64,
    /// The uplink in the last status. A change is sent at once.
    uplink_works: Option<bool>,
    routed: u64,
    /// The reports of directors in the last status. A change is sent at once, too.
    directors: Vec<model::director::DirectorReport>,
    contact: Contact,
}

pub struct GuardSender {
    page: Page,
    force: Permit,
    /// Never changes, because only the agent attaches to a session.
    attached: watch::Sender<u64>,
    /// Called when the guard begins to send heartbeats, and when it stops.
    tell: Box<dyn Fn(bool) + Send>,
    speaks: bool,
}

impl BeatSender {
    pub fn by_guard(&self) -> bool {
        matches!(self, Self::Guard(_))
    }

    /// Returns a channel that changes when the next heartbeat must be sent at once.
    pub fn attached(&self) -> watch::Receiver<u64> {
        match self {
            Self::Agent(agent) => agent.incarnation.clone(),
            Self::Guard(guard) => guard.attached.subscribe(),
        }
    }

    pub fn incarnation(&self) -> u64 {
        match self {
            Self::Agent(agent) => *agent.incarnation.borrow(),
            Self::Guard(guard) => guard.force.incarnation,
        }
    }

    /// Returns what each datagram of this tick carries. Empty while the guard stays silent.
    pub fn contents(&mut self, has_targets: bool) -> Vec<Content> {
        match self {
            Self::Agent(agent) => agent.contents(has_targets),
            Self::Guard(guard) => guard.speaks().then(Content::default).into_iter().collect(),
        }
    }

    pub fn granted(&self, incarnation: u64, until: u64) {
        match self {
            Self::Agent(agent) => agent.leases.granted(incarnation, until),
            Self::Guard(guard) => guard.page.prolong(incarnation, until),
        }
    }

    pub fn vitals(&self, controller: SocketAddr, unanswered_millis: u64, loss: LinkLoss) -> AgentVitals {
        match self {
            Self::Agent(agent) => {
                AgentVitals { loss, ..agent.view.attachment.vitals.for_heartbeat(controller, unanswered_millis) }
            }
            Self::Guard(_) => AgentVitals::default(),
        }
    }

    /// Records a controller's answer.
    pub fn heard(&mut self, leader: Option<Leader>) {
        if let Self::Agent(agent) = self {
            agent.contact.heard();
            // A deposed leader may not know it yet. But a rebuilt quorum begins with a lower term.
            let (now, known) = (clock::boottime_millis(), agent.leader.borrow().map_or(0, |it| it.term));
            if leader
                .is_some_and(|it| it.term == 0 || it.term >= known || now >= agent.leader_heard_at + CUT_OFF_MILLIS)
            {
                agent.leader_heard_at = now;
                agent.leader.send_replace(leader);
            }
        }
    }
}

impl AgentSender {
    pub fn new(
        view: Arc<View>,
        leases: Arc<Leases>,
        incarnation: watch::Receiver<u64>,
        leader: watch::Sender<Option<Leader>>,
    ) -> Self {
        let contact = Contact { heard_at: clock::boottime_millis(), lost: false, cut_off_at: None };
        Self {
            view,
            leases,
            incarnation,
            leader,
            leader_heard_at: 0,
            status_at: 0,
            uplink_works: None,
            routed: 0,
            directors: Vec::new(),
            contact,
        }
    }

    fn contents(&mut self, has_targets: bool) -> Vec<Content> {
        let parts = self.parts(has_targets).into_iter().map(|part| Content { status: Some(part), samples: Vec::new() });
        let samples = self.view.samples.take().into_iter().map(|samples| Content { status: None, samples });
        let contents: Vec<_> = parts.chain(samples).collect();
        if contents.is_empty() { vec![Content::default()] } else { contents }
    }

    /// Returns the parts of the status, if it is due.
    fn parts(&mut self, has_targets: bool) -> Vec<StatusPart> {
        self.contact.check(has_targets);
        // A beat without a session earns no lease, so the guard goes on standing in.
        if *self.incarnation.borrow() != 0 {
            self.leases.page().write_beat(clock::boottime_nanos());
        }
        let now = clock::boottime_millis();
        let due = now.saturating_sub(self.status_at) >= STATUS_PERIOD_MILLIS;
        let mut status = self.view.status();
        if let Some(status) = &mut status {
            status.node.uplink_works = self.contact.may_report(now, status.node.uplink_works);
        }
        let vms = status.iter().flat_map(|status| &status.vms);
        let directors: Vec<_> = vms.filter_map(|vm| vm.director?.report).collect();
        // Another tenant may wait for an address that the host has let go of.
        let routed = status.as_ref().map_or(0, |status| status.node.routed);
        let due = std::mem::replace(&mut self.routed, routed) != routed || due || directors != self.directors;
        match status {
            Some(mut status) if due || status.creating || status.node.uplink_works != self.uplink_works => {
                (self.status_at, self.uplink_works, self.directors) = (now, status.node.uplink_works, directors);
                status.node.pool = self.view.next_pool();
                split_status(&status.node, &status.vms)
            }
            _ => Vec::new(),
        }
    }
}

impl GuardSender {
    pub fn new(page: Page, tell: impl Fn(bool) + Send + 'static) -> Self {
        let (force, attached) = (Permit::default(), watch::Sender::new(0));
        Self { page, force, attached, tell: Box::new(tell), speaks: false }
    }

    fn speaks(&mut self) -> bool {
        self.page.read(&mut self.force);
        let silent = clock::boottime_nanos().saturating_sub(self.page.beat_at()) >= STANDBY_NANOS;
        // Without a permit from this boot, the guard has no incarnation to send heartbeats for.
        let speaks = silent && self.force.incarnation != 0;
        if speaks != self.speaks {
            self.speaks = speaks;
            (self.tell)(speaks);
        }
        speaks
    }
}

struct Contact {
    heard_at: u64,
    lost: bool,
    /// The last time at which the host was cut off.
    cut_off_at: Option<u64>,
}

impl Contact {
    fn heard(&mut self) {
        self.heard_at = clock::boottime_millis();
        if std::mem::take(&mut self.lost) {
            tracing::info!("a controller answers heartbeats again");
        }
    }

    /// Returns what may be reported of the uplink at `now`. A failure that also cut off the controllers may be over.
    fn may_report(&mut self, now: u64, works: Option<bool>) -> Option<bool> {
        if now.saturating_sub(self.heard_at) >= CUT_OFF_MILLIS {
            self.cut_off_at = Some(now);
        }
        works.filter(|works| *works || self.cut_off_at.is_none_or(|at| now.saturating_sub(at) >= RECHECK_MILLIS))
    }

    fn check(&mut self, has_targets: bool) {
        let silent = clock::boottime_millis().saturating_sub(self.heard_at) >= ALERT_MILLIS;
        if has_targets && silent && !std::mem::replace(&mut self.lost, true) {
            tracing::warn!("no controller answers heartbeats");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_uplink_is_not_reported_right_after_the_host_was_cut_off() {
        let mut contact = Contact { heard_at: 0, lost: false, cut_off_at: None };
        for (heard_at, now, is_reported) in
            [(0, 500, true), (0, 8000, false), (8500, 9000, false), (12_500, 13_000, true)]
        {
            contact.heard_at = heard_at;
            assert_eq!(contact.may_report(now, Some(false)).is_some(), is_reported, "at {now}");
        }
    }
}
