//! The state tables on disk: the rows of the model's `State`, their log position, and the membership.
//!
//! Applied batches are gathered, and written atomically without a sync. The tables on disk may therefore be at an earlier applied position. The
//! log is replayed from there, and never purged beyond it: a purge requires a [`Flushed`].
//!
//! `DATA/CURRENT` names the directory in use. A received snapshot becomes a new directory beside it. `DATA/CURRENT` switches to
//! that directory only after it has been loaded and checked.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, RwLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use model::{
    State, archive, format,
    history::Undo,
    table::{LoadError, RowChange, row_hash},
};
use rocksdb::{ColumnFamily, DB, Direction, FlushOptions, IteratorMode, checkpoint::Checkpoint};

use crate::{
    database::{self, STATE_META, STATE_ROWS},
    directory,
    failure::{OnFailure, StorageError},
    record::{Membership, Position},
    snapshot::Snapshot,
};

mod history;
mod pending;

pub use history::Frozen;
use pending::Pending;

pub(crate) const APPLIED: &[u8] = b"applied";
pub(crate) const MEMBERSHIP: &[u8] = b"membership";
pub(crate) const HASH: &[u8] = b"hash";
const CURRENT: &str = "CURRENT";
const PREFIX: &str = "state-";

/// Changes of one applied batch.
#[derive(Debug, Default)]
pub struct Batch {
    /// The changed rows, in order. The last change of a row counts.
    pub rows: Vec<RowChange>,
    pub applied: Option<Position>,
    /// Set when the batch changed the membership.
    pub membership: Option<Membership>,
    /// The hash of the state after the batch.
    pub hash: [u8; 16],
    /// The records that undo the entries of the batch.
    pub history: Vec<Undo>,
}

/// Content of the tables, read back.
pub struct Loaded {
    pub state: State,
    pub applied: Option<Position>,
    pub membership: Membership,
}

/// Proof that the state tables are on disk up to a log index. Only [`StateStore::flush_to`] makes one.
#[derive(Clone, Copy, Debug)]
pub struct Flushed(u64);

impl Flushed {
    pub fn index(self) -> u64 {
        self.0
    }
}

/// The state tables on disk. Cheap to clone; the directory is released when the last clone is dropped.
#[derive(Clone)]
pub struct StateStore {
    inner: Arc<Inner>,
}

struct Inner {
    data: PathBuf,
    on_failure: OnFailure,
    tables: RwLock<Arc<Tables>>,
    /// One past the last log index that is known to be on disk; 0 when none is.
    flushed_next: AtomicU64,
    /// One past the last log index that was written.
    written_next: AtomicU64,
    /// Allows one flush at a time, so that an index counts as flushed only if it was written before that flush began.
    flushing: Mutex<()>,
}

/// One `state-N` directory.
pub(crate) struct Tables {
    db: DB,
    path: PathBuf,
    number: u64,
    pending: Mutex<Pending>,
    vm_index: Mutex<history::VmIndex>,
    /// Declared after `db`, because it must be dropped after the database is closed.
    replaced: RemoveWhenReplaced,
}

/// Removes the directory of tables that an installed snapshot replaced, once nobody uses them. A snapshot of the old tables may
/// still be in progress.
struct RemoveWhenReplaced {
    path: PathBuf,
    replaced: AtomicBool,
}

impl Drop for RemoveWhenReplaced {
    fn drop(&mut self) {
        if self.replaced.load(Ordering::SeqCst)
            && let Err(error) = directory::remove_directory(&self.path)
        {
            tracing::warn!(%error, "old state tables could not be removed; the next start does it");
        }
    }
}

impl StateStore {
    /// Opens the tables that `DATA/CURRENT` names, or creates the first, and loads them. Leftovers of an interrupted
    /// installation are removed.
    ///
    /// # Errors
    /// When the disk fails, or when the tables are damaged or not of the hash that was stored with them.
    pub fn open(data: &Path, on_failure: OnFailure) -> Result<(Self, Loaded), StorageError> {
        directory::create_directory(data)?;
        let number = current_number(data)?;
        let number = match number {
            Some(number) => number,
            // `CURRENT` is written before the first tables are created. If tables exist without it, the file was lost.
            None if directory::entries(data)?.iter().any(|(name, _)| name.starts_with(PREFIX)) => {
                return Err(StorageError::damaged(format!("{CURRENT} (it is missing)")));
            }
            None => {
                write_current(data, 1)?;
                1
            }
        };
        remove_others(data, number)?;
        let tables = Tables::open(data, number)?;
        let loaded = tables.load()?;
        let next = next_index(loaded.applied);
        let inner = Inner {
            data: data.into(),
            on_failure,
            tables: RwLock::new(Arc::new(tables)),
            flushed_next: AtomicU64::new(next),
            written_next: AtomicU64::new(next),
            flushing: Mutex::new(()),
        };
        Ok((Self { inner: Arc::new(inner) }, loaded))
    }

