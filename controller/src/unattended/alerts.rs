//! Looks for alerts on every controller. The leader puts them into the log; without a quorum each controller sends by itself.

use std::{sync::Arc, time::Duration};

use model::{
    Actor, AlertCommand, Command, Message, Notice, OPERATORS, State,
    alert::{self, Alert, Open, Tracker},
};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

use crate::{
    core::{Core, deliver::PATIENCE},
    service::quorum::alert::{each_health, of_cloud},
};

/// The pause between two looks is this many times the last one's work, within these limits.
const IDLE: u32 = 100;
const PAUSES: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(5));
/// Longer than an election, or the restart of a controller.
const NO_QUORUM_AFTER: Duration = Duration::from_secs(20);
const REMINDER: Duration = Duration::from_hours(1);
const RETRY: Duration = Duration::from_secs(15);
const CHECK_EVERY: Duration = Duration::from_hours(24);

pub(super) async fn watch(core: Arc<Core>) {
    let (mut tracker, mut outage, mut pause) = (Tracker::default(), Outage::default(), PAUSES.0);
    loop {
        sleep(pause).await;
        if core.replica.read(|state| state.receivers().is_empty()) {
            continue;
        }
        let (of_cloud, mut open) = (of_cloud(&core).await.0, Open::default());
        if outage.follow(&core, &of_cloud) {
            continue;
        }
        let began = Instant::now();
        of_cloud.into_iter().for_each(|alert| open.add(OPERATORS, alert));
        each_health(&core, |_| None, |_, seen| open.see(seen)).await;
        let now = core.replica.now();
        let commands = core.replica.read(|state| {
            for ((audience, _), _) in state.receivers().iter().filter(|(_, it)| !it.failure.is_empty()) {
                alert::of_receivers(state, *audience).into_iter().for_each(|alert| open.add(*audience, alert));
            }
            tracker.plan(state, open, now)
        });
        pause = (began.elapsed() * IDLE).clamp(PAUSES.0, PAUSES.1);
        for command in commands.into_iter().filter(|_| core.replica.is_leader()) {
            super::propose(&core, Command::Alert(command)).await;
        }
    }
}

/// A time in which nothing can be logged.
#[derive(Default)]
struct Outage {
    due: Option<Instant>,
    told: Vec<Notice>,
    sending: JoinSet<()>,
}

impl Outage {
    /// Returns whether it lasts.
    fn follow(&mut self, core: &Arc<Core>, alerts: &[Alert]) -> bool {
        let is_cause = |it: &Alert| ["no-quorum", "quorum-went-back"].contains(&it.kind);
        let (lasts, at) = (alerts.iter().any(is_cause), core.replica.now());
        if !lasts {
            if self.due.take().is_some() && !self.told.is_empty() {
                // A controller that is still away is told through the log.
                let resolved = self.told.drain(..).filter(Notice::is_critical).collect();
                self.send(core, &Message { at, resolved, ..Message::default() });
            }
        } else if Instant::now() >= *self.due.get_or_insert_with(|| Instant::now() + NO_QUORUM_AFTER) {
            let own = core.replica.id();
            let told = alerts.iter().filter(|it| is_cause(it) || it.kind == "controller-unreachable").cloned();
            self.told =
                told.map(|it| Notice { what: format!("{} So says {own}.", it.what), at, ..it.into() }).collect();
            core.replica.read(|state| self.told.retain(|it| !state.is_silenced(it, at)));
            self.due = Some(Instant::now() + if self.told.is_empty() { RETRY } else { REMINDER });
            self.send(core, &Message { at, firing: self.told.clone(), ..Message::default() }.ordered());
        }
        lasts
    }

    /// Tries each receiver until it has the message, or there is a newer one.
    fn send(&mut self, core: &Arc<Core>, message: &Message) {
        let Some(first) = message.firing.iter().chain(&message.resolved).next() else { return };
        let takers = |state: &State| {
            let takers = state.receivers_of(OPERATORS).filter(|(name, it)| it.takes(name, first));
            takers.map(|(name, it)| ((OPERATORS, name.clone()), it.kind)).collect::<Vec<_>>()
        };
        self.sending = JoinSet::new();
        for (key, kind) in core.replica.read(takers) {
            let (core, message, number) =
                (core.clone(), message.clone(), format!("{}-{}", core.replica.id(), message.at.0));
            let forgets = kind == model::ReceiverKind::Alertmanager && !message.firing.is_empty();
            self.sending.spawn(async move {
                while core.replica.read(|state| state.receivers().contains(&key)) {
                    match core.deliver(&key, &number, &message, PATIENCE).await {
                        Ok(_) if !forgets => return,
                        Ok(_) => {}
                        Err(why) => {
                            tracing::warn!(receiver = key.1, why, "a message about the quorum was not delivered")
                        }
                    }
                    sleep(RETRY).await;
                }
            });
        }
    }
}

/// Does what `quorum check` does. It holds the log up, so the leader leaves it to the others.
pub(super) async fn check_daily(core: Arc<Core>) {
    loop {
        sleep(CHECK_EVERY).await;
        if core.replica.is_leader() && core.replica.members().len() > 1 {
            continue;
        }
        let checker = core.clone();
        if let Ok(Err(rule)) = tokio::task::spawn_blocking(move || checker.replica.read(model::invariant::check)).await
        {
            let remedy = "Run 'trefoil quorum backup', and report what 'trefoil quorum check' prints.".into();
            let notice = Notice {
                kind: "state-broken".into(),
                what: format!("The state breaks a rule: {rule}."),
                remedy,
                ..Notice::default()
            };
            let sent = core.propose(Actor::System, Command::Alert(AlertCommand::Announce { notice })).await.is_ok();
            tracing::error!(rule, sent, "the state breaks a rule");
        }
    }
}
