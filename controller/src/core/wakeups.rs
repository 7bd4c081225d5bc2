//! Wakes only the sessions of hosts that changed. Waking ten thousand sessions after every batch of the log would
//! cost more than the batch.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use model::{NodeId, Noun};
use tokio::{sync::Notify, time::timeout};

use super::{Core, boottime};

/// Entries that change no host are looked at this late, so that each does not wake a thread. A new member or level waits as long.
const MAX_DELAY: Duration = Duration::from_millis(100);

/// Wake-up signal of each session, by its node and incarnation.
#[derive(Default)]
pub(crate) struct Wakeups {
    sessions: Mutex<BTreeMap<(NodeId, u64), Arc<Notify>>>,
    /// When each node was last woken, with or without a session, and under `None` when all were. In nanoseconds since the boot.
    woken_at: Mutex<BTreeMap<Option<NodeId>, u64>>,
}

/// Wakes one session after each change of its node's row or tunnels, and in rare cases without a change.
pub(crate) struct Wakeup {
    core: Arc<Core>,
    session: (NodeId, u64),
    notify: Arc<Notify>,
}

impl Wakeup {
    /// Registers a session. Every change that is applied after this call wakes it.
    pub fn register(core: &Arc<Core>, node: NodeId, incarnation: u64) -> Self {
        let (session, notify) = ((node, incarnation), Arc::new(Notify::new()));
        core.wakeups.lock().insert(session, notify.clone());
        Self { core: core.clone(), session, notify }
    }

    /// Waits for a wake-up. Returns at once if one came since the last call.
    pub async fn wait(&self) {
        self.notify.notified().await;
    }
}

impl Drop for Wakeup {
    fn drop(&mut self) {
        self.core.wakeups.lock().remove(&self.session);
    }
}

impl Wakeups {
    pub fn wake(&self, node: NodeId) {
        self.woken_at().insert(Some(node), boottime());
        self.lock().range((node, 0)..=(node, u64::MAX)).for_each(|(_, wakeup)| wakeup.notify_one());
    }

    pub fn wake_all(&self) {
        *self.woken_at() = [(None, boottime())].into();
        self.lock().values().for_each(|wakeup| wakeup.notify_one());
    }

    /// Returns when something last changed for this node.
    pub fn last_news(&self, node: NodeId) -> u64 {
        let woken_at = self.woken_at();
        woken_at.get(&Some(node)).or_else(|| woken_at.get(&None)).copied().unwrap_or(0)
    }

    fn woken_at(&self) -> MutexGuard<'_, BTreeMap<Option<NodeId>, u64>> {
        self.woken_at.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<(NodeId, u64), Arc<Notify>>> {
        // The map is never left half changed, so a poisoned lock is usable.
        self.sessions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Runs until the process ends.
pub(crate) async fn run(core: Arc<Core>) {
    let mut applied = core.replica.watch_applied();
    let (mut told, mut members, mut rebuilding) = (*applied.borrow(), core.replica.members(), true);
    let mut level = 0;
    loop {
        let reached = *applied.borrow_and_update();
        let all = match core.replica.changes(told, usize::MAX, |change| change.noun == Noun::Node) {
            Ok(read) => {
                told = read.upto;
                let nodes = read.changes.iter().filter_map(|(_, change)| change.id.parse().ok());
                nodes.for_each(|node| core.wakeups.wake(node));
                // Checks for a removed node. The other hosts keep serving such a node until they are told.
                read.changes.iter().any(|(_, change)| !change.present)
            }
            // A snapshot was installed, or this task did not run for a minute.
            Err(_) => {
                told = reached;
                true
            }
        };
        core.replica.take_woken().into_iter().for_each(|node| core.wakeups.wake(node));
        // During a rebuild of the quorum, sessions also wait for changes outside their node's row.
        let (was, now) = (rebuilding, core.replica.read(|state| state.quorum().rebuilding.is_some()));
        rebuilding = now;
        let current = core.replica.members();
        let latest = core.replica.level();
        let risen = std::mem::replace(&mut level, latest) < latest;
        if all || risen || was || now || current != members {
            members = current;
            core.wakeups.wake_all();
        }
        if applied.changed().await.is_err() {
            return;
        }
        if !rebuilding {
            drop(timeout(MAX_DELAY, core.replica.host_news()).await);
        }
    }
}
