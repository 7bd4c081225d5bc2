//! The permit of a fake host, kept by the agent's own rules. It counts how often a guard would have paused exclusive guests.

use std::time::Duration;

use model::{AssignmentDelta, lease::Grant, permit::PermitTracker};
use nix::time::{ClockId, clock_gettime};

#[derive(Default)]
pub struct Permit {
    tracker: PermitTracker,
    incarnation: u64,
    welcomed_at: u64,
    was_in_force: bool,
    lapses: u64,
}

pub fn boottime_nanos() -> u64 {
    let boottime = clock_gettime(ClockId::CLOCK_BOOTTIME).map_or(Duration::ZERO, Duration::from);
    u64::try_from(boottime.as_nanos()).unwrap_or(u64::MAX)
}

impl Permit {
    pub fn welcomed(&mut self, incarnation: u64, since: u64) {
        self.tracker.welcomed(incarnation, since);
        (self.incarnation, self.welcomed_at) = (incarnation, boottime_nanos());
    }

    /// Records the first delta of a session.
    pub fn assigned(&mut self, delta: &AssignmentDelta) {
        self.look();
        self.tracker.assigned(&delta.clone().onto(None));
    }

    /// Records the answer to a beat. One that was sent in an earlier session does not count.
    pub fn granted(&mut self, grant: Grant, sent_at: u64) {
        self.look();
        if sent_at >= self.welcomed_at {
            self.tracker.granted(self.incarnation, grant.until(sent_at));
            self.look();
        }
    }

    /// Returns the lapses since the last call, and whether the permit is in force now.
    pub fn take_lapses(&mut self) -> (u64, bool) {
        self.look();
        (std::mem::take(&mut self.lapses), self.was_in_force)
    }

    fn look(&mut self) {
        let is_in_force = boottime_nanos() < self.tracker.force().until;
        self.lapses += u64::from(std::mem::replace(&mut self.was_in_force, is_in_force) && !is_in_force);
    }
}
