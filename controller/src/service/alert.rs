//! Gathers the health of the quorum and of all that the state holds, for alerts and metrics.

use std::{collections::BTreeMap, ops::Bound};

use api::{error::ApiError, proto};
use model::{
    Owned, State, TenantId,
    alert::{self, Alert},
    health::{self, Health, NOUNS, Walk},
};
use raft::{MemberStatus, Role};

use super::{Service, call::Call, resolve};
use crate::core::Core;

/// Limits the alerts of one kind in a response, because nobody reads more.
const MOST_OF_A_KIND: u64 = 50;
/// Rows visited in one step, during which no entry is applied and no heartbeat is noted.
const AT_ONCE: usize = 1024;

impl Service {
    pub(super) async fn alert_list(&self, call: Call<proto::ListRequest>) -> Result<proto::ListAlertsReply, ApiError> {
        let Call { caller, body, .. } = call;
        let tenant = match body.tenant.as_str() {
            "" if caller.sees_all() => None,
            tenant => Some(self.core.replica.read(|state| resolve::tenant(state, &caller, tenant).map(|row| row.id))?),
        };
        let (mut reply, mut counts) = (proto::ListAlertsReply::default(), BTreeMap::new());
        let mut add = |Alert { kind, id, what, remedy }| {
            let count = counts.entry(kind).or_insert(0);
            *count += 1;
            if *count > MOST_OF_A_KIND {
                reply.more += 1;
            } else {
                reply.alerts.push(proto::Alert { kind: kind.into(), id, what, remedy });
            }
        };
        if caller.sees_all() {
            of_cloud(&self.core).await.0.into_iter().for_each(&mut add);
        }
        // A user who sees all tenants gets the alerts of hosts and pools also when asking for one tenant.
        let whose = |noun| tenant.filter(|_| !["node", "storage-pool"].contains(&noun) || !caller.sees_all());
        each_health(&self.core, whose, |_, health| health.alerts.into_iter().for_each(&mut add)).await;
        Ok(reply)
    }
}

/// Returns the alerts about the quorum and the cloud as a whole, and the health of each controller. Queries the other controllers.
pub(crate) async fn of_cloud(core: &Core) -> (Vec<Alert>, Vec<Health>) {
    let (survey, mut alerts) = (core.replica.survey().await, Vec::new());
    let has_majority = has_majority(&survey.members);
    if !has_majority {
        let what = "No majority of the controllers answers. Nothing can be changed, and what is shown may be old.";
        alerts.push(Alert::new(
            "no-quorum",
            what,
            "Start the others. If they are gone for good, see 'trefoil quorum recover --help'.",
        ));
    }
    let controllers: Vec<_> = survey.members.iter().map(|member| of_member(member, has_majority)).collect();
    alerts.extend(controllers.iter().flat_map(|health| health.alerts.clone()));
    if !survey.hashes_agree {
        let what = "Two controllers have different states at the same log index.";
        alerts.push(Alert::new("states-differ", what, "'trefoil quorum status' shows the odd one: replace it."));
    }
    if survey.members.iter().filter(|member| member.role != Role::Learner).count() == 2 {
        let what = "The cloud has two controllers, and can change nothing while either is down.";
        alerts.push(Alert::new("two-controllers", what, "Join a third one: see 'trefoil setup --help'."));
    }
    alerts.extend(core.replica.read(alert::of_cloud));
    (alerts, controllers)
}

pub(super) fn has_majority(members: &[MemberStatus]) -> bool {
    let voters = || members.iter().filter(|member| member.role != Role::Learner);
    2 * voters().filter(|voter| voter.reachable).count() > voters().count()
}

pub(super) fn of_member(member: &MemberStatus, has_majority: bool) -> Health {
    health::of_controller(member.id, &member.address, member.reachable, has_majority)
}

/// Visits the health of every thing, with its noun, in steps, so that entries are applied in between. `whose` may limit a noun to
/// one tenant.
pub(crate) async fn each_health(
    core: &Core,
    whose: impl Fn(&'static str) -> Option<TenantId>,
    mut visit: impl FnMut(&'static str, Health),
) {
    for nouns in &NOUNS {
        let (tenant, mut next) = (whose(nouns.noun), Some(0));
        while let Some(after) = next {
            next = core.replica.read(|state| {
                core.with_telemetry(|telemetry| {
                    let walk = Walk { state, telemetry, tenant, after, most: AT_ONCE };
                    (nouns.step)(&walk, &mut |seen| visit(nouns.noun, seen.health))
                })
            });
            tokio::task::yield_now().await;
        }
    }
}

/// Visits all rows of a kind in steps, so that entries are applied in between.
pub(crate) async fn each_row<T: Owned>(core: &Core, mut visit: impl FnMut(&State, &T)) {
    let mut step = |state: &State, after: T::Id| {
        let rows = T::table(state).range((Bound::Excluded(after), Bound::Unbounded)).map(|(_, row)| row);
        rows.filter(|row| row.is_there()).take(AT_ONCE).inspect(|row| visit(state, row)).last().map(T::id)
    };
    let mut after = T::Id::default();
    while let Some(last) = core.replica.read(|state| step(state, after)) {
        after = last;
        tokio::task::yield_now().await;
    }
}
