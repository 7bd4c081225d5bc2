//! Computes the permit: which VMs a host may run now, from its lease and its assignment. The host's agent, its guard and the
//! simulation all use these functions.
//!
//! ```text
//!   a beat was answered with a grant ──► lease: (incarnation, until) ──┐ the same incarnation
//!   an assignment was accepted ────────► VMs: (incarnation, …) ────────┴──► permit ──► guard
//! ```
//!
//! An exclusive VM (one that must never run twice) may run only while the lease has not expired, and an assignment *of the
//! lease's own incarnation* (agent session) lists the VM at this placement. A host that was declared lost must attach again,
//! which gives it a new incarnation. So a new lease never revives a VM that only an old assignment lists. Until the host has both
//! the new lease and the new assignment, the old permit stays in force and expires normally.
//!
//! A host that was not lost keeps its VMs from one incarnation to the next. The leader says since when that is so, and a lease of
//! the new incarnation then extends the old permit. So no lease waits for the transfer of an assignment (ADR 0015).
//!
//! Deliberately not here: clocks, and what happens to a guest that may not run.

use std::ops::Range;

use crate::{Assignment, DesiredVm, NodeId, Recovery, State, VmId};

/// Limits the placements that are remembered as denied; the newest stay. A placement is remembered even without a guest on this
/// host, because a slow start may finish after the VM was reassigned. The limit is several times what a host can work on at once.
/// It also fits, together with the host's VMs, where the guard reads them.
const MAX_DENIED: usize = 512;

/// The permit in force on a host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Permit {
    /// Incarnation of the lease, and of the assignment that named the VMs.
    pub incarnation: u64,
    /// End of the lease, in nanoseconds of CLOCK_BOOTTIME.
    pub until: u64,
    pub machines: Vec<Machine>,
}

/// A VM on this host, at one placement epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Machine {
    pub vm: VmId,
    pub epoch: u64,
    pub standing: Standing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u64)]
pub enum Standing {
    /// Exclusive: the VM may run while the lease lasts.
    Leased,
    /// Not exclusive: the VM may run without a lease.
    Free,
    /// Exclusive, and not named by the assignment in force: the VM may not run again.
    Denied,
}

/// The decision about a guest that was found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Run,
    Stop,
    /// The permit says nothing about the guest: it is left as it is.
    Leave,
}

impl Permit {
    /// Extends the permit by a lease that the guard was granted while the agent was away. Only a lease of the permit's own
    /// incarnation counts. While that incarnation holds leases, none of its VMs is reassigned unless this host has agreed.
    pub fn prolong(&mut self, incarnation: u64, until: u64) {
        if incarnation == self.incarnation {
            self.until = self.until.max(until);
        }
    }

    /// Decides whether a guest may run. `epoch` comes from the guest's record on the host, and is `None` when that record cannot be
    /// read.
    pub fn verdict(&self, vm: VmId, epoch: Option<u64>, now: u64) -> Verdict {
        let named = || self.machines.iter().filter(|machine| machine.vm == vm);
        let of = |standing| named().any(|machine| machine.standing == standing);
        let exact = named().find(|machine| Some(machine.epoch) == epoch).map(|machine| machine.standing);
        let standing = match exact {
            Some(standing) => standing,
            // The guest's epoch is unknown. Assume that it is the current placement, if the VM has one.
            None if epoch.is_none() && of(Standing::Leased) => Standing::Leased,
            // A copy of an exclusive machine at another placement.
            None if of(Standing::Leased) || of(Standing::Denied) => Standing::Denied,
            None => return Verdict::Leave,
        };
        match standing {
            Standing::Free => Verdict::Run,
            Standing::Leased if now < self.until => Verdict::Run,
            Standing::Leased | Standing::Denied => Verdict::Stop,
        }
    }

    /// Checks that the guest may be started or resumed.
    ///
    /// # Errors
    /// One sentence that says why not.
    pub fn may_run(&self, desired: &DesiredVm, now: u64) -> Result<(), &'static str> {
        if !is_exclusive(desired) {
            return Ok(());
        }
        match self.verdict(desired.vm, Some(desired.epoch), now) {
            Verdict::Run => Ok(()),
            Verdict::Leave => Err("this host has no lease yet that covers it"),
            Verdict::Stop => Err("the lease of this host has ended"),
        }
    }

    /// Returns whether the permit names a VM that must not run twice.
    pub fn guards_any(&self) -> bool {
        self.machines.iter().any(|machine| machine.standing != Standing::Free)
    }
}

/// Combines leases and assignments into the permit that is in force.
#[derive(Clone, Debug, Default)]
pub struct PermitTracker {
    lease: Option<Lease>,
    assigned: Option<Assigned>,
    force: Permit,
    /// The earlier incarnations that the last session continues. The end is that session's own.
    unbroken: Range<u64>,
}

#[derive(Clone, Copy, Debug)]
struct Lease {
    incarnation: u64,
    until: u64,
}

#[derive(Clone, Debug)]
struct Assigned {
    incarnation: u64,
    machines: Vec<Machine>,
}

