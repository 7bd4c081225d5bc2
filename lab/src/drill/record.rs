//! The record of a drill. All observers write their observations here, timestamped by the drill's clock.

use std::{
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Instant,
};

use super::timeline::{Mark, Micros, Phase, PhaseKind, Timeline};

pub struct Record {
    began: Instant,
    timeline: Mutex<Timeline>,
    over: AtomicBool,
    /// Broken rules that observers found.
    broken: Mutex<Vec<String>>,
}

impl Record {
    pub fn begin() -> Self {
        let before = Phase { from_micros: 0, kind: PhaseKind::Before };
        let timeline = Timeline { phases: vec![before], ..Timeline::default() };
        Self {
            began: Instant::now(),
            timeline: Mutex::new(timeline),
            over: AtomicBool::new(false),
            broken: Mutex::default(),
        }
    }

    pub fn now(&self) -> Micros {
        self.at(Instant::now())
    }

    pub fn at(&self, moment: Instant) -> Micros {
        Micros::try_from(moment.saturating_duration_since(self.began).as_micros()).unwrap_or(Micros::MAX)
    }

    /// Locks the timeline. No change leaves it half-updated, so a panic in another thread does not corrupt it.
    pub fn see(&self) -> MutexGuard<'_, Timeline> {
        self.timeline.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn enter(&self, kind: PhaseKind) -> Micros {
        let from_micros = self.now();
        self.see().phases.push(Phase { from_micros, kind });
        from_micros
    }

    /// Starts the phase before the fault. The time until now was spent opening connections.
    pub fn ready(&self) {
        let now = self.now();
        if let Some(before) = self.see().phases.first_mut() {
            before.from_micros = now;
        }
    }

    pub fn mark(&self, what: &str) {
        let at_micros = self.now();
        self.see().marks.push(Mark { at_micros, what: what.to_owned() });
    }

    /// Records a broken rule, once.
    pub fn broke(&self, what: String) {
        let mut broken = self.broken.lock().unwrap_or_else(PoisonError::into_inner);
        if !broken.contains(&what) {
            broken.push(what);
        }
    }

    /// Makes the observers stop at their next poll.
    pub fn end(&self) {
        self.over.store(true, Ordering::Relaxed);
    }

    pub fn is_over(&self) -> bool {
        self.over.load(Ordering::Relaxed)
    }

    /// Returns the timeline and the broken rules found until now.
    pub fn close(&self) -> (Timeline, Vec<String>) {
        let ended = self.now();
        let mut timeline = self.see().clone();
        timeline.ended = ended;
        timeline.answers.sort_by_key(|answer| answer.began);
        (timeline, self.broken.lock().unwrap_or_else(PoisonError::into_inner).clone())
    }
}
