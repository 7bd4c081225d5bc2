//! What this process has seen of the members over time: who has lost entries, who stands still, and whether its own snapshot is sound.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use storage::{failure::StorageError, record::Position, snapshot::Snapshot};

use crate::status::Report;

/// A member that is behind and applies nothing for this long has stalled. It is the timeout of a batch of entries.
const STALLED: Duration = Duration::from_secs(30);

#[derive(Default)]
pub struct Observed {
    members: Mutex<BTreeMap<u64, Member>>,
    /// The position of a snapshot that could not be read, and why.
    damage: Mutex<Option<(Option<Position>, String)>>,
}

#[derive(Default)]
struct Member {
    process: u64,
    durable: u64,
    /// Its next report is of a process that has lost entries.
    has_lost: bool,
    is_reverted: bool,
    /// The index at which it has stood behind another member, and since when.
    behind: Option<(u64, Instant)>,
}

impl Observed {
    pub fn has_lost_entries(&self, id: u64) {
        self.members().entry(id).or_default().has_lost = true;
    }

    /// Notes a member's report, as soon as it arrives.
    pub fn note(&self, id: u64, report: &Report) {
        let mut members = self.members();
        let member = members.entry(id).or_default();
        if member.process != report.process {
            let has_lost = member.has_lost || (report.process != 0 && report.began_with < member.durable);
            *member = Member { process: report.process, has_lost, ..Member::default() };
        }
        member.durable = member.durable.max(report.durable);
        if std::mem::take(&mut member.has_lost) && !std::mem::replace(&mut member.is_reverted, true) {
            tracing::error!(
                controller = id,
                kind = "controller-went-back",
                "alert: a controller has lost log entries that it had acknowledged"
            );
        }
    }

    /// Returns for how long a member has stalled. `behind_at` is its applied index, if it answers and another has a higher one.
    pub fn stalled(&self, id: u64, behind_at: Option<u64>, now: Instant) -> Option<Duration> {
        let mut members = self.members();
        let behind = &mut members.entry(id).or_default().behind;
        *behind = behind_at.map(|index| behind.filter(|(at, _)| *at == index).unwrap_or((index, now)));
        behind.map(|(_, since)| now - since).filter(|lasted| *lasted >= STALLED)
    }

    /// See [`Report::reverted`].
    pub fn reverted(&self) -> Vec<u64> {
        self.members().values().filter(|it| it.is_reverted && it.process != 0).map(|it| it.process).collect()
    }

    /// Notes that a snapshot cannot be sent. The process goes on: the state in its memory may be the only sound copy.
    pub fn note_damage(&self, snapshot: &Snapshot, error: &StorageError) {
        tracing::error!(%error, kind = "controller-damaged", "alert: this controller's snapshot is damaged, and cannot be sent");
        *self.damaged() = Some((snapshot.manifest().applied, error.to_string()));
    }

    pub fn is_damaged(&self, snapshot: &Snapshot) -> bool {
        self.damaged().as_ref().is_some_and(|(at, _)| *at == snapshot.manifest().applied)
    }

    pub fn damage(&self) -> Option<String> {
        self.damaged().as_ref().map(|(_, why)| why.clone())
    }

    fn damaged(&self) -> MutexGuard<'_, Option<(Option<Position>, String)>> {
        self.damage.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn members(&self) -> MutexGuard<'_, BTreeMap<u64, Member>> {
        self.members.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_process_that_began_with_less_than_was_synced_is_reverted() {
        let observed = Observed::default();
        for (process, began_with, durable, reverted) in [
            (1, 0, 50, None),
            (2, 50, 60, None),
            (3, 59, 70, Some(3)),
            (3, 59, 80, Some(3)),
            (4, 80, 80, None),
            (0, 0, 0, None),
        ] {
            observed.note(2, &Report { process, began_with, durable, ..Report::default() });
            assert_eq!(observed.reverted().pop(), reverted, "process {process}");
        }
    }

    #[test]
    fn a_member_has_stalled_only_while_it_is_behind_at_one_index() {
        let (observed, began) = (Observed::default(), Instant::now());
        let looks = [(0, Some(5)), (1, Some(6)), (2, Some(6)), (3, None), (4, Some(6))];
        let stalled = looks.map(|(turn, at)| observed.stalled(2, at, began + STALLED * turn).is_some());
        assert_eq!(stalled, [false, false, true, false, false]);
    }
}
