//! Names what holds a machine or a host back, from its recent use and its limits (ADR 0098).

use super::{Metric, Sample, Values};
use crate::{DiskLimit, Mac, Rates, State, Vm, amount::size_text};

/// The share of its CPUs' time from which a machine or host counts as using all of it, in thousandths.
pub(super) const BUSY_PERMILLE: u64 = 900;
/// The share of its memory from which a machine or host counts as full.
pub(super) const FULL_PERMILLE: u64 = 950;
/// The share of the time that vCPUs must wait before their host is blamed. Guests begin to feel it at about a tenth.
const WAITING_PERMILLE: u64 = 100;
/// The share of a limit that counts as reaching it. A card's limit drops packets, so TCP stays somewhat below it.
const LIMIT_PERMILLE: u64 = 800;
/// The mean time of a disk operation that counts as slow. A spinning disk takes about a fifth of it.
const SLOW_MICROS: u64 = 50_000;
/// Thousandths of an operation a second below which slow operations hold nothing back.
const FEW_OPERATIONS_MILLI: u64 = 2_000;
const BYTES_IN_MBIT: u64 = 125_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bottleneck {
    /// A stable word for programs.
    pub kind: &'static str,
    pub what: String,
    pub remedy: String,
}

/// What a machine may use.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    pub vcpus: u64,
    pub memory_bytes: u64,
    pub disk: DiskLimit,
    /// Each card with its network's name.
    pub cards: Vec<(Mac, String, Rates)>,
}

impl Limits {
    pub fn of(state: &State, vm: &Vm) -> Self {
        let network = |id| state.networks().get(&id).map(|network| network.name.clone()).unwrap_or_default();
        Self {
            vcpus: vm.size.vcpus,
            memory_bytes: vm.size.memory_bytes,
            disk: state.disk_limit_of(vm),
            cards: vm.nics.iter().map(|nic| (nic.mac, network(nic.network), state.rates_of(nic))).collect(),
        }
    }

    /// Returns what all cards together may carry in one direction, in bytes a second; `None` unless each has a limit.
    pub fn network_bytes(&self, direction: fn(&Rates) -> u32) -> Option<u64> {
        let limit =
            |(_, _, rates): &(_, _, Rates)| Some(u64::from(direction(rates)) * BYTES_IN_MBIT).filter(|it| *it > 0);
        self.cards.iter().map(limit).sum::<Option<u64>>().filter(|sum| *sum > 0)
    }
}

impl Bottleneck {
    /// Lists the bottlenecks of the machine `name`; none if nothing holds it back.
    pub fn of_vm(name: &str, limits: &Limits, used: &Sample) -> Vec<Self> {
        let values = &used.values;
        let disk = disk_limit(name, limits.disk, values).or_else(|| {
            let remedy = "Its storage is busy or slow. An operator sees its host's disks with 'trefoil node stats'.";
            slow_disk(values, remedy)
        });
        let found = [cpus(name, limits.vcpus, values), memory(name, limits.memory_bytes, values), disk];
        found.into_iter().flatten().chain(cards(name, limits, used)).collect()
    }

    /// Lists the bottlenecks of the host `name`.
    pub fn of_node(name: &str, memory_bytes: u64, values: &Values) -> Vec<Self> {
        let remedy =
            |sort| format!("'trefoil vm top --node {name} --sort {sort}' lists the machines to move or limit.");
        let busy = values.get(Metric::Cpu).filter(|busy| *busy >= BUSY_PERMILLE);
        let cpu = busy.map(|busy| Self::new("cpu", format!("its CPUs are {} % busy", busy / 10), remedy("cpu")));
        let full = values.get(Metric::Memory).filter(|used| reaches(*used, memory_bytes, FULL_PERMILLE));
        let memory = full.map(|used| {
            let what = format!("it uses {} of its {} of memory", size_text(used), size_text(memory_bytes));
            Self::new("memory", what, remedy("memory"))
        });
        [cpu, memory, slow_disk(values, &remedy("iops"))].into_iter().flatten().collect()
    }

    fn new(kind: &'static str, what: String, remedy: String) -> Self {
        Self { kind, what, remedy }
    }
}

