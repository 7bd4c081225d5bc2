//! Accepts the new members of refreshes. That needs the answers of directors, which no planner has (ADR 0125).

use std::{sync::Arc, time::Duration};

use api::{client::Client, proto::NamedRef};
use futures::{StreamExt, stream};
use model::{
    Command, HypervisorKind, MemberStage, ScalingGroup, ScalingGroupCommand, ScalingGroupId, State, TargetGroupId,
    Timestamp, Vm, VmId,
};
use tokio::time::sleep;

use crate::core::Core;

const PAUSE: Duration = Duration::from_secs(1);
/// Groups whose targets are read at once.
const AT_ONCE: usize = 16;

/// A group's new members that have warmed up.
struct Trial {
    group: ScalingGroupId,
    /// Each with whether it is simulated. No director reports on such a guest.
    members: Vec<(VmId, bool)>,
    target_groups: Vec<TargetGroupId>,
}

pub(super) async fn run(core: Arc<Core>, client: Client) {
    loop {
        sleep(PAUSE).await;
        let (leadership, now) = (core.replica.leadership(), core.replica.now());
        if !leadership.leading {
            continue;
        }
        let reads: Vec<_> = core.replica.read(|state| {
            state
                .scaling_groups()
                .values()
                .filter_map(|row| trial(state, row, now))
                .map(|it| passing(&client, it))
                .collect()
        });
        for command in stream::iter(reads).buffer_unordered(AT_ONCE).concat().await {
            // The next round makes up for a refusal.
            _ = core.replica.propose_as_leader(leadership.term, Command::ScalingGroup(command)).await;
        }
    }
}

fn trial(state: &State, row: &ScalingGroup, now: Timestamp) -> Option<Trial> {
    let warmup = row.refresh()?.options.warmup_millis;
    let warm = row
        .members
        .iter()
        .filter(|(_, it)| it.on_trial && it.stage == MemberStage::InService && now.millis_since(it.since) >= warmup);
    let hypervisor = |vm: &Vm| Some(state.nodes().get(&vm.placement?.node)?.hypervisor);
    let running = warm.filter_map(|(vm, _)| state.vms().get(vm)).filter(|vm| vm.keeps_running());
    let members: Vec<_> = running.map(|vm| (vm.id, hypervisor(vm) == Some(HypervisorKind::Simulated))).collect();
    let target_groups = row.target_groups.iter().copied().filter(|id| state.target_groups().contains(id)).collect();
    (!members.is_empty()).then_some(Trial { group: row.id, members, target_groups })
}

async fn passing(client: &Client, Trial { group, mut members, target_groups }: Trial) -> Vec<ScalingGroupCommand> {
    for id in target_groups {
        let name = NamedRef { tenant: String::new(), name: id.to_string(), stale: false };
        let read = client.read(name, |mut stub, body| async move { stub.get_target_group(body).await }).await;
        let targets = read.map(|it| it.targets).unwrap_or_default();
        members.retain(|(vm, is_simulated)| {
            let passes = |state: &str| matches!(state, "in" | "unused") || (state == "unknown" && *is_simulated);
            targets.iter().any(|it| it.vm_id == vm.to_string() && passes(&it.state))
        });
    }
    members.into_iter().map(|(vm, _)| ScalingGroupCommand::Accept { group, vm }).collect()
}
