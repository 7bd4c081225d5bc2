//! Measures the drift of a host's clock against this controller's, from the timestamps in its heartbeats.
//!
//! ```text
//!   host        s ──── beat ────┐              s − r = offset − delay,  delay ≥ 0
//!   controller                  r              best of a window: offset − the least delay of some twenty beats
//!
//!   first window ├──────────── span ────────────┤ last window      change of the best ± DELAY = change of the offset
//! ```
//!
//! Nothing is averaged. The result holds for any network delays, as long as one heartbeat in each window took at most
//! `DELAY_NANOS`. So a host's clock is declared unfit only when no such delays could explain the samples, and fit again only when
//! none could hide a drift. A clock that stopped for a while, as on a paused machine, counts as drifting, because a lease would
//! have been timed with it.
//!
//! Deliberately not here: the consequences of an unfit clock.

use std::collections::VecDeque;

use crate::lease::DRIFT_PPM;

/// Length of a sampling window. It holds about twenty heartbeats, and the one with the least delay gives the window's point.
const WINDOW_NANOS: u64 = 10_000_000_000;
/// Fewest heartbeats for a window to count: half of those expected. With fewer, the host or its network stalled, and all received
/// heartbeats may have been late.
const ENOUGH_BEATS: u32 = 10;
/// Assumed upper bound for the delay of a window's fastest heartbeat. A host or network that is slower cannot hold a lease either.
const DELAY_NANOS: i64 = 500_000_000;
/// Longest time between two points that are compared. After this much measuring, the points are at least seven eighths of it apart.
/// It is long enough that `DELAY_NANOS` is little more than half of the allowed drift, and short enough to forget the past of a
/// repaired clock.
const BASE_NANOS: u64 = 1_000_000_000_000;
/// Time between two points that are kept for comparison. Older points are dropped when the clock's rate has changed since, because
/// it was repaired or broke.
const STEP_NANOS: u64 = BASE_NANOS / 8;

const MILLION: i128 = 1_000_000;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Drift {
    /// When a beat was last heard.
    heard: u64,
    window: Option<Window>,
    /// The points that later ones are compared with, the oldest first: at most nine.
    anchors: VecDeque<Point>,
    latest: Option<Point>,
    /// When the host's clock became unfit, on this controller's clock.
    unfit_since: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Window {
    since: u64,
    best: Point,
    beats: u32,
}

/// One sample. `offset` is the host's clock minus this controller's, minus the network delay. `at` is the time on this controller's
/// clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Point {
    at: u64,
    offset: i64,
}

/// The measured drift: the parts per million that the host's clock gains on this controller's, with the uncertainty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rate {
    pub ppm: i64,
    pub uncertainty_ppm: u64,
    pub span_nanos: u64,
}

/// Says whether a clock is accurate enough to time a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fitness {
    /// The drift is within the bound, whatever the network delays were.
    Fit,
    /// The drift exceeds the bound, whatever the network delays were.
    Unfit,
    /// Not measured for long enough to say.
    Open,
}

impl Drift {
    /// Records a beat that was sent at `sent` on the host's clock and heard at `at` on ours; both in nanoseconds.
    pub fn note(&mut self, at: u64, sent: u64) {
        // The host's clock counts from its boot. If it shows less than the silence before this beat, the host has booted in between.
        if sent < at.saturating_sub(self.heard).saturating_add(DELAY_NANOS.unsigned_abs()) {
            *self = Self::default();
        }
        self.heard = at;
        let offset = i128::from(sent) - i128::from(at);
        let point = Point { at, offset: i64::try_from(offset).unwrap_or(if offset < 0 { i64::MIN } else { i64::MAX }) };
        match &mut self.window {
            Some(window) if at < window.since.saturating_add(WINDOW_NANOS) => {
                window.beats += 1;
                if point.offset > window.best.offset {
                    window.best = point;
                }
            }
            window => {
                let ended = window.replace(Window { since: at, best: point, beats: 1 });
                if let Some(window) = ended.filter(|window| window.beats >= ENOUGH_BEATS) {
                    self.conclude(window.best);
                }
            }
        }
    }

    fn conclude(&mut self, point: Point) {
        self.latest = Some(point);
        let since = |anchor: &Point| point.at.saturating_sub(anchor.at);
        while self.anchors.get(1).is_some_and(|anchor| since(anchor) >= BASE_NANOS - STEP_NANOS) {
            self.anchors.pop_front();
        }
        let recent = self.anchors.iter().rposition(|anchor| since(anchor) >= STEP_NANOS).unwrap_or(0);
        if self.anchors.get(recent).is_some_and(|recent| apart(self.anchors[0], *recent, point)) {
            self.anchors.drain(..recent);
        }
        if self.anchors.back().is_none_or(|anchor| since(anchor) >= STEP_NANOS) {
            self.anchors.push_back(point);
        }
        self.unfit_since = (self.fitness() == Fitness::Unfit).then(|| self.unfit_since.unwrap_or(point.at));
    }

    /// Returns when the host's clock became unfit, in nanoseconds on this controller's clock. Returns `None` when it is not unfit.
    pub fn unfit_since(&self) -> Option<u64> {
        self.unfit_since
    }

