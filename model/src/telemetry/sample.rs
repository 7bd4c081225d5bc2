//! Samples: what a machine or a host has used during some seconds. Hosts measure them, and controllers keep them as series
//! (ADR 0097).

use std::{fmt, str::FromStr};

use serde::{Deserialize, Serialize};

use crate::{Mac, NodeId, VmId};

/// Time between two samples of one machine or host.
pub const SAMPLE_MILLIS: u64 = 10_000;

/// What is measured. A metric's position is its place in samples and in files, so new ones go at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Metric {
    /// The share of its CPUs or vCPUs that ran.
    Cpu,
    /// The share of the time that a machine's busiest vCPU ran.
    CpuBusiest,
    /// The share of the time in which a machine's vCPUs could have run, but had no CPU. Of a host: in which some task had none.
    CpuWait,
    Memory,
    /// The memory that programs can still get. Of a machine it is known only if the guest tells.
    MemoryAvailable,
    DiskRead,
    DiskWrite,
    DiskReads,
    DiskWrites,
    /// The mean time of a read, also that which it waits for a limit. Missing while nothing is read.
    DiskReadLatency,
    DiskWriteLatency,
    /// The space taken on the host's disk.
    DiskSpace,
    NetworkIn,
    NetworkOut,
    /// Of a machine: the open connections through its gateway. Of a director: those to its servers. Of a host: all that it tracks.
    Connections,
}

/// The unit of a metric in a sample.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    Permille,
    Bytes,
    BytesPerSecond,
    /// Thousandths of an operation a second, so that one operation in a sample does not round to none.
    MilliPerSecond,
    Micros,
    Count,
}

impl Metric {
    pub const ALL: [Self; 15] = [
        Self::Cpu,
        Self::CpuBusiest,
        Self::CpuWait,
        Self::Memory,
        Self::MemoryAvailable,
        Self::DiskRead,
        Self::DiskWrite,
        Self::DiskReads,
        Self::DiskWrites,
        Self::DiskReadLatency,
        Self::DiskWriteLatency,
        Self::DiskSpace,
        Self::NetworkIn,
        Self::NetworkOut,
        Self::Connections,
    ];

    /// Returns its name in the API.
    pub fn word(self) -> &'static str {
        match self {
            Self::Cpu => "cpu",
            Self::CpuBusiest => "cpu-busiest",
            Self::CpuWait => "cpu-wait",
            Self::Memory => "memory",
            Self::MemoryAvailable => "memory-available",
            Self::DiskRead => "disk-read",
            Self::DiskWrite => "disk-write",
            Self::DiskReads => "disk-reads",
            Self::DiskWrites => "disk-writes",
            Self::DiskReadLatency => "disk-read-latency",
            Self::DiskWriteLatency => "disk-write-latency",
            Self::DiskSpace => "disk-space",
            Self::NetworkIn => "network-in",
            Self::NetworkOut => "network-out",
            Self::Connections => "connections",
        }
    }

    pub fn unit(self) -> Unit {
        match self {
            Self::Cpu | Self::CpuBusiest | Self::CpuWait => Unit::Permille,
            Self::Memory | Self::MemoryAvailable | Self::DiskSpace => Unit::Bytes,
            Self::DiskRead | Self::DiskWrite | Self::NetworkIn | Self::NetworkOut => Unit::BytesPerSecond,
            Self::DiskReads | Self::DiskWrites => Unit::MilliPerSecond,
            Self::DiskReadLatency | Self::DiskWriteLatency => Unit::Micros,
            Self::Connections => Unit::Count,
        }
    }
}

/// A value for each metric that was measured. What was not measured is missing, and never 0.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Values(Vec<Option<u64>>);

impl Values {
    pub fn from_fn(value: impl FnMut(Metric) -> Option<u64>) -> Self {
        Self(Metric::ALL.map(value).into())
    }

    pub fn get(&self, metric: Metric) -> Option<u64> {
        *self.0.get(metric as usize)?
    }

    pub fn set(&mut self, metric: Metric, value: Option<u64>) {
        self.0.resize(Metric::ALL.len(), None);
        self.0[metric as usize] = value;
    }

    /// Returns the mean of those that have measured the metric.
    pub fn mean<'a>(all: impl Iterator<Item = &'a Self>, metric: Metric) -> Option<u64> {
        mean(all.filter_map(|values| values.get(metric)))
    }

    /// Adds two metrics, such as both directions of a disk. `None` if neither was measured.
    pub fn sum(&self, metrics: [Metric; 2]) -> Option<u64> {
        metrics.into_iter().filter_map(|metric| self.get(metric)).reduce(u64::saturating_add)
    }
}

/// What one machine, or the host that sends it, has used since its sample before.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sample {
    /// `None`: the host itself.
    pub vm: Option<VmId>,
    pub span_millis: u64,
    pub values: Values,
    /// The traffic of each card, because each has a limit of its own.
    pub cards: Vec<CardUse>,
}

/// The traffic of a card in bytes a second, as its guest sees the directions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CardUse {
    pub mac: Mac,
    pub in_bytes: u64,
    pub out_bytes: u64,
}

impl Sample {
    /// Returns the mean of some samples of one machine or host, oldest first; `None` if there are none.
    pub fn mean<'a>(samples: impl Iterator<Item = &'a Self> + Clone) -> Option<Self> {
        let newest = samples.clone().last()?;
        let values = Values::from_fn(|metric| Values::mean(samples.clone().map(|sample| &sample.values), metric));
        let card = |card: &CardUse| {
            let same = samples.clone().flat_map(|sample| &sample.cards).filter(|other| other.mac == card.mac);
            let of = |part: fn(&CardUse) -> u64| mean(same.clone().map(part)).unwrap_or(0);
            CardUse { mac: card.mac, in_bytes: of(|card| card.in_bytes), out_bytes: of(|card| card.out_bytes) }
        };
        let span_millis = samples.clone().map(|sample| sample.span_millis).fold(0, u64::saturating_add);
        Some(Self { vm: newest.vm, span_millis, values, cards: newest.cards.iter().map(card).collect() })
    }
}

fn mean(values: impl Iterator<Item = u64>) -> Option<u64> {
    let (sum, count) = values.fold((0_u64, 0), |(sum, count), value| (sum.saturating_add(value), count + 1));
    sum.checked_div(count)
}

/// What has series. A load balancer has those of its directors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Subject {
    Vm(VmId),
    Node(NodeId),
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Vm(id) => id.fmt(f),
            Self::Node(id) => id.fmt(f),
        }
    }
}

impl FromStr for Subject {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        text.parse().map(Self::Vm).or_else(|()| text.parse().map(Self::Node))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_metric_has_its_place_and_a_mean_leaves_out_what_was_not_measured() {
        assert!(Metric::ALL.iter().enumerate().all(|(place, metric)| *metric as usize == place));
        let sample = |cpu, latency| {
            let mut sample = Sample { span_millis: SAMPLE_MILLIS, ..Sample::default() };
            sample.values.set(Metric::Cpu, Some(cpu));
            sample.values.set(Metric::DiskReadLatency, latency);
            sample
        };
        let mean = Sample::mean([sample(100, None), sample(300, Some(70))].iter()).unwrap();
        let seen = [Metric::Cpu, Metric::DiskReadLatency, Metric::Memory].map(|metric| mean.values.get(metric));
        assert_eq!(seen, [Some(200), Some(70), None]);
        assert_eq!(Sample::mean([].iter()), None);
    }
}
