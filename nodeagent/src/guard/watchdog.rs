//! Feeds the host's watchdog (hardware or `softdog`), which resets the host when it is not fed. This covers the case that guests
//! keep running while guard and agent are dead, or while the kernel hangs.
//!
//! ```text
//!   fed ─ fed ─ fed ───┐ not fed: the lease may end within the watchdog's timeout
//!                      └─────── lease ends ── all guests stopped: fed ─ fed
//!                                         └── or not: reset, before the machines may be placed elsewhere
//! ```
//!
//! The guard feeds it in two cases only: its timeout, counted from now, ends before the quorum may place any machine elsewhere;
//! or the look-out thread has just seen that no guest runs without a permit. The watchdog is never disarmed, because it exists
//! for the case that a guard exits without a successor.

use std::{
    fs::{File, OpenOptions},
    io::Write,
    os::fd::AsRawFd,
    path::Path,
};

use model::lease::{LEASE_NANOS, MARGIN_NANOS};
use nix::libc;

use crate::lease::Permit;

/// Timeout requested from the watchdog device. It is a few feeding periods long, and well below the lease.
const PATIENCE_SECONDS: i32 = 2;
/// Interval between two feedings.
const PERIOD_NANOS: u64 = 500_000_000;
/// Maximum age at which the look-out's last observation still counts.
const FRESH_NANOS: u64 = 1_000_000_000;
/// `WDIOC_SETTIMEOUT`, `_IOWR('W', 6, int)`.
const SET_TIMEOUT: libc::c_ulong = 0xc004_5706;

pub struct Watchdog {
    device: File,
    patience_nanos: u64,
    fed_at: u64,
}

impl Watchdog {
    /// Opens the device, which starts it.
    pub fn open(path: &Path) -> Result<Self, String> {
        let failed = |what: &str, why: String| format!("cannot {what} the watchdog {}: {why}", path.display());
        let device = OpenOptions::new().write(true).open(path).map_err(|e| failed("open", e.to_string()))?;
        let mut seconds = PATIENCE_SECONDS;
        // SAFETY: the device reads and writes one int, valid for the length of the call.
        if unsafe { libc::ioctl(device.as_raw_fd(), SET_TIMEOUT, &raw mut seconds) } != 0 {
            return Err(failed("set the patience of", std::io::Error::last_os_error().to_string()));
        }
        let patience_nanos = u64::try_from(seconds).unwrap_or(u64::MAX).saturating_mul(1_000_000_000);
        // With such a long timeout, the guard could not feed the watchdog between one answered heartbeat and the next.
        if patience_nanos >= LEASE_NANOS - 2 * PERIOD_NANOS {
            return Err(failed("use", format!("it waits {seconds} s at least, as long as a lease")));
        }
        Ok(Self { device, patience_nanos, fed_at: 0 })
    }

    /// Called on each iteration of the deadline thread. Writing to the device does not block.
    pub fn feed_if(&mut self, now: u64, permit: &Permit, settled_at: u64) {
        let due = now.saturating_sub(self.fed_at) >= PERIOD_NANOS;
        if due && may_feed(now, permit, settled_at, self.patience_nanos) && self.device.write_all(b"\n").is_ok() {
            self.fed_at = now;
        }
    }
}

fn may_feed(now: u64, permit: &Permit, settled_at: u64, patience_nanos: u64) -> bool {
    let in_time = now.saturating_add(patience_nanos) <= permit.until.saturating_add(MARGIN_NANOS);
    let settled = now >= permit.until && settled_at >= permit.until && now.saturating_sub(settled_at) < FRESH_NANOS;
    !permit.guards_any() || in_time || settled
}

#[cfg(test)]
mod tests {
    use model::VmId;

    use super::*;
    use crate::lease::{Machine, Standing};

    const SECOND: u64 = 1_000_000_000;

    #[test]
    fn it_starves_before_anything_may_be_given_away_unless_all_stand_still() {
        let exclusive = Machine { vm: VmId(1), epoch: 1, standing: Standing::Leased };
        let permit = Permit { incarnation: 1, until: 10 * SECOND, machines: vec![exclusive] };
        let patience = 2 * SECOND;
        let feed = |now, settled_at| may_feed(now, &permit, settled_at, patience);
        assert!(feed(8 * SECOND, 0), "it would fire at the lease's end and half a second, at the latest");
        let last = (0..20 * SECOND).step_by(SECOND as usize / 10).filter(|now| feed(*now, 0)).max().unwrap();
        assert!(last + patience <= permit.until + MARGIN_NANOS, "fed for the last time at {last}");
        assert!(!feed(9 * SECOND, 9 * SECOND), "what was seen before the end says nothing about after it");
        assert!(feed(10 * SECOND + 3, 10 * SECOND + 2));
        assert!(!feed(12 * SECOND, 10 * SECOND + 2), "it was seen too long ago");
        let free = Permit { machines: vec![Machine { standing: Standing::Free, ..exclusive }], ..permit.clone() };
        assert!(may_feed(99 * SECOND, &free, 0, patience), "nothing here must not run twice");
    }
}
