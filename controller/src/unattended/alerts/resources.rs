//! Keeps what is wrong with tenants' numerous resources, so that a look for alerts need not visit them all.
//!
//! Their health follows from the state. So a changed row is judged at once. All are judged when an alert of a host, a pool or the
//! cloud begins or ends, because those are the causes of others. Else they are judged at intervals that grow with the time it takes.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use model::{
    health::{NOUNS, Nouns, Seen, Walk},
    state::Change,
};
use tokio::time::Instant;

use crate::{core::Core, service::quorum::alert::each_health_of};

const KEPT_NOUNS: [&str; 7] = ["volume", "vm", "gateway", "network", "image", "scaling-group", "tenant"];
/// The pause after a visit of all, as a multiple of its time and at most: while the state changes, and while it does not.
const PAUSE_WITH_CHANGES: (u32, Duration) = (100, Duration::from_secs(20));
const PAUSE_AT_REST: (u32, Duration) = (1000, Duration::from_mins(5));
/// Limits the changed rows that are judged while the state is locked once.
const AT_ONCE: usize = 1024;

pub(super) fn is_kept(nouns: &Nouns) -> bool {
    KEPT_NOUNS.contains(&nouns.noun)
}

#[derive(Default)]
pub(super) struct Resources {
    /// Only things that matter for alerts, by noun and number.
    unwell: BTreeMap<(&'static str, u64), Seen>,
    last_visit: Option<Visit>,
    /// The changes up to this log index are judged.
    judged: u64,
}

/// A visit of all resources.
struct Visit {
    ended: Instant,
    took: Duration,
    index: u64,
    causes: BTreeSet<String>,
}

impl Visit {
    fn is_outdated(&self, index: u64, causes: &BTreeSet<String>) -> bool {
        let (factor, limit) = if index == self.index { PAUSE_AT_REST } else { PAUSE_WITH_CHANGES };
        *causes != self.causes || self.ended.elapsed() >= (self.took * factor).min(limit)
    }
}

impl Resources {
    /// Brings the findings up to date. `causes` names the alerts of all other things.
    pub async fn refresh(&mut self, core: &Core, causes: BTreeSet<String>) {
        let index = *core.replica.watch_applied().borrow();
        let is_recent = self.last_visit.as_ref().is_some_and(|visit| !visit.is_outdated(index, &causes));
        if is_recent && self.judge_changes(core).await {
            return;
        }
        let began = Instant::now();
        self.unwell.clear();
        each_health_of(core, is_kept, |_| None, |noun, seen| self.note(noun, seen)).await;
        self.last_visit = Some(Visit { ended: Instant::now(), took: began.elapsed(), index, causes });
        self.judged = index;
    }

    pub fn unwell(&self) -> impl Iterator<Item = &Seen> {
        self.unwell.values()
    }

    /// Returns false if the changes are no longer known.
    async fn judge_changes(&mut self, core: &Core) -> bool {
        let place = |change: &Change| NOUNS.iter().position(|it| is_kept(it) && it.noun == change.noun.word());
        let Ok(read) = core.replica.changes(self.judged, usize::MAX, |change| place(change).is_some()) else {
            return false;
        };
        let row = |change: &Change| Some((place(change)?, change.id.rsplit('-').next()?.parse::<u64>().ok()?));
        let rows: BTreeSet<_> = read.changes.iter().filter_map(|(_, change)| row(change)).collect();
        for rows in Vec::from_iter(rows).chunks(AT_ONCE) {
            core.replica.read(|state| {
                core.with_telemetry(|telemetry| {
                    for (place, number) in rows {
                        let Nouns { noun, step, .. } = NOUNS[*place];
                        self.unwell.remove(&(noun, *number));
                        // In place of a deleted row this judges the next one.
                        let walk = Walk { state, telemetry, tenant: None, after: number.saturating_sub(1), most: 1 };
                        step(&walk, &mut |seen| self.note(noun, seen));
                    }
                });
            });
            tokio::task::yield_now().await;
        }
        self.judged = read.upto;
        true
    }

    fn note(&mut self, noun: &'static str, seen: Seen) {
        if seen.matters_for_alerts() {
            self.unwell.insert((noun, seen.number()), seen);
        }
    }
}

#[cfg(test)]
mod tests {
    use model::{Actor, Command, NodeCommand, NodeId, NodeState, VmCommand, VmId};

    use super::*;
    use crate::service::omitted::tests::world::World;

    #[tokio::test]
    async fn a_changed_row_is_judged_at_once_and_the_others_when_a_cause_changes() {
        let (world, mut resources) = (World::new().await, Resources::default());
        let (cloud, node) = (&world.cloud, NodeId(1));
        let set = async |state| {
            cloud.done(Actor::System, Command::Node(NodeCommand::SetState { node, incarnation: 1, state })).await;
        };
        let mut is_unknown = async |causes: &[&str]| {
            // The last visit is that of a large cloud, and has just ended.
            if let Some(visit) = &mut resources.last_visit {
                (visit.ended, visit.took) = (Instant::now(), Duration::from_secs(1));
            }
            resources.refresh(&cloud.core, causes.iter().map(ToString::to_string).collect()).await;
            resources.unwell().any(|seen| seen.name == "web" && seen.health.grade == model::health::Grade::Unknown)
        };
        assert!(!is_unknown(&[]).await);
        cloud.done(Actor::System, Command::Vm(VmCommand::Place { vm: VmId(1), node })).await;
        set(NodeState::Silent).await;
        assert!(is_unknown(&[]).await, "its row has changed");
        set(NodeState::Up).await;
        assert!(is_unknown(&[]).await, "its row has not changed, so it is not visited");
        assert!(!is_unknown(&["an alert of its host"]).await);
    }
}
