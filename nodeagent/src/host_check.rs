//! Looks for what on this host keeps guests from working, and only its operator can change. It changes nothing itself.
//!
//! Deliberately not here: libvirt's problems (`hypervisor`), and the watchdog (`guard`).

use model::HostProblem;

use crate::network::linux::{inotify, unannounced};

mod firewall;

/// Returns the problems of the calling thread's network namespace. It runs a few programs, and waits for them. Only root sees
/// firewalls, and only the agent's own process knows whether floating IPs are announced.
pub fn problems() -> Vec<HostProblem> {
    firewall::problems().into_iter().chain(inotify::problem()).chain(unannounced()).collect()
}
