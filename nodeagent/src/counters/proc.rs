//! Reads the kernel's counters in `/proc`: those of the whole host, and those of a guest's vCPU threads.

use std::{fs, path::Path};

use model::telemetry::{Metric, Sample, Values};

use super::{Disks, Vcpu, per_second, permille};
use crate::clock;

/// `/proc/diskstats` counts in sectors of this size, whatever the device has.
const SECTOR_BYTES: u64 = 512;

/// Returns the times of a QEMU's vCPU threads, in the order of their numbers; `None` if the kernel does not count waits, or the
/// vCPUs have no threads of their own.
pub fn vcpus_of(pid: u32) -> Option<Vec<Vcpu>> {
    let mut vcpus = Vec::new();
    for thread in fs::read_dir(format!("/proc/{pid}/task")).ok()?.flatten() {
        let name = fs::read_to_string(thread.path().join("comm")).unwrap_or_default();
        // QEMU calls them `CPU 0/KVM` or `CPU 0/TCG`.
        let Some(number) = name.strip_prefix("CPU ").and_then(|rest| rest.split('/').next()?.parse::<u32>().ok())
        else {
            continue;
        };
        let times = numbers(&fs::read_to_string(thread.path().join("schedstat")).ok()?);
        vcpus.push((number, Vcpu { ran_nanos: *times.first()?, waited_nanos: Some(*times.get(1)?) }));
    }
    vcpus.sort_unstable_by_key(|(number, _)| *number);
    (!vcpus.is_empty()).then(|| vcpus.into_iter().map(|(_, vcpu)| vcpu).collect())
}

/// The counters of a host. What its kernel does not have is `None`.
#[derive(Default)]
pub(crate) struct Kernel {
    at_millis: u64,
    /// Busy ticks, and all ticks.
    cpu: Option<(u64, u64)>,
    /// The time in which some task waited for a CPU.
    waited_micros: Option<u64>,
    disks: Option<Disks>,
    /// Bytes received and sent.
    network: Option<[u64; 2]>,
    connections: Option<u64>,
}

impl Kernel {
    pub fn absent() -> Self {
        Self { at_millis: clock::boottime_millis(), ..Self::default() }
    }

    pub fn read() -> Self {
        let read = |path| fs::read_to_string(path).unwrap_or_default();
        // Only hardware counts, because bridges, bonds, RAID and LVM pass the same bytes on.
        let is_hardware = |class: &str, name: &str| Path::new(class).join(name).join("device").exists();
        let (at_millis, links) = (clock::boottime_millis(), read("/proc/net/dev"));
        Self {
            at_millis,
            cpu: cpu_ticks(&read("/proc/stat")),
            waited_micros: pressure(&read("/proc/pressure/cpu")),
            disks: disks(&read("/proc/diskstats"), at_millis, |name| is_hardware("/sys/block", name)),
            // A host in a container has only a veth. The names of guests' and networks' devices begin with `tf`.
            network: network(&links, |name| is_hardware("/sys/class/net", name))
                .or_else(|| network(&links, |name| name != "lo" && !name.starts_with("tf"))),
            connections: read("/proc/sys/net/netfilter/nf_conntrack_count").trim().parse().ok(),
        }
    }

    pub fn since(&self, before: &Self) -> Sample {
        let (span_millis, mut values) = (self.at_millis.saturating_sub(before.at_millis), Values::default());
        let busy = |((before, began), (now, ended)): ((u64, u64), (u64, u64))| {
            permille(before, now, ended.checked_sub(began)?)
        };
        values.set(Metric::Cpu, before.cpu.zip(self.cpu).and_then(busy));
        let waited = before.waited_micros.zip(self.waited_micros);
        values.set(Metric::CpuWait, waited.and_then(|(before, now)| permille(before, now, span_millis * 1000)));
        if let Some((now, before)) = self.disks.zip(before.disks) {
            now.add_rates(&before, &mut values);
        }
        if let Some((now, before)) = self.network.zip(before.network) {
            values.set(Metric::NetworkIn, per_second(before[0], now[0], span_millis));
            values.set(Metric::NetworkOut, per_second(before[1], now[1], span_millis));
        }
        values.set(Metric::Connections, self.connections);
        Sample { vm: None, span_millis, values, cards: Vec::new() }
    }
}

