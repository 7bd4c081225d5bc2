//! Keeps the progress of one receiver's messages for each address, so that a refusal delays only what it concerns (ADR 0123).

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use model::{Message, Receiver, ReceiverKey};
use tokio::time::Instant;

use super::{Channel, Failure, Scope, about};
use crate::core::Core;

const FIRST_PAUSE: Duration = Duration::from_millis(500);
/// A receiver that works again gets what has waited within a minute.
const MAX_PAUSE: Duration = Duration::from_secs(45);
/// The pause after a refusal that will probably be repeated. Servers lock accounts and senders that keep trying.
pub(super) const REFUSAL_PAUSE: Duration = Duration::from_mins(5);
/// Failures in a row after which a receiver counts as failing.
const MAX_FAILURES: u32 = 3;

/// The failures in a row of a server or an address.
#[derive(Default)]
struct Backoff {
    failures: u32,
    until: Option<Instant>,
    why: String,
}

impl Backoff {
    fn is_over(&self) -> bool {
        self.until.is_none_or(|until| Instant::now() >= until)
    }

    fn fail(&mut self, why: String, min_pause: Option<Duration>) {
        let is_lasting = min_pause >= Some(REFUSAL_PAUSE);
        self.failures = (self.failures + 1).max(if is_lasting { MAX_FAILURES } else { 0 });
        let pause = (FIRST_PAUSE * ((1 << self.failures.min(10)) - 1)).min(MAX_PAUSE);
        (self.until, self.why) = (Some(Instant::now() + pause.max(min_pause.unwrap_or_default())), why);
    }
}

/// The progress of one address.
#[derive(Default)]
struct Lane {
    backoff: Backoff,
    tried_at: Option<Instant>,
    /// The server has refused the address for good.
    is_refused: bool,
    delivered: BTreeSet<u64>,
    /// Messages that were refused, also as a summary, each with the time. Later ones pass them.
    refused: BTreeMap<u64, Instant>,
    /// Refused messages that a later one has passed.
    dropped: BTreeSet<u64>,
}

impl Lane {
    /// Returns the message that it wants now. The newest refused one is tried again, because the receiver may have been wrong.
    fn next(&self, waiting: &[u64]) -> Option<u64> {
        let is_wanted = |number: &u64| {
            let is_due =
                |at: &Instant| at.elapsed() >= REFUSAL_PAUSE && self.refused.keys().next_back() == Some(number);
            !self.is_through_with(*number) && self.refused.get(number).is_none_or(is_due)
        };
        waiting.iter().copied().find(is_wanted).filter(|_| self.backoff.is_over())
    }

    fn is_through_with(&self, number: u64) -> bool {
        self.delivered.contains(&number) || self.dropped.contains(&number)
    }

    fn note(&mut self, number: u64, failure: Option<Failure>) {
        self.tried_at = Some(Instant::now());
        let Some(Failure { scope, why }) = failure else {
            self.delivered.insert(number);
            self.refused.remove(&number);
            self.dropped.extend(self.refused.extract_if(..number, |_, _| true).map(|(passed, _)| passed));
            self.is_refused = false;
            if self.refused.is_empty() {
                self.backoff = Backoff::default();
            }
            return;
        };
        self.is_refused = scope == Scope::Address { is_permanent: true };
        if scope == Scope::Message {
            self.refused.insert(number, Instant::now());
            self.backoff = Backoff { failures: MAX_FAILURES, until: None, why };
        } else {
            self.backoff.fail(why, self.is_refused.then_some(REFUSAL_PAUSE));
        }
    }
}

/// Lasts as long as the receiver's destination stays the same.
#[derive(Default)]
pub(crate) struct Courier {
    server: Backoff,
    lanes: BTreeMap<String, Lane>,
}

