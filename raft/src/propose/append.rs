//! Batches proposals on the leader. Proposals that arrive while a batch is being written go into the next batch.
//!
//! A batch costs the same whatever its size: one sync on each member, one message to each follower, one write to the state
//! tables. If batches did not take turns, openraft would append proposals as they arrive, a few at a time. With turns, batches
//! grow with the load, and a single proposal is still appended at once.

use std::{sync::Arc, time::Duration};

use futures::StreamExt;
use model::{Actor, Command};
use openraft::raft::WriteOption;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot},
    time::{Instant, timeout, timeout_at},
};

use super::{Attempt, IN_FLIGHT_UNITS, PROPOSE_DEADLINE, Proposal};
use crate::{
    core::{Core, SharedCore},
    error::ProposeError,
};

/// Limits the batches in flight. While one batch is synced, the next one fills.
const BATCHES: usize = 1;
/// Proposals in one batch. The permits of `InFlight` limit its bytes.
const BATCH_ENTRIES: usize = 1024;
/// Length of the queue for the next batch. It equals the most proposals that can be in flight, so the queue never overflows.
pub const APPEND_QUEUE: usize = IN_FLIGHT_UNITS;

/// A proposal that waits for its turn.
pub struct Append {
    proposal: Proposal,
    answer: oneshot::Sender<Attempt>,
}

impl Core {
    /// Appends to this replica's own log, if it leads.
    pub(super) async fn append(&self, proposal: Proposal, deadline: Instant) -> Attempt {
        // Parameters have no ids, and hosts know nothing of them.
        if matches!(proposal.actor, Actor::User { .. }) && !matches!(proposal.command, Command::Parameter(_)) {
            self.until_vouched().await;
        }
        if let Err(refusal) = self.may_lead(&proposal) {
            return Attempt::Refused(refusal);
        }
        let (answer, outcome) = oneshot::channel();
        match timeout_at(deadline, self.appends.send(Append { proposal, answer })).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) => return Attempt::Refused(ProposeError::Stopped),
            Err(_) => return Attempt::NotProposed,
        }
        match timeout_at(deadline, outcome).await {
            Ok(Ok(attempt)) => attempt,
            Ok(Err(_)) | Err(_) => Attempt::Unknown,
        }
    }
}

/// Appends one batch after the other, each with the proposals that wait when its turn comes. Runs as long as the replica.
pub async fn append_loop(core: SharedCore, mut queue: mpsc::Receiver<Append>) {
    let turns = Arc::new(Semaphore::new(BATCHES));
    while let Some(first) = queue.recv().await {
        let turn = tokio::select! {
            turn = turns.clone().acquire_owned() => turn.ok(),
            () = quorum_lost(&core) => None,
        };
        let mut batch = vec![first];
        while batch.len() < BATCH_ENTRIES
            && let Ok(next) = queue.try_recv()
        {
            batch.push(next);
        }
        let Some(turn) = turn else {
            // The batch under way may never be answered. These proposals were not appended, so refuse them now.
            for append in batch {
                drop(append.answer.send(Attempt::Refused(ProposeError::NoQuorum)));
            }
            continue;
        };
        // Drop proposals whose proposer has timed out and has already reported an unknown outcome.
        batch.retain(|append| !append.answer.is_closed());
        tokio::spawn(append_batch(core.clone(), batch, turn));
    }
}

/// Completes when this replica is the leader and has lost contact with a majority.
async fn quorum_lost(core: &Core) {
    while !core.leadership_is_mine() || core.has_quorum() {
        tokio::time::sleep(Duration::from_millis(core.timing.heartbeat_millis)).await;
    }
}

/// Appends a batch. The permit `turn` is released when the results arrive, when this replica loses leadership, or after
/// `PROPOSE_DEADLINE`. Without a quorum the results may never arrive.
async fn append_batch(core: SharedCore, batch: Vec<Append>, turn: OwnedSemaphorePermit) {
    let mut leadership = core.leadership.subscribe();
    let (proposals, answers): (Vec<_>, Vec<_>) =
        batch.into_iter().map(|append| (append.proposal, append.answer)).unzip();
    let answered = async {
        // All entries of the batch get the same timestamp.
        let now = core.now();
        let entries: Vec<_> = proposals.into_iter().map(|proposal| proposal.stamped(now)).collect();
        let Ok(mut outcomes) = core.raft.client_write_many(entries, WriteOption::default()).await else {
            for answer in answers {
                drop(answer.send(Attempt::Refused(ProposeError::Stopped)));
            }
            return;
        };
        for answer in answers {
            let attempt = match outcomes.next().await {
                Some(Ok(Ok(response))) => Attempt::from_log(response.log_id.index, response.response),
                Some(Ok(Err(error))) => Attempt::from_refusal(&error),
                Some(Err(_)) | None => Attempt::Unknown,
            };
            drop(answer.send(attempt));
        }
    };
    tokio::pin!(answered);
    let deposed = leadership.wait_for(|now| now.leader.is_none_or(|leader| leader.0 != core.id));
    tokio::select! {
        () = &mut answered => return,
        // After the deadline nobody waits for these results. An error means that this replica has stopped, and so have the
        // proposers.
        _ = timeout(PROPOSE_DEADLINE, deposed) => drop(turn),
    }
    answered.await;
}