/// Returns the busy ticks and all ticks in `/proc/stat`. Its fields are user, nice, system, idle, iowait, irq, softirq and steal;
/// those of guests, which follow, are included in the first two. Steal time is not available to guests, so it counts as busy.
pub fn cpu_ticks(stat: &str) -> Option<(u64, u64)> {
    let line = stat.lines().find_map(|line| line.strip_prefix("cpu "))?;
    let ticks: Vec<u64> = line.split_whitespace().take(8).map(|word| word.parse().ok()).collect::<Option<_>>()?;
    let (idle, total) = (ticks.get(3)? + ticks.get(4).unwrap_or(&0), ticks.iter().sum::<u64>());
    Some((total - idle, total))
}

fn pressure(text: &str) -> Option<u64> {
    text.lines().find(|line| line.starts_with("some "))?.rsplit_once("total=")?.1.parse().ok()
}

/// Adds up the lines `MAJOR MINOR NAME`, then reads and writes, each as operations, merged, sectors and milliseconds.
fn disks(text: &str, at_millis: u64, counts: impl Fn(&str) -> bool) -> Option<Disks> {
    let mut all = None;
    for line in text.lines().filter(|line| line.split_whitespace().nth(2).is_some_and(&counts)) {
        let (fields, sum) = (numbers(line), all.get_or_insert(Disks { at_millis, ..Disks::default() }));
        for (way, [operations, _, sectors, millis]) in fields.get(2..10)?.as_chunks().0.iter().enumerate() {
            sum.operations[way] += operations;
            sum.bytes[way] += sectors * SECTOR_BYTES;
            sum.nanos[way] += millis * 1_000_000;
        }
    }
    all
}

/// Adds up the lines `NAME:`, then eight fields for each direction, the bytes first.
fn network(text: &str, counts: impl Fn(&str) -> bool) -> Option<[u64; 2]> {
    let links = text.lines().filter_map(|line| line.split_once(':')).filter(|(name, _)| counts(name.trim()));
    let bytes = links.map(|(_, fields)| numbers(fields)).filter_map(|fields| Some([*fields.first()?, *fields.get(8)?]));
    bytes.reduce(|sum, link| [sum[0] + link[0], sum[1] + link[1]])
}

fn numbers(text: &str) -> Vec<u64> {
    text.split_whitespace().filter_map(|word| word.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernels_tables_are_read() {
        assert_eq!(
            pressure("some avg10=1.00 avg60=2.00 avg300=3.00 total=4711\nfull avg10=0.00 total=0\n"),
            Some(4711)
        );
        let table = "8 0 sda 10 1 80 5 20 2 160 9 0 7 14\n8 1 sda1 10 1 80 5 20 2 160 9 0 7 14\n8 16 sdb 1 0 8 1 0 0 0 0 0 1 1\n";
        let expected =
            Disks { at_millis: 3, bytes: [45_056, 81_920], operations: [11, 20], nanos: [6_000_000, 9_000_000] };
        assert_eq!(disks(table, 3, |name| name.len() == 3), Some(expected));
        let table = "Inter-| Receive\n  lo: 5 1 0 0 0 0 0 0 5 1 0 0 0 0 0 0\neth0:700 3 0 0 0 0 0 0 90 2 0 0 0 0 0 0\n";
        assert_eq!(network(table, |name| name == "eth0"), Some([700, 90]));
        assert_eq!((pressure(""), disks("", 0, |_| true), network(table, |_| false)), (None, None, None));
    }

    #[test]
    fn a_vcpu_is_found_by_the_name_of_its_thread() {
        let own = std::thread::Builder::new().name("CPU 0/KVM".into()).spawn(|| vcpus_of(std::process::id()));
        let counts_waits = Path::new("/proc/self/schedstat").exists();
        assert_eq!(own.unwrap().join().unwrap().map(|vcpus| vcpus.len()), counts_waits.then_some(1));
    }
}