impl Courier {
    /// Chooses the message to send now. The addresses take turns, so that the backlog of one delays no other.
    pub fn next(&self, waiting: &[u64]) -> Option<u64> {
        let wanted = self.lanes.values().filter_map(|lane| Some((lane.tried_at, lane.next(waiting)?))).min();
        let first = waiting.first().copied().filter(|_| self.lanes.is_empty());
        wanted.map(|(_, number)| number).or(first).filter(|_| self.server.is_over())
    }

    pub fn address_count(&self) -> usize {
        self.lanes.len()
    }

    /// Sends a message to each address for which it is the next of `waiting`. `id` goes into the message's headers.
    pub async fn send(
        &mut self,
        core: &Core,
        (key, receiver): (&ReceiverKey, &Receiver),
        waiting: &[u64],
        (number, id, message): (u64, &str, &Message),
    ) {
        let mut channel = match Channel::open(core, key, receiver) {
            Ok(channel) => channel,
            Err(error) => return self.server.fail(error.to_string(), None),
        };
        let mut addresses = channel.addresses();
        for address in &addresses {
            let lane = self.lanes.entry(address.clone()).or_default();
            lane.delivered.extend(message.delivered_to.contains(address).then_some(number));
        }
        // Once one of them is taken, the message would not wait for the others.
        if self.lanes.values().all(|lane| lane.is_refused) {
            self.lanes.values_mut().for_each(|lane| lane.backoff.until = None);
        }
        // An address that makes the server hang comes last.
        addresses.sort_by_key(|address| self.lanes[address].backoff.failures);
        for address in addresses {
            let Some(lane) = self.lanes.get_mut(&address).filter(|lane| lane.next(waiting) == Some(number)) else {
                continue;
            };
            let mut failure = channel.send(&address, id, message).await.err();
            if let Some(Failure { scope: Scope::Message, why }) = &failure {
                tracing::warn!(receiver = key.1, address, number, why, "a message was refused, so its summary is sent");
                failure = channel.send(&address, id, &message.summary()).await.err();
            }
            match &failure {
                Some(Failure { why, .. }) => {
                    tracing::warn!(receiver = key.1, address, why, "a message was not delivered")
                }
                None if number == 0 => {}
                None => tracing::info!(receiver = key.1, address, number, "a message was delivered"),
            }
            if let Some(Failure { scope: Scope::Server { retry_after }, why }) = failure {
                self.server.fail(why, retry_after);
                break;
            }
            self.server = Backoff::default();
            lane.note(number, failure);
        }
        channel.close().await;
    }

    pub fn delivered_to(&self, number: u64) -> Vec<String> {
        self.lanes
            .iter()
            .filter(|(_, lane)| lane.delivered.contains(&number))
            .map(|(address, _)| address.clone())
            .collect()
    }

    /// A message does not wait for an address that is refused for good, unless all are: the sender may be the cause then.
    pub fn is_through_with(&self, number: u64) -> bool {
        self.lanes.values().any(|lane| lane.is_through_with(number))
            && self.lanes.values().all(|lane| lane.is_through_with(number) || lane.is_refused)
    }

    /// Forgets the other messages.
    pub fn retain(&mut self, waits: impl Fn(u64) -> bool) {
        for lane in self.lanes.values_mut() {
            lane.delivered.retain(|number| waits(*number));
            lane.dropped.retain(|number| waits(*number));
            lane.refused.retain(|number, _| waits(*number));
        }
    }

    /// Says why the receiver counts as failing; empty if it works. `None` while that cannot be told yet.
    pub fn failure(&self) -> Option<String> {
        let all = || {
            [("", &self.server)]
                .into_iter()
                .chain(self.lanes.iter().map(|(address, it)| (address.as_str(), &it.backoff)))
        };
        let lasting: Vec<String> =
            all().filter(|(_, it)| it.failures >= MAX_FAILURES).map(|(address, it)| about(address, &it.why)).collect();
        let is_known = !lasting.is_empty() || !self.lanes.is_empty() && all().all(|(_, it)| it.failures == 0);
        is_known.then(|| lasting.join("; ").chars().take(3 * super::MAX_ANSWER_CHARS).collect())
    }
}
