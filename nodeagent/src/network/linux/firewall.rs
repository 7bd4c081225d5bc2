//! The firewall of a cloud's networks on this host: one nft table for frames on bridges, and one for tunnels.
//!
//! ```text
//!   bridge  prerouting  own      from a guest's tap   only from its own MAC and IP address
//!                       leaves   then, if limited     what its security groups let out, and replies
//!                       opens    then                 records a connection that the guest opens
//!           forward     admits   to a guest's tap     what its security groups let in, and replies
//!                       serves   then, to a server    a load balancer's address becomes the guest's own (`vip`)
//!           both        apart    over a tunnel        no DHCP, and nothing from or to the gateway
//!           input                from any port        nothing: guests do not reach the host itself
//!   inet    input       peers    a tunnel's packet    only from hosts that have a VM in the network now
//! ```
//! Two verdict maps send each frame only to the chains of its two ports. So a frame passes as many rules on a host with a
//! thousand guests as on one with three.
//!
//! The name of each chain and set ends with a digest of its content. They are replaced, never modified, so the names alone show
//! whether the rules are up to date.
//!
//! *Own*: a tap's rules are installed before the tap exists, so that not even its first packet can be spoofed. In a network
//! without an IPv6 range, guests cannot send IPv6 at all.
//!
//! *Apart*: each host has its own gateway with the same address, and its own DHCP server with its own guests' leases.
//!
//! *Opens, admits*: sets hold the connections that a guest has opened. The kernel's connection tracking is not used, because many
//! kernels lack it for bridges. Connections that a security group admits are not recorded, so they end when the rule is removed.
//!
//! *Input*: the bridge has no address, but the kernel would still answer on it for all the host's other addresses, and accept
//! packets for them, for example into other tenants' tunnels. The gateway and the DHCP server are in a namespace, so they do not
//! count as the host.
//!
//! *Peers*: a host that was declared lost but keeps running would answer for addresses that have moved. The up-to-date hosts drop
//! its packets.

use std::{
    collections::BTreeSet,
    fmt::Write as _,
    net::{IpAddr, Ipv4Addr},
};

use model::{
    NetworkId, Rule, Sender, Traffic,
    assignment::{DesiredNetwork, DesiredNic},
};
use serde_json::{Value, json};

use super::{
    super::{CloudTag, Result, TAP_PREFIX},
    Names, egress, failed,
    nft::nft,
};
use opened::Opened;
pub use opened::{FIRST_CLIENT_PORT, served_ports};

mod ipv6;
mod leaves;
pub mod members;
mod opened;
mod provider;
mod vip;

/// The network id used in the names of chains and sets that all networks share. No real network has this id.
const SHARED: u64 = 0;

/// Maps and sets that all networks share, by family. A map with a size is a plain hash table, which is faster.
const MAPS: &[(&str, &str)] = &[
    ("bridge", "map own { type ifname : verdict; size 16384; }"),
    ("bridge", "map admits { type ifname : verdict; size 16384; }"),
    // Guests that arrived by live migration. Connections that they opened on another host are not tracked here.
    ("bridge", "set arrived { type ifname; flags timeout; timeout 1d; }"),
    ("inet", "map peers { typeof @th,96,24 : verdict; }"),
];

/// Rules for traffic that every guest accepts. Few packets match them, so they come late in the chain.
const ALWAYS: [&str; 3] = [
    "ether type arp accept",
    // Only the first fragment of a packet has the port. Later fragments are useless without the first, so they can pass.
    "ip frag-off & 0x1fff != 0 accept",
    "icmp type { echo-reply, destination-unreachable, time-exceeded, parameter-problem } accept",
];

/// An nft chain or set, with all its contents.
#[derive(Debug, PartialEq, Eq)]
struct Piece {
    family: &'static str,
    /// The name, in the form `KIND_NETWORK_KEY_DIGEST`. Sets of tracked connections have no digest, because the kernel fills them.
    name: String,
    /// Commands that make it.
    text: String,
}

/// This cloud's chains and sets that exist in the kernel, by family and name.
pub struct Standing {
    table: String,
    pieces: BTreeSet<(String, String)>,
    /// Name of the forward chain for all exits, if there are any.
    pub egress: Option<String>,
}

impl Standing {
    pub fn networks(&self) -> impl Iterator<Item = NetworkId> {
        self.pieces.iter().filter_map(|(_, name)| id_of(name)).filter(|id| *id != SHARED).map(NetworkId)
    }

