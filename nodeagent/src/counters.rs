//! The counters of a guest, and the rates between two readings. A counter that has fallen has begun anew, and gives no rate.

use model::{
    Mac,
    telemetry::{CardUse, Metric, Sample, Values},
};

use crate::clock;
pub use proc::{cpu_ticks, vcpus_of};
pub use queue::Queue;

pub(crate) mod proc;
mod queue;

/// What a guest has used since it started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// When they were read, on `CLOCK_BOOTTIME`.
    pub at_millis: u64,
    pub vcpus: Vec<Vcpu>,
    /// The memory that the guest says its programs can still get.
    pub memory_available_bytes: Option<u64>,
    pub disks: Option<Disks>,
    /// `None` if a card's counters cannot be read.
    pub cards: Option<Vec<Card>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Vcpu {
    pub ran_nanos: u64,
    /// The time in which it could have run. `None` if the vCPUs cannot be told apart: each then has an equal part of the guest's time.
    pub waited_nanos: Option<u64>,
}

/// The counters of all disks together, each as reads and writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Disks {
    /// When they were read. A QEMU that waits for its storage answers later than the rest.
    pub at_millis: u64,
    pub bytes: [u64; 2],
    pub operations: [u64; 2],
    pub nanos: [u64; 2],
}

/// The bytes of a card, as its guest sees the directions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Card {
    pub mac: Mac,
    pub in_bytes: u64,
    pub out_bytes: u64,
}

impl Counters {
    /// Returns the counters of a simulated guest, which never waits and has no traffic.
    pub fn simulated(vcpus: u64, ran_nanos_each: u64) -> Self {
        let at_millis = clock::boottime_millis();
        let vcpus = (0..vcpus).map(|_| Vcpu { ran_nanos: ran_nanos_each, waited_nanos: Some(0) }).collect();
        let disks = Some(Disks { at_millis, ..Disks::default() });
        Self { at_millis, vcpus, memory_available_bytes: None, disks, cards: Some(Vec::new()) }
    }

    pub(crate) fn since(&self, before: &Self) -> Sample {
        let span_millis = self.at_millis.saturating_sub(before.at_millis);
        let mut values = Values::default();
        if self.vcpus.len() == before.vcpus.len() {
            let shares = |time: fn(&Vcpu) -> Option<u64>| -> Option<Vec<u64>> {
                let share = |(now, before)| permille(time(before)?, time(now)?, span_millis.saturating_mul(1_000_000));
                self.vcpus.iter().zip(&before.vcpus).map(share).collect()
            };
            let mean = |shares: &Vec<u64>| shares.iter().sum::<u64>().checked_div(shares.len() as u64);
            let (ran, waited) = (shares(|vcpu| Some(vcpu.ran_nanos)), shares(|vcpu| vcpu.waited_nanos));
            values.set(Metric::Cpu, ran.as_ref().and_then(mean));
            values.set(Metric::CpuWait, waited.as_ref().and_then(mean));
            let apart = waited.and(ran).filter(|ran| ran.len() > 1);
            values.set(Metric::CpuBusiest, apart.and_then(|ran| ran.into_iter().max()));
        }
        values.set(Metric::MemoryAvailable, self.memory_available_bytes);
        if let Some((now, before)) = self.disks.zip(before.disks) {
            now.add_rates(&before, &mut values);
        }
        let card = |now: &Card| {
            let before = before.cards.iter().flatten().find(|card| card.mac == now.mac)?;
            let in_bytes = per_second(before.in_bytes, now.in_bytes, span_millis)?;
            Some(CardUse {
                mac: now.mac,
                in_bytes,
                out_bytes: per_second(before.out_bytes, now.out_bytes, span_millis)?,
            })
        };
        let cards: Vec<CardUse> = self.cards.iter().flatten().filter_map(card).collect();
        if self.cards.as_ref().is_some_and(|all| all.len() == cards.len()) {
            values.set(Metric::NetworkIn, Some(cards.iter().map(|card| card.in_bytes).sum()));
            values.set(Metric::NetworkOut, Some(cards.iter().map(|card| card.out_bytes).sum()));
        }
        Sample { vm: None, span_millis, values, cards }
    }
}

impl Disks {
    fn add_rates(&self, before: &Self, values: &mut Values) {
        let span_millis = self.at_millis.saturating_sub(before.at_millis);
        let directions = [
            (Metric::DiskRead, Metric::DiskReads, Metric::DiskReadLatency),
            (Metric::DiskWrite, Metric::DiskWrites, Metric::DiskWriteLatency),
        ];
        for (way, (bytes, operations, latency)) in directions.into_iter().enumerate() {
            let done = self.operations[way].checked_sub(before.operations[way]);
            let took = self.nanos[way].checked_sub(before.nanos[way]);
            values.set(bytes, per_second(before.bytes[way], self.bytes[way], span_millis));
            values.set(operations, done.and_then(|done| per_second(0, done.saturating_mul(1000), span_millis)));
            values.set(latency, took.zip(done).and_then(|(took, done)| (took / 1000).checked_div(done)));
        }
    }
}

fn per_second(before: u64, now: u64, span_millis: u64) -> Option<u64> {
    now.checked_sub(before)?.saturating_mul(1000).checked_div(span_millis)
}

/// Returns the part of `whole` by which a counter has risen. The kernel adds a wait only when it ends, so it may exceed the whole.
fn permille(before: u64, now: u64, whole: u64) -> Option<u64> {
    Some(per_second(before, now, whole)?.min(1000))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the counters of a guest that has run for this long, at a steady pace.
    fn after(at_seconds: u64, seconds: u64) -> Counters {
        let at_millis = at_seconds * 1000;
        let vcpu = |ran: u64, waited: u64| Vcpu {
            ran_nanos: seconds * ran * 1_000_000,
            waited_nanos: Some(seconds * waited * 1_000_000),
        };
        let disks = Disks {
            at_millis,
            bytes: [0, seconds << 20],
            operations: [0, seconds * 50],
            nanos: [0, seconds * 100_000_000],
        };
        let cards = Some(vec![Card { mac: Mac([1; 6]), in_bytes: seconds * 700, out_bytes: seconds * 90 }]);
        Counters {
            at_millis,
            vcpus: vec![vcpu(900, 100), vcpu(100, 0)],
            memory_available_bytes: None,
            disks: Some(disks),
            cards,
        }
    }

    fn measured(sample: &Sample) -> String {
        let told = Metric::ALL.iter().filter_map(|it| Some(format!("{} {}", it.word(), sample.values.get(*it)?)));
        told.collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn rates_come_from_two_readings() {
        assert_eq!(
            measured(&after(110, 110).since(&after(100, 100))),
            "cpu 500, cpu-busiest 900, cpu-wait 50, disk-read 0, disk-write 1048576, disk-reads 0, disk-writes 50000, \
             disk-write-latency 2000, network-in 700, network-out 90"
        );
    }

    #[test]
    fn what_began_anew_or_was_not_read_again_is_missing() {
        let before = after(100, 100);
        assert_eq!(measured(&after(110, 2).since(&before)), "disk-read 0, disk-reads 0");
        let stuck = Counters { disks: before.disks, ..after(110, 110) };
        assert!(!measured(&stuck.since(&before)).contains("disk"));
    }
}