pub(super) fn waits_for_host(ran: u64, waited: u64) -> bool {
    waited >= WAITING_PERMILLE && waited >= ran / 4
}

/// A busy host comes first: more vCPUs would only wait too.
fn cpus(name: &str, vcpus: u64, values: &Values) -> Option<Bottleneck> {
    let (ran, waited) = (values.get(Metric::Cpu)?, values.get(Metric::CpuWait).unwrap_or(0));
    if waits_for_host(ran, waited) {
        let what = format!("its host is busy: it waits for a CPU {} % of the time", waited / 10);
        let remedy = format!("More vCPUs would not help. An operator can move it: 'trefoil vm migrate {name}'.");
        return Some(Bottleneck::new("busy-host", what, remedy));
    }
    if ran.saturating_add(waited) >= BUSY_PERMILLE {
        let own = if vcpus == 1 { "its own vCPU is".into() } else { format!("its own {vcpus} vCPUs are") };
        let remedy =
            format!("Give it more vCPUs with 'trefoil vm resize {name}', or look for the program that uses them.");
        return Some(Bottleneck::new("vcpus", format!("{own} {} % busy", ran / 10), remedy));
    }
    let busiest = values.get(Metric::CpuBusiest).filter(|busiest| vcpus > 1 && *busiest >= BUSY_PERMILLE)?;
    let what = format!("one of its {vcpus} vCPUs is {} % busy, while others have time", busiest / 10);
    let remedy = "More vCPUs would not help. Look in the guest for a program that uses a single thread.";
    Some(Bottleneck::new("one-vcpu", what, remedy.into()))
}

/// Only the guest knows whether its memory is short: its process on the host also holds the guest's caches.
fn memory(name: &str, memory_bytes: u64, values: &Values) -> Option<Bottleneck> {
    let available = values.get(Metric::MemoryAvailable)?;
    reaches(memory_bytes.saturating_sub(available), memory_bytes, FULL_PERMILLE).then(|| {
        let what = format!("its memory is full: {} of {} are left", size_text(available), size_text(memory_bytes));
        Bottleneck::new("memory", what, format!("Give it more memory with 'trefoil vm resize {name}'."))
    })
}

fn disk_limit(name: &str, limit: DiskLimit, values: &Values) -> Option<Bottleneck> {
    let operations = values.sum([Metric::DiskReads, Metric::DiskWrites])? / 1000;
    let bytes = values.sum([Metric::DiskRead, Metric::DiskWrite])?;
    let reached = if reaches(operations, limit.operations, LIMIT_PERMILLE) {
        format!("{operations} of {} operations", limit.operations)
    } else if reaches(bytes, limit.bytes, LIMIT_PERMILLE) {
        format!("{} of {}", size_text(bytes), size_text(limit.bytes))
    } else {
        return None;
    };
    let remedy =
        format!("Raise the limit with 'trefoil vm disk-limit {name}'. Its flavor or an operator may set one too.");
    Some(Bottleneck::new("disk-limit", format!("its disks are at their limit: {reached} a second"), remedy))
}

fn slow_disk(values: &Values, remedy: &str) -> Option<Bottleneck> {
    let directions =
        [("read", Metric::DiskReads, Metric::DiskReadLatency), ("write", Metric::DiskWrites, Metric::DiskWriteLatency)];
    let slow = directions.into_iter().filter_map(|(word, operations, latency)| {
        let (operations, latency) = (values.get(operations)?, values.get(latency)?);
        (operations >= FEW_OPERATIONS_MILLI && latency >= SLOW_MICROS).then_some((latency, word))
    });
    let (latency, word) = slow.max()?;
    Some(Bottleneck::new(
        "slow-disk",
        format!("its disks are slow: a {word} takes {} ms", latency / 1000),
        remedy.into(),
    ))
}

