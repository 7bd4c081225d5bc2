//! Use over time: the series of a machine, a host or a load balancer, and what holds it back now.

use std::collections::BTreeMap;

use api::{error::ApiError, proto};
use futures::future::try_join_all;
use model::{
    Balancer, NodeState, State, Status, Vm,
    telemetry::{Bottleneck, Limits, Metric, Sample, Subject, Unit, Values},
};
use storage::series::{Period, Slots};

use crate::{
    core::{Core, caller::Caller},
    service::{Service, call::Call, resolve},
};

mod top;

const NOT_YET: &str = "its host has not measured it in the last half minute";

/// What the state and the last samples tell about the thing that is asked for.
#[derive(Default)]
struct Found {
    id: String,
    name: String,
    created_millis: u64,
    /// One subject, or a load balancer's directors, each with its present use.
    parts: Vec<(Subject, Option<Sample>)>,
    limits: Values,
    bottlenecks: Vec<Bottleneck>,
    /// Why it has no present use, if it has none.
    silence: String,
}

impl Service {
    pub(in crate::service) async fn vm_stats(
        &self,
        call: Call<proto::VmStatsRequest>,
    ) -> Result<proto::Stats, ApiError> {
        let Call { caller, body, .. } = call;
        let find = |state: &State, now| {
            Ok(of_vm(&self.core, state, resolve::owned(state, &caller, &body.tenant, &body.vm)?, now))
        };
        self.stats(&caller, &body.period, body.stale, find).await
    }

    pub(in crate::service) async fn node_stats(
        &self,
        call: Call<proto::NodeStatsRequest>,
    ) -> Result<proto::Stats, ApiError> {
        let Call { caller, body, .. } = call;
        let find = |state: &State, now| Ok(of_node(&self.core, resolve::node(state, &body.name)?, now));
        self.stats(&caller, &body.period, body.stale, find).await
    }

    pub(in crate::service) async fn balancer_stats(
        &self,
        call: Call<proto::BalancerStatsRequest>,
    ) -> Result<proto::Stats, ApiError> {
        let Call { caller, body, .. } = call;
        let find = |state: &State, now| {
            Ok(of_balancer(&self.core, state, resolve::owned(state, &caller, &body.tenant, &body.name)?, now))
        };
        self.stats(&caller, &body.period, body.stale, find).await
    }

    async fn stats(
        &self,
        caller: &Caller,
        period: &str,
        stale: bool,
        find: impl FnOnce(&State, u64) -> Result<Found, ApiError>,
    ) -> Result<proto::Stats, ApiError> {
        let unknown = || {
            ApiError::invalid(format!("period is '{period:.40}', but must be hour, day, month or year")).about("period")
        };
        let period = if period.is_empty() { Period::Hour } else { Period::named(period).ok_or_else(unknown)? };
        let now = self.core.replica.now().0;
        let (found, read_at) = self.core.read(stale.into(), |state| find(state, now)).await?;
        let found = found?;
        let busy = || ApiError::overloaded("too many graphs, invoices and audit trails are being read: ask again");
        let _place = self.core.readers.take(caller.share()).ok_or_else(busy)?;
        let read =
            found.parts.iter().map(|(subject, _)| self.core.read_series(*subject, period, found.created_millis, now));
        let slots = try_join_all(read).await?;
        let (numbers, step_millis) = (period.numbers(0, now), period.step_millis());
        let is_heard = found.parts.iter().any(|(_, present)| present.is_some());
        Ok(proto::Stats {
            period: period.word().into(),
            from_millis: u64::from(*numbers.start()) * step_millis,
            to_millis: (u64::from(*numbers.end()) + 1) * step_millis,
            step_millis,
            series: Metric::ALL.into_iter().filter_map(|metric| series(&found, &slots, step_millis, metric)).collect(),
            bottlenecks: found.bottlenecks.into_iter().map(shown).collect(),
            silence: if is_heard { String::new() } else { found.silence },
            id: found.id,
            name: found.name,
            read_at: Some(read_at),
        })
    }
}

/// Returns a machine's use of the last half minute. The last samples of one that has just stopped do not count.
pub(crate) fn present_use(core: &Core, vm: &Vm, now_millis: u64) -> Option<Sample> {
    is_on(vm).then(|| core.series.present(Subject::Vm(vm.id), now_millis)).flatten()
}

fn is_on(vm: &Vm) -> bool {
    vm.placement.is_some() && vm.phase == Some(model::Phase::Running)
}