    /// Returns the measured rate; `None` until there are two points.
    pub fn rate(&self) -> Option<Rate> {
        let (change, span) = self.change()?;
        let ppm = |nanos: i128| i64::try_from(nanos * MILLION / i128::from(span)).unwrap_or(i64::MAX);
        Some(Rate { ppm: ppm(change), uncertainty_ppm: ppm(DELAY_NANOS.into()).unsigned_abs(), span_nanos: span })
    }

    pub fn fitness(&self) -> Fitness {
        let Some((change, span)) = self.change() else { return Fitness::Open };
        let allowed = i128::from(span) * i128::from(DRIFT_PPM) / MILLION;
        if change.abs() > allowed + i128::from(DELAY_NANOS) {
            Fitness::Unfit
        } else if change.abs() + i128::from(DELAY_NANOS) <= allowed {
            Fitness::Fit
        } else {
            Fitness::Open
        }
    }

    /// Returns whether this measurement contradicts `other`: it covers the same time span and shows clearly less change of offset.
    /// The span matters because a host that was first heard after this controller's clock jumped shows nothing of the jump.
    pub fn contradicts(&self, other: &Self) -> bool {
        let (Some((ours, span)), Some((theirs, longer))) = (self.change(), other.change()) else { return false };
        span.saturating_add(WINDOW_NANOS) >= longer && ours.abs() + i128::from(DELAY_NANOS) < theirs.abs()
    }

    /// Returns the change of the offset and the time span of that change, both in nanoseconds.
    fn change(&self) -> Option<(i128, u64)> {
        let (change, span) = between(*self.anchors.front()?, self.latest?);
        (span > 0).then_some((change, span))
    }
}

fn between(from: Point, to: Point) -> (i128, u64) {
    (i128::from(to.offset) - i128::from(from.offset), to.at.saturating_sub(from.at))
}

