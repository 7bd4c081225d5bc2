//! The Raft state machine. It holds the model's `State` in memory, writes changed rows to disk, and has the state's hash for
//! comparison between replicas.
//!
//! A chunk of entries changes the memory under the write lock. Its changed rows then go to the tables in one write. Only then do the
//! proposers get their replies, and the applied index advances.

use std::{
    collections::{BTreeSet, VecDeque},
    io,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, RwLock,
        atomic::{AtomicU32, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use futures::{Stream, StreamExt, TryStreamExt};
use model::{NodeId, Noun, State, Timestamp, format, state::Change};
use openraft::{
    EntryPayload, OptionalSend, RaftSnapshotBuilder,
    storage::{ApplyResponder, EntryResponder, RaftStateMachine},
};
use storage::{
    failure::OnFailure,
    record::Position,
    snapshot::{self, SnapshotStore},
    state::{Batch, Loaded, StateStore},
};
use tokio::sync::{Notify, watch};

use crate::{
    dialect::{self, Entry, Outcome, Snapshot, SnapshotMeta, StoredMembership, TypeConfig},
    feed::{Changes, Compacted, Feed, Gathered},
    status::HashAt,
};

mod holds;

use holds::HoldTimer;
pub use holds::LockHolds;

/// Limits the entries that are applied per hold of the lock.
const CHUNK_ENTRIES: usize = 512;
/// No further entry is applied once the lock has been held for this long. An entry's size says little about its work: a host's loss
/// takes a few bytes, and touches all its machines. Meanwhile readers wait, and the thread answers no peer.
const CHUNK_TIME: Duration = Duration::from_millis(10);
/// A hash is kept whenever the index is a multiple of this, so that replicas have hashes of the same indexes.
const HASH_EVERY: u64 = 256;
/// Number of hashes kept. At 10,000 entries a second they cover three seconds of difference between two replicas.
const HASHES_KEPT: usize = 128;

/// The Raft state machine. Cheap to clone.
#[derive(Clone)]
pub struct Machine {
    shared: Arc<Shared>,
}

struct Shared {
    view: RwLock<View>,
    read_holds: HoldTimer,
    write_holds: HoldTimer,
    tables: StateStore,
    snapshots: SnapshotStore,
    hashes: Mutex<Hashes>,
    feed: Feed,
    woken: Mutex<BTreeSet<NodeId>>,
    host_news: Notify,
    applied: watch::Sender<u64>,
    last_applied: Mutex<Option<Position>>,
    /// The state's time in milliseconds. Like the feature level, it is readable without the lock, because the few threads that run
    /// consensus must not wait for the lock.
    now_millis: AtomicU64,
    level: AtomicU32,
    on_failure: OnFailure,
    /// The highest feature level that this version knows.
    knows: u32,
}

/// State, applied position and membership, which belong together.
struct View {
    state: State,
    applied: Option<Position>,
    membership: StoredMembership,
}

#[derive(Default)]
struct Hashes {
    at_multiples: VecDeque<HashAt>,
    latest: Option<HashAt>,
}

impl Machine {
    /// Creates the state machine from the state loaded from disk.
    ///
    /// # Errors
    /// When the stored membership is damaged, or the state is of a later version.
    pub fn new(
        loaded: Loaded,
        tables: StateStore,
        snapshots: SnapshotStore,
        on_failure: OnFailure,
        knows: u32,
    ) -> Result<Self, storage::failure::StorageError> {
        let hash = loaded.state.hash();
        let view = view(loaded, knows)?;
        let index = view.applied.map(|p| p.index);
        let hashes = Hashes { latest: index.map(|index| HashAt { index, hash }), ..Hashes::default() };
        let feed = Feed::new(&view.state, index.unwrap_or(0));
        let shared = Shared {
            last_applied: Mutex::new(view.applied),
            view: RwLock::new(view),
            read_holds: HoldTimer::new(),
            write_holds: HoldTimer::new(),
            feed,
            woken: Mutex::default(),
            host_news: Notify::new(),
            tables,
            snapshots,
            hashes: Mutex::new(hashes),
            applied: watch::Sender::new(index.unwrap_or(0)),
            now_millis: AtomicU64::default(),
            level: AtomicU32::default(),
            on_failure,
            knows,
        };
        let machine = Self { shared: Arc::new(shared) };
        machine.read(|state, _| machine.note(state));
        Ok(machine)
    }

    /// Publishes the time and the feature level of `state`. Call it under the write lock, or before the state is shared.
    fn note(&self, state: &State) {
        self.shared.now_millis.store(state.now().0, Ordering::Release);
        self.shared.level.store(state.quorum().level, Ordering::Release);
    }

    /// Returns the state's time, without waiting for entries that are being applied.
    pub fn now(&self) -> Timestamp {
        Timestamp(self.shared.now_millis.load(Ordering::Acquire))
    }

    /// Returns the state's feature level, without waiting for entries that are being applied.
    pub fn level(&self) -> u32 {
        self.shared.level.load(Ordering::Acquire)
    }

    /// Returns the applied index, without waiting for entries that are being applied.
    pub fn applied(&self) -> u64 {
        *self.shared.applied.borrow()
    }

    /// Returns the last entry that this process has applied or began with, without waiting for others.
    pub fn last_applied(&self) -> Option<dialect::LogId> {
        self.shared.last_applied.lock().unwrap_or_else(PoisonError::into_inner).map(dialect::log_id)
    }

    pub fn read<T>(&self, f: impl FnOnce(&State, u64) -> T) -> T {
        let view = self.shared.view.read().unwrap_or_else(PoisonError::into_inner);
        let began = Instant::now();
        let result = f(&view.state, view.applied.map_or(0, |p| p.index));
        drop(view);
        self.shared.read_holds.note(began, Instant::now());
        result
    }

    /// See [`crate::Replica::lock_holds`].
    pub fn lock_holds(&self) -> [LockHolds; 2] {
        [&self.shared.read_holds, &self.shared.write_holds].map(|timer| timer.read(Instant::now()))
    }

    pub fn watch_applied(&self) -> watch::Receiver<u64> {
        self.shared.applied.subscribe()
    }

    /// See [`Feed::read`].
    pub fn changes(&self, after: u64, most: usize, wanted: impl Fn(&Change) -> bool) -> Result<Changes, Compacted> {
        self.shared.feed.read(after, most, wanted)
    }

    pub fn take_woken(&self) -> BTreeSet<NodeId> {
        std::mem::take(&mut *self.woken())
    }

    /// See [`crate::Replica::host_news`].
    pub async fn host_news(&self) {
        self.shared.host_news.notified().await;
    }

    fn woken(&self) -> MutexGuard<'_, BTreeSet<NodeId>> {
        self.shared.woken.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the hashes that are still known, the latest included, in the order of their indexes.
    pub fn hashes(&self) -> Vec<HashAt> {
        let hashes = self.shared.hashes.lock().unwrap_or_else(PoisonError::into_inner);
        let latest = hashes.latest.filter(|latest| hashes.at_multiples.back() != Some(latest));
        hashes.at_multiples.iter().copied().chain(latest).collect()
    }

    pub fn tables(&self) -> &StateStore {
        &self.shared.tables
    }

    pub fn snapshots(&self) -> &SnapshotStore {
        &self.shared.snapshots
    }

    /// Flushes the tables to disk, so that the next start replays nothing.
    pub async fn flush(&self) {
        let tables = self.shared.tables.clone();
        match tokio::task::spawn_blocking(move || tables.flush()).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(%error, "the state tables were not flushed; the next start replays more"),
            Err(error) => tracing::warn!(%error, "the flush of the state tables did not finish"),
        }
    }

    /// Applies the first entries to the state under the lock, for about `time` and at least one. Then writes the changes to disk, and
    /// then sends the replies.
    // The count of a write's instructions finds this function by its name.
    #[inline(never)]
    pub(crate) fn apply_chunk(
        &self,
        waiting: &mut VecDeque<EntryResponder<TypeConfig>>,
        time: Duration,
    ) -> io::Result<()> {
        let Some((first, _)) = waiting.front() else { return Ok(()) };
        let mut applied = dialect::position(&first.log_id);
        let mut batch = Batch::default();
        let mut answers: Vec<(ApplyResponder<TypeConfig>, Outcome)> = Vec::new();
        let mut hashes = Vec::new();
        let mut gathered = Gathered::default();
        {
            let mut view = self.shared.view.write().unwrap_or_else(PoisonError::into_inner);
            let began = Instant::now();
            while let Some((entry, responder)) = waiting.pop_front() {
                applied = dialect::position(&entry.log_id);
                let index = applied.index;
                let outcome = apply_entry(&mut view, entry, &mut batch)?;
                self.fail(understood(&view.state, self.shared.knows))?;
                gathered.note(index, &mut view.state);
                if index.is_multiple_of(HASH_EVERY) {
                    gathered.take_rows(&mut view.state);
                    hashes.push(HashAt { index, hash: view.state.hash() });
                }
                answers.extend(responder.map(|responder| (responder, outcome)));
                if began.elapsed() >= time {
                    break;
                }
            }
            gathered.take_rows(&mut view.state);
            batch.hash = view.state.hash();
            batch.history = view.state.take_history();
            view.applied = Some(applied);
            self.note(&view.state);
            self.woken().append(&mut view.state.take_woken());
            self.shared.write_holds.note(began, Instant::now());
        }
        let (rows, changes) = gathered.into_parts();
        (batch.rows, batch.applied) = (rows, Some(applied));
        let latest = HashAt { index: applied.index, hash: batch.hash };
        self.shared.tables.write(batch).map_err(io::Error::other)?;
        self.remember(hashes, latest);
        let concerns_hosts = !self.woken().is_empty() || changes.iter().any(|(_, change)| change.noun == Noun::Node);
        self.shared.feed.extend(applied.index, changes);
        *self.shared.last_applied.lock().unwrap_or_else(PoisonError::into_inner) = Some(applied);
        self.shared.applied.send_replace(applied.index);
        if concerns_hosts {
            self.shared.host_news.notify_one();
        }
        for (responder, outcome) in answers {
            responder.send(outcome);
        }
        Ok(())
    }

    fn remember(&self, new: Vec<HashAt>, latest: HashAt) {
        let mut hashes = self.shared.hashes.lock().unwrap_or_else(PoisonError::into_inner);
        hashes.at_multiples.extend(new);
        let excess = hashes.at_multiples.len().saturating_sub(HASHES_KEPT);
        hashes.at_multiples.drain(..excess);
        hashes.latest = Some(latest);
    }

    /// Reports a storage failure: after it, no further entry can be applied.
    fn fail<T>(&self, result: Result<T, storage::failure::StorageError>) -> io::Result<T> {
        result.inspect_err(|error| (self.shared.on_failure)(error)).map_err(io::Error::other)
    }
}

impl RaftStateMachine<TypeConfig> for Machine {
    type SnapshotData = snapshot::Snapshot;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> Result<(Option<dialect::LogId>, StoredMembership), io::Error> {
        let view = self.shared.view.read().unwrap_or_else(PoisonError::into_inner);
        Ok((view.applied.map(dialect::log_id), view.membership.clone()))
    }

    async fn apply<S>(&mut self, entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let (mut entries, mut waiting) = (entries.fuse(), VecDeque::new());
        loop {
            while waiting.len() < CHUNK_ENTRIES
                && let Some(entry) = entries.try_next().await?
            {
                waiting.push_back(entry);
            }
            self.apply_chunk(&mut waiting, CHUNK_TIME)?;
            if waiting.is_empty() && entries.is_done() {
                return Ok(());
            }
            // Yield, so that heartbeat tasks waiting for this thread can run.
            tokio::task::yield_now().await;
        }
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, _meta: &SnapshotMeta, snapshot: snapshot::Snapshot) -> Result<(), io::Error> {
        let (tables, received) = (self.shared.tables.clone(), snapshot.clone());
        let installed =
            tokio::task::spawn_blocking(move || tables.install(&received)).await.map_err(io::Error::other)?;
        let loaded = self.fail(installed)?;
        self.shared.snapshots.adopt(&snapshot);
        let hash = loaded.state.hash();
        let new = self.fail(view(loaded, self.shared.knows))?;
        let index = new.applied.map_or(0, |p| p.index);
        self.shared.feed.begin_again(&new.state, index);
        let old = {
            let mut view = self.shared.view.write().unwrap_or_else(PoisonError::into_inner);
            self.note(&new.state);
            std::mem::replace(&mut *view, new)
        };
        // Freeing a million rows takes a while, so do it in the background.
        drop(tokio::task::spawn_blocking(move || drop(old)));
        self.remember(Vec::new(), HashAt { index, hash });
        self.shared.applied.send_replace(index);
        tracing::info!(index, "installed a snapshot");
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        self.shared.snapshots.current().map(with_meta).transpose()
    }
}

impl RaftSnapshotBuilder<TypeConfig> for Machine {
    type SnapshotData = snapshot::Snapshot;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        let shared = self.shared.clone();
        let build = move || shared.snapshots.build(&shared.tables);
        let built = tokio::task::spawn_blocking(build).await.map_err(io::Error::other)?;
        with_meta(self.fail(built)?)
    }
}

