//! Keeps the quorum's members in line with the controllers in the state: a joined controller becomes learner, then
//! voter; a removed one leaves.
//!
//! All progress is in the replicated state, so the next leader continues the work.

use std::time::Duration;

use api::tls;
use model::ControllerId;
use raft::Role;
use tokio::time::sleep;

use crate::core::Core;

const PAUSE: Duration = Duration::from_millis(500);

pub(crate) async fn run(core: &Core) {
    loop {
        sleep(PAUSE).await;
        if let Err(error) = core.replica.settle_membership().await {
            tracing::warn!(%error, "a change of the quorum's members is still half made");
        }
        let members = core.replica.status().members;
        let (joined, removed) = core.replica.read(|state| {
            let (removed, joined): (Vec<_>, Vec<_>) =
                state.controllers().values().cloned().partition(|row| row.removed);
            (joined, removed)
        });
        for row in joined {
            let role = members.iter().find(|member| member.id == row.id).map(|member| member.role);
            if !matches!(role, Some(Role::Leader | Role::Voter)) {
                tokio::select! {
                    () = take_in(core, row.id, &row.address, role.is_some()) => {}
                    () = removed_again(core, row.id) => {}
                }
            }
        }
        for row in removed.iter().filter(|row| members.iter().any(|member| member.id == row.id)) {
            if let Err(error) = core.replica.remove(row.id).await {
                tracing::warn!(controller = %row.id, %error, "a removed controller could not leave the quorum yet");
            }
        }
    }
}

/// Waits until the state marks the controller as removed, so that the caller can stop waiting for that controller.
async fn removed_again(core: &Core, id: ControllerId) {
    let mut applied = core.replica.watch_applied();
    while !core.replica.read(|state| state.controllers().get(&id).is_none_or(|row| row.removed)) {
        if applied.changed().await.is_err() {
            return;
        }
    }
}

async fn take_in(core: &Core, id: ControllerId, address: &str, learner: bool) {
    if !answers(core, id, address).await {
        return;
    }
    if !learner && let Err(error) = core.replica.add_learner(id, address).await {
        tracing::warn!(controller = %id, %error, "a controller that joined could not be caught up yet");
        return;
    }
    match core.replica.promote(id).await {
        Ok(()) => tracing::info!(controller = %id, address, "a controller became a voter"),
        Err(error) => tracing::warn!(controller = %id, %error, "a learner could not become a voter yet"),
    }
}

/// Returns whether the controller is running. A learner that is down would only block this loop.
async fn answers(core: &Core, id: ControllerId, address: &str) -> bool {
    tls::reach(address, &tls::client_tls(&core.credentials).judged(core.replica.judge(id))).await.is_ok()
}
