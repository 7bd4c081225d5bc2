//! The rules for guests that route, and for those that have routes to them (ADR 0144).

use model::{DesiredNetwork, DesiredNic, IpRange, Mac};

use super::Names;

/// Holds the metadata service, which no guest may pass itself off as.
const LINK_LOCAL: &str = "169.254.0.0/16";
/// Holds multicast, and the addresses by which a network's gateways on different hosts reach each other (`transit`).
const RESERVED: &str = "224.0.0.0/3";
/// The gateway takes every broadcast, so only frames to one neighbour may have a forwarded sender.
const UNICAST: &str = "ether daddr & 01:00:00:00:00:00 == 00:00:00:00:00:00";

/// Returns the rules that precede a NIC's rules against forged senders.
pub fn own(names: &Names, desired: &DesiredNetwork, nic: &DesiredNic) -> Vec<String> {
    let (mac, gateway, own) = (nic.mac, Mac(names.gateway_mac()), desired.range);
    let ordinary = |field: &str| format!("{field} != {LINK_LOCAL} {field} != {RESERVED}");
    let foreign = |field: &str, range: &IpRange| format!("{field} {range} {field} != {own} {}", ordinary(field));
    // The gateway would remember each sender that asks for it, in a table that the whole host shares.
    let for_neighbour = format!("arp daddr ip != {} {}", desired.host_address(), ordinary("arp daddr ip"));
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
        rules.push(format!("ether daddr != {gateway} {UNICAST} ether type ip {} accept", foreign("ip saddr", range)));
        // Linux asks for a neighbour under the sender's address, if that is one of its own.
        let sender = foreign("arp saddr ip", range);
        rules.push(format!("ether type arp arp saddr ether {mac} {sender} {for_neighbour} accept"));
    }
    rules
}