/// Each method that changes the tracker returns whether the permit in force has changed.
impl PermitTracker {
    /// Resumes with the permit that an earlier agent process left since the host booted, so that an agent restart pauses no guest.
    pub fn resume(force: Permit) -> Self {
        Self { force, ..Self::default() }
    }

    pub fn force(&self) -> &Permit {
        &self.force
    }

    /// Records a new session. The host has not been lost from the incarnation `since` on; 0: it may have been.
    pub fn welcomed(&mut self, incarnation: u64, since: u64) {
        self.unbroken = if since == 0 { 0..0 } else { since..incarnation };
    }

    /// Records the ack to a heartbeat of this incarnation, which extends the lease to `until`.
    pub fn granted(&mut self, incarnation: u64, until: u64) -> bool {
        let until = match self.lease {
            Some(lease) if lease.incarnation > incarnation => return false,
            Some(lease) if lease.incarnation == incarnation => lease.until.max(until),
            _ => until,
        };
        self.lease = Some(Lease { incarnation, until });
        self.settle()
    }

    /// Records an assignment that was accepted and is about to be applied.
    pub fn assigned(&mut self, assignment: &Assignment) -> bool {
        let machine = |desired: &DesiredVm| Machine {
            vm: desired.vm,
            epoch: desired.epoch,
            standing: if is_exclusive(desired) { Standing::Leased } else { Standing::Free },
        };
        let machines = assignment.vms.iter().map(machine).collect();
        self.assigned = Some(Assigned { incarnation: assignment.incarnation, machines });
        self.settle()
    }

    fn settle(&mut self) -> bool {
        let Some(lease) = self.lease else { return false };
        let Some(assigned) = self.assigned.as_ref().filter(|assigned| assigned.incarnation == lease.incarnation) else {
            let continues = lease.incarnation == self.unbroken.end && self.unbroken.contains(&self.force.incarnation);
            let is_longer = continues && lease.until > self.force.until;
            if is_longer {
                self.force.until = lease.until;
            }
            return is_longer;
        };
        let mut machines = assigned.machines.clone();
        let is_named = |old: &&Machine| assigned.machines.iter().any(|new| (new.vm, new.epoch) == (old.vm, old.epoch));
        let gone = self.force.machines.iter().filter(|old| old.standing != Standing::Free && !is_named(old));
        let mut denied: Vec<Machine> = gone.map(|old| Machine { standing: Standing::Denied, ..*old }).collect();
        denied.sort_by_key(|machine| std::cmp::Reverse(machine.epoch));
        denied.truncate(MAX_DENIED);
        machines.append(&mut denied);
        let force = Permit { incarnation: lease.incarnation, until: lease.until, machines };
        let changed = force != self.force;
        self.force = force;
        changed
    }
}

impl State {
    /// Returns the incarnation from which a host has not been lost, for the session of `incarnation`; 0 if it may have been.
    pub fn unbroken_since(&self, node: NodeId, incarnation: u64) -> u64 {
        self.nodes().get(&node).filter(|row| row.incarnation == incarnation).map_or(0, |row| row.unbroken_since)
    }
}

