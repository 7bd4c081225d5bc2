//! The rules for guests that route, and for those that have routes to them (ADR 0144).

use model::{DesiredNetwork, DesiredNic, IpRange, Mac};

use super::Names;

/// Holds the metadata service, which no guest may pass itself off as.
const LINK_LOCAL: &str = "169.254.0.0/16";

/// Returns the rules that precede a NIC's rules against forged senders.
pub fn own(names: &Names, desired: &DesiredNetwork, nic: &DesiredNic) -> Vec<String> {
    let (mac, gateway, own) = (nic.mac, Mac(names.gateway_mac()), desired.range);
    let foreign = |field, range: &IpRange| format!("{field} {range} {field} != {own} {field} != {LINK_LOCAL}");
    let mut rules = Vec::new();
    // Until its lease is renewed, a guest sends to the gateway what is meant for a router. That must not leave the cloud.
    for (range, _) in nic.routing.routes.iter().filter(|(range, _)| range.prefix > 0) {
        rules.push(format!("ether daddr {gateway} ether type ip {} drop", foreign("ip daddr", range)));
    }
    if !nic.routing.forwards.is_empty() {
        rules.extend([format!("ether saddr != {mac} drop"), "udp dport 68 drop".into()]);
    }
    for range in &nic.routing.forwards {
        // The gateway has no way back to these senders: it would hand the replies to its host.
        rules.push(format!("ether daddr != {gateway} ether type ip {} accept", foreign("ip saddr", range)));
        // Linux asks for a neighbour under the sender's address, if that is one of its own.
        rules.push(format!("ether type arp arp saddr ether {mac} {} accept", foreign("arp saddr ip", range)));
    }
    rules
}
