//! The history on disk, by log index (ADR 0071). It is written with the rows, and is included in snapshots but not in backups.

use std::{
    collections::BTreeMap,
    sync::{MutexGuard, PoisonError},
};

use model::{
    State, Timestamp, format,
    history::{self, At, Undo},
};
use rocksdb::{Direction, IteratorMode, WriteBatch, WriteOptions};

use super::{APPLIED, HASH, StateStore, Tables};
use crate::{failure::StorageError, record::Position};

const PREFIX: &[u8] = b"undo";

pub(super) fn key(index: u64) -> Vec<u8> {
    [PREFIX, &index.to_be_bytes()].concat()
}

/// Finds the records of one VM. It is only in memory, and each reader first adds the records that are new.
#[derive(Default)]
pub(super) struct VmIndex {
    /// The newest record that was added.
    last: u64,
    /// Log indexes, oldest first, by the key of the VM's row.
    changes: BTreeMap<Vec<u8>, Vec<u64>>,
}

impl Tables {
    fn vm_index(&self) -> MutexGuard<'_, VmIndex> {
        self.vm_index.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A consistent view of the rows and their history. The tables can change meanwhile.
pub struct Frozen<'a> {
    tables: &'a Tables,
    view: rocksdb::Snapshot<'a>,
}

impl StateStore {
    /// Calls `read` with a consistent view of the rows and their history, without delaying writes.
    pub fn frozen<T>(&self, read: impl FnOnce(&Frozen) -> T) -> T {
        // A failure has ended the process, and the tables are consistent without it.
        let tables = self.settled().unwrap_or_else(|_| self.tables());
        read(&Frozen { tables: &tables, view: tables.db.snapshot() })
    }

    /// Removes the history that is only needed for states before `since`. Also removes the oldest records when the history exceeds
    /// about `most_bytes`.
    ///
    /// # Errors
    /// When the disk fails, or the history is damaged.
    pub fn trim_history(&self, since: Timestamp, most_bytes: u64) -> Result<(), StorageError> {
        self.frozen(|frozen| {
            let (tables, mut bytes, mut is_enough) = (frozen.tables, 0, false);
            for record in frozen.records() {
                let (undo, size) = record?;
                if is_enough {
                    let (mut batch, mut options) = (WriteBatch::default(), WriteOptions::default());
                    batch.delete_range_cf(tables.meta_family(), key(0), key(undo.index + 1));
                    options.disable_wal(true);
                    tables.vm_index().changes.retain(|_, indexes| {
                        indexes.retain(|index| *index > undo.index);
                        !indexes.is_empty()
                    });
                    return self
                        .guard(tables.db.write_opt(batch, &options).map_err(StorageError::database(&tables.path)));
                }
                bytes += size as u64;
                is_enough = undo.at <= since || bytes >= most_bytes;
            }
            Ok(())
        })
    }
}

