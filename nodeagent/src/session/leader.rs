//! Compares the session with what the answers to heartbeats say: who leads, and what the session should have brought.

use std::{
    future,
    net::SocketAddr,
    time::{Duration, Instant},
};

use api::{resolver, session::answers_padded_call};
use futures::future::join_all;
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use super::{SURE, Session};
use crate::beat::Leader;

/// Time for an assignment to arrive after the leader has named it.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout of a probe, and the time from one to the next.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// A leader that answers no heartbeat for this long may be gone, and what it has asked for no longer counts.
const ACK_TIMEOUT: Duration = Duration::from_secs(3);

/// Waits while the leader's answers say that the session can wait, and this host has no news. Its lease goes on without a session.
pub(super) async fn wait_for_turn(mut leader: watch::Receiver<Option<Leader>>, has_news: impl Fn() -> bool) {
    while leader.borrow_and_update().is_some_and(|it| it.may_wait) && !has_news() {
        if !matches!(timeout(ACK_TIMEOUT, leader.changed()).await, Ok(Ok(()))) {
            return;
        }
    }
}

impl Session {
    /// Waits until another controller leads a term after `known_term`. One that names no later term must keep its claim for `SURE`.
    pub(super) async fn led_elsewhere(&self, endpoint: &str, known_term: u64) {
        let here = resolver::resolve(endpoint).await.unwrap_or_default();
        let mut named = false;
        let targets = self.heard.beat_targets.borrow().clone();
        for target in targets {
            named |= resolver::known(&target, resolver::AT_REST).iter().any(|address| here.contains(address));
        }
        if !named {
            // No heartbeat goes to this session's address, so this controller answers heartbeats from another address and cannot
            // be recognised.
            return future::pending().await;
        }
        let elsewhere = |leader: &Option<Leader>| leader.is_some_and(|it| !here.contains(&it.address));
        let is_later = |leader: &Option<Leader>| elsewhere(leader) && leader.is_some_and(|it| it.term > known_term);
        let mut leader = self.leader.clone();
        while leader.wait_for(elsewhere).await.is_ok() {
            // The last claim may be old, if the leader's answers do not arrive.
            if timeout(SURE, leader.wait_for(is_later)).await.is_ok() {
                return;
            }
            if leader.changed().await.is_ok() && elsewhere(&leader.borrow()) {
                return;
            }
        }
        future::pending().await
    }

    /// Probes all controllers by TCP while assignments do not arrive. The leader learns the results by UDP, and may hand over.
    pub(super) async fn probe_while_behind(&self) -> ! {
        let vitals = &self.attachment.vitals;
        let lacks = |generation: u64| {
            let has = self.heard.assignment.borrow().as_ref().map_or(0, |it| it.generation);
            generation > if self.attachment.is_in_session() { has } else { 0 }
        };
        let mut awaited = None;
        loop {
            let targets = self.heard.beat_targets.borrow().clone();
            let members = targets.iter().flat_map(|target| resolver::known(target, resolver::AT_REST)).collect();
            let probed = vitals.controllers_to_probe(&members, awaited.is_some_and(lacks));
            awaited = self.leader.borrow().map(|it| it.generation).filter(|it| lacks(*it));
            let (began, pause) = (Instant::now(), if probed.is_empty() { DELIVERY_TIMEOUT } else { PROBE_TIMEOUT });
            let probe = |address: SocketAddr| async move {
                let has_answered =
                    answers_padded_call(&address.to_string(), &self.trust.to_controllers(), PROBE_TIMEOUT).await;
                vitals.note_probe(address, began, has_answered);
            };
            tokio::join!(join_all(probed.into_iter().map(probe)), sleep(pause));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, pin::pin};

    use futures::poll;

    use super::*;

    #[tokio::test]
    async fn a_host_waits_until_it_is_called_or_has_news() {
        let ack = |may_wait| Some(Leader { address: ([192, 0, 2, 1], 7470).into(), term: 2, generation: 0, may_wait });
        for (may_wait, news) in [(false, false), (true, true)] {
            let (leader, has_news) = (watch::Sender::new(ack(true)), Cell::new(false));
            let mut turn = pin!(wait_for_turn(leader.subscribe(), || has_news.get()));
            assert!(poll!(&mut turn).is_pending());
            leader.send_replace(ack(true));
            assert!(poll!(&mut turn).is_pending());
            has_news.set(news);
            leader.send_replace(ack(may_wait));
            assert!(poll!(&mut turn).is_ready());
        }
    }
}
