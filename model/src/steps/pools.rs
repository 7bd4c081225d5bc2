//! Reports what the probes of Ceph pools have found, says which guests a pool keeps from running, and lifts old fences.

use super::{Next, Observed, ObservedPower, Step, Subject, VmRecord};
use crate::{
    DesiredVm, Phase, Power, Report, StoragePoolId,
    assignment::{DesiredFence, DesiredStorage},
    command::{LiftReport, PoolReport},
};

/// Time from the end of a fenced client to the lifting of its fence. A write that it sent may still be on its way for a while.
pub const LIFT_AFTER_MILLIS: u64 = 3_600_000;

pub(super) fn pools(desired: &DesiredStorage, observed: &Observed, out: &mut Vec<Step>) {
    for pool in &desired.pools {
        let found = observed.storage.pools.get(&pool.id).cloned();
        out.extend(
            found.and_then(|found| observed.report_if_changed(Report::Pool(PoolReport { pool: pool.id, found }))),
        );
    }
    out.extend(desired.fences.iter().filter_map(|fence| lift(fence, observed)));
}

fn lift(fence: &DesiredFence, observed: &Observed) -> Option<Step> {
    let (client, storage, records) = (fence.client, &observed.storage, &observed.storage_records);
    if records.lifted.contains(&client) {
        return observed.report_if_changed(Report::Lifted(LiftReport { client }));
    }
    let unused_millis = observed.now_millis.saturating_sub(*records.unused_since_millis.get(&client)?);
    let is_due = unused_millis >= LIFT_AFTER_MILLIS
        && storage.reaches(fence.pool)
        && observed.pause_is_over(Subject::Fence(client))
        // A client that is not known may be this one.
        && !storage.entries_of(fence.volume).any(|(_, entry)| entry.lacks_client());
    is_due.then_some(Step::Lift(*fence))
}

/// Iterates over the Ceph pools of the volumes that the guest has open.
fn open_pools(desired: &DesiredVm, observed: &Observed) -> impl Iterator<Item = StoragePoolId> {
    observed.storage.entries(desired.vm).filter(|(_, entry)| entry.is_open_in_ceph()).map(|(_, entry)| entry.pool)
}

/// Returns whether a call to the guest can be made without waiting for Ceph.
pub(super) fn all_work(desired: &DesiredVm, observed: &Observed) -> bool {
    open_pools(desired, observed).all(|pool| observed.storage.works(pool))
}

/// Returns the state of a guest that is on, if Ceph keeps it from running.
pub(super) fn keeps_from_running(desired: &DesiredVm, power: ObservedPower, observed: &Observed) -> Option<Next> {
    let is_paused_as_desired = desired.power == Power::Suspended && power != ObservedPower::Running;
    if !power.is_on() || is_paused_as_desired || open_pools(desired, observed).next().is_none() {
        return None;
    }
    if let Some(pool) = open_pools(desired, observed).find(|pool| observed.storage.is_down(*pool)) {
        return Some(Next::Interrupted(pool));
    }
    if power == ObservedPower::Stalled {
        let reason = "its storage pool refused a write, or the disk of its host is full; stop and start it";
        return Some(Next::Rest { phase: Phase::Interrupted, reason, retry: true });
    }
    (!all_work(desired, observed)).then_some(Next::Undecided)
}

/// Returns the state of a VM that went down unasked and cannot come up for a pool. The quorum believes that it runs.
pub(super) fn interruption(desired: &DesiredVm, observed: &Observed, record: VmRecord) -> Option<Next> {
    let counts_as_on = record.existed && !record.stop_requested;
    let mut pools = desired.volumes.iter().map(|volume| volume.pool);
    pools.find(|pool| counts_as_on && observed.storage.is_down(*pool)).map(Next::Interrupted)
}

/// Says why a pool interrupts a VM.
pub(super) fn reason(desired: &DesiredStorage, pool: StoragePoolId, observed: &Observed) -> String {
    let name = desired.pool(pool).map_or_else(|| pool.to_string(), |pool| pool.name.clone());
    match observed.storage.reaches(pool) {
        true => format!("storage pool {name} is full; it goes on when there is room"),
        false => format!("its host cannot reach storage pool {name}; it goes on when that is back"),
    }
}