/// Adds the metadata that openraft needs to a snapshot.
pub fn with_meta(snapshot: snapshot::Snapshot) -> io::Result<Snapshot> {
    let manifest = snapshot.manifest();
    let damaged = || io::Error::other("the membership in a snapshot is damaged");
    let last_membership = dialect::from_stored_membership(manifest.membership.clone()).ok_or_else(damaged)?;
    let meta = SnapshotMeta { last_log_id: manifest.applied.map(dialect::log_id), last_membership };
    Ok(Snapshot { meta, snapshot })
}

fn view(mut loaded: Loaded, knows: u32) -> Result<View, storage::failure::StorageError> {
    understood(&loaded.state, knows)?;
    loaded.state.keep_history();
    let what = "the membership in the state tables".to_owned();
    let membership =
        dialect::from_stored_membership(loaded.membership).ok_or(storage::failure::StorageError::Damaged { what })?;
    Ok(View { state: loaded.state, applied: loaded.applied, membership })
}

/// Refuses a state whose feature level this version does not know: it could not read the entries that follow.
fn understood(state: &State, known: u32) -> Result<(), storage::failure::StorageError> {
    let level = state.quorum().level;
    if level > known { Err(storage::failure::StorageError::TooNew { level, known }) } else { Ok(()) }
}

fn apply_entry(view: &mut View, entry: Entry, batch: &mut Batch) -> io::Result<Outcome> {
    let index = entry.log_id.index;
    match entry.payload {
        EntryPayload::Blank => Ok(Outcome(None)),
        EntryPayload::Membership(membership) => {
            view.membership = StoredMembership::new(Some(entry.log_id), membership);
            batch.membership = Some(dialect::to_stored_membership(&view.membership));
            Ok(Outcome(None))
        }
        EntryPayload::Normal(encoded) => {
            let refused = |error| io::Error::other(storage::failure::StorageError::unknown_entry(index, error));
            let decoded = format::decode::<model::Entry>(&encoded.0).map_err(refused)?;
            Ok(Outcome(Some(view.state.apply(index, &decoded))))
        }
    }
}
