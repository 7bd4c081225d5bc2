//! openraft's configuration.

use openraft::{Config, SnapshotPolicy};

use super::ReplicaConfig;
use crate::error::OpenError;

/// Time for the receiver of a snapshot to verify and load it, after the last byte.
const INSTALL_MILLIS: u64 = 600_000;
/// Entries in one replicated batch; its bytes are bounded where the log is read.
const MAX_BATCH_ENTRIES: u64 = 1024;

/// Timers for heartbeats and elections. When a leader falls silent, writes stop for about `election_max`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    pub heartbeat_millis: u64,
    pub election_min_millis: u64,
    pub election_max_millis: u64,
}

impl Timing {
    /// Suits dedicated machines, whose disks complete 99.9% of syncs within 15 ms.
    pub const LAN: Self = Self { heartbeat_millis: 50, election_min_millis: 150, election_max_millis: 300 };
    /// Suits shared machines and slow disks.
    pub const NOISY: Self = Self { heartbeat_millis: 150, election_min_millis: 500, election_max_millis: 1000 };

    /// Returns the longest round trip between two controllers that causes no elections.
    pub fn longest_round_trip(self) -> std::time::Duration {
        std::time::Duration::from_millis(self.election_min_millis) / 4
    }
}

impl Default for Timing {
    fn default() -> Self {
        Self::NOISY
    }
}

/// Builds openraft's configuration. The settings that safety and liveness need are fixed; `docs/adr/0002` has the reasons.
pub(super) fn settings(config: &ReplicaConfig) -> Result<Config, OpenError> {
    let Timing { heartbeat_millis, election_min_millis, election_max_millis } = config.timing;
    let settings = Config {
        cluster_name: "trefoil".into(),
        heartbeat_interval: heartbeat_millis,
        election_timeout_min: election_min_millis,
        election_timeout_max: election_max_millis,
        enable_pre_vote: Some(true),
        // A leader that has lost its quorum stops sending, so that a member that can reach both sides of a partition may vote for
        // another leader.
        quorum_loss_probe_interval: Some(2 * election_max_millis),
        // A restarted leader must be elected again, so that a term never spans two processes of a leader.
        enable_leader_restore: Some(false),
        // Every read is confirmed by a quorum.
        enable_local_lease_read: Some(false),
        enable_relaxed_read: Some(false),
        // A follower that has lost entries gets them again, and raises an alert (`observed`).
        allow_log_reversion: Some(true),
        install_snapshot_timeout: INSTALL_MILLIS,
        max_payload_entries: MAX_BATCH_ENTRIES,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(config.snapshot_every),
        max_in_snapshot_log_to_keep: config.snapshot_every,
        // Sending entries is cheaper than a snapshot, as long as the log has them.
        replication_lag_threshold: config.snapshot_every.saturating_mul(4),
        ..Config::default()
    };
    settings.validate().map_err(|e| OpenError::Timing(e.to_string()))
}
