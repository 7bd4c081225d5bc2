//! Words and numbers of series as people read them, the same in the terminal and in the console.

use crate::proto::{Series, Stats, TopVm};

pub const PERIODS: [&str; 4] = ["hour", "day", "month", "year"];
/// What machines can be ranked by.
pub const SORTS: [&str; 7] = ["cpu", "wait", "memory", "disk", "iops", "network", "connections"];

/// Returns a metric's name for people. One of a later version keeps its own.
pub fn label(metric: &str) -> &str {
    match metric {
        "cpu" => "CPU",
        "cpu-busiest" => "Busiest vCPU",
        "cpu-wait" => "Waiting for a CPU",
        "memory" => "Memory used",
        "memory-available" => "Memory available",
        "disk-read" => "Disk read",
        "disk-write" => "Disk written",
        "disk-reads" => "Read operations",
        "disk-writes" => "Write operations",
        "disk-read-latency" => "Read latency",
        "disk-write-latency" => "Write latency",
        "disk-space" => "Disk space on the host",
        "network-in" => "Network in",
        "network-out" => "Network out",
        "connections" => "Connections",
        other => other,
    }
}

/// Writes a value with about three digits and its unit. Traffic is written in bits, like the limits of cards.
pub fn value_text(metric: &str, unit: &str, value: f64) -> String {
    let scaled = |mut value: f64, base: f64, units: &[&str]| {
        let mut unit = 0;
        while value >= base * 0.9995 && unit + 1 < units.len() {
            (value, unit) = (value / base, unit + 1);
        }
        format!("{}{}", digits(value), units[unit])
    };
    match unit {
        "percent" => format!("{} %", digits((value * 10.0).round() / 10.0)),
        "bytes" => scaled(value, 1024.0, &[" B", " KiB", " MiB", " GiB", " TiB", " PiB"]),
        "bytes/s" if is_traffic(metric) => scaled(value * 8.0, 1000.0, &[" bit/s", " kbit/s", " Mbit/s", " Gbit/s"]),
        "bytes/s" => scaled(value, 1024.0, &[" B/s", " KiB/s", " MiB/s", " GiB/s"]),
        "1/s" => scaled(value, 1000.0, &["/s", "k/s", "M/s"]),
        "seconds" => scaled(value * 1000.0, 1000.0, &[" ms", " s"]),
        _ => scaled(value, 1000.0, &["", "k", "M"]),
    }
}

pub fn is_traffic(metric: &str) -> bool {
    metric.starts_with("network")
}

fn digits(value: f64) -> String {
    let decimals = usize::from(value < 100.0) + usize::from(value < 10.0);
    let text = format!("{value:.decimals$}");
    if decimals > 0 { text.trim_end_matches('0').trim_end_matches('.').into() } else { text }
}

impl Series {
    /// Writes one of its values; a dash for one that is missing.
    pub fn text(&self, value: Option<f64>) -> String {
        value.map_or_else(|| "-".into(), |value| value_text(&self.metric, &self.unit, value))
    }

    /// Returns the mean of the steps that were measured.
    pub fn mean(&self) -> Option<f64> {
        (!self.means.is_empty()).then(|| self.means.iter().sum::<f64>() / self.means.len() as f64)
    }

    pub fn peak(&self) -> Option<f64> {
        self.peaks.iter().copied().reduce(f64::max)
    }
}

impl Stats {
    /// Returns the mean of each step of the period; `None` where nothing was measured.
    pub fn steps(&self, series: &Series) -> Vec<Option<f64>> {
        let step = |millis: u64| (millis.saturating_sub(self.from_millis) / self.step_millis.max(1)) as usize;
        let mut steps = vec![None; step(self.to_millis)];
        for (millis, mean) in series.times_millis.iter().zip(&series.means) {
            if let Some(step) = steps.get_mut(step(*millis)) {
                *step = Some(*mean);
            }
        }
        steps
    }
}

impl TopVm {
    /// Writes its figures in the order of [`SORTS`].
    pub fn figures(&self) -> [String; SORTS.len()] {
        let text =
            |value: Option<f64>, metric, unit| value.map_or_else(|| "-".into(), |it| value_text(metric, unit, it));
        [
            format!("{} of {}", text(self.cpus, "cpu", "count"), self.vcpus),
            text(self.cpu_wait_percent, "cpu-wait", "percent"),
            text(self.memory_bytes, "memory", "bytes"),
            text(self.disk_bytes, "disk", "bytes/s"),
            text(self.disk_operations, "disk", "1/s"),
            text(self.network_bytes, "network", "bytes/s"),
            text(self.connections, "connections", "count"),
        ]
    }

    /// Names its bottlenecks by their kinds.
    pub fn bottlenecks_text(&self) -> String {
        self.bottlenecks.iter().map(|it| it.kind.as_str()).collect::<Vec<_>>().join(", ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_have_three_digits_and_their_unit() {
        for (metric, unit, value, expected) in [
            ("cpu", "percent", 0.04, "0 %"),
            ("cpu", "percent", 99.96, "100 %"),
            ("memory", "bytes", 1536.0 * 1024.0, "1.5 MiB"),
            ("disk-read", "bytes/s", 1023.9, "1 KiB/s"),
            ("network-in", "bytes/s", 12_500_000.0, "100 Mbit/s"),
            ("disk-reads", "1/s", 12_345.0, "12.3k/s"),
            ("disk-read-latency", "seconds", 0.000_25, "0.25 ms"),
            ("connections", "count", 120.0, "120"),
        ] {
            assert_eq!(value_text(metric, unit, value), expected);
        }
        assert!(model::telemetry::Metric::ALL.iter().all(|metric| label(metric.word()) != metric.word()));
    }
}