    /// Writes the changes of a batch as a whole, without a sync.
    ///
    /// # Errors
    /// When the disk fails, after the failure handler was called.
    pub fn write(&self, batch: Batch) -> Result<(), StorageError> {
        let next = next_index(batch.applied);
        self.guard(self.tables().write(batch))?;
        self.inner.written_next.fetch_max(next, Ordering::SeqCst);
        Ok(())
    }

    /// Makes sure that everything up to `index` is on disk.
    ///
    /// # Errors
    /// When `index` was not written yet, or the disk fails.
    pub fn flush_to(&self, index: u64) -> Result<Flushed, StorageError> {
        if self.inner.flushed_next.load(Ordering::SeqCst) <= index {
            self.flush()?;
        }
        match self.inner.flushed_next.load(Ordering::SeqCst) {
            next if next > index => Ok(Flushed(next - 1)),
            next => Err(StorageError::PurgeTooFar { wanted: index, flushed: next.saturating_sub(1) }),
        }
    }

    /// Flushes everything that was written to disk.
    ///
    /// # Errors
    /// When the disk fails, after the failure handler was called.
    pub fn flush(&self) -> Result<(), StorageError> {
        let _one_at_a_time = self.inner.flushing.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        let written = self.inner.written_next.load(Ordering::SeqCst);
        self.guard(self.settled()?.flush())?;
        self.inner.flushed_next.fetch_max(written, Ordering::SeqCst);
        Ok(())
    }

    /// Makes `path` a copy of the current tables, by hard links, without blocking writes. Returns the `Marks` that are read back
    /// from the copy.
    ///
    /// # Errors
    /// When the disk fails, after the failure handler was called.
    pub fn checkpoint(&self, path: &Path) -> Result<Marks, StorageError> {
        let marks = self.guard(self.settled()?.checkpoint(path))?;
        // The checkpoint has flushed the tables, and its marks are read from disk, so a purge need not flush again.
        self.inner.flushed_next.fetch_max(next_index(marks.applied), Ordering::SeqCst);
        Ok(marks)
    }

    /// Replaces the tables by a received snapshot: makes a new directory, loads and checks it, then names it in
    /// `DATA/CURRENT`. A crash before that leaves the old tables; a crash after it leaves the new ones.
    ///
    /// # Errors
    /// When the snapshot does not load or the disk fails; the old tables still count then.
    pub fn install(&self, snapshot: &Snapshot) -> Result<Loaded, StorageError> {
        let number = self.tables().number + 1;
        let path = state_path(&self.inner.data, number);
        directory::remove_directory(&path)?;
        snapshot.link_into(&path)?;
        let tables = Tables::open(&self.inner.data, number)?;
        let loaded = tables.load()?;
        if loaded.applied != snapshot.manifest().applied {
            return Err(StorageError::BadSnapshot("its tables are of another position than it says".into()));
        }
        self.guard(write_current(&self.inner.data, number))?;
        let old = {
            let mut current = self.inner.tables.write().unwrap_or_else(std::sync::PoisonError::into_inner);
            std::mem::replace(&mut *current, Arc::new(tables))
        };
        let next = next_index(loaded.applied);
        self.inner.written_next.store(next, Ordering::SeqCst);
        self.inner.flushed_next.store(next, Ordering::SeqCst);
        old.replaced.replaced.store(true, Ordering::SeqCst);
        Ok(loaded)
    }

    /// Reads a row of the archive.
    ///
    /// # Errors
    /// When the disk fails, after the failure handler was called.
    pub fn archived(&self, key: archive::Key) -> Result<Option<Vec<u8>>, StorageError> {
        let (tables, key) = (self.settled()?, [&[archive::TABLE][..], &format::encode(&key)].concat());
        self.guard(tables.db.get_cf(tables.rows_family(), key).map_err(StorageError::database(&tables.path)))
    }

