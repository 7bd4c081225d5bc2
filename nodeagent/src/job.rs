//! A long-running job on a guest. The worker updates its progress, others can read it, and anyone can cancel the job.

use std::{
    sync::{
        Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use api::size_text;
use storage::images::{ImageError, ImageStore};

/// Shared between the thread that works and those that watch it.
pub struct Job {
    deadline: Mutex<Instant>,
    /// The time that each advance gives the job anew.
    renewal: Option<Duration>,
    cancelled: AtomicBool,
    done_bytes: AtomicU64,
    total_bytes: AtomicU64,
    /// The store whose reserve the job must leave free, and what its host is called.
    reserve: OnceLock<(ImageStore, String)>,
    no_room: OnceLock<String>,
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
            reserve: OnceLock::new(),
            no_room: OnceLock::new(),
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

    /// Has a job that writes on this host end at the store's reserve, because guests whose disks cannot grow are paused.
    pub(crate) fn keep_reserve(&self, store: &ImageStore, host: impl ToString) -> Result<(), &str> {
        self.reserve.get_or_init(|| (store.clone(), host.to_string()));
        self.lacks_room().map_or(Ok(()), Err)
    }

    /// Once it is so, it stays so: the job's end frees room again.
    pub(crate) fn lacks_room(&self) -> Option<&str> {
        let (store, host) = self.reserve.get()?;
        if let Err(ImageError::NoRoom { available, reserve, .. }) = store.check_room(0) {
            let (free, reserve) = (size_text(available), size_text(reserve));
            self.no_room.get_or_init(|| {
                format!("{host} has no room for the copy: {free} are free, and {reserve} are kept in reserve")
            });
        }
        self.no_room.get().map(String::as_str)
    }

    /// Returns the reason why the job must end now, if there is one.
    pub(crate) fn must_end(&self) -> Option<&str> {
        if self.cancelled.load(Ordering::Relaxed) {
            Some("it was cancelled")
        } else if Instant::now() >= *self.deadline() {
            Some("it was not done in time")
        } else {
            self.lacks_room()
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

    #[test]
    fn a_copy_ends_at_the_reserve() {
        let folder = tempfile::tempdir().unwrap();
        for (reserve, ends) in [(0, false), (1 << 60, true)] {
            let job = Job::new(Duration::from_secs(3600));
            assert_eq!(job.keep_reserve(&ImageStore::open(folder.path(), reserve).unwrap(), "node-7").is_err(), ends);
            assert_eq!(job.must_end().is_some_and(|why| why.starts_with("node-7 has no room")), ends);
        }
    }
}
