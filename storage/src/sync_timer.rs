//! Times the syncs of one thread, so that other threads can tell a slow or hung disk without touching it.

use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use model::vitals::DiskState;

#[derive(Default)]
pub struct SyncTimer(Mutex<Times>);

#[derive(Default)]
struct Times {
    /// The latest first. One slow sync says little.
    recent: [Duration; 3],
    began: Option<Instant>,
    is_running: bool,
    has_failed: bool,
}

impl SyncTimer {
    /// Runs one sync, and returns its result.
    pub fn measure<E>(&self, sync: impl FnOnce() -> Result<(), E>) -> Result<(), E> {
        let (began, mut times) = (Instant::now(), self.times());
        (times.began, times.is_running) = (Some(began), true);
        drop(times);
        let result = sync();
        let mut times = self.times();
        times.recent.rotate_right(1);
        (times.recent[0], times.is_running, times.has_failed) = (began.elapsed(), false, result.is_err());
        result
    }

    pub fn state(&self) -> DiskState {
        let times = self.times();
        let waited = times.began.filter(|_| times.is_running).map_or(Duration::ZERO, |began| began.elapsed());
        match () {
            () if times.has_failed => DiskState::Failing,
            () if waited.as_millis() >= DiskState::HUNG_MILLIS.into() => DiskState::Hung,
            () if times.recent.iter().all(|it| it.as_millis() >= DiskState::SLOW_MILLIS.into()) => DiskState::Slow,
            () => DiskState::Ok,
        }
    }

    /// Returns the duration of the last sync that has ended.
    pub fn last(&self) -> Duration {
        self.times().recent[0]
    }

    pub fn is_idle_for(&self, time: Duration) -> bool {
        let times = self.times();
        !times.is_running && times.began.is_none_or(|began| began.elapsed() >= time)
    }

    fn times(&self) -> MutexGuard<'_, Times> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
