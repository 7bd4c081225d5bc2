//! Decides which of two hosts answers for a floating IP, when one of them is cut off from the quorum (ADR 0058).
//!
//! A host's ARP announcements carry the cloud's tag and the address's epoch in the frame's padding. On a host with a lower epoch,
//! a kernel rule matches that frame and drops ARP requests for the address from then on. This works without an agent on that
//! host.

use std::{
    collections::BTreeMap,
    fmt::Write as _,
    net::Ipv4Addr,
    os::fd::AsRawFd,
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use model::{HostProblem, Mac};
use nix::{
    errno::Errno,
    ifaddrs::getifaddrs,
    net::if_::InterfaceFlags,
    sys::socket::{AddressFamily, MsgFlags, SockFlag, SockType, sendto, socket},
};
use rustix::net;

use super::{super::CloudTag, Names};

/// The epoch of the claim on each floating IP.
pub type Claims = BTreeMap<Ipv4Addr, u64>;

/// Pauses before an announcement is repeated: it can be lost, and a switch may learn late.
const AGAIN: [Duration; 4] =
    [Duration::from_millis(100), Duration::from_millis(200), Duration::from_millis(700), Duration::from_secs(2)];
/// Times to wait for the answer to each probe. The first packet to a floating IP waits as long.
const PROBES: [Duration; 2] = [Duration::from_millis(20), Duration::from_millis(60)];
/// Interval at which claims are repeated, because a former owner may have been disconnected during the announcements.
pub const REMIND: Duration = Duration::from_secs(10);
/// A failure is reported for this long. Each reminder renews or ends it, so it expires only on a host without floating IPs.
const REPORTED: Duration = REMIND.saturating_mul(3);

/// For each cloud whose last announcement failed: when, and why.
static FAILED: Mutex<BTreeMap<[u8; 4], (Instant, Errno)>> = Mutex::new(BTreeMap::new());

/// Returns the network's rules for yielding a floating IP to its new owner. A host yields for ten minutes after the last reminder,
/// so a forged reminder does no lasting harm.
pub fn defence(names: &Names, claims: &Claims) -> String {
    let table = format!("arp {}", names.cloud.name("trefoil_", names.network));
    let mut text = format!("add table {table}\n");
    if claims.is_empty() {
        let _ = writeln!(text, "delete table {table}");
    } else {
        let _ = writeln!(
            text,
            "add chain {table} input {{ type filter hook input priority filter; policy accept; }}\nflush chain {table} input"
        );
        // The epoch is part of the key, so that the host answers at once for an address that is assigned to it again.
        let _ =
            writeln!(text, "add set {table} yielded {{ type ipv4_addr . mark; flags dynamic,timeout; timeout 10m; }}");
    }
    let tag = u32::from_be_bytes(names.cloud.0);
    for (address, epoch) in claims {
        let asked = format!("add rule {table} input arp daddr ip {address} meta mark set {}", *epoch as u32);
        let key = "arp daddr ip . meta mark";
        let _ = writeln!(text, "{asked} @nh,224,32 {tag} @nh,256,64 > {epoch} update @yielded {{ {key} }}");
        let _ = writeln!(text, "{asked} {key} @yielded drop");
    }
    text
}

/// Announces addresses by gratuitous ARP (RFC 5227), now and a few times more while `is_held` says that they are still here.
pub fn announce(
    cloud: CloudTag,
    mut claims: Claims,
    uplinks: Vec<String>,
    is_held: impl Fn(Ipv4Addr, u64) -> bool + Send + 'static,
) {
    send(cloud, &claims, &uplinks, |address| address);
    tokio::spawn(async move {
        for pause in AGAIN {
            tokio::time::sleep(pause).await;
            claims.retain(|address, epoch| is_held(*address, *epoch));
            send(cloud, &claims, &uplinks, |address| address);
        }
    });
}

/// Repeats the claims' epochs in ARP probes. A probe changes no ARP cache, so a former owner's probe does no harm.
pub fn remind(cloud: CloudTag, claims: &Claims, uplinks: &[String]) {
    send(cloud, claims, uplinks, |_| Ipv4Addr::UNSPECIFIED);
}

/// Asks by ARP who has these addresses (RFC 5227), and returns the MAC of each device that answers. A host of the cloud answers no
/// probe for a floating IP.
pub async fn holders(cloud: CloudTag, addresses: &[Ipv4Addr], uplinks: &[String]) -> BTreeMap<Ipv4Addr, Mac> {
    let (mut holders, mut packet) = (BTreeMap::new(), [0; 28]);
    let flags = net::SocketFlags::CLOEXEC | net::SocketFlags::NONBLOCK;
    // `unannounced` reports a missing right.
    let Ok(socket) = net::socket_with(net::AddressFamily::PACKET, net::SocketType::DGRAM, flags, Some(net::eth::ARP))
    else {
        return holders;
    };
    for pause in PROBES {
        // No former owner yields to the epoch 0.
        remind(cloud, &addresses.iter().map(|address| (*address, 0)).collect(), uplinks);
        tokio::time::sleep(pause).await;
        while net::recv(&socket, &mut packet, net::RecvFlags::empty()).is_ok() {
            // A reply to a probe goes to the address 0.0.0.0.
            if let [_, _, 8, 0, 6, 4, 0, 2, a, b, c, d, e, f, w, x, y, z, .., 0, 0, 0, 0] = packet {
                holders.insert(Ipv4Addr::new(w, x, y, z), Mac([a, b, c, d, e, f]));
            }
        }
    }
    holders.retain(|address, _| addresses.contains(address));
    holders
}

/// Returns the problem of a host on which this process cannot announce floating IPs.
pub fn unannounced() -> Option<HostProblem> {
    let failed = FAILED.lock().unwrap_or_else(PoisonError::into_inner);
    let (_, error) = failed.values().find(|(at, _)| at.elapsed() < REPORTED)?;
    let remedy = match error {
        Errno::EAFNOSUPPORT => "add AF_PACKET to RestrictAddressFamilies of trefoil-agent.service, and restart it",
        Errno::EPERM | Errno::EACCES => {
            "add CAP_NET_RAW to CapabilityBoundingSet of trefoil-agent.service, and restart it"
        }
        _ => "look for an uplink that drops what it should send: ip -s link",
    };
    Some(HostProblem {
        check: "floating-ips".into(),
        what: format!(
            "floating IPs cannot be announced ({}): after a move, routers send to the old host",
            error.desc()
        ),
        remedy: remedy.into(),
    })
}

fn send(cloud: CloudTag, claims: &Claims, uplinks: &[String], sender: fn(Ipv4Addr) -> Ipv4Addr) {
    let send = || -> nix::Result<()> {
        let socket = socket(AddressFamily::Packet, SockType::Raw, SockFlag::SOCK_CLOEXEC, None)?;
        // A device without carrier, such as an idle bridge for containers, has no neighbours and refuses frames.
        let devices = getifaddrs()?.filter(|link| link.flags.contains(InterfaceFlags::IFF_LOWER_UP));
        let devices = devices.filter(|link| uplinks.contains(&link.interface_name));
        let mut outcome = Ok(0);
        for link in devices.filter_map(|link| link.address?.as_link_addr().copied()) {
            // Skips devices without an Ethernet address, which have no ARP neighbours.
            let Some(mac) = link.addr().filter(|mac| *mac != [0; 6]) else { continue };
            for (address, epoch) in claims {
                let header = [&[0xff; 6][..], &mac, &[8, 6, 0, 1, 8, 0, 6, 4, 0, 1]].concat();
                let request = [&mac[..], &sender(*address).octets(), &[0; 6], &address.octets()].concat();
                let frame = [&header[..], &request, &cloud.0, &epoch.to_be_bytes()].concat();
                outcome = outcome.and(sendto(socket.as_raw_fd(), &frame, &link, MsgFlags::empty()));
            }
        }
        outcome.map(drop)
    };
    if claims.is_empty() {
        return;
    }
    let outcome = send();
    let mut failed = FAILED.lock().unwrap_or_else(PoisonError::into_inner);
    match outcome {
        Ok(()) => drop(failed.remove(&cloud.0)),
        Err(error) => {
            tracing::warn!(%error, "floating IPs could not be announced");
            failed.insert(cloud.0, (Instant::now(), error));
        }
    }
}
