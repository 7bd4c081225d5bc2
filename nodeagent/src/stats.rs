//! Measures what this host and its guests use, and turns their counters into samples for the controllers' series (ADR 0097).
//!
//! ```text
//!   hypervisor, /proc ── counters, every 5 s ──► difference, every 10 s ──► queue ──► heartbeats, to every controller
//! ```
//!
//! The differences are taken here, where a counter begins anew: a controller never sees a reboot or a migration in the numbers.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use anyhow::Result;
use model::{
    Assignment, Outside, VmId,
    telemetry::{Metric, SAMPLE_MILLIS, Sample},
};
use tokio::{
    sync::watch,
    task::spawn_blocking,
    time::{Interval, MissedTickBehavior, interval},
};

use crate::{
    counters::{Counters, proc},
    host::Host,
    hypervisor::GuestUsage,
};

/// Guests are measured twice for each sample, because the status in the heartbeats is sent that often.
const LOOK_MILLIS: u64 = SAMPLE_MILLIS / 2;

type Assigned = watch::Receiver<Option<Arc<Assignment>>>;

/// Measures for as long as it is polled. The host is measured apart, because a stuck guest may block the guests' round for half a
/// minute. A simulated host has no kernel of its own, and tells only what its status has.
///
/// # Errors
/// When a measurement panics.
pub async fn keep(host: Arc<Host>, assigned: Assigned, is_real: bool) -> Result<()> {
    tokio::try_join!(of_guests(&host, &assigned), of_host(&host, is_real)).map(|_| ())
}

async fn of_guests(host: &Host, assigned: &Assigned) -> Result<()> {
    let (mut tick, mut before) = (ticks(LOOK_MILLIS), BTreeMap::new());
    for makes_samples in [true, false].into_iter().cycle() {
        tick.tick().await;
        let hypervisor = host.hypervisor.clone();
        let usage = match spawn_blocking(move || hypervisor.usage()).await? {
            Ok(usage) => usage,
            Err(error) => {
                tracing::debug!(%error, "the use of the guests cannot be seen");
                continue;
            }
        };
        host.view.set_usage(usage.clone());
        if makes_samples {
            let assignment = assigned.borrow().clone();
            let connections = connections(host, assignment.as_deref()).await;
            for (vm, now) in &usage {
                let Some(before) = before.get(vm) else { continue };
                host.view.samples.push(of_guest(*vm, before, now, connections.get(vm).copied()));
            }
            before = usage.into_iter().map(|(vm, usage)| (vm, usage.counters)).collect();
        }
    }
    Ok(())
}

fn of_guest(vm: VmId, before: &Counters, now: &GuestUsage, connections: Option<u64>) -> Sample {
    let mut sample = Sample { vm: Some(vm), ..now.counters.since(before) };
    // No running guest uses none, so 0 means that its hypervisor has not answered.
    sample.values.set(Metric::Memory, Some(now.memory_used_bytes).filter(|bytes| *bytes > 0));
    sample.values.set(Metric::DiskSpace, Some(now.disk_used_bytes));
    sample.values.set(Metric::Connections, connections);
    sample
}

/// Counts the connections of each guest that has a gateway on this host, or is a director and reports them itself.
async fn connections(host: &Host, assignment: Option<&Assignment>) -> BTreeMap<VmId, u64> {
    let (Some(assignment), mut of_cards) = (assignment, BTreeMap::new()) else { return BTreeMap::new() };
    for network in assignment.networks.iter().filter(|it| it.outside == Outside::Nat && !it.nics.is_empty()) {
        let Ok(Some(counts)) = host.network.connections(network.network).await else { continue };
        of_cards.extend(network.nics.iter().map(|nic| (nic.mac, counts.get(&nic.ip).copied().unwrap_or(0))));
    }
    let count = |vm: &model::DesiredVm| match vm.directs {
        Some(_) => host.view.director(vm.vm).map(|report| directed(&report)),
        None => vm.nics.iter().filter_map(|nic| of_cards.get(&nic.mac).copied()).reduce(u64::saturating_add),
    };
    assignment.vms.iter().filter_map(|vm| Some((vm.vm, count(vm)?))).collect()
}

/// Adds up the connections in a director's report, which has a line `ADDRESS STATE CONNECTIONS REASON` for each server.
fn directed(report: &str) -> u64 {
    report.lines().skip(1).filter_map(|line| line.split(' ').nth(2)?.parse::<u32>().ok()).map(u64::from).sum()
}

async fn of_host(host: &Host, is_real: bool) -> Result<()> {
    let (mut tick, mut before) = (ticks(SAMPLE_MILLIS), None);
    loop {
        tick.tick().await;
        let now = if is_real { spawn_blocking(proc::Kernel::read).await? } else { proc::Kernel::absent() };
        if let Some((before, status)) = before.as_ref().zip(host.view.node()) {
            let mut sample = now.since(before);
            let available = status.memory_total_bytes.saturating_sub(status.memory_used_bytes);
            sample.values.set(Metric::Cpu, sample.values.get(Metric::Cpu).or(Some(status.cpu_permille.into())));
            sample.values.set(Metric::Memory, Some(status.memory_used_bytes));
            sample.values.set(Metric::MemoryAvailable, Some(available));
            sample.values.set(Metric::DiskSpace, Some(status.disk_used_bytes));
            host.view.samples.push(sample);
        }
        before = Some(now);
    }
}

fn ticks(millis: u64) -> Interval {
    let mut tick = interval(Duration::from_millis(millis));
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    tick
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::counters::Queue;

    #[test]
    fn a_large_hosts_round_is_sent_before_its_next() {
        let (queue, counters) = (Queue::default(), Counters::simulated(2, 0));
        let usage = GuestUsage { memory_used_bytes: 1 << 30, counters: counters.clone(), ..GuestUsage::default() };
        (1..=1000).for_each(|vm| queue.push(of_guest(VmId(vm), &counters, &usage, Some(9))));
        let ticks = SAMPLE_MILLIS * 1_000_000 / model::lease::BEAT_NANOS;
        assert_eq!((0..ticks).flat_map(|_| queue.take()).flatten().count(), 1000);
        assert!(queue.take().is_empty());
    }

    #[test]
    fn a_directors_connections_are_those_of_all_its_servers() {
        assert_eq!(directed("degraded 1 2\n10.0.0.2 in 3 \n10.0.0.3 out 4 port 80: refused\nodd\n"), 7);
    }
}
