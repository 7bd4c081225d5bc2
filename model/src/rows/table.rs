//! An in-memory table that tracks which rows have changed since they were last taken for writing to disk.

use std::{
    borrow::Borrow,
    collections::{BTreeMap, BTreeSet},
    ops::RangeBounds,
    sync::Arc,
};

use imbl::{OrdMap, ordmap, shared_ptr::DefaultSharedPtr};
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    basis::{self, Read},
    format::{FormatError, decode, encode, hashed_form},
    history::Before,
};

/// A row as it goes to disk: table number, encoded key, encoded row or `None` when it was deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowChange {
    pub table: u8,
    pub key: Vec<u8>,
    pub row: Option<Vec<u8>>,
}

#[derive(Clone, Debug)]
pub struct Table<K: Ord, V> {
    number: u8,
    /// Rows are on the heap because ids rise, which leaves the nodes of the tree half empty. A clone shares them until it changes one.
    rows: OrdMap<K, Arc<Held<V>>>,
    /// Keys that changed since the last `note`, in the order in which they changed.
    fresh: Vec<K>,
    /// Keys that changed since the last `drain`, and that `note` has shown.
    changed: BTreeSet<K>,
    /// Keys of the rows that were removed since the last `take_removed`.
    removed: Vec<K>,
    /// Encodes a row for the history, and leaves it as it was; `None`: the table has no history.
    kept: Option<fn(&mut V) -> Vec<u8>>,
    /// The encoded rows as they were before the entry that is being applied.
    before: BTreeMap<K, Option<Vec<u8>>>,
}

/// A row with the hash that it adds to the hash of the state.
#[derive(Clone, Debug)]
struct Held<V> {
    row: V,
    hash: u128,
}

#[derive(Debug, thiserror::Error)]
#[error("a row of table {table} cannot be read: {reason}")]
pub struct LoadError {
    pub table: u8,
    pub reason: String,
}

/// Each of these notes what it reads, for the [`basis`] of a command.
impl<K: Ord + Serialize, V> Table<K, V> {
    pub fn get<Q: Ord + Serialize + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        basis::note(|| Read::Row(self.number, encode(key)));
        self.rows.get(key).map(|held| &held.row)
    }
    pub fn contains(&self, key: &K) -> bool {
        self.get(key).is_some()
    }
    pub fn len(&self) -> usize {
        self.all().len()
    }
    pub fn is_empty(&self) -> bool {
        self.all().is_empty()
    }
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> {
        self.all().iter().map(|(key, held)| (key, &held.row))
    }
    pub fn values(&self) -> impl DoubleEndedIterator<Item = &V> {
        self.all().values().map(|held| &held.row)
    }
    pub fn range<R: RangeBounds<K>>(&self, range: R) -> impl DoubleEndedIterator<Item = (&K, &V)> {
        basis::note_unknown();
        self.rows.range(range).map(|(key, held)| (key, &held.row))
    }
    /// Works like `range`, for a range that this question stands for.
    pub(crate) fn range_for<R: RangeBounds<K>>(&self, read: impl FnOnce() -> Read, range: R) -> Rows<'_, K, V> {
        basis::note(read);
        Rows(self.rows.range(range))
    }

    fn all(&self) -> &OrdMap<K, Arc<Held<V>>> {
        basis::note(|| Read::Table(self.number));
        &self.rows
    }
}

/// Iterates over a range of a table.
pub(crate) struct Rows<'a, K, V>(ordmap::RangedIter<'a, K, Arc<Held<V>>, DefaultSharedPtr>);

impl<'a, K, V> Iterator for Rows<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        self.0.next().map(|(key, held)| (key, &held.row))
    }
}

impl<K, V> DoubleEndedIterator for Rows<'_, K, V> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.0.next_back().map(|(key, held)| (key, &held.row))
    }
}

impl<K: Ord + Clone + Serialize + DeserializeOwned, V: Clone + Serialize + DeserializeOwned> Table<K, V> {
    pub(crate) fn new(number: u8) -> Self {
        Self {
            number,
            rows: OrdMap::new(),
            fresh: Vec::new(),
            changed: BTreeSet::new(),
            removed: Vec::new(),
            kept: None,
            before: BTreeMap::new(),
        }
    }

    pub(crate) fn keep(&mut self, encode: fn(&mut V) -> Vec<u8>) {
        self.kept = Some(encode);
    }

    pub(crate) fn stop_keeping(&mut self) {
        self.kept = None;
    }

    fn note_before(&mut self, key: &K) {
        if let Some(encode) = self.kept {
            self.before
                .entry(key.clone())
                .or_insert_with(|| self.rows.get_mut(key).map(|held| encode(&mut Arc::make_mut(held).row)));
        }
    }

    /// Appends to `rows` the previous contents of the rows that changed since the last call.
    #[inline]
    pub(crate) fn take_before(&mut self, rows: &mut Vec<Before>) {
        let Some(kept) = self.kept.filter(|_| !self.before.is_empty()) else { return };
        while let Some((key, before)) = self.before.pop_first() {
            if self.rows.get_mut(&key).map(|held| kept(&mut Arc::make_mut(held).row)) != before {
                rows.push((self.number, encode(&key), before));
            }
        }
    }