/// Returns whether the rate from `first` to `last` differs from the rate from `recent` to `last`, by more than network delays can
/// explain.
fn apart(first: Point, recent: Point, last: Point) -> bool {
    let ((whole, long), (part, short)) = (between(first, last), between(recent, last));
    let (long, short) = (i128::from(long), i128::from(short));
    (whole * short - part * long).abs() > i128::from(DELAY_NANOS) * (long + short)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MILLI: u64 = 1_000_000;
    const SECOND: u64 = 1_000 * MILLI;
    const BEAT: u64 = crate::lease::BEAT_NANOS;

    /// Returns the reading of a clock that began at `start` and runs `ppm` parts per million too fast, after `real` true
    /// nanoseconds.
    fn on_clock(start: u64, real: u64, ppm: i64) -> u64 {
        let passed = i128::from(real) * (MILLION + i128::from(ppm)) / MILLION;
        start + u64::try_from(passed).unwrap()
    }

    /// Feeds `drift` one heartbeat per half second of true time, starting at `from`. `clocks` holds the drift of the host and of
    /// the controller, in ppm. `delay` returns each heartbeat's delay, or `None` if it is lost.
    fn hear(drift: &mut Drift, from: u64, seconds: u64, clocks: (i64, i64), delay: impl Fn(u64) -> Option<u64>) {
        for beat in 0..seconds * SECOND / BEAT {
            let sent = from + beat * BEAT;
            if let Some(delay) = delay(beat) {
                let heard = on_clock(7 * SECOND, sent + delay, clocks.1);
                drift.note(heard, on_clock(9_000 * SECOND, sent, clocks.0));
            }
        }
    }

    /// Returns a function that derives each heartbeat's delay, up to `most_millis`, from a hash of its number. One heartbeat in
    /// five is lost.
    fn jitter(seed: u64, most_millis: u64) -> impl Fn(u64) -> Option<u64> {
        move |beat| {
            let mixed =
                (beat ^ seed).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            (!mixed.is_multiple_of(5)).then(|| (mixed >> 20) % (most_millis * MILLI + 1))
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        /// Delays reach half a second, low and high jitter alternate, and one heartbeat in five is lost.
        #[test]
        fn a_clock_within_the_bound_is_never_called_unfit(
            host in -490_i64..=490,
            ours in -490_i64..=490,
            stretches in prop::collection::vec((any::<u64>(), 0_u64..=500, 0_u64..=500, 5_u64..400), 1..8),
        ) {
            let (mut drift, mut from) = (Drift::default(), 0);
            for (seed, most, least, seconds) in stretches {
                let delay = |beat| jitter(seed, most)(beat).map(|delay| (delay + least * MILLI).min(500 * MILLI));
                for step in 0..seconds / 5 + 1 {
                    hear(&mut drift, from + step * 5 * SECOND, 5, (host, ours), delay);
                    prop_assert_ne!(drift.fitness(), Fitness::Unfit, "{:?} after {} s", drift.rate(), from / SECOND);
                }
                from += (seconds / 5 + 1) * 5 * SECOND;
            }
        }

        #[test]
        fn ten_times_the_bound_is_seen_within_two_and_a_half_minutes(
            fast in any::<bool>(),
            ours in -490_i64..=490,
            seed in any::<u64>(),
            most in 0_u64..=500,
        ) {
            let mut drift = Drift::default();
            let host = if fast { 10_500 } else { -10_500 };
            hear(&mut drift, 0, 150, (host, ours), jitter(seed, most));
            prop_assert_eq!(drift.fitness(), Fitness::Unfit, "{:?}", drift.rate());
        }

        #[test]
        fn a_good_clock_is_known_to_be_fit_in_twenty_minutes_and_remains_so(
            host in -200_i64..=200,
            seed in any::<u64>(),
            most in 0_u64..=100,
        ) {
            let mut drift = Drift::default();
            hear(&mut drift, 0, 1_200, (host, 0), jitter(seed, most));
            for from in (1_200..3_600).step_by(20) {
                prop_assert_eq!(drift.fitness(), Fitness::Fit, "{:?} after {} s", drift.rate(), from);
                let delay = |beat| jitter(seed, most)(from * 2 + beat);
                hear(&mut drift, from * SECOND, 20, (host, 0), delay);
            }
        }
    }

    #[test]
    fn a_rate_is_told_with_what_it_is_worth() {
        let mut drift = Drift::default();
        assert_eq!((drift.rate(), drift.fitness()), (None, Fitness::Open));
        hear(&mut drift, 0, 600, (300, 0), |_| Some(MILLI));
        let rate = drift.rate().unwrap();
        assert!((299..=301).contains(&rate.ppm) && rate.uncertainty_ppm < 900, "{rate:?}");
        assert_eq!(drift.fitness(), Fitness::Open, "delays could hide another rate");
        hear(&mut drift, 600 * SECOND, 400, (300, 0), |_| Some(MILLI));
        assert!(drift.rate().unwrap().uncertainty_ppm <= 520, "{:?}", drift.rate());
    }

    #[test]
    fn a_clock_that_is_mended_is_unfit_for_no_longer_than_five_minutes() {
        let mut drift = Drift::default();
        hear(&mut drift, 0, 600, (0, 0), |_| Some(MILLI));
        let (broke_at, mended_at) = (600 * SECOND, 620 * SECOND);
        for beat in 0..320 * SECOND / BEAT {
            let sent = broke_at + beat * BEAT;
            // The clock runs 10% too fast for twenty seconds.
            let ahead = (sent.min(mended_at) - broke_at) / 10;
            drift.note(7 * SECOND + sent + MILLI, 9_000 * SECOND + sent + ahead);
            let since = sent.saturating_sub(mended_at);
            if (20 * SECOND..100 * SECOND).contains(&since) {
                assert_eq!(drift.fitness(), Fitness::Unfit, "{} s after", since / SECOND);
            }
        }
        assert_eq!(drift.fitness(), Fitness::Open, "{:?}", drift.rate());
    }

    #[test]
    fn a_clock_that_is_mended_is_fit_again_and_another_boot_begins_anew() {
        let mut drift = Drift::default();
        hear(&mut drift, 0, 300, (20_000, 0), |_| Some(MILLI));
        assert_eq!(drift.fitness(), Fitness::Unfit);
        let (mended_at, ahead) = (300 * SECOND, 300 * SECOND / 50);
        for beat in 0..1_600 * SECOND / BEAT {
            let sent = mended_at + beat * BEAT;
            drift.note(7 * SECOND + sent + MILLI, 9_000 * SECOND + sent + ahead);
        }
        assert_eq!(drift.fitness(), Fitness::Fit, "{:?}", drift.rate());
        drift.note(1_908 * SECOND, 10_000 * SECOND);
        assert_eq!(drift.fitness(), Fitness::Fit, "a datagram was overtaken");
        drift.note(1_950 * SECOND, 30 * SECOND);
        assert_eq!((drift.rate(), drift.fitness()), (None, Fitness::Open), "the host was booted");
    }

    #[test]
    fn a_host_that_is_booted_again_soon_after_a_boot_has_no_drifting_clock() {
        let mut drift = Drift::default();
        for (booted, beats) in [(100, 40), (145, 60), (1_000, 60)] {
            for beat in 8..beats {
                drift.note((booted + beat) * SECOND, beat * SECOND);
                assert_ne!(drift.fitness(), Fitness::Unfit, "booted at {booted}, {beat} s ago: {:?}", drift.rate());
            }
        }
    }

    #[test]
    fn a_clock_that_stood_still_for_seconds_counts_as_one_that_drifts() {
        let mut drift = Drift::default();
        for beat in 0..200 {
            let stood_still = if beat < 100 { 0 } else { 10 * SECOND };
            drift.note(100 * SECOND + beat * BEAT, 50 * SECOND + beat * BEAT - stood_still);
        }
        assert_eq!(drift.fitness(), Fitness::Unfit);
    }

    #[test]
    fn absurd_times_are_no_mistake() {
        let mut drift = Drift::default();
        for (at, sent) in [(0, u64::MAX), (u64::MAX, 0), (0, 0), (u64::MAX, u64::MAX), (1, u64::MAX)] {
            drift.note(at, sent);
            let _ = (drift.rate(), drift.fitness());
        }
    }
}
