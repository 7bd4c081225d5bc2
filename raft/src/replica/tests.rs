//! Tests a replica whose disk is slow. Tests of whole quorums are in `tests/quorum`.

use std::pin::pin;

use api::tls::{AuthorityNumber, RecoveryKey};
use futures::poll;
use openraft::RaftSnapshotBuilder;

use super::*;
use crate::dialect::Vote;

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_that_is_skipped_is_acknowledged_only_after_the_log_is_synced() {
    let recovery = RecoveryKey::new([7; 32]);
    let authority = recovery.authority(&recovery.certificate("test").unwrap(), AuthorityNumber::first(0)).unwrap();
    let (id, directory) = (ControllerId(1), tempfile::tempdir().unwrap());
    let config = ReplicaConfig {
        id,
        data: directory.path().into(),
        credentials: Credentials::new(authority.issue(&id.to_string()).unwrap()).unwrap(),
        timing: Timing::NOISY,
        knows: model::level::LATEST,
        addresses: Default::default(),
        snapshot_every: ReplicaConfig::SNAPSHOT_EVERY,
    };
    let replica = Replica::open(config).await.unwrap();
    replica.initialize("127.0.0.1:1").await.unwrap();
    let core = &replica.core;
    // An only voter elects itself at the next tick, whatever its timeouts, and would wait for the stalled log.
    core.raft.runtime_config().elect(false);
    // Another leader sends a snapshot of what this replica has committed already. The first one makes it a follower.
    let (leader, snapshot) = (Vote::new_committed(100, 2), core.machine.clone().build_snapshot().await.unwrap());
    assert_eq!(core.install_snapshot(leader, snapshot.clone()).await.unwrap(), leader);

    let stalled = core.log.stall();
    let mut answer = pin!(core.install_snapshot(leader, snapshot.clone()));
    assert!(poll!(&mut answer).is_pending());
    // openraft answers in order, so after this it has answered the call above too.
    core.raft.install_full_snapshot(leader, snapshot).await.unwrap();
    assert!(poll!(&mut answer).is_pending(), "it was acknowledged without a sync");
    drop(stalled);
    assert_eq!(answer.await.unwrap(), leader);
    replica.shutdown().await;
}
