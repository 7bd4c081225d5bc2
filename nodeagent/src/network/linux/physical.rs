//! Connects a network's bridge to a physical interface of this host, through a VLAN device or a macvlan that passes all untagged
//! frames (ADR 0059).
//!
//! The device replaces the tunnel and takes its name, so all rules for traffic from other hosts apply to it too.

use std::net::IpAddr;

use model::HostBridge;
use rtnetlink::{
    LinkMacVlan, LinkUnspec, LinkVlan,
    packet_route::link::{InfoKind, MacVlanMode},
};

use super::{
    super::Result,
    Names, failed,
    netlink::{Held, Link, Netlink, ipv6_is_off, switch_ipv6_off},
    segment::{expect, find},
    switches::{self, Switches, of_device},
};

/// Returns whether networks may use the device. It must be a NIC, bond or veth that has no host address and is not a port of
/// another device.
pub fn is_free(link: &Link, held: &[Held]) -> bool {
    let is_used =
        |held: &Held| held.index == link.index && !matches!(held.ip, IpAddr::V6(ip) if ip.is_unicast_link_local());
    matches!(link.kind, None | Some(InfoKind::Bond | InfoKind::Veth))
        && link.mac.len() == 6
        && link.bridge.is_none()
        && !link.name.starts_with("tf")
        && !held.iter().any(is_used)
}

pub fn is_right(links: &[Link], names: &Names, to: &HostBridge) -> bool {
    let [Some(interface), Some(port), Some(bridge)] =
        [&to.device, &names.tunnel, &names.bridge].map(|name| find(links, name))
    else {
        return false;
    };
    interface.up
        && port.up
        && port.mtu == interface.mtu
        && port.bridge == Some(bridge.index)
        && ipv6_is_off(&port.name)
        && ipv6_is_off(&to.device)
        && switches::are_set(&silence(&to.device))
}

/// The host must not answer on this device for its addresses on other devices.
fn silence(device: &str) -> Switches {
    vec![of_device(device, "rp_filter", "1"), of_device(device, "arp_ignore", "8")]
}

pub async fn ensure(netlink: &Netlink, names: &Names, to: &HostBridge) -> Result<()> {
    let (links, held, name) = (netlink.links().await?, netlink.addresses().await?, &names.tunnel);
    if is_right(&links, names, to) {
        return Ok(());
    }
    let Some(interface) = find(&links, &to.device).filter(|link| is_free(link, &held)) else {
        return Err(failed(format!("use the interface '{}'", to.device))(
            "this host has none of that name, or uses it itself",
        ));
    };
    // The host would take an address from the first router that advertises one there.
    switch_ipv6_off(&to.device)?;
    switches::set(&silence(&to.device))?;
    netlink.change(&to.device, LinkUnspec::new_with_index(interface.index).up().build()).await?;
    if find(&links, name).is_none() {
        let port = match to.vlan() {
            Some(id) => LinkVlan::new(name, interface.index, id).build(),
            None => LinkMacVlan::new(name, interface.index, MacVlanMode::Passthrough).build(),
        };
        netlink.add(name, port).await?;
    }
    switch_ipv6_off(name)?;
    let port = LinkUnspec::new_with_index(expect(&netlink.links().await?, name)?.index);
    netlink.change(name, port.mtu(interface.mtu).controller(expect(&links, &names.bridge)?.index).up().build()).await
}