    pub fn holds(&self, names: &Names, desired: &DesiredNetwork) -> bool {
        let wanted = wanted(names, desired);
        let is_there = |piece: &Piece| self.pieces.contains(&(piece.family.to_owned(), piece.name.clone()));
        wanted.iter().all(is_there) && self.of(&[names.network.0, SHARED]).count() == wanted.len()
    }

    fn of<'a>(&'a self, ids: &'a [u64]) -> impl Iterator<Item = &'a (String, String)> {
        self.pieces.iter().filter(|(_, name)| id_of(name).is_some_and(|id| ids.contains(&id)))
    }

    /// Returns the commands that remove these networks' unwanted chains and sets, then create the missing ones. nft applies them
    /// atomically.
    fn change(&self, ids: &[u64], wanted: &[Piece]) -> String {
        let keep = |(family, name): &&(String, String)| {
            !wanted.iter().any(|piece| piece.family == family && piece.name == *name)
        };
        let mut old: Vec<_> = self.of(ids).filter(keep).collect();
        let (table, mut text) = (&self.table, String::new());
        // A chain is deleted after the map element or chain that jumps to it: `leaves` sorts before `opens`. A set is deleted after the
        // rules that use it.
        old.sort_by_key(|(_, name)| (!is_chain(name), element_of(name).is_none()));
        for (family, name) in old {
            if let Some((map, key)) = element_of(name) {
                let _ = writeln!(text, "delete element {family} {table} {map} {{ {key} }}");
            }
            let kind = if is_chain(name) { "chain" } else { "set" };
            let _ = writeln!(text, "delete {kind} {family} {table} {name}");
        }
        let is_new = |piece: &&Piece| !self.pieces.contains(&(piece.family.to_owned(), piece.name.clone()));
        wanted.iter().filter(is_new).for_each(|piece| text += &piece.text);
        text
    }
}

fn table(cloud: CloudTag) -> String {
    format!("trefoil_{cloud}")
}

fn part(name: &str, number: usize) -> Option<&str> {
    name.split('_').nth(number)
}

fn id_of(name: &str) -> Option<u64> {
    part(name, 1)?.parse().ok()
}

fn is_chain(name: &str) -> bool {
    element_of(name).is_some() || matches!(part(name, 0), Some("hook" | "leaves" | "opens" | "serves"))
}

/// Returns the map that leads to the chain, and the key of the element.
fn element_of(name: &str) -> Option<(&str, String)> {
    let (kind, key) = (part(name, 0)?, part(name, 2)?);
    match kind {
        "own" | "admits" => Some((kind, format!("\"{key}\""))),
        "peers" => Some((kind, key.to_owned())),
        _ => None,
    }
}

pub async fn standing(cloud: CloudTag) -> Result<Standing> {
    let mut standing = Standing { table: table(cloud), pieces: BTreeSet::new(), egress: None };
    let list = |what: &str, family: &str| json!({ "list": { what: { "family": family } } });
    // One nft process lists everything, because each scan of the host waits for it. It lists only names, because a set can hold
    // many connections.
    let lists = json!({ "nftables": [list("chains", "bridge"), list("sets", "bridge"), list("chains", "inet")] });
    // Passed as an argument: nft reads JSON from its input only where there is a /dev/stdin.
    let listings = nft(&["-t", "-j", &lists.to_string()], None).await?;
    for listing in serde_json::Deserializer::from_str(&listings).into_iter::<Value>() {
        let listing = listing.map_err(failed("read the list of rules"))?;
        for item in listing["nftables"].as_array().into_iter().flatten() {
            let item = if item["chain"].is_null() { &item["set"] } else { &item["chain"] };
            let text = |field: &str| item[field].as_str().unwrap_or_default().to_owned();
            let (family, table, name) = (text("family"), text("table"), text("name"));
            standing.egress = standing.egress.or_else(|| egress::standing_chain(cloud, &table, &name));
            if table == standing.table && id_of(&name).is_some() {
                standing.pieces.insert((family, name));
            }
        }
    }
    Ok(standing)
}

pub async fn ensure(names: &Names, desired: &DesiredNetwork) -> Result<()> {
    let change = standing(names.cloud).await?.change(&[names.network.0, SHARED], &wanted(names, desired));
    if change.is_empty() {
        Ok(())
    } else {
        nft(&["-f", "-"], Some(shared_maps(&table(names.cloud)) + &change)).await.map(|_| ())
    }
}

