//! Forwards a follower's proposals to the leader. Proposals that arrive while calls are in flight share the next call.

use std::sync::Arc;

use model::ControllerId;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot},
    time::{Instant, timeout_at},
};

use super::{Attempt, IN_FLIGHT_UNITS, Proposal};
use crate::{
    core::{Core, SharedCore},
    error::ProposeError,
    peer::CallError,
    wire::{Answer, Call},
};

/// Proposals in one call to the leader.
const FORWARD_BATCH: usize = 256;
/// Approximate bytes in one call to the leader: below the limit of a message.
const FORWARD_BYTES: usize = 4 << 20;
/// Limits concurrent calls to the leader. One call is in the leader's current batch, and the other waits there for the next batch.
const FORWARD_CALLS: usize = 2;
/// Length of the queue for forwarding. It equals the most proposals that can be in flight, so the queue never overflows.
pub const FORWARD_QUEUE: usize = IN_FLIGHT_UNITS;

/// A proposal on its way to the leader.
pub struct Forward {
    leader: ControllerId,
    proposal: Proposal,
    bytes: usize,
    deadline: Instant,
    answer: oneshot::Sender<Attempt>,
}

impl Core {
    pub(super) async fn forward(
        &self,
        leader: ControllerId,
        proposal: Proposal,
        bytes: usize,
        deadline: Instant,
    ) -> Attempt {
        let (answer, outcome) = oneshot::channel();
        let forward = Forward { leader, proposal, bytes, deadline, answer };
        match timeout_at(deadline, self.forwards.send(forward)).await {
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

/// Sends the queued proposals to the leader, batched into as few calls as will keep the leader busy. Runs as long as the replica.
pub async fn forward_loop(core: SharedCore, mut queue: mpsc::Receiver<Forward>) {
    let calls = Arc::new(Semaphore::new(FORWARD_CALLS));
    let mut held: Option<Forward> = None;
    loop {
        let first = match held.take() {
            Some(first) => first,
            None => match queue.recv().await {
                Some(first) => first,
                None => return,
            },
        };
        let Ok(call) = calls.clone().acquire_owned().await else { return };
        let mut bytes = first.bytes;
        let mut batch = vec![first];
        while batch.len() < FORWARD_BATCH && bytes < FORWARD_BYTES {
            match queue.try_recv() {
                Ok(next) if next.leader == batch[0].leader => {
                    bytes += next.bytes;
                    batch.push(next);
                }
                Ok(other) => {
                    held = Some(other);
                    break;
                }
                Err(_) => break,
            }
        }
        tokio::spawn(send_batch(core.clone(), batch, call));
    }
}

async fn send_batch(core: SharedCore, mut batch: Vec<Forward>, _call: OwnedSemaphorePermit) {
    // Drop proposals whose proposer has timed out and has already reported an unknown outcome.
    batch.retain(|forward| !forward.answer.is_closed());
    let Some(leader) = batch.first().map(|forward| forward.leader) else { return };
    let until = batch.iter().map(|forward| forward.deadline).max().unwrap_or_else(Instant::now);
    let wait = until.saturating_duration_since(Instant::now());
    let (proposals, answers): (Vec<_>, Vec<_>) = batch.into_iter().map(|f| (f.proposal, f.answer)).unzip();
    let millis = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX);
    let outcome = core.call_leader(leader, &Call::Propose { proposals, millis }, wait).await;
    let attempts: Vec<Attempt> = match outcome {
        Ok(Answer::Propose(results)) if results.len() == answers.len() => {
            results.into_iter().map(Attempt::from_leader).collect()
        }
        Err(CallError::NotSent(_)) => answers.iter().map(|_| Attempt::NotProposed).collect(),
        Ok(_) | Err(CallError::Unclear(_)) => answers.iter().map(|_| Attempt::Unknown).collect(),
    };
    for (answer, attempt) in answers.into_iter().zip(attempts) {
        // The proposer may have stopped waiting.
        drop(answer.send(attempt));
    }
}
