//! The leader sends the waiting messages. Each receiver has a task of its own, so one that fails delays no other.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use model::{AlertCommand, Command, Message, OPERATORS, Receiver, ReceiverKey, ReceiverKind, State};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

use crate::core::{Core, deliver::PATIENCE};

const LOOK_EVERY: Duration = Duration::from_millis(500);
/// The pace of pings, and of reminders to an Alertmanager, which forgets an alert after five minutes.
const BEAT: Duration = Duration::from_secs(60);
const LONGEST_PAUSE: Duration = Duration::from_mins(5);
/// Failures in a row after which a receiver counts as failing.
const FAILURES: u32 = 3;
/// A critical message that has waited for this long stops the pings.
const STUCK_MILLIS: u64 = 2 * 60_000;

pub(super) async fn send(core: &Arc<Core>) {
    let (mut tasks, mut served) = (JoinSet::new(), BTreeSet::new());
    loop {
        while let Some(Ok(key)) = tasks.try_join_next() {
            served.remove(&key);
        }
        core.replica.read(|state| {
            for (key, _) in
                state.receivers().iter().filter(|(key, it)| beats(it) || state.messages_for(key).next().is_some())
            {
                if served.insert(key.clone()) {
                    tasks.spawn(serve(core.clone(), key.clone()));
                }
            }
        });
        sleep(LOOK_EVERY).await;
    }
}

fn beats(receiver: &Receiver) -> bool {
    matches!(receiver.kind, ReceiverKind::Ping | ReceiverKind::Alertmanager)
}

/// Returns when the receiver needs nothing more.
async fn serve(core: Arc<Core>, key: ReceiverKey) -> ReceiverKey {
    let (mut failures, mut beat_at) = (0, Instant::now());
    let row = || core.replica.read(|state| state.receivers().get(&key).cloned());
    while let Some(receiver) = row() {
        let waiting =
            core.replica.read(|state| state.messages_for(&key).next().map(|(number, it)| (number, it.clone())));
        let next = match waiting {
            None if !beats(&receiver) => break,
            None if Instant::now() >= beat_at => beat(&core, &key, &receiver).await.map(|it| (0, it)),
            waiting => waiting,
        };
        let mut pause = LOOK_EVERY;
        if let Some((number, message)) = next {
            let failure = core.deliver_to((&key, &receiver), &number.to_string(), &message, PATIENCE).await.err();
            failures = failure.as_ref().map_or(0, |_| failures + 1);
            match &failure {
                Some(why) => tracing::warn!(receiver = key.1, why, "a message was not delivered"),
                None if number == 0 => beat_at = Instant::now() + BEAT,
                None => tracing::info!(receiver = key.1, number, "a message was delivered"),
            }
            let is_news = if failures == 0 {
                number > 0 || !receiver.failure.is_empty()
            } else {
                failures >= FAILURES && receiver.failure.is_empty()
            };
            if is_news {
                let note =
                    AlertCommand::NoteDelivery { key: key.clone(), number, failure: failure.unwrap_or_default() };
                super::propose(&core, Command::Alert(note)).await;
                // A leader without a majority would send the same message over and over.
                while core.linearize().await.is_err() {
                    sleep(LOOK_EVERY).await;
                }
            }
            pause = (LOOK_EVERY * ((1 << failures.min(10)) - 1)).min(LONGEST_PAUSE);
        }
        // A destination that has been replaced is tried at once.
        let until = Instant::now() + pause;
        while Instant::now() < until && row().is_some_and(|it| it.sealed == receiver.sealed) {
            sleep(LOOK_EVERY).await;
        }
    }
    key
}

/// Returns what a receiver gets each minute; `None` while a ping would promise too much.
async fn beat(core: &Core, key: &ReceiverKey, receiver: &Receiver) -> Option<Message> {
    let at = core.replica.now();
    let is_stuck = |state: &State| {
        let mut own = state.messages().iter().take_while(|((key, _), _)| key.0 == OPERATORS);
        own.any(|(_, it)| it.is_critical() && at.millis_since(it.at) > STUCK_MILLIS)
    };
    if (receiver.kind == ReceiverKind::Ping && core.replica.read(is_stuck)) || core.linearize().await.is_err() {
        return None;
    }
    let open =
        |state: &State| state.told_to(key.0).map(|it| it.1).filter(|it| receiver.takes(&key.1, it)).cloned().collect();
    Some(Message { at, firing: core.replica.read(open), ..Message::default() })
}
