//! Tests the log and the state machine, mostly by openraft's own suite.

use std::{sync::Arc, time::Duration};

use openraft::{
    EntryPayload, StorageError,
    testing::log::{StoreBuilder, Suite},
};
use storage::{
    log::Log,
    record::Position,
    snapshot::SnapshotStore,
    state::{Batch, StateStore},
};

use crate::{
    dialect::{self, Entry, TypeConfig},
    log::LogAdapter,
    machine::Machine,
};

struct Builder;

impl StoreBuilder<TypeConfig, LogAdapter, Machine, tempfile::TempDir> for Builder {
    async fn build(&self) -> Result<(tempfile::TempDir, LogAdapter, Machine), StorageError<TypeConfig>> {
        let directory = tempfile::tempdir().unwrap();
        let on_failure: storage::failure::OnFailure = Arc::new(|_| {});
        let log = Log::open(&directory.path().join("raft-log"), on_failure.clone()).unwrap();
        let (tables, loaded) = StateStore::open(directory.path(), on_failure.clone()).unwrap();
        let snapshots = SnapshotStore::open(&directory.path().join("snapshots")).unwrap();
        let machine = Machine::new(loaded, tables, snapshots, on_failure.clone(), model::level::LATEST).unwrap();
        // The suite purges entries that it never applied. So give the log separate state tables that are flushed beyond every
        // entry.
        let (ahead, _) = StateStore::open(&directory.path().join("ahead"), on_failure).unwrap();
        let applied = Some(Position { term: 1, leader: 1, index: 1_000_000 });
        ahead.write(Batch { applied, ..Batch::default() }).unwrap();
        Ok((directory, LogAdapter::new(log, ahead), machine))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn storage_keeps_the_promises_that_openraft_counts_on() {
    Suite::test_all(Builder).await.unwrap();
}

#[tokio::test]
async fn a_chunk_that_runs_out_of_time_claims_only_the_entries_that_it_applied() {
    let (_directory, _log, machine) = Builder.build().await.unwrap();
    let position = |index| Position { term: 1, leader: 1, index };
    let entry = |index| (Entry { log_id: dialect::log_id(position(index)), payload: EntryPayload::Blank }, None);
    let mut waiting = (1..=3).map(entry).collect();
    machine.apply_chunk(&mut waiting, Duration::ZERO).unwrap();
    assert_eq!((machine.applied(), waiting.len()), (1, 2));
    assert_eq!(machine.snapshots().build(machine.tables()).unwrap().manifest().applied, Some(position(1)));
    machine.apply_chunk(&mut waiting, Duration::MAX).unwrap();
    assert_eq!((machine.applied(), waiting.len()), (3, 0));
}
