//! Gathers the alerts of the quorum, the hosts and the machines.

use std::{collections::BTreeMap, ops::Bound};

use api::{error::ApiError, proto};
use model::{
    State, TenantId, Vm, VmId,
    alert::{self, Alert},
};
use raft::Role;

use super::Service;
use crate::{call::Call, core::Core, resolve};

/// Limits the alerts of one kind in a response, because nobody reads more.
const MOST_OF_A_KIND: u64 = 50;
/// VMs visited in one step, during which no entry is applied. A step takes some tenths of a millisecond.
const AT_ONCE: usize = 4096;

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
            of_cloud(&self.core).await.into_iter().for_each(&mut add);
        }
        each_vm(&self.core, tenant, |_, vm| alert::of_vm(vm).into_iter().for_each(&mut add)).await;
        Ok(reply)
    }
}

/// Returns the alerts that do not concern a machine. Queries the other controllers.
pub(crate) async fn of_cloud(core: &Core) -> Vec<Alert> {
    let (survey, mut alerts) = (core.replica.survey().await, Vec::new());
    let voters = || survey.members.iter().filter(|member| member.role != Role::Learner);
    let has_majority = 2 * voters().filter(|voter| voter.reachable).count() > voters().count();
    if !has_majority {
        let what = "No majority of the controllers answers. Nothing can be changed, and what is shown may be old.";
        alerts.push(Alert::new(
            "no-quorum",
            what,
            "Start the others. If they are gone for good, see 'trefoil quorum recover --help'.",
        ));
    }
    for member in survey.members.iter().filter(|member| !member.reachable) {
        let (id, calm) = (member.id, if has_majority { " The others go on, and nothing is lost." } else { "" });
        let remedy =
            format!("Start it. To replace it: 'trefoil quorum remove {id} --recovery-key @FILE', then join a new one.");
        alerts.push(Alert::new(
            "controller-unreachable",
            format!("{id} at {} does not answer.{calm}", member.address),
            remedy,
        ));
    }
    if !survey.hashes_agree {
        let what = "Two controllers have different states at the same log index.";
        alerts.push(Alert::new("states-differ", what, "'trefoil quorum status' shows the odd one: replace it."));
    }
    alerts.extend(core.replica.read(alert::of_cloud));
    alerts
}

/// Visits the VMs of one tenant or of all, in steps, so that entries are applied in between.
pub(crate) async fn each_vm(core: &Core, tenant: Option<TenantId>, mut visit: impl FnMut(&State, &Vm)) {
    let mut step = |state: &State, after: VmId| {
        let rows: Box<dyn Iterator<Item = &Vm>> = match tenant {
            Some(tenant) => Box::new(state.vms_of_tenant_after(tenant, after)),
            None => Box::new(state.vms().range((Bound::Excluded(after), Bound::Unbounded)).map(|(_, vm)| vm)),
        };
        rows.filter(|vm| !vm.ghost).take(AT_ONCE).inspect(|vm| visit(state, vm)).last().map(|vm| vm.id)
    };
    let mut after = VmId::default();
    while let Some(last) = core.replica.read(|state| step(state, after)) {
        after = last;
        tokio::task::yield_now().await;
    }
}
