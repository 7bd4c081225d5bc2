//! Places new VMs while the setting `reserve-failover-capacity` is on. One round follows the other, so each sees all earlier
//! placements, also those of the leader before.

use std::time::Duration;

use futures::future::join_all;
use model::{NodeId, NodeState, State, forecast::Forecaster};
use tokio::time::{Instant, sleep, timeout};

use crate::core::Core;

const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The pause after a round without commands, as a multiple of its duration, and its limit.
const IDLE_FACTOR: u32 = 10;
const MAX_PAUSE: Duration = Duration::from_secs(30);
/// The hosts' load can change the answer without a log entry.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);
/// Commands that are proposed together.
const BATCH: usize = 256;

pub(super) async fn run(core: &Core, term: u64) {
    let mut applied = core.replica.watch_applied();
    loop {
        sleep(CHECK_INTERVAL).await;
        applied.borrow_and_update();
        if core.replica.read(State::has_vms_to_admit) {
            let began = Instant::now();
            if !finds_nothing_to_do(core, term).await {
                continue;
            }
            sleep((began.elapsed() * IDLE_FACTOR).min(MAX_PAUSE)).await;
        }
        let _ = timeout(RETRY_INTERVAL, applied.changed()).await;
    }
}

/// Plans one round, and proposes it.
async fn finds_nothing_to_do(core: &Core, term: u64) -> bool {
    let Ok(index) = core.replica.linearize().await else { return false };
    if core.applied(index).await.is_err() {
        return false;
    }
    let plan = |cloud: &Forecaster| (cloud.admit(), hosts_up(cloud.state));
    let Ok((commands, up)) = core.on_copy(Vec::new(), false, plan).await else { return true };
    for batch in commands.chunks(BATCH) {
        // If a host has failed meanwhile, its VMs need the capacity first.
        if core.replica.read(hosts_up) != up {
            break;
        }
        let proposals = batch.iter().map(|command| super::plan_loop::propose(core, term, command.clone()));
        if join_all(proposals).await.contains(&false) {
            break;
        }
    }
    commands.is_empty()
}

fn hosts_up(state: &State) -> Vec<NodeId> {
    state.nodes().values().filter(|it| it.state == NodeState::Up).map(|it| it.id).collect()
}