fn of_vm(core: &Core, state: &State, vm: &Vm, now_millis: u64) -> Found {
    let host = vm.placement.and_then(|place| state.nodes().get(&place.node));
    let is_heard = host.is_some_and(|node| node.state == NodeState::Up);
    let (limits, present) = (Limits::of(state, vm), present_use(core, vm, now_millis).filter(|_| is_heard));
    let limit = |metric| match metric {
        Metric::Memory => Some(limits.memory_bytes),
        Metric::DiskRead | Metric::DiskWrite => Some(limits.disk.bytes),
        Metric::DiskReads | Metric::DiskWrites => Some(limits.disk.operations.saturating_mul(1000)),
        Metric::NetworkIn => limits.network_bytes(|rates| rates.in_mbit),
        Metric::NetworkOut => limits.network_bytes(|rates| rates.out_mbit),
        _ => None,
    };
    Found {
        id: vm.id.to_string(),
        name: vm.name.clone(),
        created_millis: vm.created_at.0,
        limits: Values::from_fn(limit),
        bottlenecks: present.iter().flat_map(|used| Bottleneck::of_vm(&vm.name, &limits, used)).collect(),
        parts: vec![(Subject::Vm(vm.id), present)],
        silence: match vm.status() {
            Status::Running | Status::Migrating if is_heard => NOT_YET.into(),
            Status::Running => "its host is not heard".into(),
            status => format!("it is {status}"),
        },
    }
}

fn of_node(core: &Core, node: &model::Node, now_millis: u64) -> Found {
    let status = core.with_telemetry(|telemetry| telemetry.nodes.get(&node.id).map(|heard| heard.status.clone()));
    let status = status.unwrap_or_default();
    // The last samples of a host that has just fallen silent do not tell its present.
    let present = core.series.present(Subject::Node(node.id), now_millis).filter(|_| node.state == NodeState::Up);
    let limit = |metric| match metric {
        Metric::Memory => Some(status.memory_total_bytes),
        Metric::DiskSpace => Some(status.disk_total_bytes),
        _ => None,
    };
    let bottlenecks = |used: &Sample| Bottleneck::of_node(&node.name, status.memory_total_bytes, &used.values);
    Found {
        id: node.id.to_string(),
        name: node.name.clone(),
        created_millis: 0,
        limits: Values::from_fn(limit),
        bottlenecks: present.iter().flat_map(bottlenecks).collect(),
        parts: vec![(Subject::Node(node.id), present)],
        silence: match node.state {
            NodeState::Up => "it has sent no sample in the last half minute".into(),
            state => format!("it is {state}"),
        },
    }
}

fn of_balancer(core: &Core, state: &State, row: &Balancer, now_millis: u64) -> Found {
    let (id, name) = (row.id.to_string(), row.name.clone());
    let mut found = Found { id, name, created_millis: row.created_at.0, ..Found::default() };
    for vm in row.directors().filter_map(|id| state.vms().get(&id)) {
        let director = of_vm(core, state, vm, now_millis);
        let named = |it: Bottleneck| Bottleneck { what: format!("director {}: {}", vm.name, it.what), ..it };
        found.bottlenecks.extend(director.bottlenecks.into_iter().map(named));
        found.parts.extend(director.parts);
        (found.limits, found.silence) = (director.limits, format!("director {}: {}", vm.name, director.silence));
    }
    found
}

/// Makes one metric's series; `None` if it was never measured in the period.
fn series(found: &Found, parts: &[Slots], step_millis: u64, metric: Metric) -> Option<proto::Series> {
    // One director of a pair carries the traffic, and both know its connections. So the busier one tells, and no sum.
    let mut steps = BTreeMap::new();
    for slot in parts.iter().flat_map(|part| &part.slots) {
        if let Some((mean, peak)) = slot.mean_and_peak(metric) {
            let step = steps.entry(slot.number).or_insert((mean, peak));
            *step = (step.0.max(mean), step.1.max(peak));
        }
    }
    let now = found.parts.iter().filter_map(|(_, present)| present.as_ref()?.values.get(metric)).max();
    let (unit, per_unit) = unit_of(metric);
    // Three decimals of a sample's unit keep the noise of the sums out of the JSON.
    let scaled = |value: f64| (value * 1000.0).round() / (1000.0 * per_unit);
    (now.is_some() || !steps.is_empty()).then(|| proto::Series {
        metric: metric.word().into(),
        unit: unit.into(),
        times_millis: steps.keys().map(|number| u64::from(*number) * step_millis).collect(),
        means: steps.values().map(|(mean, _)| scaled(*mean)).collect(),
        peaks: steps.values().map(|(_, peak)| scaled(*peak)).collect(),
        now: now.map(|now| now as f64 / per_unit),
        limit: found.limits.get(metric).filter(|limit| *limit > 0).map(|limit| limit as f64 / per_unit),
    })
}

/// Returns a metric's unit in the API, and how many of a sample's units make one.
fn unit_of(metric: Metric) -> (&'static str, f64) {
    match metric.unit() {
        Unit::Permille => ("percent", 10.0),
        Unit::Bytes => ("bytes", 1.0),
        Unit::BytesPerSecond => ("bytes/s", 1.0),
        Unit::MilliPerSecond => ("1/s", 1e3),
        Unit::Micros => ("seconds", 1e6),
        Unit::Count => ("count", 1.0),
    }
}

fn shown(Bottleneck { kind, what, remedy }: Bottleneck) -> proto::Bottleneck {
    proto::Bottleneck { kind: kind.into(), what, remedy }
}