fn cards(name: &str, limits: &Limits, used: &Sample) -> Vec<Bottleneck> {
    let mut found = Vec::new();
    for (mac, network, rates) in &limits.cards {
        let Some(card) = used.cards.iter().find(|card| card.mac == *mac) else { continue };
        for (verb, bytes, mbit) in
            [("receives", card.in_bytes, rates.in_mbit), ("sends", card.out_bytes, rates.out_mbit)]
        {
            if reaches(bytes, u64::from(mbit) * BYTES_IN_MBIT, LIMIT_PERMILLE) {
                let what = format!("its card in network {network} {verb} at its limit of {mbit} Mbit/s");
                let remedy = format!("Raise the limit with 'trefoil vm rate {name}'. An operator may set one too.");
                found.push(Bottleneck::new("card-limit", what, remedy));
            }
        }
    }
    found
}

/// Returns whether `used` is at least this share of a limit. 0 is no limit.
pub(super) fn reaches(used: u64, limit: u64, permille: u64) -> bool {
    limit > 0 && u128::from(used) * 1000 >= u128::from(limit) * u128::from(permille)
}

#[cfg(test)]
mod tests {
    use super::{super::CardUse, Metric::*, *};

    fn values(measured: &[(Metric, u64)]) -> Values {
        Values::from_fn(|metric| measured.iter().find(|(of, _)| *of == metric).map(|(_, value)| *value))
    }

    fn kinds(found: Vec<Bottleneck>) -> String {
        found.iter().map(|it| it.kind).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn each_cause_has_its_name() {
        let disk = DiskLimit { operations: 100, bytes: 10 << 20 };
        let limits = Limits { vcpus: 2, memory_bytes: 1 << 30, disk, cards: Vec::new() };
        let cases: [(&[(Metric, u64)], &str); 13] = [
            (&[], ""),
            (&[(Cpu, 600), (CpuBusiest, 700), (CpuWait, 50)], ""),
            (&[(Cpu, 980), (CpuBusiest, 990)], "vcpus"),
            (&[(Cpu, 850), (CpuWait, 150)], "vcpus"),
            (&[(Cpu, 500), (CpuWait, 500)], "busy-host"),
            (&[(Cpu, 50), (CpuWait, 120)], "busy-host"),
            (&[(Cpu, 500), (CpuBusiest, 990)], "one-vcpu"),
            (&[(Memory, 2 << 30)], ""),
            (&[(MemoryAvailable, 20 << 20)], "memory"),
            (&[(DiskReads, 50_000), (DiskWrites, 45_000), (DiskRead, 0), (DiskReadLatency, 90_000)], "disk-limit"),
            (&[(Cpu, 1000), (DiskWrites, 9_000), (DiskWrite, 9 << 20)], "vcpus disk-limit"),
            (&[(DiskWrites, 9_000), (DiskWrite, 0), (DiskWriteLatency, 90_000)], "slow-disk"),
            (&[(DiskWrites, 100), (DiskWrite, 0), (DiskWriteLatency, 90_000)], ""),
        ];
        for (measured, expected) in cases {
            let used = Sample { values: values(measured), ..Sample::default() };
            assert_eq!(kinds(Bottleneck::of_vm("web", &limits, &used)), expected, "{measured:?}");
        }
        let host = values(&[(Cpu, 950), (Memory, 99 << 30)]);
        assert_eq!(kinds(Bottleneck::of_node("h1", 100 << 30, &host)), "cpu memory");
    }

    #[test]
    fn each_card_is_held_to_its_own_limit() {
        let card = |number, network: &str, out_mbit| (Mac([number; 6]), network.into(), Rates { in_mbit: 0, out_mbit });
        let limits = Limits { cards: vec![card(1, "front", 0), card(2, "back", 8)], ..Limits::default() };
        let found = |sent: [u64; 2]| {
            let cards = (1..).zip(sent).map(|(number, out_bytes)| CardUse {
                mac: Mac([number; 6]),
                in_bytes: 9 << 30,
                out_bytes,
            });
            let used = Sample { cards: cards.collect(), ..Sample::default() };
            Bottleneck::of_vm("web", &limits, &used).into_iter().map(|it| it.what).collect::<Vec<_>>()
        };
        assert!(found([9 << 30, 500_000]).is_empty());
        assert_eq!(found([0, 950_000]), ["its card in network back sends at its limit of 8 Mbit/s"]);
        assert_eq!(limits.network_bytes(|rates| rates.out_mbit), None);
    }
}
