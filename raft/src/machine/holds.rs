//! Measures how long the state's lock is held. While a reader holds it, no entry is applied, and later readers wait too.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};

/// The longest hold is kept for one or two such windows, so that a scrape each minute sees every one.
const WINDOW: Duration = Duration::from_mins(1);
/// A slot has its window's number above these bits, and microseconds in them.
const MICROS_BITS: u32 = 36;
const MAX_MICROS: u64 = (1 << MICROS_BITS) - 1;

/// The holds of the state's lock in one mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LockHolds {
    /// The longest that has ended in the last one or two minutes.
    pub longest: Duration,
    /// Their sum since the process began.
    pub total: Duration,
}

pub struct HoldTimer {
    began: Instant,
    /// The longest hold of the last even window, and of the last odd one.
    longest: [AtomicU64; 2],
    total_nanos: AtomicU64,
}

impl HoldTimer {
    pub fn new() -> Self {
        Self { began: Instant::now(), longest: Default::default(), total_nanos: AtomicU64::new(0) }
    }

    pub fn note(&self, from: Instant, to: Instant) {
        let (nanos, window) = (u64::try_from((to - from).as_nanos()).unwrap_or(u64::MAX), self.window(to));
        self.total_nanos.fetch_add(nanos, Ordering::Relaxed);
        let slot = &self.longest[usize::from(window % 2 == 1)];
        slot.fetch_max((window << MICROS_BITS) | (nanos / 1000).min(MAX_MICROS), Ordering::Relaxed);
    }

    pub fn read(&self, now: Instant) -> LockHolds {
        let slots = self.longest.iter().map(|slot| slot.load(Ordering::Relaxed));
        let recent = slots.filter(|slot| (slot >> MICROS_BITS) + 1 >= self.window(now));
        LockHolds {
            longest: Duration::from_micros(recent.map(|slot| slot & MAX_MICROS).max().unwrap_or(0)),
            total: Duration::from_nanos(self.total_nanos.load(Ordering::Relaxed)),
        }
    }

    fn window(&self, at: Instant) -> u64 {
        (at - self.began).as_secs() / WINDOW.as_secs()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_hold_shows_for_at_least_a_window_and_then_goes() {
        let timer = HoldTimer::new();
        let at = |seconds| timer.began + Duration::from_secs(seconds);
        let read = |seconds| timer.read(at(seconds)).longest.as_secs();
        timer.note(at(50), at(59));
        timer.note(at(60), at(62));
        assert_eq!([read(62), read(119), read(120)], [9, 9, 2]);
        timer.note(at(120), at(121));
        assert_eq!([read(179), read(180), read(240)], [2, 1, 0]);
        assert_eq!(timer.read(at(240)).total.as_secs(), 12);
    }
}
