//! The latest changes, entry by entry, for watchers. Every replica keeps the same window of changes in memory.
//!
//! ```text
//!   apply: index, changed rows ──► window of the newest changes ──► any number of readers, each with its own position
//! ```
//!
//! A reader has only an index, not a queue. A slow reader therefore costs nothing, and gets an error when the window has moved
//! past it.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Mutex, PoisonError},
};

use model::{
    Noun, State, TenantId,
    state::{Change, Owner},
    table::RowChange,
};

/// Number of changes kept: a minute at a thousand a second, in about ten megabytes.
const KEPT: usize = 65_536;

/// A batch of matching changes after an index, up to and including `upto`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changes {
    /// The changes, in the order of their log indexes. Changes of one entry are never split.
    pub changes: Vec<(u64, Change)>,
    pub upto: u64,
}

/// Error: the feed no longer holds the changes after the requested index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compacted {
    /// Changes after this index are still kept.
    pub kept_after: u64,
}

pub struct Feed {
    window: Mutex<Window>,
    kept: usize,
}

struct Window {
    /// Every change after this index, up to `upto`, is in `changes`.
    after: u64,
    upto: u64,
    changes: VecDeque<(u64, Change)>,
    /// Owner of each resource. It is kept so that a deletion can still name the owner.
    owners: BTreeMap<(Noun, String), TenantId>,
}

impl Feed {
    pub fn new(state: &State, index: u64) -> Self {
        Self::keeping(KEPT, state, index)
    }

    fn keeping(kept: usize, state: &State, index: u64) -> Self {
        Self { window: Mutex::new(Window::empty(state, index)), kept }
    }

    /// Starts anew after a snapshot replaced the state: the changes in between are unknown.
    pub fn begin_again(&self, state: &State, index: u64) {
        *self.lock() = Window::empty(state, index);
    }

    /// Adds the changes of the entries up to `upto`, in order.
    pub fn extend(&self, upto: u64, changes: Vec<(u64, Change)>) {
        let mut window = self.lock();
        for (index, mut change) in changes {
            window.settle_owner(&mut change);
            window.changes.push_back((index, change));
        }
        window.upto = upto;
        while window.changes.len() > self.kept {
            let Some((index, _)) = window.changes.pop_front() else { break };
            window.after = index;
            while window.changes.front().is_some_and(|(next, _)| *next == index) {
                window.changes.pop_front();
            }
        }
    }