    /// Reads the whole archive, for a backup.
    ///
    /// # Errors
    /// When the disk fails, after the failure handler was called.
    pub fn archive(&self) -> Result<Vec<RowChange>, StorageError> {
        self.guard(self.settled()?.archive())
    }

    /// Reads all files, and checks their checksums.
    ///
    /// # Errors
    /// Names the file. The failure handler is not called.
    pub fn scrub(&self) -> Result<(), StorageError> {
        let tables = self.tables();
        database::scrub(&tables.db, &tables.path, [database::STATE_ROWS, database::STATE_META])
    }

    /// Returns the tables with all that was written, for reading.
    fn settled(&self) -> Result<Arc<Tables>, StorageError> {
        let tables = self.tables();
        self.guard(tables.settle()).map(|()| tables)
    }

    fn tables(&self) -> Arc<Tables> {
        self.inner.tables.read().unwrap_or_else(std::sync::PoisonError::into_inner).clone()
    }

    fn guard<T>(&self, result: Result<T, StorageError>) -> Result<T, StorageError> {
        result.inspect_err(|error| (self.inner.on_failure)(error))
    }
}

/// Log position, membership and state hash of tables.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Marks {
    pub applied: Option<Position>,
    pub membership: Membership,
    pub hash: [u8; 16],
}

impl Tables {
    fn open(data: &Path, number: u64) -> Result<Self, StorageError> {
        let path = state_path(data, number);
        directory::create_directory(&path)?;
        Ok(Self::new(database::open_state(&path)?, path, number))
    }

    /// Opens the tables of a stopped controller, or of a snapshot.
    pub(crate) fn open_read_only(path: &Path) -> Result<Self, StorageError> {
        Ok(Self::new(database::open_state_read_only(path)?, path.into(), 0))
    }

    fn new(db: DB, path: PathBuf, number: u64) -> Self {
        let replaced = RemoveWhenReplaced { path: path.clone(), replaced: AtomicBool::new(false) };
        Self { db, path, number, pending: Mutex::default(), vm_index: Mutex::default(), replaced }
    }

    pub(crate) fn load(&self) -> Result<Loaded, StorageError> {
        let marks = self.marks()?;
        if marks.applied.is_none() {
            return Ok(Loaded { state: State::default(), applied: None, membership: marks.membership });
        }
        // Check the level before the rows: a newer version may have rows that cannot be read here.
        let level = self.level()?;
        if level > model::level::LATEST {
            return Err(StorageError::TooNew { level, known: model::level::LATEST });
        }
        let mut failed = None;
        let rows = self.rows().map_while(|row| row.map_err(|e| failed = Some(e)).ok());
        let state = State::load(rows.take_while(|(table, ..)| *table != archive::TABLE));
        if let Some(error) = failed {
            return Err(error);
        }
        let state = state.map_err(|error| self.unreadable(&error, marks.hash))?;
        if state.hash() != marks.hash {
            return Err(StorageError::Rows("they are not of the hash that was stored with them".into()));
        }
        Ok(Loaded { state, applied: marks.applied, membership: marks.membership })
    }

    /// Tells why a row does not load. Rows that still have their stored hash are as a later version wrote them.
    fn unreadable(&self, error: &LoadError, hash: [u8; 16]) -> StorageError {
        let stored = self.rows().map_while(Result::ok).take_while(|(table, ..)| *table != archive::TABLE);
        let sum = stored.fold(0_u128, |sum, (table, key, row)| sum.wrapping_add(row_hash(table, &key, &row)));
        if sum.to_le_bytes() == hash {
            StorageError::Unknown { what: "the state".into(), reason: error.to_string() }
        } else {
            StorageError::Rows(error.to_string())
        }
    }

    /// Returns the feature level of the rows.
    fn level(&self) -> Result<u32, StorageError> {
        let key = [&[model::Quorum::TABLE][..], &format::encode(&0_u8)].concat();
        let row = self.db.get_pinned_cf(self.rows_family(), key).map_err(StorageError::database(&self.path))?;
        let level = row.map_or(Some(model::level::OLDEST), |row| model::Quorum::level_of(&row));
        level.ok_or_else(|| StorageError::damaged("the feature level in the state tables"))
    }