/// Removes the network's rules. Also removes the tables if this was the last network.
pub async fn remove(names: &Names) -> Result<()> {
    let standing = standing(names.cloud).await?;
    let (table, is_last) = (&standing.table, standing.networks().all(|network| network == names.network));
    let remove = match is_last {
        // Declares each table first, so that removing one that is not there succeeds.
        true => {
            ["bridge", "inet"].map(|family| format!("table {family} {table}\ndelete table {family} {table}\n")).concat()
        }
        false => standing.change(&[names.network.0], &[]),
    };
    if remove.is_empty() { Ok(()) } else { nft(&["-f", "-"], Some(remove)).await.map(|_| ()) }
}

fn shared_maps(table: &str) -> String {
    let mut text = format!("add table bridge {table}\nadd table inet {table}\n");
    for (family, map) in MAPS {
        let (kind, rest) = map.split_once(' ').expect("a map has a kind and a name");
        let _ = writeln!(text, "add {kind} {family} {table} {rest}");
    }
    text
}

/// Returns all chains and sets that the network needs, including those that all networks share.
fn wanted(names: &Names, desired: &DesiredNetwork) -> Vec<Piece> {
    let table = &table(names.cloud);
    let mut pieces = hooks(table, desired.tunnel_port);
    pieces.extend(
        ["own", "admits"].map(|kind| chain(names, "bridge", (kind, &names.tunnel), &kept_apart(names, desired))),
    );
    if desired.outside.bridge().is_none() {
        pieces.push(chain(names, "inet", ("peers", &desired.vni.to_string()), &from_peers_only(&desired.peers)));
    }
    let versions: &[_] = if desired.range6.is_some() { &[4, 6] } else { &[4] };
    for nic in &desired.nics {
        let tap = names.cloud.tap(nic.mac);
        let vips = vip::Rules::of(names, desired, nic);
        let mut limits = leaves::Rules::of(names, desired, nic);
        pieces.extend(vips.pieces.into_iter().chain(limits.pieces));
        let opened: Vec<_> = versions.iter().map(|version| Opened::of(names.network.0, &tap, *version)).collect();
        pieces.extend(opened.iter().flat_map(|opened| opened.sets(table)));

        // The gateway's namespace tracks its own connections, and has rules of its own for what it sends on.
        let to_gateway = format!("ether daddr {} accept", model::Mac(names.gateway_mac()));
        let mut rules = vec!["tcp flags & (syn|rst) == 0 accept".into(), to_gateway];
        rules.extend(vips.opens.into_iter().chain(opened.iter().flat_map(|opened| opened.remember(desired, nic))));
        let opens = chain(names, "bridge", ("opens", &tap), &rules);
        let mut rules = Vec::from_iter(limit(nic.rates.out_mbit));
        rules.extend(provider::own(desired, nic).into_iter().chain(vips.own).chain(under_its_own_addresses(nic)));
        rules.extend(ipv6::under_its_own_addresses(names, desired, nic));
        go_on(&mut limits.leaves, &opens);
        let leaves = (!limits.leaves.is_empty()).then(|| chain(names, "bridge", ("leaves", &tap), &limits.leaves));
        go_on(&mut rules, leaves.as_ref().unwrap_or(&opens));
        pieces.extend([opens].into_iter().chain(leaves).chain([chain(names, "bridge", ("own", &tap), &rules)]));

        let group = |id| members::set(desired, id, 4);
        let mut rules = Vec::from_iter(limit(nic.rates.in_mbit));
        rules.extend(limits.admits.into_iter().chain(vips.admits));
        let (services, others): (Vec<_>, Vec<_>) = nic.lets_in.iter().partition(|rule| is_service(&rule.traffic));
        rules.extend(services.into_iter().filter_map(|rule| let_in(rule, group)));
        rules.push("iifname \"tfg*\" accept".into());
        // Reply rules come before broad allow rules. So a connection stays tracked when a broad rule that also allows it is
        // removed.
        rules.extend(opened.iter().flat_map(Opened::replies));
        rules.extend(provider::let_in(desired));
        rules.extend(others.into_iter().filter_map(|rule| let_in(rule, group)));
        rules.extend(ipv6::let_in(desired, nic));
        rules.extend(ALWAYS.map(String::from));
        let served = format!("served_{}_{tap}", names.network.0);
        rules.push(format!("tcp dport @{served} drop"));
        let text = format!("add set bridge {table} {served} {{ type inet_service; }}\n");
        pieces.push(Piece { family: "bridge", name: served.clone(), text });
        rules.extend(opened.iter().flat_map(Opened::begun_elsewhere));
        rules.push("drop".into());
        if !vips.serves.is_empty() {
            let serves = chain(names, "bridge", ("serves", &tap), &vips.serves);
            go_on(&mut rules, &serves);
            pieces.push(serves);
        }
        let mut admits = chain(names, "bridge", ("admits", &tap), &rules);
        if nic.arriving {
            let _ = writeln!(admits.text, "add element bridge {table} arrived {{ \"{tap}\" }}");
            for port in served_ports(&nic.lets_in) {
                let _ = writeln!(admits.text, "add element bridge {table} {served} {{ {port} }}");
            }
        }
        pieces.push(admits);
    }
    // Rules look into sets, so sets come first.
    pieces.splice(0..0, members::pieces(names, desired));
    pieces
}