pub fn is_exclusive(desired: &DesiredVm) -> bool {
    desired.recovery == Recovery::Exclusive
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine(vm: u64, epoch: u64, standing: Standing) -> Machine {
        Machine { vm: VmId(vm), epoch, standing }
    }

    /// Gives the tracker an assignment of this incarnation, in the form in which it stores one.
    fn assign(tracker: &mut PermitTracker, incarnation: u64, machines: &[Machine]) {
        tracker.assigned = Some(Assigned { incarnation, machines: machines.to_vec() });
        tracker.settle();
    }

    fn verdict(tracker: &PermitTracker, vm: u64, epoch: u64, now: u64) -> Verdict {
        tracker.force.verdict(VmId(vm), Some(epoch), now)
    }

    #[test]
    fn an_exclusive_machine_runs_while_the_lease_lasts_and_another_for_ever() {
        let mut t = PermitTracker::default();
        assign(&mut t, 1, &[machine(1, 10, Standing::Leased), machine(2, 11, Standing::Free)]);
        assert_eq!(verdict(&t, 1, 10, 0), Verdict::Leave, "no lease yet: nothing is in force");
        t.granted(1, 100);
        assert_eq!([99, 100].map(|now| verdict(&t, 1, 10, now)), [Verdict::Run, Verdict::Stop]);
        assert_eq!(verdict(&t, 2, 11, 1000), Verdict::Run);
        assert_eq!(verdict(&t, 3, 12, 1000), Verdict::Leave, "nobody has said anything about it");
        t.granted(1, 90);
        assert_eq!(t.force.until, 100, "an answer that comes late shortens nothing");
        t.granted(1, 200);
        assert_eq!(verdict(&t, 1, 10, 150), Verdict::Run, "the lease is back");
    }

    #[test]
    fn a_lease_of_another_incarnation_never_revives_what_only_an_old_assignment_names() {
        let mut t = PermitTracker::default();
        assign(&mut t, 1, &[machine(1, 10, Standing::Leased)]);
        t.granted(1, 100);
        // The host was lost and has attached again. The lease arrives before the assignment.
        t.granted(2, 300);
        assert_eq!(verdict(&t, 1, 10, 150), Verdict::Stop, "the old permit has ended in its time");
        assign(&mut t, 2, &[machine(2, 20, Standing::Leased)]);
        assert_eq!(verdict(&t, 1, 10, 150), Verdict::Stop);
        assert_eq!(verdict(&t, 2, 20, 150), Verdict::Run);
        // This time the assignment arrives before the lease.
        assign(&mut t, 3, &[machine(2, 30, Standing::Leased)]);
        assert_eq!(verdict(&t, 2, 20, 299), Verdict::Run, "until both are there the old permit stays");
        t.granted(2, 400);
        assert_eq!(t.force.until, 300, "and is not made longer");
        t.granted(3, 500);
        assert_eq!(verdict(&t, 2, 20, 301), Verdict::Stop, "the same machine at its older placement");
        assert_eq!(verdict(&t, 2, 30, 301), Verdict::Run);
        assert_eq!(t.force.verdict(VmId(2), None, 301), Verdict::Run, "its record cannot be read");
        assert_eq!(t.force.verdict(VmId(1), None, 301), Verdict::Stop);
        t.granted(2, 9000);
        assert_eq!(t.force.until, 500, "an answer to a beat of an older incarnation");
    }

    #[test]
    fn a_lease_extends_the_permit_of_an_earlier_session_unless_the_host_was_lost_between() {
        let mut t = PermitTracker::default();
        assign(&mut t, 1, &[machine(1, 10, Standing::Leased)]);
        t.granted(1, 100);
        for incarnation in [2, 3] {
            t.welcomed(incarnation, 1);
            assert!(t.granted(incarnation, 100 * incarnation));
        }
        assert_eq!([299, 300].map(|now| verdict(&t, 1, 10, now)), [Verdict::Run, Verdict::Stop]);
        let mut restarted = PermitTracker::resume(t.force().clone());
        restarted.welcomed(4, 1);
        restarted.granted(4, 400);
        assert_eq!(verdict(&restarted, 1, 10, 399), Verdict::Run);
        // It is lost, attaches, and attaches again before its assignment has come.
        for (incarnation, since) in [(5, 0), (6, 5)] {
            t.welcomed(incarnation, since);
            assert!(!t.granted(incarnation, 900));
        }
        assert_eq!(verdict(&t, 1, 10, 300), Verdict::Stop);
    }

    #[test]
    fn a_guards_lease_prolongs_what_is_in_force_and_no_other_incarnation() {
        let mut force = Permit { incarnation: 2, until: 100, machines: vec![machine(1, 10, Standing::Leased)] };
        for (incarnation, until, then) in [(1, 900, 100), (3, 900, 100), (2, 90, 100), (2, 200, 200)] {
            force.prolong(incarnation, until);
            assert_eq!(force.until, then);
        }
        force.machines.push(machine(2, 11, Standing::Denied));
        assert_eq!([1, 2].map(|vm| force.verdict(VmId(vm), None, 150)), [Verdict::Run, Verdict::Stop]);
    }

    #[test]
    fn what_was_given_away_is_denied_also_when_its_guest_turns_up_late() {
        let mut t = PermitTracker::default();
        assign(&mut t, 1, &[machine(1, 10, Standing::Leased), machine(2, 11, Standing::Leased)]);
        t.granted(1, 100);
        assign(&mut t, 1, &[machine(2, 11, Standing::Free)]);
        assert_eq!(verdict(&t, 1, 10, 50), Verdict::Stop, "it is no longer assigned here");
        assert_eq!(verdict(&t, 2, 11, 500), Verdict::Run, "its owner no longer wants it exclusive");
        // The VM's start is still in progress throughout. The host is lost, comes back, and gets other VMs.
        t.granted(2, 300);
        assign(&mut t, 2, &[machine(7, 70, Standing::Leased)]);
        assign(&mut t, 2, &[]);
        assert_eq!(verdict(&t, 1, 10, 200), Verdict::Stop);
        assert!(t.force.guards_any(), "so the guard looks for it");
        for epoch in 1000..1000 + 2 * MAX_DENIED as u64 {
            assign(&mut t, 2, &[machine(9, epoch, Standing::Leased)]);
        }
        assert_eq!(t.force.machines.len(), 1 + MAX_DENIED, "the newest are remembered");
        assert_eq!(verdict(&t, 9, 1010 + MAX_DENIED as u64, 200), Verdict::Stop);
    }

    #[test]
    fn a_permit_that_is_taken_up_again_is_not_lengthened_by_a_lease_alone() {
        let mut first = PermitTracker::default();
        assign(&mut first, 1, &[machine(1, 10, Standing::Leased)]);
        first.granted(1, 100);
        let mut second = PermitTracker::resume(first.force().clone());
        second.granted(1, 200);
        assert_eq!((second.force().incarnation, second.force().until), (1, 100), "it has no assignment yet");
        assign(&mut second, 2, &[]);
        second.granted(2, 300);
        assert_eq!(second.force().machines, [machine(1, 10, Standing::Denied)], "what the last agent knew is not lost");
    }
}
