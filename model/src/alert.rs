//! Alerts: conditions that need a person. They are derived from the state, so each ends when its cause does. The alerts about a
//! single thing come from its [`crate::health`].

use crate::{AutoRecovery, State};

/// Every kind of alert.
pub const KINDS: [&str; 49] = [
    "no-quorum",
    "controller-unreachable",
    "states-differ",
    "two-controllers",
    "quorum-went-back",
    "second-quorum",
    "time-differs",
    "trial",
    "controller-not-voting",
    "controller-went-back",
    "controller-stalled",
    "controller-damaged",
    "controller-clock",
    "recovery-paused",
    "recovery-off",
    "rebuilding",
    "node-lost",
    "node-silent",
    "agent-away",
    "node-without-session",
    "node-behind",
    "tunnel-blocked",
    "network-repaired",
    "connection-limit",
    "node-overcommitted",
    "drain-blocked",
    "uplink-down",
    "clock-drifts",
    "node-saturated",
    "host-problem",
    "same-host-uuid",
    "storage-pool-unreachable",
    "storage-pool-filling",
    "volume-failed",
    "volume-unavailable",
    "volume-stuck",
    "vm-failed",
    "vm-lost",
    "vm-interrupted",
    "vm-waiting",
    "backup-failed",
    "lb-down",
    "lb-degraded",
    "lb-cannot-grow",
    "gateway-down",
    "image-unavailable",
    "image-copies-missing",
    "backup-unavailable",
    "backup-copies-missing",
];

/// A condition that needs a person.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Alert {
    /// The kind of alert, from [`KINDS`].
    pub kind: &'static str,
    /// Id of the thing that it is about; empty for the whole cloud.
    pub id: String,
    pub what: String,
    pub remedy: String,
}

impl Alert {
    /// Makes an alert about the whole cloud.
    pub fn new(kind: &'static str, what: impl Into<String>, remedy: impl Into<String>) -> Self {
        debug_assert!(KINDS.contains(&kind), "{kind}");
        Self { kind, id: String::new(), what: what.into(), remedy: remedy.into() }
    }
}

/// Returns the alerts about the cloud as a whole.
pub fn of_cloud(state: &State) -> Vec<Alert> {
    let mut alerts = Vec::new();
    if let AutoRecovery::PausedByLosses { lost, .. } = state.cluster().auto_recovery {
        let what = format!("Automatic recovery is paused, because {lost} nodes were lost at once.");
        alerts.push(Alert::new("recovery-paused", what, "Check the network, then run 'trefoil recovery resume'."));
    }
    if state.cluster().auto_recovery == AutoRecovery::Paused {
        let what = "An operator has paused automatic recovery.";
        alerts.push(Alert::new("recovery-off", what, "Run 'trefoil recovery resume' when the work is done."));
    }
    if state.quorum().rebuilding.is_some() {
        let what = "The quorum was rebuilt, and waits for hosts or has found unknown machines.";
        alerts.push(Alert::new("rebuilding", what, "'trefoil recovery status' lists them."));
    }
    alerts
}