/// Returns the rule that drops traffic above `mbit` Mbit/s; `None` for 0. The kernel allows a burst of one second's worth.
fn limit(mbit: u32) -> Option<String> {
    (mbit > 0).then(|| format!("limit rate over {} bytes/second drop", u64::from(mbit) * 125_000))
}

/// Replaces the verdict `accept` in these rules with a jump to the chain `next`.
fn go_on(rules: &mut [String], next: &Piece) {
    for rule in rules {
        if let Some(condition) = rule.strip_suffix("accept") {
            *rule = format!("{condition}goto {}", next.name);
        }
    }
}

/// Returns the chain, and the element that leads to it where its kind has a map.
fn chain(names: &Names, family: &'static str, (kind, key): (&str, &str), rules: &[String]) -> Piece {
    let (table, id) = (&table(names.cloud), names.network.0);
    let name = format!("{kind}_{id}_{key}_{}", digest(&rules.join("\n")));
    let mut text = format!("add chain {family} {table} {name}\n");
    add_rules(&mut text, family, table, &name, rules);
    if let Some((map, element)) = element_of(&name) {
        let _ = writeln!(text, "add element {family} {table} {map} {{ {element} : goto {name} }}");
    }
    Piece { family, name, text }
}

fn add_rules(text: &mut String, family: &str, table: &str, chain: &str, rules: &[String]) {
    for rule in rules {
        let _ = writeln!(text, "add rule {family} {table} {chain} {rule}");
    }
}

fn digest(text: &str) -> String {
    blake3::hash(text.as_bytes()).to_hex()[..16].to_owned()
}

/// Returns the base chains, which are attached to the kernel's hooks.
fn hooks(table: &str, port: u16) -> Vec<Piece> {
    let hook = |family, hook: &str, rules: &[String]| {
        let name = format!("hook_{SHARED}_{hook}_{}", digest(&rules.join("\n")));
        let mut text = format!("add chain {family} {table} {name} {{ type filter hook {hook} priority filter; }}\n");
        add_rules(&mut text, family, table, &name, rules);
        Piece { family, name, text }
    };
    // Matches the ports of the bridges, because not every kernel can name a frame's bridge (`meta ibrname`).
    let input = ["tfx", "tfg", TAP_PREFIX].map(|port| format!("iifname \"{port}*\" drop"));
    // RFC 7348: the network's number is 12 bytes into the UDP datagram, header included, and 3 bytes long.
    let tunnels = [format!("udp dport {port} @th,96,24 vmap @peers")];
    vec![
        hook("bridge", "prerouting", &["iifname vmap @own".into()]),
        hook("bridge", "forward", &["oifname vmap @admits".into()]),
        hook("bridge", "input", &input),
        hook("inet", "input", &tunnels),
    ]
}

