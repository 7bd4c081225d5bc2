//! The way into a network: floating IPs, answered by the host where their machine runs.
//!
//! The host says by ARP that the address is its own, sends what comes for it into the network's namespace, and there it is
//! translated to the machine's own address, if its security groups let it in. Replies go back the same way. When the machine moves,
//! its new host announces the address, so that neighbours do not ask the old one any longer.

use std::{collections::BTreeSet, fmt::Write as _, io, net::Ipv4Addr, os::fd::AsRawFd, time::Duration};

use model::{Sender, assignment::NicWish};
use nix::{
    ifaddrs::getifaddrs,
    sys::socket::{AddressFamily, MsgFlags, SockFlag, SockType, sendto, socket},
};

use super::{super::Result, guard, netlink::Netlink};

/// Pauses before an announcement is repeated: it can be lost, and a switch may learn late.
const AGAIN: [Duration; 4] =
    [Duration::from_millis(100), Duration::from_millis(200), Duration::from_millis(700), Duration::from_secs(2)];

/// Rules for the namespace, by chain.
#[derive(Default)]
pub struct Rules {
    pub prerouting: String,
    /// Asked for every packet that comes from outside, so that a connection ends with the rule that let it in.
    pub forward: String,
    pub postrouting: String,
}

/// `outside`: the cable by which the namespace reaches the host. `inside`: the one into the network.
pub fn rules(nics: &[NicWish], outside: &str, inside: &str) -> Rules {
    let mut rules = Rules::default();
    for (address, nic) in nics.iter().filter_map(|nic| Some((nic.floating?, nic))) {
        let ip = nic.ip;
        for rule in &nic.lets_in {
            let from = match rule.from {
                Sender::Anyone => String::new(),
                Sender::Range { first, prefix } => format!("ip saddr {first}/{prefix} "),
                // Its VMs reach this one without the floating IP.
                Sender::Group(_) | Sender::Range6 { .. } => continue,
            };
            let what = guard::matched(&rule.traffic);
            let _ = writeln!(rules.prerouting, "    ip daddr {address} {from}{what}dnat to {ip}");
            let _ = writeln!(rules.forward, "    iifname \"{outside}\" ip daddr {ip} {from}{what}accept");
        }
        let _ = writeln!(rules.postrouting, "    oifname \"{outside}\" ip saddr {ip} snat to {address}");
    }
    if !rules.prerouting.is_empty() {
        // A machine that calls its neighbour by its floating IP must hear from the gateway, which translates the reply
        // back.
        let _ = writeln!(rules.postrouting, "    iifname \"{inside}\" oifname \"{inside}\" ct status dnat masquerade");
    }
    rules
}

/// Leads exactly these addresses to the device `index`, whose other end is `by`, and answers for them on the `uplinks`.
pub async fn lead_in(netlink: &Netlink, nics: &[NicWish], index: u32, by: Ipv4Addr, uplinks: &[String]) -> Result<()> {
    let wanted: BTreeSet<Ipv4Addr> = nics.iter().filter_map(|nic| nic.floating).collect();
    let led = netlink.led_to(index).await?;
    let links = netlink.links().await?;
    let doors: Vec<u32> = links.iter().filter(|link| uplinks.contains(&link.name)).map(|link| link.index).collect();
    for address in led.difference(&wanted) {
        for door in &doors {
            netlink.answer_for(*door, *address, false).await?;
        }
        netlink.lead_to(index, *address, by, false).await?;
    }
    for address in &wanted {
        netlink.lead_to(index, *address, by, true).await?;
        for door in &doors {
            netlink.answer_for(*door, *address, true).await?;
        }
    }
    let new: Vec<Ipv4Addr> = wanted.difference(&led).copied().collect();
    if !new.is_empty() {
        let uplinks = uplinks.to_vec();
        announce(&new, &uplinks);
        tokio::spawn(async move {
            for pause in AGAIN {
                tokio::time::sleep(pause).await;
                announce(&new, &uplinks);
            }
        });
    }
    Ok(())
}

fn announce(addresses: &[Ipv4Addr], uplinks: &[String]) {
    for (device, address) in uplinks.iter().flat_map(|device| addresses.iter().map(move |address| (device, address))) {
        if let Err(error) = announce_one(device, *address) {
            tracing::warn!(%address, device, %error, "an address could not be announced");
        }
    }
}

/// Announces an address by a gratuitous ARP request (RFC 5227).
fn announce_one(device: &str, address: Ipv4Addr) -> io::Result<()> {
    let of_device = |link: nix::ifaddrs::InterfaceAddress| {
        (link.interface_name == device).then(|| link.address?.as_link_addr().copied()).flatten()
    };
    let Some(link) = getifaddrs()?.find_map(of_device) else { return Ok(()) };
    // A device without Ethernet has nobody to tell.
    let Some(mac) = link.addr().filter(|mac| *mac != [0; 6]) else { return Ok(()) };
    let ip = address.octets();
    let frame = [&[0xff; 6][..], &mac, &[8, 6, 0, 1, 8, 0, 6, 4, 0, 1], &mac, &ip, &[0; 6], &ip].concat();
    let socket = socket(AddressFamily::Packet, SockType::Raw, SockFlag::SOCK_CLOEXEC, None)?;
    sendto(socket.as_raw_fd(), &frame, &link, MsgFlags::empty())?;
    Ok(())
}
