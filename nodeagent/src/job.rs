//! A long-running job on a guest. The worker updates its progress, others can read it, and anyone can cancel the job.

use std::{
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

/// Shared between the thread that works and those that watch it.
#[derive(Debug)]
pub struct Job {
    deadline: Mutex<Instant>,
    /// The time that each advance gives the job anew.
    renewal: Option<Duration>,
    cancelled: AtomicBool,
    done_bytes: AtomicU64,
    total_bytes: AtomicU64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    pub done_bytes: u64,
    /// Total bytes of the job; 0 while unknown. It grows if the guest keeps writing.
    pub total_bytes: u64,
}

impl Job {
    /// Makes a job that must end when it is not done within `limit` from now.
    pub fn new(limit: Duration) -> Self {
        Self {
            deadline: Mutex::new(Instant::now() + limit),
            renewal: None,
            cancelled: AtomicBool::new(false),
            done_bytes: AtomicU64::new(0),
            total_bytes: AtomicU64::new(0),
        }
    }

    /// Makes a job that must end when it has not advanced for `limit`.
    pub fn while_advancing(limit: Duration) -> Self {
        Self { renewal: Some(limit), ..Self::new(limit) }
    }

    /// Asks the job to end. The worker returns an error soon after, with everything as it was before.
    pub fn cancel(&self) {
        self.cancelled.store(true, Ordering::Relaxed);
    }

    /// Lets the job last for `limit` from now, unless it is late already.
    pub fn set_limit(&self, limit: Duration) {
        let (mut deadline, now) = (self.deadline(), Instant::now());
        if now < *deadline {
            *deadline = now + limit;
        }
    }

    pub fn is_cancelled(&self) -> bool {
        self.cancelled.load(Ordering::Relaxed)
    }

    pub fn progress(&self) -> Progress {
        Progress {
            done_bytes: self.done_bytes.load(Ordering::Relaxed),
            total_bytes: self.total_bytes.load(Ordering::Relaxed),
        }
    }

    pub(crate) fn note(&self, done_bytes: u64, total_bytes: u64) {
        self.total_bytes.store(total_bytes, Ordering::Relaxed);
        if self.done_bytes.swap(done_bytes, Ordering::Relaxed) < done_bytes
            && let Some(limit) = self.renewal
        {
            self.set_limit(limit);
        }
    }

    /// Returns the reason why the job must end now, if there is one.
    pub(crate) fn must_end(&self) -> Option<&'static str> {
        if self.cancelled.load(Ordering::Relaxed) {
            Some("it was cancelled")
        } else if Instant::now() >= *self.deadline() {
            Some("it was not done in time")
        } else {
            None
        }
    }

    fn deadline(&self) -> MutexGuard<'_, Instant> {
        self.deadline.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_ends_when_it_is_cancelled_or_late() {
        let job = Job::new(Duration::from_secs(3600));
        assert_eq!((job.must_end(), job.progress()), (None, Progress::default()));
        job.note(3, 7);
        assert_eq!(job.progress(), Progress { done_bytes: 3, total_bytes: 7 });
        job.cancel();
        assert_eq!(job.must_end(), Some("it was cancelled"));
        assert_eq!(Job::new(Duration::ZERO).must_end(), Some("it was not done in time"));
    }
}