/// A guest without an address asks for one by DHCP, and looks by ARP whether somebody else has it (RFC 5227). Both come
/// from 0.0.0.0, which is let through.
fn under_its_own_addresses(DesiredNic { mac, allowed_ips, .. }: &DesiredNic) -> Vec<String> {
    // nft has no empty set literal, so the broadcast address stands in. No receiver accepts packets from that address.
    let ips = allowed_ips.iter().map(ToString::to_string).reduce(|all, ip| format!("{all}, {ip}"));
    let ips = format!("{{ {} }}", ips.unwrap_or_else(|| Ipv4Addr::BROADCAST.to_string()));
    vec![
        // Most packets need no other rule.
        format!("ether saddr {mac} ether type ip ip saddr {ips} th dport != 68 accept"),
        // Drops VLAN-tagged frames: the rules below cannot see inside a tag, and the host may strip it. 0x8035 is RARP, by which a
        // hypervisor announces a migrated guest to all switches.
        "ether type != { ip, arp, ip6, 0x8035 } drop".into(),
        format!("ether saddr != {mac} drop"),
        format!("arp saddr ether != {mac} drop"),
        "arp saddr ip 0.0.0.0 accept".into(),
        format!("arp saddr ip != {ips} drop"),
        "udp dport 68 drop".into(),
        "ip saddr 0.0.0.0 udp sport 68 udp dport 67 accept".into(),
        format!("ip saddr != {ips} drop"),
    ]
}

fn kept_apart(names: &Names, desired: &DesiredNetwork) -> Vec<String> {
    if desired.outside.has_external_dhcp() {
        return vec![provider::TAGGED.into(), provider::claims(names)];
    }
    let (gateway, mac) = (desired.host_address(), model::Mac(names.gateway_mac()));
    vec![
        provider::TAGGED.into(),
        provider::claims(names),
        "udp dport { 67, 68, 546, 547 } drop".into(),
        format!("arp saddr ip {gateway} drop"),
        format!("arp daddr ip {gateway} drop"),
        format!("ether saddr {mac} drop"),
        format!("ether daddr {mac} drop"),
    ]
}

fn from_peers_only(peers: &[IpAddr]) -> Vec<String> {
    let mut rules = Vec::new();
    for (family, of_family) in [("ip", IpAddr::is_ipv4 as fn(&IpAddr) -> bool), ("ip6", IpAddr::is_ipv6)] {
        let peers: BTreeSet<String> = peers.iter().filter(|peer| of_family(peer)).map(ToString::to_string).collect();
        if !peers.is_empty() {
            rules.push(format!("{family} saddr {{ {} }} accept", peers.into_iter().collect::<Vec<_>>().join(", ")));
        }
    }
    rules.push("drop".into());
    rules
}

/// `group` returns the name of the set with a security group's addresses.
fn let_in(rule: &Rule, group: impl Fn(model::SecurityGroupId) -> Option<String>) -> Option<String> {
    let from = match rule.from {
        Sender::Anyone => String::new(),
        Sender::Range { first, prefix } => format!("ip saddr {first}/{prefix} "),
        Sender::Group(id) => format!("ip saddr @{} ", group(id)?),
        Sender::Range6 { .. } => return None,
    };
    // The port comes first: it is cheaper than a lookup in a group.
    Some(format!("{}{from}accept", matched(&rule.traffic)))
}

/// Returns whether the traffic goes only to ports below the guests' ephemeral ports. Such traffic needs no lookup among the guests'
/// outgoing connections.
fn is_service(traffic: &Traffic) -> bool {
    matches!(traffic, Traffic::Tcp { last, .. } | Traffic::Udp { last, .. } if *last < FIRST_CLIENT_PORT)
}

/// Returns the match for this traffic, with a space behind it.
pub fn matched(traffic: &Traffic) -> String {
    // A range costs two comparisons, also when it holds one port.
    let ports = |first: &u16, last| if first == last { first.to_string() } else { format!("{first}-{last}") };
    match traffic {
        Traffic::All => String::new(),
        Traffic::Icmp => "icmp type echo-request ".into(),
        Traffic::Tcp { first, last } => format!("tcp dport {} ", ports(first, last)),
        Traffic::Udp { first, last } => format!("udp dport {} ", ports(first, last)),
        Traffic::Protocol(number) => format!("meta l4proto {number} "),
        // By offsets, because nft refuses the names of ICMP's fields in a rule about the other version of IP.
        Traffic::IcmpType { is_ipv6, kind, code } => {
            let code = code.map(|code| format!("@th,8,8 {code} ")).unwrap_or_default();
            format!("meta l4proto {} @th,0,8 {kind} {code}", if *is_ipv6 { Traffic::ICMPV6 } else { Traffic::ICMP })
        }
    }
}

#[cfg(test)]
mod tests;
