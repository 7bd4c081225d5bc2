//! Remembers whom and what each audit record is about, so that a filtered list reads only the records that may match.
//!
//! It is only in memory, and lists fill it as they read. A record never changes.

use std::{
    collections::{BTreeMap, VecDeque},
    hash::{BuildHasher, RandomState},
    ops::Range,
    sync::{Arc, Mutex, PoisonError},
};

use model::TenantId;

/// Limits the memory: a full trail takes 0.6 MB.
const MAX_TRAILS: usize = 32;
/// The hashes of a record that was not read yet.
const UNREAD: [u16; 3] = [0; 3];

#[derive(Default)]
pub(crate) struct AuditIndex(Mutex<BTreeMap<TenantId, Arc<Mutex<TrailIndex>>>>);

#[derive(Default)]
pub(crate) struct TrailIndex {
    hasher: RandomState,
    /// The number of the first record.
    first: u64,
    /// For each record, the hashes of its user, its id and its name.
    hashes: VecDeque<[u16; 3]>,
}

impl AuditIndex {
    pub fn of(&self, trail: TenantId) -> Arc<Mutex<TrailIndex>> {
        let mut trails = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if trails.len() >= MAX_TRAILS && !trails.contains_key(&trail) {
            trails.pop_last();
        }
        trails.entry(trail).or_default().clone()
    }
}

impl TrailIndex {
    /// Forgets the records before `kept`, and makes room for the new ones.
    pub fn follow(&mut self, kept: &Range<u64>) {
        let gone = kept.start.saturating_sub(self.first);
        self.hashes.drain(..self.hashes.len().min(gone as usize));
        self.first += gone;
        self.hashes.resize(self.hashes.len().max(kept.end.saturating_sub(self.first) as usize), UNREAD);
    }

    pub fn note(&mut self, number: u64, user_id_name: [&str; 3]) {
        let hashes = user_id_name.map(|text| self.hash(text));
        if let Some(known) = number.checked_sub(self.first).and_then(|at| self.hashes.get_mut(at as usize)) {
            *known = hashes;
        }
    }

    /// Returns the newest record before `before` that may be by this user and on this thing. An empty text stands for any.
    pub fn candidate(&self, before: u64, by: &str, on: &str) -> Option<u64> {
        let [by, on] = [by, on].map(|text| (!text.is_empty()).then(|| self.hash(text)));
        let may_match = |hashes: &[u16; 3]| {
            *hashes == UNREAD || (by.is_none_or(|by| by == hashes[0]) && on.is_none_or(|on| hashes[1..].contains(&on)))
        };
        let mut earlier = self.hashes.range(..self.hashes.len().min(before.saturating_sub(self.first) as usize));
        earlier.rposition(may_match).map(|at| self.first + at as u64)
    }

    fn hash(&self, text: &str) -> u16 {
        (self.hasher.hash_one(text) as u16).max(1)
    }
}

#[cfg(test)]
mod tests {
    use std::iter::successors;

    use super::*;

    #[test]
    fn only_records_that_match_or_were_never_read_are_candidates() {
        let mut index = TrailIndex::default();
        let mut others = (0..).map(|number| format!("other-{number}"));
        let other = others.find(|it| ["ann", "web"].iter().all(|own| index.hash(own) != index.hash(it))).unwrap();
        index.follow(&(10..15));
        for (number, user, name) in [(10, "ann", "web"), (11, &other, "web"), (12, "ann", &other), (14, &other, &other)]
        {
            index.note(number, [user, &other, name]);
        }
        let found = |index: &TrailIndex, by, on| {
            successors(index.candidate(u64::MAX, by, on), |last| index.candidate(*last, by, on)).collect::<Vec<_>>()
        };
        assert_eq!(found(&index, "", ""), [14, 13, 12, 11, 10]);
        assert_eq!(found(&index, "ann", ""), [13, 12, 10]);
        assert_eq!(found(&index, "ann", "web"), [13, 10]);
        index.follow(&(11..16));
        assert_eq!(found(&index, "", "web"), [15, 13, 11]);
        // A call that has looked at the state earlier may come later.
        index.follow(&(10..15));
        assert_eq!(found(&index, "", "web"), [15, 13, 11]);
        index.follow(&(100..102));
        assert_eq!(found(&index, "ann", "web"), [101, 100]);
    }
}