    pub(crate) fn put(&mut self, key: K, row: V) -> Option<V> {
        self.note_before(&key);
        self.fresh.push(key.clone());
        match self.rows.get_mut(&key) {
            Some(held) => Some(std::mem::replace(&mut Arc::make_mut(held).row, row)),
            None => {
                self.rows.insert(key, Arc::new(Held { row, hash: 0 }));
                None
            }
        }
    }

    /// Changes a row in place; `None` when there is no such row.
    pub(crate) fn update<T>(&mut self, key: &K, change: impl FnOnce(&mut V) -> T) -> Option<T> {
        self.note_before(key);
        self.update_unkept(key, change)
    }

    /// Like `update`, but for fields that the history leaves out. It skips encoding the row for the history.
    pub(crate) fn update_unkept<T>(&mut self, key: &K, change: impl FnOnce(&mut V) -> T) -> Option<T> {
        let held = self.rows.get_mut(key)?;
        self.fresh.push(key.clone());
        Some(change(&mut Arc::make_mut(held).row))
    }

    /// Removes a row. Its hash is subtracted from `state_hash` at once, because the table cannot keep it for later.
    pub(crate) fn remove(&mut self, key: &K, state_hash: &mut u128) -> Option<V> {
        self.note_before(key);
        let held = self.rows.remove(key)?;
        *state_hash = state_hash.wrapping_sub(held.hash);
        self.fresh.push(key.clone());
        self.removed.push(key.clone());
        Some(Arc::unwrap_or_clone(held).row)
    }

    /// Calls `show` for each row that was removed since the last call, and is still gone.
    #[inline]
    pub(crate) fn take_removed(&mut self, mut show: impl FnMut(K)) {
        while let Some(key) = self.removed.pop() {
            if !self.rows.contains_key(&key) {
                show(key);
            }
        }
    }

    /// Calls `show` once for each row that changed since the last call, in key order. A deleted row is passed as `None`.
    pub(crate) fn note(&mut self, mut show: impl FnMut(&K, Option<&V>)) {
        if self.fresh.is_empty() {
            return;
        }
        if self.fresh.len() > 1 {
            self.fresh.sort_unstable();
            self.fresh.dedup();
        }
        for key in self.fresh.drain(..) {
            show(&key, self.rows.get(&key).map(|held| &held.row));
            self.changed.insert(key);
        }
    }

    pub(crate) fn drain(&mut self, changes: &mut Vec<RowChange>, state_hash: &mut u128) {
        if self.fresh.is_empty() && self.changed.is_empty() {
            return;
        }
        self.changed.extend(self.fresh.drain(..));
        for key in std::mem::take(&mut self.changed) {
            let encoded_key = encode(&key);
            let row = self.rows.get_mut(&key).map(|held| {
                let row = encode(&held.row);
                let hash = row_hash(self.number, &encoded_key, &hashed_form(&held.row, &row));
                *state_hash = state_hash.wrapping_sub(held.hash).wrapping_add(hash);
                Arc::make_mut(held).hash = hash;
                row
            });
            changes.push(RowChange { table: self.number, key: encoded_key, row });
        }
    }

    /// Returns the hash of the row with this encoded key, or of all rows. It is the same before and after a `drain`.
    pub(crate) fn hash_of(&self, key: Option<&[u8]>) -> u128 {
        let hash = |key: &K, held: &Held<V>| match self.fresh.contains(key) || self.changed.contains(key) {
            true => row_hash(self.number, &encode(key), &hashed_form(&held.row, &encode(&held.row))),
            false => held.hash,
        };
        match key.map(decode::<K>) {
            Some(key) => key.ok().and_then(|key| Some(hash(&key, self.rows.get(&key)?))).unwrap_or(0),
            None => self.rows.iter().fold(0, |sum, (key, held)| sum.wrapping_add(hash(key, held))),
        }
    }

    /// Returns the hash of all rows as of the last `drain`.
    pub(crate) fn stored_hash(&self) -> u128 {
        self.rows.values().fold(0, |sum, held| sum.wrapping_add(held.hash))
    }

    /// Every row as it goes to disk.
    pub(crate) fn encoded(&self) -> impl Iterator<Item = RowChange> {
        let change = |(key, row): (&K, &V)| RowChange { table: self.number, key: encode(key), row: Some(encode(row)) };
        self.iter().map(change)
    }

    /// Clears the recorded changes after a load. The rows that the default state had inserted are not real changes.
    pub(crate) fn settle(&mut self) {
        self.fresh.clear();
        self.changed.clear();
    }

    pub(crate) fn load(&mut self, key: &[u8], row: &[u8], state_hash: &mut u128) -> Result<(), LoadError> {
        let refuse = |e: FormatError| LoadError { table: self.number, reason: e.to_string() };
        let decoded_key: K = decode(key).map_err(refuse)?;
        let decoded: V = decode(row).map_err(refuse)?;
        let hash = row_hash(self.number, key, &hashed_form(&decoded, row));
        *state_hash = state_hash.wrapping_add(hash);
        self.rows.insert(decoded_key, Arc::new(Held { row: decoded, hash }));
        Ok(())
    }
}

/// Returns the hash of one row. The state's hash is the sum of all row hashes, so it does not depend on the order or batching of
/// changes.
pub fn row_hash(table: u8, key: &[u8], row: &[u8]) -> u128 {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&[table]).update(&(key.len() as u64).to_le_bytes()).update(key).update(row);
    let mut half = [0; 16];
    half.copy_from_slice(&hasher.finalize().as_bytes()[..16]);
    u128::from_le_bytes(half)
}
