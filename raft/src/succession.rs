//! Elects a new leader as soon as the old one's lease or process has ended. openraft alone would wait an election timeout more.
//!
//! Silence alone may be a slow network, so an election normally begins only after the leader's lease has expired. But if the
//! replication stream breaks and the leader's port then *refuses* a connection, the host is up and the process has ended. Its
//! leadership has ended too, because a restarted leader must be elected again. The follower then drops the lease and starts a
//! pre-vote. Voters that did not observe the same still honour the lease and refuse. So one follower's mistake does not disturb a
//! leader that a majority can hear.
//!
//! Safety does not depend on leases anywhere: reads are confirmed by a quorum. This module decides only when an
//! election may begin.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use futures::Stream;
use model::ControllerId;
use openraft::{ServerState, async_runtime::WatchReceiver, raft::TransferLeaderRequest};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};
use tonic::{Status, Streaming};

use crate::{
    core::{Core, SharedCore},
    dialect::Vote,
    proto::Frame,
};

/// Length of the queue of broken streams. One is enough to start a check, so more are dropped.
pub const BROKEN_STREAMS: usize = 8;
/// Pauses in milliseconds after each probe of the leader's port, and after each request for a pre-vote. A killed process closes its
/// connections and its port within milliseconds, in any order. The other voters see that at about the same time.
const AFTER_PROBES: [u64; 7] = [1, 1, 2, 4, 12, 20, 40];
const AFTER_PRE_VOTES: [u64; 5] = [5, 10, 20, 20, 25];
/// Delay between the candidacies of successive voters, to avoid split votes. A vote takes a sync and a round trip.
const TURN: Duration = Duration::from_millis(60);
/// Timeout of a probe. A host that is up refuses the connection within a round trip. Longer silence is left to the election timers.
const PROBE: Duration = Duration::from_millis(100);
/// Longest delay of a timer on a machine that has CPU time to spare.
const MAX_TIMER_DELAY: Duration = Duration::from_millis(20);

/// Passes on the frames that `peer` sends, and reports when they break off instead of ending.
pub struct Watched {
    frames: Streaming<Frame>,
    peer: ControllerId,
    broken: mpsc::Sender<ControllerId>,
    ended: bool,
}

impl Watched {
    pub fn new(frames: Streaming<Frame>, peer: ControllerId, core: &Core) -> Self {
        Self { frames, peer, broken: core.broken.clone(), ended: false }
    }
}

impl Stream for Watched {
    type Item = Result<Frame, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let item = ready!(Pin::new(&mut self.frames).poll_next(cx));
        self.ended |= item.is_none();
        Poll::Ready(item)
    }
}

impl Drop for Watched {
    fn drop(&mut self) {
        if !self.ended {
            // A full queue means that a check is about to run already.
            let _ = self.broken.try_send(self.peer);
        }
    }
}

/// Checks each leader whose stream broke. Runs as long as the replica.
pub async fn succession_loop(core: SharedCore, mut broken: mpsc::Receiver<ControllerId>) {
    while let Some(peer) = broken.recv().await {
        if core.leadership().leader == Some(peer) && !core.stopping() && process_ended(&core, peer).await {
            core.succeed(peer).await;
        }
    }
}

/// Starts an election when the lease of a silent leader ends. Runs as long as the replica.
pub async fn silence_loop(core: SharedCore) {
    let lease = Duration::from_millis(core.timing.election_max_millis);
    loop {
        let contact = core.last_contact();
        let Some(left) = contact.and_then(|at| lease.checked_sub(at.elapsed())) else {
            sleep(lease / 2).await;
            continue;
        };
        sleep(left).await;
        // A process that wakes late was held up itself, and may have heartbeats waiting.
        let is_on_time = contact.is_some_and(|at| at.elapsed() < lease + MAX_TIMER_DELAY);
        if let Some(leader) = core.leadership().leader.filter(|_| is_on_time && core.last_contact() == contact) {
            let vote = core.raft.server_metrics().borrow_watched().vote;
            core.campaign(leader, vote).await;
        }
    }
}

impl Core {
    /// Drops this voter's lease for `leader`, and starts an election when this voter's turn comes.
    async fn succeed(&self, leader: ControllerId) {
        tracing::warn!(%leader, "the leader's process has ended: an election begins before its lease is over");
        let vote = self.raft.server_metrics().borrow_watched().vote;
        // Name no successor, so that openraft drops the lease and does nothing else. An error of these calls means
        // that consensus is stopping, which its own watcher reports.
        let give_up = TransferLeaderRequest::new(vote, leader.0, None);
        let _ = self.raft.handle_transfer_leader(give_up).await;
        self.campaign(leader, vote).await;
    }

    /// Asks for pre-votes when this voter's turn comes. openraft sends none while it has a leader's lease.
    async fn campaign(&self, leader: ControllerId, vote: Vote) {
        // Within a term the higher id wins, so a later candidate does not undo the first one's syncs.
        let mut survivors = self.voters().into_iter().rev().filter(|id| *id != leader.0);
        let Some(turn) = survivors.position(|id| id == self.id) else { return };
        sleep(TURN * u32::try_from(turn).unwrap_or(u32::MAX)).await;
        for pause in AFTER_PRE_VOTES.map(Duration::from_millis) {
            let now = self.raft.server_metrics().borrow_watched().clone();
            // This voter is a candidate already, has voted for another candidate, or has a new leader.
            if now.vote != vote || now.state != ServerState::Follower {
                return;
            }
            let _ = self.raft.trigger().elect(true).await;
            sleep(pause).await;
        }
    }
}

/// Returns true when the host of `peer` refuses connections to the peer's port.
async fn process_ended(core: &Core, peer: ControllerId) -> bool {
    let Some(address) = core.members().remove(&peer.0) else { return false };
    for pause in AFTER_PROBES.map(Duration::from_millis) {
        match timeout(PROBE, api::resolver::connect(&address)).await {
            Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => return true,
            // The process has not ended yet, or will not end.
            Ok(Ok(_)) => sleep(pause).await,
            Ok(Err(_)) | Err(_) => return false,
        }
    }
    false
}
