//! Measures what a running guest uses. An unavailable value counts as 0, because a guest that is shutting down is not an error.

use std::path::Path;

use model::VmId;
use virt::{
    domain::{Domain, MemoryStat},
    sys::{
        VIR_DOMAIN_MEMORY_STAT_AVAILABLE as AVAILABLE, VIR_DOMAIN_MEMORY_STAT_RSS as RSS,
        VIR_DOMAIN_MEMORY_STAT_UNUSED as UNUSED, VIR_DOMAIN_MEMORY_STAT_USABLE as USABLE,
    },
};

use super::{
    super::{
        GuestUsage, Result,
        guest_dir::{data_disk, data_disks},
    },
    Libvirt, Record, Seen,
    disk::allocated_bytes,
    stopped,
};

pub fn of_all(h: &Libvirt) -> Result<Vec<(VmId, GuestUsage)>> {
    let (stopped, mut guests, mut with_ceph) = (stopped::vms(h), h.marked()?, Vec::new());
    // libvirt keeps the question waiting until the guest has started, and with it those about all other guests.
    guests.retain(|(domain, mark)| {
        !stopped.contains(&mark.vm) && domain.seen().is_ok_and(|seen| seen.is_on() && seen != Seen::Starting)
    });
    for (domain, mark) in &guests {
        if h.dirs.uses_ceph(mark.vm)? {
            with_ceph.push((mark.vm, domain.domain.clone(), domain.connect.clone()));
        }
    }
    let asked: Vec<_> = with_ceph.iter().map(|(vm, ..)| *vm).collect();
    h.inquiry.renew(with_ceph);
    let mut all = Vec::new();
    for (domain, mark) in guests {
        let vm = mark.vm;
        let macs = h.dirs.read::<Record>(vm)?.map_or_else(Vec::new, |record| record.macs);
        let mut usage = of(&domain.domain, &h.dirs.paths(vm).disk, &macs);
        usage.memory_used_bytes =
            if asked.contains(&vm) { h.inquiry.memory_used_bytes(vm) } else { memory(&domain.domain) };
        usage.disk_used_bytes +=
            h.dirs.volume_links(vm).unwrap_or_default().values().map(|link| allocated_bytes(link)).sum::<u64>();
        all.push((vm, usage));
    }
    Ok(all)
}

/// Asks QEMU for the memory that its guest uses.
pub fn memory(domain: &Domain) -> u64 {
    domain.memory_stats(0).map_or(0, |stats| memory_used(&stats))
}

/// Measures what needs no answer from QEMU.
fn of(domain: &Domain, disk: &Path, macs: &[String]) -> GuestUsage {
    let data = data_disks(disk).into_iter().flatten().map(|number| allocated_bytes(&data_disk(disk, number)));
    let mut usage = GuestUsage {
        cpu_time_millis: domain.info().map_or(0, |info| info.cpu_time / 1_000_000),
        disk_used_bytes: allocated_bytes(disk) + data.sum::<u64>(),
        ..GuestUsage::default()
    };
    // libvirt also finds an interface by its MAC address. It counts traffic from the guest's point of view.
    for stats in macs.iter().filter(|mac| !mac.contains('\0')).filter_map(|mac| domain.interface_stats(mac).ok()) {
        usage.rx_bytes += stats.rx_bytes.max(0) as u64;
        usage.tx_bytes += stats.tx_bytes.max(0) as u64;
    }
    usage
}

/// Returns the memory that the guest's balloon driver reports, or else what its process takes on the host. Statistics
/// are in KiB.
fn memory_used(stats: &[MemoryStat]) -> u64 {
    let stat = |tag: u32| stats.iter().find(|s| s.tag == tag).map(|s| s.val);
    let told = stat(AVAILABLE).zip(stat(USABLE).or(stat(UNUSED))).map(|(all, free)| all.saturating_sub(free));
    told.or(stat(RSS)).unwrap_or(0).saturating_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_what_the_guest_says_or_else_what_its_process_takes() {
        let stats = |list: &[(u32, u64)]| list.iter().map(|&(tag, val)| MemoryStat { tag, val }).collect::<Vec<_>>();
        let all = [(AVAILABLE, 90), (USABLE, 50), (UNUSED, 20), (RSS, 170)];
        assert_eq!(memory_used(&stats(&all)), 40 << 10);
        assert_eq!(memory_used(&stats(&[all[0], all[2], all[3]])), 70 << 10);
        assert_eq!(memory_used(&stats(&[all[1], all[3]])), 170 << 10);
        assert_eq!(memory_used(&[]), 0);
    }
}
