//! What the guests of one host ask of its CPUs, and since when they have waited for them.

use std::collections::BTreeMap;

use super::{Metric, Sample, bottleneck::waits_for_host};
use crate::VmId;

/// A figure counts for this long. Samples come every few seconds.
pub(crate) const FRESH_NANOS: u64 = 60 * 1_000_000_000;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Demands {
    pub(crate) vms: BTreeMap<VmId, Demand>,
    /// Since when each guest has waited. It is empty on a calm host, so no machine of that is visited.
    pub(crate) waiting: BTreeMap<VmId, u64>,
    swept_at: u64,
}

/// In thousandths of a guest's vCPUs' time, smoothed over a few samples.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Demand {
    pub ran: u64,
    pub waited: u64,
    pub at: u64,
}

impl Demands {
    pub fn note(&mut self, clock: u64, samples: &[Sample]) {
        if clock.saturating_sub(self.swept_at) > FRESH_NANOS {
            self.swept_at = clock;
            self.vms.retain(|_, it| clock.saturating_sub(it.at) <= FRESH_NANOS);
            self.waiting.retain(|vm, _| self.vms.contains_key(vm));
        }
        for sample in samples {
            let Some((vm, ran)) = sample.vm.zip(sample.values.get(Metric::Cpu)) else { continue };
            let (ran, waited) = (ran.min(1000), sample.values.get(Metric::CpuWait).unwrap_or(0).min(1000));
            let it = self.vms.entry(vm).or_insert(Demand { ran, waited, at: clock });
            *it = Demand { ran: it.ran.midpoint(ran), waited: it.waited.midpoint(waited), at: clock };
            if waits_for_host(it.ran, it.waited) {
                self.waiting.entry(vm).or_insert(clock);
            } else {
                self.waiting.remove(&vm);
            }
        }
    }
}
