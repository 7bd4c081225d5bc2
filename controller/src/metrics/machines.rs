//! The present use of each machine and host, as the means of the last half minute. Machines are in a scrape only on request,
//! because a large cloud has too many for some monitoring systems.

use std::sync::atomic::AtomicU64;

use api::error::ApiError;
use model::{
    State, Vm,
    telemetry::{Metric, Subject, Unit, Values},
};
use prometheus_client::{
    metrics::{family::Family, gauge::Gauge},
    registry::Registry,
};

use super::Labels;
use crate::{
    core::Core,
    service::{machines::stats::present_use, quorum::alert::each_row},
};

/// Reads the query of `/metrics`.
pub(crate) fn wants_machines(query: impl Iterator<Item = (String, String)>) -> Result<bool, ApiError> {
    let Some((_, value)) = query.filter(|(name, _)| name == "machines").last() else { return Ok(false) };
    match value.to_ascii_lowercase().as_str() {
        "" | "true" | "1" | "yes" => Ok(true),
        "false" | "0" | "no" => Ok(false),
        _ => Err(ApiError::invalid(format!("machines is '{value:.40}', but must be true or false"))),
    }
}

/// Adds the machines' series, and those of the hosts that every scrape lacks.
pub(super) async fn add(core: &Core, registry: &mut Registry) {
    let (now, vms, nodes) = (core.replica.now().0, Families::default(), Families::default());
    each_row(core, |state, vm: &Vm| {
        let Some(used) = present_use(core, vm, now) else { return };
        let tenant = state.tenants().get(&vm.tenant).map(|tenant| tenant.name.clone()).unwrap_or_default();
        // The node is no label, so that a series goes on when its machine migrates.
        vms.set(&vec![("id", vm.id.to_string()), ("tenant", tenant), ("vm", vm.name.clone())], &used.values);
    })
    .await;
    let named = |state: &State| state.nodes().values().map(|node| (node.id, node.name.clone())).collect::<Vec<_>>();
    for (id, name) in core.replica.read(named) {
        if let Some(used) = core.series.present(Subject::Node(id), now) {
            nodes.set(&vec![("node", name)], &used.values);
        }
    }
    vms.register("vm", registry);
    nodes.register("node", registry);
}

#[derive(Default)]
struct Families([Family<Labels, Gauge<f64, AtomicU64>>; Metric::ALL.len()]);

impl Families {
    fn set(&self, labels: &Labels, values: &Values) {
        for (metric, family) in Metric::ALL.into_iter().zip(&self.0) {
            if let Some(value) = values.get(metric) {
                family.get_or_create(labels).set(value as f64 / unit_of(metric).1);
            }
        }
    }

    fn register(self, noun: &str, registry: &mut Registry) {
        for (metric, family) in Metric::ALL.into_iter().zip(self.0) {
            let name = format!("{noun}_{}{}", metric.word().replace('-', "_"), unit_of(metric).0);
            registry.register(name, format!("{} over the last half minute", api::stats::label(metric.word())), family);
        }
    }
}

/// Returns the end of a metric's name, and how many of a sample's units make one of Prometheus' base units.
fn unit_of(metric: Metric) -> (&'static str, f64) {
    match metric.unit() {
        Unit::Permille => ("_ratio", 1e3),
        Unit::Bytes => ("_bytes", 1.0),
        Unit::BytesPerSecond => ("_bytes_per_second", 1.0),
        Unit::MilliPerSecond => ("_per_second", 1e3),
        Unit::Micros => ("_seconds", 1e6),
        Unit::Count => ("", 1.0),
    }
}
