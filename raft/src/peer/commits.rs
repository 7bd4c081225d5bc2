//! Holds back messages that carry only a commit index, because the next entries carry it too. ADR 0146 has the proof.
//!
//! ```text
//!   only a commit ──► held ─┬─ the next request comes ──────────► dropped
//!                           ├─ a call at the follower needs it ─► sent
//!                           └─ DELAY is over, or the stream ────► sent
//! ```

use std::{
    collections::BTreeMap,
    pin::pin,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use futures::{Stream, StreamExt, stream};
use openraft::raft::AppendEntriesRequest;
use tokio::{sync::watch, time::sleep};

use crate::dialect::{LogId, TypeConfig};

/// Longest time that a commit index waits for entries. It exceeds the gap between the writes of a busy client. Watchers and stale
/// reads at a follower lag by this much.
pub const DELAY: Duration = Duration::from_millis(10);

type Request = AppendEntriesRequest<TypeConfig>;

/// The highest index that this leader has given to each member in an answer. A call there may wait until it is applied.
#[derive(Default)]
pub struct Awaited(Mutex<BTreeMap<u64, watch::Sender<u64>>>);

impl Awaited {
    pub fn raise(&self, member: u64, index: u64) {
        self.of(member).send_if_modified(|known| {
            let is_higher = index > *known;
            *known = index.max(*known);
            is_higher
        });
    }

    pub fn watch(&self, member: u64) -> watch::Receiver<u64> {
        self.of(member).subscribe()
    }

    fn of(&self, member: u64) -> watch::Sender<u64> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).entry(member).or_default().clone()
    }
}

struct Holder<S> {
    input: stream::Fuse<S>,
    awaited: watch::Receiver<u64>,
    delay: Duration,
    /// The last entry that was sent on this stream, or that its first request followed.
    last_sent: Option<LogId>,
    commit_sent: u64,
}

/// Passes the requests of one replication stream on, unchanged and in order, except those that a later one makes needless.
pub fn hold_back<S: Stream<Item = Request> + Unpin>(
    input: S,
    awaited: watch::Receiver<u64>,
    delay: Duration,
) -> impl Stream<Item = Request> + Unpin {
    let holder = Holder { input: input.fuse(), awaited, delay, last_sent: None, commit_sent: 0 };
    Box::pin(stream::unfold(holder, |mut holder| async move { Some((holder.next().await?, holder)) }))
}

impl<S: Stream<Item = Request> + Unpin> Holder<S> {
    async fn next(&mut self) -> Option<Request> {
        let mut request = self.input.next().await?;
        if self.is_only_a_commit(&request) {
            request = self.hold(request).await;
        }
        self.last_sent = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
        self.commit_sent = request.leader_commit.map_or(0, |id| id.index);
        Some(request)
    }

    /// The first request of a stream is never held: it finds out where the follower's log ends.
    fn is_only_a_commit(&self, request: &Request) -> bool {
        request.entries.is_empty() && self.last_sent.is_some() && request.prev_log_id == self.last_sent
    }

    /// Returns the request to send: this one, or a later one.
    async fn hold(&mut self, mut request: Request) -> Request {
        let (mut timer, commit_sent) = (pin!(sleep(self.delay)), self.commit_sent);
        while self.is_only_a_commit(&request) {
            let awaited = &mut self.awaited;
            let is_needed = async { drop(awaited.wait_for(|index| *index > commit_sent).await) };
            let later = tokio::select! {
                biased;
                later = self.input.next() => later,
                () = is_needed => None,
                () = &mut timer => None,
            };
            let Some(later) = later else { break };
            request = later;
        }
        request
    }
}

#[cfg(test)]
mod tests {
    use std::task::Poll;

    use futures::{channel::mpsc, poll};
    use openraft::EntryPayload;

    use super::*;
    use crate::dialect::{Entry, LeaderId, Vote};

    const NEVER: Duration = Duration::from_secs(3600);
    const FOLLOWER: u64 = 2;

    /// A request as the index before its entries, their number, and the commit index.
    type Brief = (u64, u64, u64);

    struct Link {
        input: mpsc::UnboundedSender<Request>,
        output: stream::BoxStream<'static, Request>,
        awaited: Awaited,
    }

    impl Link {
        fn new(delay: Duration) -> Self {
            let ((input, requests), awaited) = (mpsc::unbounded(), Awaited::default());
            Self { input, output: hold_back(requests, awaited.watch(FOLLOWER), delay).boxed(), awaited }
        }

        /// Returns what goes out at once.
        async fn pass(&mut self, requests: &[Brief]) -> Vec<Brief> {
            let id = |index| LogId { leader_id: LeaderId { term: 1, node_id: 1 }, index };
            for (previous, count, commit) in requests {
                let entry = |number| Entry { log_id: id(previous + number), payload: EntryPayload::Blank };
                let (vote, entries) = (Vote::new_committed(1, 1), (1..=*count).map(entry).collect());
                let (prev_log_id, leader_commit) = (Some(id(*previous)), Some(id(*commit)));
                self.input.unbounded_send(Request { vote, prev_log_id, entries, leader_commit }).unwrap();
            }
            let mut sent = Vec::new();
            while let Poll::Ready(Some(request)) = poll!(self.output.next()) {
                sent.push(brief(&request));
            }
            sent
        }
    }

    fn brief(request: &Request) -> Brief {
        (request.prev_log_id.unwrap().index, request.entries.len() as u64, request.leader_commit.unwrap().index)
    }

    #[tokio::test]
    async fn a_commit_travels_with_the_next_entries_and_no_entry_is_held() {
        let mut link = Link::new(NEVER);
        assert_eq!(link.pass(&[(4, 0, 4)]).await, [(4, 0, 4)], "the first request probes the follower's log");
        assert_eq!(link.pass(&[(4, 2, 4), (6, 0, 5), (6, 0, 6)]).await, [(4, 2, 4)]);
        assert_eq!(link.pass(&[(6, 1, 6), (7, 1, 6), (8, 0, 8)]).await, [(6, 1, 6), (7, 1, 6)]);
        link.input.close_channel();
        assert_eq!(link.pass(&[]).await, [(8, 0, 8)], "a stream ends with its newest commit");
    }

    #[tokio::test]
    async fn a_follower_at_which_a_call_waits_gets_the_commit_at_once() {
        let mut link = Link::new(NEVER);
        link.pass(&[(4, 1, 4), (5, 0, 5)]).await;
        link.awaited.raise(FOLLOWER, 4);
        link.awaited.raise(FOLLOWER + 1, 5);
        assert!(link.pass(&[]).await.is_empty());
        link.awaited.raise(FOLLOWER, 5);
        assert_eq!(link.pass(&[]).await, [(5, 0, 5)]);

        // The call comes before the entry is committed, and is remembered until then but no longer.
        link.awaited.raise(FOLLOWER, 6);
        assert_eq!(link.pass(&[(5, 1, 5), (6, 0, 6)]).await, [(5, 1, 5), (6, 0, 6)]);
        assert_eq!(link.pass(&[(6, 1, 6), (7, 0, 7)]).await, [(6, 1, 6)]);
    }

    #[tokio::test]
    async fn a_commit_goes_alone_when_no_entries_follow() {
        let mut link = Link::new(DELAY);
        let mut sent = link.pass(&[(4, 1, 4), (5, 0, 5)]).await;
        if sent.len() == 1 {
            let next = tokio::time::timeout(Duration::from_secs(30), link.output.next()).await;
            sent.push(brief(&next.expect("the commit is sent").unwrap()));
        }
        assert_eq!(sent, [(4, 1, 4), (5, 0, 5)]);
    }
}
