//! The rules for the addresses (VIPs) of load balancers (ADR 0061).
//!
//! ```text
//!   caller ──► director ── same packet, server's MAC ──► admits ──► serves: VIP → own address ──► server
//!   caller ◄──────────────────────────────────────────────────────── own: own address → VIP ◄──────┘
//! ```
//! A reply does not show whether its caller used the VIP. The host records the connections that did *not*. So connections to the
//! VIP need no state, and survive a migration and any flood.

use std::net::Ipv4Addr;

use model::assignment::{DesiredNetwork, DesiredNic, DesiredVip};

use super::{Names, Piece, table};

/// The set keys of a connection: `ASKED` for the client's packets, and `REPLIED` for the server's.
const ASKED: &str = "ip saddr . tcp sport . tcp dport";
const REPLIED: &str = "ip daddr . tcp dport . tcp sport";

/// Rules for the chains of one network card. The rules in `own`, `opens` and `admits` go at the start of their chains.
#[derive(Default)]
pub(super) struct Rules {
    pub own: Vec<String>,
    pub opens: Vec<String>,
    pub admits: Vec<String>,
    pub serves: Vec<String>,
    /// The sets that the rules look into.
    pub pieces: Vec<Piece>,
}

impl Rules {
    pub fn of(names: &Names, network: &DesiredNetwork, nic: &DesiredNic) -> Self {
        let (mut rules, mac, tap) = (Self::default(), nic.mac, names.cloud.tap(nic.mac));
        let sets = ["direct", "closed"].map(|kind| format!("{kind}_{}_{tap}", names.network.0));
        for desired in &nic.vips {
            match desired {
                DesiredVip::Directs { vip } => {
                    rules.own.push(format!("ether type arp arp saddr ether {mac} arp saddr ip {vip} accept"));
                    rules.own.push(format!("ether type ip ip saddr {vip} accept"));
                    rules.own.push(format!("ether type ip ip daddr {vip} accept"));
                    // Does not track these connections. They belong to the clients, and would fill the director's set.
                    rules.opens.push(format!("ip daddr {vip} return"));
                }
                DesiredVip::Serves { vip, directors, ports, translated } => {
                    let (macs, ips): (Vec<_>, Vec<_>) =
                        directors.iter().map(|(mac, ip)| (mac.to_string(), ip.to_string())).unzip();
                    let (macs, ips) = (macs.join(", "), ips.join(", "));
                    for (port, to) in ports {
                        let asks = format!("ip daddr {vip} tcp dport {port}");
                        rules
                            .admits
                            .extend([format!("{asks} ether saddr {{ {macs} }} accept"), format!("{asks} drop")]);
                        match translated {
                            true => rules.translate((*vip, *port), (nic.ip, *to), &ips, &sets),
                            // The server replies from the VIP, but opens no connection from it.
                            false => rules.own.push(format!(
                                "ether type ip ip saddr {vip} tcp sport {port} tcp flags & (syn|ack) != syn accept"
                            )),
                        }
                    }
                }
            }
        }
        // In a tunnelled network, only neighbours and callers behind its routers connect to the VIP. So connections through the
        // server's floating IP bypass the sets.
        if !rules.serves.is_empty() && network.outside.bridge().is_none() {
            let callers = || nic.routing.routes.iter().map(|it| it.0.to_string()).chain([network.range.to_string()]);
            let others = |field| callers().map(|range| format!("ip {field} != {range}")).collect::<Vec<_>>().join(" ");
            rules.own.insert(0, format!("ether type ip ip saddr {} {} accept", nic.ip, others("daddr")));
            rules.serves.insert(0, format!("{} accept", others("saddr")));
        }
        if !rules.own.is_empty() {
            // These rules accept packets before the chain's own have seen them.
            rules.own.splice(0..0, [format!("ether saddr != {mac} drop"), "udp dport 68 drop".into()]);
        }
        if !rules.serves.is_empty() {
            let kind = "type ipv4_addr . inet_service . inet_service; flags dynamic,timeout;";
            let text = |name: &str| format!("add set bridge {} {name} {{ {kind} }}\n", table(names.cloud));
            rules.pieces.extend(sets.map(|name| Piece { family: "bridge", text: text(&name), name }));
        }
        rules
    }

    /// Translates one port. Connections from the `directors` themselves are never translated, so health checks do not depend on any
    /// set.
    fn translate(
        &mut self,
        (vip, port): (Ipv4Addr, u16),
        (ip, to): (Ipv4Addr, u16),
        directors: &str,
        sets: &[String; 2],
    ) {
        let [direct, closed] = sets;
        let asks = format!("ip daddr {ip} ip saddr != {{ {directors} }} tcp dport {to}");
        let keep = |time: &str| format!("update @{direct} {{ {ASKED} timeout {time} }} accept");
        self.serves.extend([
            format!("{asks} tcp flags & (syn|rst) != 0 delete @{closed} {{ {ASKED} }} {}", keep("1m")),
            format!("{asks} {ASKED} @{closed} {}", keep("20s")),
            // Longer than TCP's keepalive.
            format!("{asks} {}", keep("3h")),
            format!("ip daddr {vip} tcp dport {port} tcp dport set {to} ip daddr set {ip} delete @{direct} {{ {ASKED} }} accept"),
        ]);
        let replies = format!("ether type ip ip saddr {ip} ip daddr != {{ {directors} }} tcp sport {to}");
        let ends = |set: &str| format!("update @{set} {{ {REPLIED} timeout 20s }}");
        self.own.extend([
            // The server itself begins a connection from that port.
            format!("{replies} tcp flags & (syn|ack) == syn accept"),
            format!("{replies} {REPLIED} != @{direct} tcp sport set {port} ip saddr set {vip} accept"),
            format!("{replies} tcp flags & (fin|rst) != 0 {} {}", ends(closed), ends(direct)),
        ]);
    }
}
