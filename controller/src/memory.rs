//! Uses huge pages only for a large state. They make its look-ups faster, but would triple the memory of a small controller.

use std::time::Duration;

use nix::sys::{
    prctl::set_thp_disable,
    resource::{UsageWho, getrusage},
};

const LARGE_KIB: i64 = 256 << 10;
const LOOK_AGAIN: Duration = Duration::from_secs(1);

/// Turns huge pages off until the process is large. Call it before the process has threads, each of which would take some.
pub fn defer_huge_pages() {
    if nix::sys::prctl::get_thp_disable() != Ok(false) || set_thp_disable(true).is_err() {
        return;
    }
    std::thread::spawn(|| {
        while getrusage(UsageWho::RUSAGE_SELF).is_ok_and(|usage| usage.max_rss() < LARGE_KIB) {
            std::thread::sleep(LOOK_AGAIN);
        }
        set_thp_disable(false)
    });
}
