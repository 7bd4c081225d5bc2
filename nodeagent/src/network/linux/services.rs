//! The rules in a gateway's namespace that lead its own traffic: a machine's queries to the name server of its view, and the
//! host's calls to a load balancer.
//!
//! Every host has the gateway's address, so a server's direct reply would go to its own host. The host therefore calls the director
//! at its own address instead of the VIP. There the director forwards by NAT, and replies come back through it.

use std::{
    fmt::Write as _,
    fs,
    net::Ipv4Addr,
    path::{Path, PathBuf},
};

use model::{DesiredNetwork, NetworkId};

use super::{
    super::{CloudTag, Result},
    Names,
    dhcp::views,
    failed,
    gateway::{INSIDE, Inside},
    nft::{holds_in, nft_in},
};

const TABLE: &str = "table ip trefoil_services";

pub async fn is_right(names: &Names, desired: &DesiredNetwork, inside: &Inside) -> Result<bool> {
    let told = told(desired, inside);
    Ok(fs::read_to_string(file(names)).unwrap_or_default() == told
        && (told.is_empty() || holds_in(&inside.namespace, told).await?))
}

pub async fn ensure(names: &Names, desired: &DesiredNetwork, inside: &Inside) -> Result<()> {
    if is_right(names, desired, inside).await? {
        return Ok(());
    }
    let told = told(desired, inside);
    nft_in(&inside.namespace, format!("{TABLE}\ndelete {TABLE}\n{told}")).await?;
    fs::write(file(names), told).map_err(failed(format!("remember the services of network {}", names.network)))
}

/// Returns the VIPs that the network's gateway reaches, on the host whose files are below `root`.
pub fn directed_vips(root: &Path, cloud: CloudTag, network: NetworkId) -> Vec<Ipv4Addr> {
    let file = file(&Names::of(cloud, network));
    let rules = fs::read_to_string(root.join(file.strip_prefix("/").unwrap_or(&file))).unwrap_or_default();
    rules.lines().filter_map(|rule| rule.split_once(" dnat to ")?.0.rsplit(' ').next()?.parse().ok()).collect()
}

/// The file holds the rules that were last applied.
fn file(names: &Names) -> PathBuf {
    names.directory.join("services")
}

/// Returns the table; empty if the network needs none.
fn told(desired: &DesiredNetwork, inside: &Inside) -> String {
    let (mut asked, mut answered, mut called) = (String::new(), String::new(), String::new());
    let here = desired.host_address();
    for (port, view) in views::ports(desired) {
        let cards = view.cards.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        for by in ["udp", "tcp"] {
            let query = format!("iifname \"{INSIDE}\" ip saddr {{ {cards} }} ip daddr {here} {by} dport 53");
            let _ = writeln!(asked, "    ip daddr {here} {by} dport {port} drop");
            let _ = writeln!(asked, "    {query} {by} dport set {port} accept");
            let _ = writeln!(answered, "    ip saddr {here} {by} sport {port} {by} sport set 53");
        }
    }
    for (vip, (director, ports)) in &desired.services.directors {
        let ports = ports.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        if !ports.is_empty() {
            let _ = writeln!(called, "    tcp dport {{ {ports} }} ip daddr {vip} dnat to {director}");
        }
        let _ = writeln!(called, "    ip protocol icmp ip daddr {vip} dnat to {director}");
    }
    // Connection tracking lies between the first two chains, so it sees the view's port in both directions.
    let chains = [
        ("asked", "filter hook prerouting priority raw", asked),
        ("answered", "filter hook output priority filter", answered),
        ("called", "nat hook output priority -100", called),
    ];
    let chains = chains.iter().filter(|(.., rules)| !rules.is_empty());
    let chains: String =
        chains.map(|(name, kind, rules)| format!("  chain {name} {{\n    type {kind}\n{rules}  }}\n")).collect();
    let inode = inside.namespace.inode().unwrap_or_default();
    if chains.is_empty() { chains } else { format!("# namespace {inode}\n{TABLE} {{\n{chains}}}\n") }
}
