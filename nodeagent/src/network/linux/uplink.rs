//! Finds out whether the host's uplink works: it has a default route, and the device of that route has carrier.

use std::sync::atomic::Ordering::Relaxed;

use rtnetlink::packet_route::link::InfoKind;

use super::{LinuxNetwork, Result, netlink::Link};

impl LinuxNetwork {
    pub(super) async fn look_at_uplink(&self) -> Result<Option<bool>> {
        let devices = self.netlink.default_devices().await?;
        // A host may be meant to have no default route. Only the loss of one is a failure.
        if !self.had_default_route.fetch_or(!devices.is_empty(), Relaxed) && devices.is_empty() {
            return Ok(None);
        }
        let links = self.netlink.links().await?;
        if devices.iter().any(|index| has_carrier(&links, *index)) {
            return Ok(Some(true));
        }
        // A host without its underlay reaches no gateway. Its report would arrive only when the failure is over.
        let held = self.netlink.addresses().await?;
        Ok(held.iter().any(|held| held.ip == self.local && has_carrier(&links, held.index)).then_some(false))
    }
}

/// Returns whether a device has carrier. A bridge has carrier from any port, so only the ports that lead off the host count.
fn has_carrier(links: &[Link], index: u32) -> bool {
    let Some(link) = links.iter().find(|link| link.index == index && link.running) else { return false };
    match link.kind {
        Some(InfoKind::Vlan) => {
            // A parent in another namespace is not in the list.
            let bridge = links.iter().find(|it| Some(it.index) == link.parent && it.kind == Some(InfoKind::Bridge));
            bridge.is_none_or(|bridge| has_carrier(links, bridge.index))
        }
        Some(InfoKind::Bridge) => {
            let is_port = |port: &&Link| {
                let is_virtual = matches!(port.kind, Some(InfoKind::Tun | InfoKind::Vxlan | InfoKind::Dummy));
                port.bridge == Some(index) && !is_virtual && !port.name.starts_with("tf")
            };
            let (veths, cards): (Vec<&Link>, Vec<&Link>) =
                links.iter().filter(is_port).partition(|port| port.kind == Some(InfoKind::Veth));
            // Beside a card, a veth leads to a container. Without one, the host itself is a container.
            let ports = if cards.is_empty() { veths } else { cards };
            // Without such ports, the router is behind a tap or a tunnel.
            ports.is_empty() || ports.iter().any(|port| has_carrier(links, port.index))
        }
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bridge_and_its_vlans_have_the_carrier_of_its_card() {
        let link = |index, kind, bridge, parent| Link { index, kind, bridge, parent, running: true, ..Link::default() };
        let mut links = [
            link(1, None, Some(2), None),
            link(2, Some(InfoKind::Bridge), None, None),
            link(3, Some(InfoKind::Vlan), Some(6), Some(2)),
            link(4, Some(InfoKind::Tun), Some(2), None),
            link(5, Some(InfoKind::Veth), Some(2), None),
            link(6, Some(InfoKind::Bridge), None, None),
            link(7, Some(InfoKind::Vxlan), Some(2), None),
            link(8, Some(InfoKind::Bridge), None, None),
            link(9, Some(InfoKind::Tun), Some(8), None),
        ];
        for running in [true, false] {
            links[0].running = running;
            assert_eq!([1, 2, 3, 6].map(|index| has_carrier(&links, index)), [running; 4]);
            assert!(has_carrier(&links, 8), "its router is a guest");
        }
    }
}
