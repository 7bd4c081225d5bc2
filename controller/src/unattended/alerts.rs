//! Looks for alerts on every controller. The leader puts them into the log; without a quorum each controller sends by itself.

use std::{sync::Arc, time::Duration};

use model::{
    Actor, AlertCommand, Command, Notice, OPERATORS,
    alert::{self, Open, Tracker},
};
use tokio::time::{Instant, sleep};

use crate::{
    core::Core,
    service::quorum::alert::{each_health, of_cloud},
};

/// The pause between two looks is this many times the last one's work, within these limits.
const IDLE: u32 = 100;
const PAUSES: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(5));
const CHECK_EVERY: Duration = Duration::from_hours(24);

pub(super) async fn watch(core: Arc<Core>) {
    let (mut tracker, mut outage, mut pause) = (Tracker::default(), super::outage::Outage::open(&core), PAUSES.0);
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
            for (tenant, alert) in alert::of_credentials(state, None, now) {
                tenant.into_iter().chain([OPERATORS]).for_each(|audience| open.add(audience, alert.clone()));
            }
            tracker.plan(state, open, now)
        });
        pause = (began.elapsed() * IDLE).clamp(PAUSES.0, PAUSES.1);
        for command in commands.into_iter().filter(|_| core.replica.is_leader()) {
            super::propose(&core, Command::Alert(command)).await;
        }
    }
}

pub(super) async fn measure_free_space(core: Arc<Core>) {
    loop {
        let data = core.authorities.data.clone();
        if let Ok(Ok(disk)) = tokio::task::spawn_blocking(move || nix::sys::statvfs::statvfs(&data)).await {
            let [free, total] =
                [disk.blocks_available(), disk.blocks()].map(|it| it.saturating_mul(disk.fragment_size()));
            core.replica.update_resources(|it| (it.disk_free_bytes, it.disk_total_bytes) = (free, total));
        }
        sleep(PAUSES.1).await;
    }
}

/// Checks a copy of the state on disk. The indexes in memory are compared with the copy's if no entry has come meanwhile.
fn check(core: &Core) -> Result<(), String> {
    let (copy, index) = crate::core::backup::copy_of_tables(core.replica.tables()).map_err(|error| error.message)?;
    model::invariant::check(&copy)?;
    let differ = core.replica.read_indexed(|state, at| at == index && !state.has_indexes_of(&copy));
    if differ { Err("the indexes in memory differ from the rows".into()) } else { Ok(()) }
}

/// The leader leaves the check to the others.
pub(super) async fn check_daily(core: Arc<Core>) {
    loop {
        sleep(CHECK_EVERY).await;
        if core.replica.is_leader() && core.replica.members().len() > 1 {
            continue;
        }
        let checker = core.clone();
        if let Ok(Err(rule)) = tokio::task::spawn_blocking(move || check(&checker)).await {
            let remedy =
                model::Reason::verbatim("Run 'trefoil quorum backup', and report what 'trefoil quorum check' prints.");
            let notice = Notice {
                kind: "state-broken".into(),
                what: model::Reason::verbatim(format!("The state breaks a rule: {rule}.")),
                remedy,
                ..Notice::default()
            };
            let sent = core.propose(Actor::System, Command::Alert(AlertCommand::Announce { notice })).await.is_ok();
            tracing::error!(rule, sent, "the state breaks a rule");
        }
    }
}