    /// Returns up to about `most` changes after the index `after` that match the filter `wanted`.
    ///
    /// # Errors
    /// When not all of them are kept any more.
    pub fn read(&self, after: u64, most: usize, wanted: impl Fn(&Change) -> bool) -> Result<Changes, Compacted> {
        let window = self.lock();
        if after < window.after {
            return Err(Compacted { kept_after: window.after });
        }
        let mut read = Changes { changes: Vec::new(), upto: window.upto.max(after) };
        let first = window.changes.partition_point(|(index, _)| *index <= after);
        let mut previous = after;
        for (index, change) in window.changes.range(first..) {
            if *index != previous && read.changes.len() >= most {
                read.upto = previous;
                break;
            }
            previous = *index;
            if wanted(change) {
                read.changes.push((*index, change.clone()));
            }
        }
        Ok(read)
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Window> {
        self.window.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Changes and rows of a batch of entries.
#[derive(Default)]
pub struct Gathered {
    changes: Vec<(u64, Change)>,
    rows: Vec<RowChange>,
}

impl Gathered {
    /// Records the changes of one entry; call it after each entry. Recording per entry makes the changes equal on all replicas,
    /// although their batches differ.
    pub fn note(&mut self, index: u64, state: &mut State) {
        self.changes.extend(state.note_changes().into_iter().map(|change| (index, change)));
    }

    /// Takes out the rows that changed since the last call, each once and with its present content. Only then does
    /// the hash of the state cover them.
    pub fn take_rows(&mut self, state: &mut State) {
        self.rows.append(&mut state.drain_changes());
    }

    pub fn into_parts(self) -> (Vec<RowChange>, Vec<(u64, Change)>) {
        (self.rows, self.changes)
    }
}

impl Window {
    fn empty(state: &State, index: u64) -> Self {
        let owners = state.owners().collect();
        Self { after: index, upto: index, changes: VecDeque::new(), owners }
    }

    /// Remembers the owner of a resource, or fills it in when the resource is gone.
    fn settle_owner(&mut self, change: &mut Change) {
        if change.noun.names_its_owner() {
            return;
        }
        let key = (change.noun, change.id.clone());
        match change.owner {
            Owner::Tenant(tenant) => drop(self.owners.insert(key, tenant)),
            Owner::Gone => change.owner = self.owners.remove(&key).map_or(Owner::Operators, Owner::Tenant),
            Owner::Everybody | Owner::Operators => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parameter(id: &str) -> Change {
        Change { noun: Noun::Parameter, id: id.into(), owner: Owner::Operators, present: true }
    }

    fn vm(owner: Owner, present: bool) -> Change {
        Change { noun: Noun::Vm, id: "vm-1".into(), owner, present }
    }

    #[test]
    fn a_tenant_hears_of_the_deletion_of_each_kind_of_thing() {
        let (mut window, acme) = (Window::empty(&State::default(), 0), Owner::Tenant(TenantId(1)));
        for noun in [Noun::Vm, Noun::SecurityGroup, Noun::FloatingIp, Noun::Balancer] {
            window.settle_owner(&mut Change { noun, ..vm(acme, true) });
            let mut gone = Change { noun, ..vm(Owner::Gone, false) };
            window.settle_owner(&mut gone);
            assert_eq!(gone.owner, acme, "{noun}");
        }
    }

    fn ids(read: &Changes) -> Vec<&str> {
        read.changes.iter().map(|(_, change)| change.id.as_str()).collect()
    }

    #[test]
    fn a_reader_gets_each_change_once_from_where_it_was() {
        let feed = Feed::keeping(10, &State::default(), 5);
        feed.extend(9, vec![(6, parameter("a")), (8, parameter("b")), (8, parameter("c")), (9, parameter("d"))]);
        let all = feed.read(5, 100, |_| true).unwrap();
        assert_eq!((ids(&all), all.upto), (vec!["a", "b", "c", "d"], 9));
        let some = feed.read(5, 2, |_| true).unwrap();
        assert_eq!((ids(&some), some.upto), (vec!["a", "b", "c"], 8), "an entry is not parted");
        let rest = feed.read(some.upto, 2, |_| true).unwrap();
        assert_eq!((ids(&rest), rest.upto), (vec!["d"], 9));
        let wanted = feed.read(6, 100, |change| change.id == "d").unwrap();
        assert_eq!((ids(&wanted), wanted.upto), (vec!["d"], 9));
        let none = feed.read(12, 100, |_| true).unwrap();
        assert_eq!((ids(&none), none.upto), (vec![], 12), "who is ahead waits");
    }

    #[test]
    fn who_is_left_behind_is_told_so() {
        let feed = Feed::keeping(2, &State::default(), 5);
        assert_eq!(feed.read(4, 1, |_| true), Err(Compacted { kept_after: 5 }), "it is older than the start");
        feed.extend(8, vec![(6, parameter("a")), (6, parameter("b")), (7, parameter("c")), (8, parameter("d"))]);
        assert_eq!(feed.read(5, 1, |_| true), Err(Compacted { kept_after: 6 }));
        assert_eq!(ids(&feed.read(6, 9, |_| true).unwrap()), ["c", "d"]);
        feed.begin_again(&State::default(), 20);
        assert_eq!(feed.read(8, 1, |_| true), Err(Compacted { kept_after: 20 }));
    }

    #[test]
    fn what_is_gone_was_somebodys() {
        let feed = Feed::keeping(9, &State::default(), 0);
        let owner = Owner::Tenant(TenantId(3));
        feed.extend(2, vec![(1, vm(owner, true)), (2, vm(Owner::Gone, false))]);
        let seen = feed.read(0, 9, |change| change.owner == owner).unwrap();
        assert_eq!(seen.changes, [(1, vm(owner, true)), (2, vm(owner, false))]);
    }
}
