//! Trefoil on hosts as Debian ships them: confinement, the units, firewalls, mixed hardware, limits, and the installation.

use futures::FutureExt;

use super::Line;

pub mod bucket;
mod confinement;
pub mod generations;
pub mod installation;
mod kvm;
mod neighbours;
mod nfs;
mod stock;
mod vlans;

pub(super) use stock::Shared;
use stock::{Guests, on_stock_hosts};

/// A check on the two emulated hosts, which all such checks share.
macro_rules! stock {
    ($what:literal, $bar:literal, $attempt:expr) => {
        stock!(Emulated, $what, $bar, $attempt)
    };
    ($guests:ident, $what:literal, $bar:literal, $attempt:expr) => {
        Line { what: $what, bar: $bar, attempt: || on_stock_hosts(Guests::$guests, $attempt).boxed_local() }
    };
}

pub fn kvm_lines() -> Vec<Line> {
    vec![
        stock!(Kvm, "kvm_amd is loaded after the agent has started", "the host uses KVM within 60 s", kvm::late_module),
        stock!(Kvm, "KVM stops a guest with an internal error", "it is started again on its disk", kvm::internal_error),
        stock!(
            Kvm,
            "a boot sector under KVM: backups, rehearsal, memory snapshot, live and offline migration",
            "each works, with no AppArmor denial",
            confinement::everyday
        ),
        stock!(Kvm, "the guard under KVM", "the guest is stopped, and goes on", confinement::guard),
        stock!(Kvm, "Linux under KVM, by doctor --guest", "each check is good, with no denial", kvm::doctor),
        stock!(Kvm, "Linux under KVM: security group, volume, growth", "each works, with no denial", kvm::linux),
        stock!(
            Kvm,
            "Linux under KVM: a warm start, and the guard",
            "each works, with no denial",
            kvm::linux_warm_and_guarded
        ),
        stock!(Kvm, "a warm start under KVM", "it starts, with no denial", confinement::warm_and_director),
        stock!(
            Kvm,
            "Ceph 18 with three monitors: one is lost, then a host; then 90 % of the quota",
            "Linux is recovered with its word; an alert, and no new volume",
            kvm::ceph
        ),
        stock!(
            Kvm,
            "a passed NVMe disk",
            "the guest's word is on it; a second machine waits for it; a used or other device is refused",
            kvm::passthrough
        ),
        stock!(
            Kvm,
            "Linux is imported onto a tagged VLAN, and goes to another",
            "a neighbour reaches it under its MAC, by IPv4 and IPv6; then within 5 s of asking for its address",
            vlans::imported
        ),
    ]
}

pub fn nfs_lines() -> Vec<Line> {
    vec![
        stock!(
            EmulatedOnNewHosts,
            "a guest on NFS: volumes, growth, backups, a snapshot, live and offline migration",
            "each works, with no AppArmor denial",
            nfs::everyday
        ),
        stock!(
            EmulatedOnNewHosts,
            "the NFS server is away for five minutes",
            "no host is lost; a local VM starts and stops; an alert within 60 s; the guest goes on without an error",
            nfs::away
        ),
        stock!(
            EmulatedOnNewHosts,
            "a host with a guest on NFS is frozen",
            "the guest goes on elsewhere; the old one is refused",
            nfs::takeover
        ),
        stock!(
            EmulatedOnNewHosts,
            "a host is lost, until its VM runs elsewhere: on NFS ÷ in Ceph",
            "median at most 1.3",
            nfs::failover
        ),
        stock!(
            EmulatedOnNewHosts,
            "live moves in six directions between a host, NFS and Ceph",
            "the guest keeps its memory and its disk",
            nfs::moves
        ),
        stock!(
            EmulatedOnNewHosts,
            "an import from VMware's files, until its guest runs ÷ vm create; then its source changes",
            "at most 2; with 2 TiB ÷ 1 GiB at most 1.2; the guest pauses, with an alert",
            nfs::imports::at_once
        ),
        stock!(
            EmulatedOnNewHosts,
            "an import of a guest that plain libvirt ran",
            "it comes over with its bytes, and its old files are as they were",
            nfs::imports::from_libvirt
        ),
        stock!(
            EmulatedOnNewHosts,
            "an import with 20 kills during its copy",
            "no flushed write is lost; the source's digest is unchanged",
            nfs::imports::kills
        ),
    ]
}

pub fn lines() -> Vec<Line> {
    vec![
        stock!(
            "a host of 87d2cd5 changes over",
            "its guest runs on, is counted, and is confined by a migration",
            confinement::change_over
        ),
        stock!(
            "a confined guest: data disk, backups, rehearsal, memory snapshot, live and offline migration",
            "each works, with no AppArmor denial",
            confinement::everyday
        ),
        stock!(
            "a confined guest on a chain of backups",
            "is recovered, moves, grows a disk and is copied while stopped, with no denial",
            confinement::on_a_chain
        ),
        stock!("a confined guest with UEFI", "starts, moves and is backed up, with no denial", confinement::uefi),
        stock!(
            "QEMU and qemu-img processes as root; files of one guest that another guest's uid can open",
            "0; 0",
            confinement::apart
        ),
        stock!(
            "the guard and Intel's watchdog",
            "a confined guest is stopped; the watchdog is fed, and not left armed",
            confinement::guard
        ),
        stock!(
            "a floating IP moves between hosts under the shipped units",
            "a neighbour's ARP entry follows within 1 s",
            neighbours::floating_ip
        ),
        stock!(
            "br_netfilter on, a foreign VM on the host's bridge; a forward chain that drops",
            "the foreign VM keeps its traffic; the cause is named",
            neighbours::firewalls
        ),
        stock!("a warm start and a director, confined", "both start, with no denial", confinement::warm_and_director),
        Line {
            what: "a guest limited to 200 disk operations a second, writing without pause",
            bar: "180 to 220",
            attempt: || async { neighbours::disk_limit() }.boxed_local(),
        },
        Line {
            what: "from installed packages to three voters and three hosts",
            bar: "3 commands",
            attempt: || async { installation::three_commands() }.boxed_local(),
        },
        Line {
            what: "a drain among hosts of two CPU generations",
            bar: "ends, with no failed migration",
            attempt: || generations::drain().boxed_local(),
        },
        Line {
            what: "a bucket that fails every 50th request",
            bar: "a 1 GiB backup arrives",
            attempt: || async { bucket::flaky() }.boxed_local(),
        },
    ]
}