    /// Returns every row: table, key, value.
    pub(crate) fn rows(&self) -> impl Iterator<Item = Result<(u8, Vec<u8>, Vec<u8>), StorageError>> + '_ {
        self.db.iterator_cf(self.rows_family(), IteratorMode::Start).map(|row| {
            let (key, value) = row.map_err(StorageError::database(&self.path))?;
            let (table, key) = key.split_first().ok_or_else(|| StorageError::damaged("a key of the state tables"))?;
            Ok((*table, key.to_vec(), value.into_vec()))
        })
    }

    pub(crate) fn archive(&self) -> Result<Vec<RowChange>, StorageError> {
        let rows = self.db.iterator_cf(self.rows_family(), IteratorMode::From(&[archive::TABLE], Direction::Forward));
        let change = |(key, row): (Box<[u8]>, Box<[u8]>)| RowChange {
            table: archive::TABLE,
            key: key[1..].into(),
            row: Some(row.into()),
        };
        rows.map(|row| row.map(change).map_err(StorageError::database(&self.path))).collect()
    }

    pub(crate) fn marks(&self) -> Result<Marks, StorageError> {
        Ok(Marks {
            applied: self.meta(APPLIED)?,
            membership: self.meta(MEMBERSHIP)?.unwrap_or_default(),
            hash: self.meta(HASH)?.unwrap_or_default(),
        })
    }

    fn flush(&self) -> Result<(), StorageError> {
        let mut options = FlushOptions::default();
        options.set_wait(true);
        self.db
            .flush_cfs_opt(&[&self.rows_family(), &self.meta_family()], &options)
            .map_err(StorageError::database(&self.path))
    }

    fn checkpoint(&self, path: &Path) -> Result<Marks, StorageError> {
        Checkpoint::new(&self.db)
            .and_then(|checkpoint| checkpoint.create_checkpoint(path))
            .map_err(StorageError::database(&self.path))?;
        Self::open_read_only(path)?.marks()
    }

    fn meta<T: serde::de::DeserializeOwned>(&self, key: &[u8]) -> Result<Option<T>, StorageError> {
        let what = || format!("the state tables' '{}'", String::from_utf8_lossy(key));
        let decode = |bytes: Vec<u8>| format::decode(&bytes).map_err(|error| StorageError::value(what(), error));
        self.encoded_meta(key)?.map(decode).transpose()
    }

    pub(crate) fn encoded_meta(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StorageError> {
        self.db.get_cf(self.meta_family(), key).map_err(StorageError::database(&self.path))
    }

    fn rows_family(&self) -> &ColumnFamily {
        self.db.cf_handle(STATE_ROWS).expect("opened with this column family")
    }

    fn meta_family(&self) -> &ColumnFamily {
        self.db.cf_handle(STATE_META).expect("opened with this column family")
    }
}

/// Returns the directory that `DATA/CURRENT` names, for reading a stopped controller.
pub(crate) fn current_path(data: &Path) -> Result<PathBuf, StorageError> {
    let number = current_number(data)?.ok_or_else(|| StorageError::damaged(format!("{CURRENT} (it is missing)")))?;
    Ok(state_path(data, number))
}

fn next_index(applied: Option<Position>) -> u64 {
    applied.map_or(0, |p| p.index + 1)
}

fn state_path(data: &Path, number: u64) -> PathBuf {
    data.join(format!("{PREFIX}{number}"))
}

fn current_number(data: &Path) -> Result<Option<u64>, StorageError> {
    let path = data.join(CURRENT);
    let text = match fs::read_to_string(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(StorageError::file(path)(error)),
    };
    let number = text.trim_end().strip_prefix(PREFIX).and_then(|n| n.parse().ok());
    number.map(Some).ok_or_else(|| StorageError::damaged(CURRENT))
}

fn write_current(data: &Path, number: u64) -> Result<(), StorageError> {
    directory::replace_file(&data.join(CURRENT), format!("{PREFIX}{number}\n").as_bytes())
}

fn remove_others(data: &Path, number: u64) -> Result<(), StorageError> {
    let keep = format!("{PREFIX}{number}");
    for (name, path) in directory::entries(data)? {
        if name.starts_with(PREFIX) && name != keep {
            directory::remove_directory(&path)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