impl Frozen<'_> {
    /// Iterates over the history, newest first.
    pub fn history(&self) -> impl Iterator<Item = Result<Undo, StorageError>> {
        self.records().map(|record| record.map(|(undo, _)| undo))
    }

    /// Iterates over the records that change the VM with this key, newest first.
    ///
    /// # Errors
    /// When the disk fails, or the history is damaged.
    pub fn history_of_vm(&self, vm: &[u8]) -> Result<impl Iterator<Item = Result<Undo, StorageError>>, StorageError> {
        let mut index = self.tables.vm_index();
        let (mut newest, mut added) = (index.last, Vec::new());
        for undo in self.history() {
            let undo = undo?;
            if undo.index <= index.last {
                break;
            }
            newest = newest.max(undo.index);
            added.extend(undo.rows.into_iter().filter(|row| row.0 == history::VMS).map(|row| (row.1, undo.index)));
        }
        for (vm, at) in added.into_iter().rev() {
            index.changes.entry(vm).or_default().push(at);
        }
        index.last = newest;
        // This view lacks the records that are newer than it, and those that were trimmed.
        let read = |at| self.view.get_cf(self.tables.meta_family(), key(at)).transpose();
        let records = index.changes.get(vm).cloned().unwrap_or_default().into_iter().rev().filter_map(read);
        Ok(records.map(|bytes| decoded(&bytes.map_err(StorageError::database(&self.tables.path))?)))
    }

    /// Reads a present row.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn row(&self, table: u8, key: &[u8]) -> Result<Option<Vec<u8>>, StorageError> {
        let row = self.view.get_cf(self.tables.rows_family(), [&[table], key].concat());
        row.map_err(StorageError::database(&self.tables.path))
    }

    /// Builds a copy of the state, and returns it with its log index.
    ///
    /// # Errors
    /// When the disk fails, or the rows are not of the hash that was stored with them.
    pub fn state(&self) -> Result<(State, u64), StorageError> {
        let failure = || StorageError::database(&self.tables.path);
        let Some(applied) = self.meta::<Position>(APPLIED)? else { return Ok((State::default(), 0)) };
        let mut failed = None;
        let rows = self.view.iterator_cf(self.tables.rows_family(), IteratorMode::Start);
        let rows = rows.map_while(|row| row.map_err(|error| failed = Some(error)).ok());
        let rows = rows.filter_map(|(key, row)| Some((*key.first()?, key[1..].to_vec(), row.into_vec())));
        let state = State::load(rows.take_while(|(table, ..)| *table != model::archive::TABLE));
        failed.map_or(Ok(()), Err).map_err(failure())?;
        let state = state.map_err(|error| StorageError::Rows(error.to_string()))?;
        if Some(state.hash()) != self.meta(HASH)? {
            return Err(StorageError::Rows("they are not of the hash that was stored with them".into()));
        }
        Ok((state, applied.index))
    }

    fn meta<T: serde::de::DeserializeOwned>(&self, key: &[u8]) -> Result<Option<T>, StorageError> {
        let bytes =
            self.view.get_cf(self.tables.meta_family(), key).map_err(StorageError::database(&self.tables.path))?;
        let what = || format!("the state tables' '{}'", String::from_utf8_lossy(key));
        bytes.map(|bytes| format::decode(&bytes).map_err(|error| StorageError::value(what(), error))).transpose()
    }

    /// Returns the state at `at`, with the log index of its last change. If the history does not reach back that far, the inner
    /// `Err` holds the time at which it begins.
    ///
    /// # Errors
    /// When the disk fails, or the history is damaged.
    pub fn state_at(&self, at: At) -> Result<Result<(State, u64), Timestamp>, StorageError> {
        let (mut rows, mut begins) = (BTreeMap::new(), Timestamp(0));
        for undo in self.history() {
            let undo = undo?;
            if at.includes(undo.index, undo.at) {
                self.add_unchanged(&mut rows)?;
                let rows = rows.into_iter().filter_map(|((table, key), row)| Some((table, key, row?)));
                let state = State::earlier(rows, undo.at).map_err(|error| StorageError::Rows(error.to_string()))?;
                return Ok(Ok((state, undo.index)));
            }
            begins = undo.at;
            rows.extend(undo.rows.into_iter().map(|(table, key, row)| ((table, key), row)));
        }
        Ok(Err(begins))
    }

    fn add_unchanged(&self, rows: &mut Rows) -> Result<(), StorageError> {
        for table in (0..=u8::MAX).filter(|table| history::is_kept(*table)) {
            for row in
                self.view.iterator_cf(self.tables.rows_family(), IteratorMode::From(&[table], Direction::Forward))
            {
                let (key, row) = row.map_err(StorageError::database(&self.tables.path))?;
                let Some(key) = key.strip_prefix(&[table]) else { break };
                rows.entry((table, key.to_vec())).or_insert(Some(row.into()));
            }
        }
        Ok(())
    }

    /// Iterates over the records with their sizes in bytes, newest first.
    fn records(&self) -> impl Iterator<Item = Result<(Undo, usize), StorageError>> {
        let all =
            self.view.iterator_cf(self.tables.meta_family(), IteratorMode::From(&key(u64::MAX), Direction::Reverse));
        all.take_while(|record| !matches!(record, Ok((key, _)) if !key.starts_with(PREFIX))).map(|record| {
            let (_, bytes) = record.map_err(StorageError::database(&self.tables.path))?;
            Ok((decoded(&bytes)?, bytes.len()))
        })
    }
}

fn decoded(bytes: &[u8]) -> Result<Undo, StorageError> {
    format::decode_known(bytes).map_err(|_| StorageError::damaged("the history"))
}

/// Rows by table and key. The value is `None` for a row that did not exist.
type Rows = BTreeMap<(u8, Vec<u8>), Option<Vec<u8>>>;
