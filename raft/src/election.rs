//! Gives an election the time that it needs (ADR 0128).
//!
//! An election takes five syncs in series, and openraft's timeouts are fixed. So a member sends no pre-vote while the election of
//! its last vote may still succeed. That time starts from the vote's own sync, and doubles with each election that fails.

use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

/// The syncs between a pre-vote and the first commit.
pub const SYNCS_IN_SERIES: u32 = 5;
/// Limits the part of the wait that doubles. It covers another member's slower disk.
const MAX_BACKOFF: Duration = Duration::from_secs(3);
/// Limits the whole wait, also after a sync that hung for minutes.
pub const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub struct Elections(Mutex<Last>);

#[derive(Default)]
struct Last {
    term: u64,
    /// Terms since the last commit.
    attempts: u32,
    /// When the vote was synced, and how long that took.
    vote: Option<(Instant, Duration)>,
    muted_until: Option<Instant>,
}

impl Elections {
    pub fn note_vote(&self, term: u64, sync: Duration) {
        let mut last = self.last();
        last.attempts = last.attempts.saturating_add(u32::from(term > last.term));
        (last.term, last.vote) = (term, Some((Instant::now(), sync)));
    }

    pub fn note_commit(&self, term: u64) {
        let mut last = self.last();
        if term >= last.term {
            (last.attempts, last.vote) = (0, None);
        }
    }

    /// `first_backoff` is the time that a first election gets beside its syncs.
    pub fn is_under_way(&self, first_backoff: Duration) -> bool {
        let last = self.last();
        last.vote.is_some_and(|(at, sync)| at.elapsed() < time_allowed(sync, first_backoff, last.attempts))
    }

    /// Stops this member's heartbeats and pre-votes, so that the others elect one of themselves.
    pub fn mute(&self, time: Duration) {
        self.last().muted_until = Some(Instant::now() + time);
    }

    pub fn is_muted(&self) -> bool {
        self.last().muted_until.is_some_and(|until| Instant::now() < until)
    }

    fn last(&self) -> MutexGuard<'_, Last> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn time_allowed(sync: Duration, first_backoff: Duration, attempts: u32) -> Duration {
    let backoff = first_backoff.saturating_mul(2_u32.saturating_pow(attempts.saturating_sub(1)));
    (sync * SYNCS_IN_SERIES + backoff.min(MAX_BACKOFF)).min(ELECTION_TIMEOUT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_of_an_election_starts_from_a_sync_and_doubles_up_to_a_limit() {
        let millis = |(sync, attempts)| {
            time_allowed(Duration::from_millis(sync), Duration::from_millis(150), attempts).as_millis()
        };
        assert_eq!([(0, 1), (0, 3), (400, 1), (0, u32::MAX), (60_000, 1)].map(millis), [150, 600, 2150, 3000, 10_000]);
    }
}
