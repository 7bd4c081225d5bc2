//! The rules for a guest that may not send everything, or whose subnet is closed by its network's ACL (ADR 0111).
//!
//! Connections that a group admits are not recorded. So a reply is known as the mirror image of an ingress rule, and is never a
//! packet that begins something. UDP has no such mark. Where an ingress rule covers the ports that guests call from, its mirror image
//! would let the guest call out, so there the callers are recorded.

use model::{DesiredNetwork, DesiredNic, Rule, Sender, Traffic, assignment::DesiredVip};

use super::{super::gateway::METADATA, Names, Piece, ipv6, is_service, matched, members, table};

const NOT_SYN: &str = "tcp flags & (syn|ack) != syn";

/// Rules for the chains of one network card. All are empty for a card without limits.
#[derive(Default)]
pub(super) struct Rules {
    /// The chain between `own` and `opens`.
    pub leaves: Vec<String>,
    /// These go at the start of `admits`.
    pub admits: Vec<String>,
    /// The sets that the rules look into.
    pub pieces: Vec<Piece>,
}

impl Rules {
    pub fn of(names: &Names, desired: &DesiredNetwork, nic: &DesiredNic) -> Self {
        let (mut rules, filter, host) = (Self::default(), &nic.filter, desired.host_address());
        let closed = |subnet| format!("ip saddr != {subnet} ip saddr != {host} ip saddr != {METADATA} drop");
        rules.admits.extend(filter.only_from.map(closed));
        if filter.lets_out.is_none() && filter.only_to.is_none() {
            return rules;
        }
        rules.leaves = to_services(names, desired);
        rules.leaves.extend(filter.only_to.map(|subnet| format!("ip daddr != {subnet} drop")));
        let Some(lets_out) = &filter.lets_out else {
            rules.leaves.push("accept".into());
            return rules;
        };
        rules.leaves.extend(nic.vips.iter().flat_map(for_balancer));
        for version in [4].into_iter().chain(desired.range6.map(|_| 6)) {
            let allowed = |rule: &Rule| {
                Some(format!("{} {}accept", peer(desired, rule.from, version, 'd')?, what(rule.traffic, version)))
            };
            rules.leaves.extend(lets_out.iter().filter_map(allowed));
            rules.add_replies(names, desired, nic, version);
        }
        // Only the first fragment has the ports, and the later ones are useless without it.
        rules.leaves.push("ip frag-off & 0x1fff != 0 accept".into());
        rules.leaves.extend(desired.range6.map(|_| "ether type ip6 frag frag-off != 0 accept".into()));
        rules.leaves.push("drop".into());
        rules
    }

    fn add_replies(&mut self, names: &Names, desired: &DesiredNetwork, nic: &DesiredNic, version: u8) {
        let (ip, icmp) = if version == 6 { ("ip6", "icmpv6") } else { ("ip", "icmp") };
        let called = format!("called{version}_{}_{}", names.network.0, names.cloud.tap(nic.mac));
        let before = self.admits.len();
        for rule in &nic.lets_in {
            let [Some(from), Some(to)] = ['s', 'd'].map(|side| peer(desired, rule.from, version, side)) else {
                continue;
            };
            let ports = matched(&rule.traffic);
            let (mirrored, pong) = (ports.replace("dport", "sport"), format!("{icmp} type echo-reply"));
            let closed_port = format!("{icmp} type destination-unreachable");
            let mut recorded = || {
                let key = format!("{ip} saddr . udp sport . udp dport");
                let udp = if ports.is_empty() { "meta l4proto udp " } else { ports.as_str() };
                self.admits.push(format!("{from} {udp}update @{called} {{ {key} timeout 2m }}"));
                let udp = udp.replace("dport", "sport");
                format!("{udp}{ip} daddr . udp dport . udp sport @{called}")
            };
            let replies = match rule.traffic {
                Traffic::All => {
                    let others = "meta l4proto != { 1, 6, 17, 58 }".into();
                    vec![NOT_SYN.into(), recorded(), pong, closed_port, others]
                }
                Traffic::Tcp { .. } => vec![format!("{mirrored}{NOT_SYN}")],
                Traffic::Udp { .. } if is_service(&rule.traffic) => vec![mirrored, closed_port],
                Traffic::Udp { .. } => vec![recorded(), closed_port],
                Traffic::Icmp | Traffic::IcmpType { .. } | Traffic::Protocol(Traffic::ICMP | Traffic::ICMPV6) => {
                    vec![pong]
                }
                Traffic::Protocol(_) => vec![mirrored],
            };
            self.leaves.extend(replies.into_iter().map(|reply| format!("{to} {reply} accept")));
        }
        if self.admits.len() > before {
            let kind = format!("type ipv{version}_addr . inet_service . inet_service; flags dynamic,timeout;");
            let text = format!("add set bridge {} {called} {{ {kind} }}\n", table(names.cloud));
            self.pieces.push(Piece { family: "bridge", name: called, text });
        }
    }
}

/// Returns the rules for what every guest may send: ARP, DHCP, and anything to its own host, which serves DNS and metadata.
fn to_services(names: &Names, desired: &DesiredNetwork) -> Vec<String> {
    let mut rules = vec!["ether type != { ip, ip6 } accept".into(), format!("ip daddr {METADATA} accept")];
    match desired.outside.has_external_dhcp() {
        true => rules.push("ether type ip udp sport 68 udp dport 67 accept".into()),
        false => rules.extend([
            format!("ip daddr {} accept", desired.host_address()),
            "ip daddr 255.255.255.255 udp sport 68 udp dport 67 accept".into(),
        ]),
    }
    rules.extend(ipv6::to_services(names, desired));
    rules
}

/// Returns the rules for a load balancer's traffic, which no ingress rule describes.
fn for_balancer(vip: &DesiredVip) -> Vec<String> {
    match vip {
        DesiredVip::Directs { vip } => {
            // 112 is VRRP.
            vec![format!("ip saddr {vip} accept"), format!("ip daddr {vip} accept"), "meta l4proto 112 accept".into()]
        }
        DesiredVip::Serves { vip, .. } => vec![format!("ip saddr {vip} {NOT_SYN} accept")],
    }
}

/// Returns the match for the other end, as the source (`s`) or the destination (`d`); `None` if it has no address of this version.
fn peer(desired: &DesiredNetwork, peer: Sender, version: u8, side: char) -> Option<String> {
    let ip = if version == 6 { "ip6" } else { "ip" };
    match (peer, version) {
        (Sender::Anyone, _) => Some(format!("ether type {ip}")),
        (Sender::Range { first, prefix }, 4) => Some(format!("ip {side}addr {first}/{prefix}")),
        (Sender::Range6 { first, prefix }, 6) => Some(format!("ip6 {side}addr {first}/{prefix}")),
        (Sender::Group(id), _) => Some(format!("{ip} {side}addr @{}", members::set(desired, id, version)?)),
        (Sender::Range { .. } | Sender::Range6 { .. }, _) => None,
    }
}

fn what(traffic: Traffic, version: u8) -> String {
    if (traffic, version) == (Traffic::Icmp, 6) { "icmpv6 type echo-request ".into() } else { matched(&traffic) }
}
