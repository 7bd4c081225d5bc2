//! The roster: the known guest processes, and what was done to each. The look-out thread maintains it; the deadline thread only
//! signals the processes in it.

use std::sync::{
    Arc, Mutex, MutexGuard, PoisonError,
    atomic::{AtomicBool, Ordering},
};

use crate::{
    hypervisor::qemu_process::QemuProcess,
    lease::{Permit, Verdict},
};

/// A handle to a guest's process, and whether the guard has stopped that process.
pub struct Held {
    pub process: QemuProcess,
    pub stopped: AtomicBool,
}

impl Held {
    pub fn is(&self, other: &QemuProcess) -> bool {
        (self.process.pid, self.process.start_time) == (other.pid, other.start_time)
    }

    pub fn verdict(&self, permit: &Permit, now: u64) -> Verdict {
        permit.verdict(self.process.vm, self.process.epoch, now)
    }

    pub fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Acquire)
    }
}

#[derive(Default)]
pub struct Roster {
    /// Locked only to send signals or to replace the list. No thread blocks while it holds the lock.
    held: Mutex<Vec<Arc<Held>>>,
}

impl Roster {
    /// Stops processes that may not run, and resumes those that the guard stopped and that may run again. Returns true if anything
    /// changed. A process that may not run is signalled on every call, in case somebody resumed it.
    pub fn enforce(&self, permit: &Permit, now: u64) -> bool {
        let mut changed = false;
        for held in self.list().iter() {
            match held.verdict(permit, now) {
                // A process that has exited cannot be signalled, and need not be.
                Verdict::Stop => {
                    let sent = held.process.pause().is_ok();
                    changed |= sent && !held.stopped.swap(true, Ordering::AcqRel);
                }
                Verdict::Run if held.is_stopped() => {
                    let _ = held.process.resume();
                    held.stopped.store(false, Ordering::Release);
                    changed = true;
                }
                Verdict::Run | Verdict::Leave => {}
            }
        }
        changed
    }

    pub fn snapshot(&self) -> Vec<Arc<Held>> {
        self.list().clone()
    }

    pub fn replace(&self, new: Vec<Arc<Held>>) {
        // The old entries are dropped after the lock is released.
        let _old = std::mem::replace(&mut *self.list(), new);
    }

    fn list(&self) -> MutexGuard<'_, Vec<Arc<Held>>> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
