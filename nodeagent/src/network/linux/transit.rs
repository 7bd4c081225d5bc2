//! Connects a network's routers on different hosts: to and from a gateway host, or a host that still forwards the connections of
//! a migrated machine (ADR 0058).
//!
//! The router's MAC and IP address are the same on every host, and never cross a tunnel. So a second device on its veth has
//! addresses derived from the host's id. No guest may send from or to these addresses.

use std::{fmt::Write as _, net::Ipv4Addr};

use model::{DesiredNetwork, NodeId, routing::DesiredRouter};
use rtnetlink::{LinkMacVlan, LinkUnspec, packet_route::link::MacVlanMode};

use super::{
    super::Result,
    failed,
    gateway::{INSIDE, Inside},
    netlink::{Held, Link, Netlink},
    segment::{expect, find},
    switches::{self, Switches, of_device},
};

/// The device's name inside the namespace.
pub const DEVICE: &str = "transit0";
/// Address range of the transit devices. RFC 1112 reserves it, so no tenant network and no outside host uses it.
const RANGE: Ipv4Addr = Ipv4Addr::new(240, 0, 0, 0);
const PREFIX: u8 = 4;
/// The ICMP messages by which a router reports on a packet.
const ERRORS: &str = "destination-unreachable, time-exceeded, parameter-problem";

/// Settings of the namespace, below `/proc/sys/net/ipv4/conf`. Packets of guests come in by both devices, and each device answers
/// ARP for its own address alone.
const SETTINGS: [(&str, &str); 3] = [("rp_filter", "0"), ("send_redirects", "0"), ("arp_ignore", "1")];

fn address(NodeId(id): NodeId) -> Ipv4Addr {
    Ipv4Addr::from(u32::from(RANGE) | id as u32)
}

fn mac(NodeId(id): NodeId) -> Vec<u8> {
    [&[0x06, 0x54], &id.to_be_bytes()[4..]].concat()
}

fn settings() -> Switches {
    let all = ["all", INSIDE, DEVICE]
        .into_iter()
        .flat_map(|device| SETTINGS.map(|(name, value)| of_device(device, name, value)));
    all.chain([of_device(DEVICE, "forwarding", "1")]).collect()
}

fn held(index: u32, router: &DesiredRouter) -> Held {
    Held { index, ip: address(router.node).into(), prefix: PREFIX }
}

/// The veth may have more than the network's MTU, but the devices of other hosts need not.
fn mtu(links: &[Link], desired: &DesiredNetwork) -> u32 {
    let veth = find(links, INSIDE).map_or(0, |link| link.mtu);
    if desired.mtu == 0 { veth } else { veth.min(desired.mtu) }
}

pub async fn is_right(inner: &Netlink, inside: &Inside, desired: &DesiredNetwork) -> Result<bool> {
    let router = &desired.router;
    let found = inner.listing().await?;
    let Some(own) = find(&found.links, DEVICE)
        .filter(|link| link.up && link.mtu == mtu(&found.links, desired))
        .map(|link| held(link.index, router))
    else {
        return Ok(false);
    };
    Ok(found.held.contains(&own)
        && found.reached.has_subnet_of(&own)
        && found.reached.led_to(own.index).iter().eq(router.remote.keys())
        && inside.namespace.within(|| switches::are_set(&settings())).await.map_err(failed("enter a namespace"))?)
}

/// Makes the device when it is needed, and routes exactly the remote VMs over it. It stays as long as the namespace does.
pub async fn ensure(inner: &Netlink, inside: &Inside, desired: &DesiredNetwork) -> Result<()> {
    let router = &desired.router;
    if find(&inner.links().await?, DEVICE).is_none() {
        if !router.has_transit() {
            return Ok(());
        }
        let device = LinkMacVlan::new(DEVICE, inside.index, MacVlanMode::Private).address(mac(router.node));
        inner.add(DEVICE, device.build()).await?;
    }
    inside.namespace.within(|| switches::set(&settings())).await.map_err(failed("enter a namespace"))??;
    let links = inner.links().await?;
    let index = expect(&links, DEVICE)?.index;
    inner.add_address(&held(index, router)).await?;
    inner.change(DEVICE, LinkUnspec::new_with_index(index).mtu(mtu(&links, desired)).up().build()).await?;
    inner.connect(&held(index, router)).await?;
    for ip in inner.reached().await?.led_to(index).into_iter().filter(|ip| !router.remote.contains_key(ip)) {
        inner.lead_to(index, ip, Ipv4Addr::UNSPECIFIED, false).await?;
    }
    for (ip, host) in &router.remote {
        inner.lead_to(index, *ip, address(*host), true).await?;
    }
    Ok(())
}

/// Returns the chains for the namespace's table. `outside` is the veth to the host.
///
/// A packet for another router is sent as a copy, and dropped. So this host never tracks its connection, and the next packet
/// takes the same way. A packet from outside may not have a source in the network's range, except an error from a router on the way.
pub fn chains(desired: &DesiredNetwork, outside: &str) -> String {
    let (router, range, mut rules) = (&desired.router, desired.range, String::new());
    if let Some(gateway) = router.gateway {
        for floating in &router.floating {
            let _ = writeln!(rules, "    ip saddr {} accept", floating.ip);
        }
        let _ = writeln!(rules, "    dup to {} device \"{DEVICE}\" drop", address(gateway));
    }
    if !router.detours.is_empty() {
        rules += "    ct state established,related accept\n";
    }
    for (ip, next) in &router.detours {
        let next = address(*next);
        let _ = writeln!(rules, "    ip saddr {ip} tcp flags & syn == 0 dup to {next} device \"{DEVICE}\" drop");
    }
    format!(
        "  chain from_routers {{
    type filter hook prerouting priority raw
    iifname \"{DEVICE}\" @ll,48,16 != 0x0654 drop
    iifname \"{DEVICE}\" ip daddr {range} notrack
    iifname \"{outside}\" ip saddr {range} icmp type {{ {ERRORS} }} accept
    iifname \"{outside}\" ip saddr {range} drop
  }}
  chain to_routers {{
    type filter hook forward priority filter - 1
    iifname \"{INSIDE}\" oifname \"{DEVICE}\" ct status & dnat == 0 drop
    oifname != \"{outside}\" accept
    iifname \"{outside}\" accept
{rules}  }}
"
    )
}
