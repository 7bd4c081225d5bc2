//! Notes since when a host has had no CPU time or no memory to spare.

use super::{
    NodeStatus,
    bottleneck::{BUSY_PERMILLE, FULL_PERMILLE, reaches},
};

/// Time for which a host must be saturated before that needs a person. Boots and backups end sooner.
pub const SATURATED_NANOS: u64 = 10 * 60 * 1_000_000_000;
/// How far the use must fall below its threshold to end a saturation, in thousandths. A short dip does not end it.
const CPU_RELIEF_PERMILLE: u64 = 100;
const MEMORY_RELIEF_PERMILLE: u64 = 20;

/// The times at which the present saturations began, on the clock of [`super::Telemetry`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Saturation {
    pub cpu_since: Option<u64>,
    pub memory_since: Option<u64>,
}

impl Saturation {
    pub(super) fn note(&mut self, clock: u64, status: &NodeStatus) {
        let follow = |since: Option<u64>, used, all, threshold: u64, relief| {
            let threshold = if since.is_some() { threshold - relief } else { threshold };
            reaches(used, all, threshold).then(|| since.unwrap_or(clock))
        };
        let NodeStatus { cpu_permille, memory_used_bytes: used, memory_total_bytes: all, .. } = *status;
        self.cpu_since = follow(self.cpu_since, cpu_permille.into(), 1000, BUSY_PERMILLE, CPU_RELIEF_PERMILLE);
        self.memory_since = follow(self.memory_since, used, all, FULL_PERMILLE, MEMORY_RELIEF_PERMILLE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_saturation_outlasts_a_dip_and_ends_with_relief() {
        let mut saturation = Saturation::default();
        let began = (1..).zip([850, 950, 850, 990, 700, 850, 900]).map(|(clock, cpu_permille)| {
            saturation.note(clock, &NodeStatus { cpu_permille, ..NodeStatus::default() });
            saturation.cpu_since
        });
        assert_eq!(began.collect::<Vec<_>>(), [None, Some(2), Some(2), Some(2), None, None, Some(7)]);
        assert_eq!(saturation.memory_since, None, "a host that tells no memory is not full");
    }
}
