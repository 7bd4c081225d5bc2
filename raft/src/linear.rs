//! Linearizable reads by read-index, one round for many readers.
//!
//! A round asks the leader for an index that covers every write acknowledged before the round. The leader confirms
//! with a quorum that it still leads. Readers that come during a round share the next one. That is correct because it
//! begins after they came. Each reader then waits until its own replica has applied that index. [`follower`] says when a
//! follower's request is itself the confirmation.
//!
//! The index may be that of a new leader's first entry, which is not committed yet. If that leader is replaced by one with a shorter
//! log, an idle cloud does not reach the index. So a reader that still waits when the leader changes asks again.

use std::time::Duration;

use openraft::ReadPolicy;
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{Instant, timeout, timeout_at},
};

use crate::{
    core::{Core, SharedCore},
    error::ReadError,
    status::Leadership,
};

mod follower;

/// Longest time that a reader waits in all.
pub const READ_DEADLINE: Duration = Duration::from_secs(5);
/// Longest time that a read-index round looks for a leader with a quorum.
const ROUND_DEADLINE: Duration = Duration::from_secs(3);
/// Longest time for one attempt within a round; a healthy one takes a round trip.
const ATTEMPT_DEADLINE: Duration = Duration::from_secs(1);
/// Readers that may wait for a round; each holds little memory.
pub const READ_QUEUE: usize = 65_536;

impl Core {
    /// Obtains a read index, waits until it is applied locally, and returns it.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn linearize(&self) -> Result<u64, ReadError> {
        if self.is_cut_off().await {
            return Err(ReadError::NoQuorum);
        }
        let deadline = Instant::now() + READ_DEADLINE;
        self.progress().catch_up(|| self.read_index(deadline), deadline).await
    }

    /// See [`crate::Replica::confirm_leadership`].
    pub async fn confirm_leadership(&self) -> bool {
        let seen = self.leadership();
        let Some(index) = self.confirm().await else { return false };
        timeout(READ_DEADLINE, self.progress().reaches(index, seen)).await == Ok(Ok(true))
    }

    /// Returns an index from a round that begins now or later.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn read_index(&self, deadline: Instant) -> Result<u64, ReadError> {
        let (answer, index) = oneshot::channel();
        let wait = async {
            self.reads.send(answer).await.map_err(|_| ReadError::Stopped)?;
            index.await.unwrap_or(Err(ReadError::Stopped))
        };
        timeout_at(deadline, wait).await.unwrap_or(Err(ReadError::NoQuorum))
    }

    async fn round(&self, link: &mut follower::Link) -> Result<u64, ReadError> {
        let deadline = Instant::now() + ROUND_DEADLINE;
        loop {
            if self.stopping() {
                return Err(ReadError::Stopped);
            }
            let seen = self.leadership();
            let attempt = match seen.leader {
                None => None,
                Some(leader) if leader.0 == self.id => self.confirm().await,
                Some(leader) => self.ask_leader(leader, seen.term, link).await,
            };
            if let Some(index) = attempt {
                return Ok(index);
            }
            if Instant::now() >= deadline {
                return Err(ReadError::NoQuorum);
            }
            self.pause(seen).await;
        }
    }

    /// Returns the read index, after a quorum has confirmed that this replica still leads.
    pub async fn confirm(&self) -> Option<u64> {
        let confirmed = self.raft.get_read_log_id(ReadPolicy::ReadIndex);
        let (id, _) = timeout(ATTEMPT_DEADLINE, confirmed).await.ok()?.ok()?;
        Some(id.index())
    }

    fn progress(&self) -> Progress {
        Progress { applied: self.machine.watch_applied(), leadership: self.leadership.subscribe() }
    }
}

/// The applied index and the leader of a replica, as a waiting reader watches them.
struct Progress {
    applied: watch::Receiver<u64>,
    leadership: watch::Receiver<Leadership>,
}

impl Progress {
    /// Gets a read index from `ask`, again under each new leader, until one is applied. Returns that index.
    async fn catch_up<F>(mut self, mut ask: impl FnMut() -> F, deadline: Instant) -> Result<u64, ReadError>
    where
        F: Future<Output = Result<u64, ReadError>>,
    {
        loop {
            let seen = *self.leadership.borrow();
            let index = ask().await?;
            if timeout_at(deadline, self.reaches(index, seen)).await.unwrap_or(Err(ReadError::Timeout))? {
                return Ok(index);
            }
        }
    }

    /// Returns true when `index` is applied, or false when a leader after `seen` is known before that.
    async fn reaches(&mut self, index: u64, seen: Leadership) -> Result<bool, ReadError> {
        let later = |now: &Leadership| now.leader.is_some() && (now.leader, now.term) != (seen.leader, seen.term);
        let reached = tokio::select! {
            biased;
            applied = self.applied.wait_for(|applied| *applied >= index) => applied.map(|_| true),
            replaced = self.leadership.wait_for(later) => replaced.map(|_| false),
        };
        reached.map_err(|_| ReadError::Stopped)
    }
}

/// Runs one round after the other, each for the readers that wait when it begins. Runs as long as the replica.
pub async fn round_loop(core: SharedCore, mut readers: mpsc::Receiver<oneshot::Sender<Result<u64, ReadError>>>) {
    let mut link = follower::Link::default();
    while let Some(first) = readers.recv().await {
        let mut waiting = vec![first];
        while let Ok(next) = readers.try_recv() {
            waiting.push(next);
        }
        let result = core.round(&mut link).await;
        for reader in waiting {
            // The reader may have stopped waiting.
            drop(reader.send(result.clone()));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{future::ready, pin::pin, task::Poll};

    use futures::poll;
    use model::ControllerId;

    use super::*;

    fn led_by(leader: Option<u64>, term: u64) -> Leadership {
        Leadership { leader: leader.map(ControllerId), term, leading: false }
    }

    #[tokio::test]
    async fn a_read_does_not_wait_for_an_index_that_was_lost_with_its_leader() {
        let (applied, leadership) = (watch::Sender::new(10), watch::Sender::new(led_by(Some(1), 2)));
        let progress = Progress { applied: applied.subscribe(), leadership: leadership.subscribe() };
        // The first leader's log ends at 20, with ten entries that no other member has. Its successor's log ends at 11.
        let mut indexes = [20, 11].into_iter();
        let ask = || ready(indexes.next().ok_or(ReadError::NoQuorum));
        let mut read = pin!(progress.catch_up(ask, Instant::now() + Duration::from_secs(3600)));
        assert_eq!(poll!(&mut read), Poll::Pending);
        leadership.send_replace(led_by(None, 3));
        assert_eq!(poll!(&mut read), Poll::Pending);
        leadership.send_replace(led_by(Some(2), 3));
        assert_eq!(poll!(&mut read), Poll::Pending, "a new leader alone does not make the state current");
        applied.send_replace(11);
        assert_eq!(poll!(&mut read), Poll::Ready(Ok(11)));
    }
}
