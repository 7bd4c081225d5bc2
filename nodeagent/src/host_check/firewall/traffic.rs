//! The kinds of traffic that this host must let pass, each with a typical packet.
//!
//! Every host needs a way out and its bridges, also before it has a network. The other kinds count only while the host has them.

use std::{
    collections::BTreeSet,
    fs,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use serde_json::Value;

use super::{
    elements, json, text,
    walk::{Family, Hook, Packet},
};
use crate::network::linux::dhcp_configurations;

/// The address under which the first network's packets reach the host.
const GUEST: IpAddr = IpAddr::V4(Ipv4Addr::new(169, 254, 0, 1));
/// Stands for any server on the internet. It is in no range that firewalls commonly single out.
const SERVER: IpAddr = IpAddr::V4(Ipv4Addr::new(11, 22, 33, 44));

/// What decides which packets cross this host's firewalls.
#[derive(Default)]
pub struct Host {
    /// The names of all devices.
    pub devices: Vec<String>,
    /// The device of the default route, or else the first one that has a route.
    pub uplink: Option<String>,
    /// The families whose bridged frames pass the forward hook too (`br_netfilter`).
    pub bridged: Vec<Family>,
    /// The operator's bridges that networks are attached to.
    pub bridges: BTreeSet<String>,
    pub tunnels: BTreeSet<Tunnel>,
    /// A network has a way out, so that tunnels and bridged frames are not tracked.
    pub has_exit: bool,
    pub has_floating_ips: bool,
    pub has_ipv6: bool,
}

/// The tunnels from one other host.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct Tunnel {
    pub peer: IpAddr,
    pub local: IpAddr,
    pub port: u16,
    /// The device that has the local address.
    pub device: String,
}

pub struct Traffic {
    /// Completes "the firewall drops …".
    pub name: String,
    pub packet: Packet,
}

impl Host {
    /// Looks at the calling thread's network namespace. `chains` are those of nft.
    pub fn look(chains: &[Value]) -> Self {
        let (links, routes) = (json("ip", &["-j", "-d", "address"]), json("ip", &["-j", "-4", "route"]));
        let links = elements(&links);
        let routes = elements(&routes)
            .iter()
            .map(|route| (route["dst"] != "default", text(route.get("dev").unwrap_or(&route["nexthops"][0]["dev"]))));
        let uplink = routes.filter(|(_, device)| !device.is_empty() && !device.starts_with("tf")).min_by_key(|it| it.0);
        let calls = |(_, name): &(Family, &str)| {
            fs::read_to_string(format!("/proc/sys/net/bridge/bridge-nf-call-{name}")).is_ok_and(|on| on.trim() == "1")
        };
        let cables = links.iter().filter(|link| text(&link["ifname"]).starts_with("tfw"));
        let ours = || chains.iter().filter(|chain| text(&chain["table"]).starts_with("trefoil_"));
        Self {
            devices: links.iter().map(|link| text(&link["ifname"]).to_owned()).collect(),
            uplink: uplink.map(|(_, device)| device.to_owned()),
            bridged: [(Family::Ip, "iptables"), (Family::Ip6, "ip6tables")]
                .into_iter()
                .filter(calls)
                .map(|it| it.0)
                .collect(),
            bridges: cables.filter_map(|link| Some(link["master"].as_str()?.to_owned())).collect(),
            tunnels: tunnels(links),
            has_exit: ours().any(|chain| text(&chain["table"]).ends_with("_exit")),
            has_floating_ips: ours().any(|chain| chain["family"] == "arp"),
            has_ipv6: dhcp_configurations().iter().any(|text| text.lines().any(|line| line == "enable-ra")),
        }
    }

    pub fn traffic(&self) -> Vec<Traffic> {
        let mut all = Vec::new();
        let mut add = |name: &str, packet| all.push(Traffic { name: name.into(), packet });
        let (exit, bridge) = (self.device("tfe"), self.device("tfb"));
        if let Some(uplink) = &self.uplink {
            let (out, back) = (forwarded(&exit, uplink), forwarded(uplink, &exit));
            let name = "the guests' traffic to the outside";
            add(name, Packet { source: Some(GUEST), destination: Some(SERVER), port: Some(443), ..out });
            add(name, Packet { source: Some(SERVER), destination: Some(GUEST), state: "established", ..back.clone() });
            if self.has_floating_ips {
                add("connections to floating IPs", back);
            }
        }
        let state = if self.has_exit { "untracked" } else { "new" };
        let name = "the traffic inside networks (DHCP too)";
        let (source, destination) = (Some(Ipv4Addr::UNSPECIFIED.into()), Some(Ipv4Addr::BROADCAST.into()));
        let dhcp =
            Packet { source, destination, protocol: "udp", port: Some(67), state, ..forwarded(&bridge, &bridge) };
        add(name, Packet { family: Family::Bridge, from: self.device("tfn"), to: self.device("tfg"), ..dhcp.clone() });
        if self.bridged.contains(&Family::Ip) {
            add(name, dhcp.clone());
            for bridge in &self.bridges {
                add(&format!("the guests' traffic on the bridge {bridge}"), forwarded(bridge, bridge));
            }
        }
        if self.bridged.contains(&Family::Ip6) && self.has_ipv6 {
            let (source, destination) = (None, Some(Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 1, 2).into()));
            add("IPv6 inside networks", Packet { family: Family::Ip6, source, destination, port: Some(547), ..dhcp });
        }
        for Tunnel { peer, local, port, device } in &self.tunnels {
            let (hook, family) = (Hook::Input, if peer.is_ipv4() { Family::Ip } else { Family::Ip6 });
            let (source, destination, port) = (Some(*peer), Some(*local), Some(*port));
            let packet =
                Packet { hook, family, source, destination, protocol: "udp", port, state, ..forwarded(device, "") };
            let decrypted = self.devices.iter().find(|name| name.starts_with("tfk"));
            let decrypted = decrypted.map(|from| Packet { from: from.clone(), ..packet.clone() });
            [packet].into_iter().chain(decrypted).for_each(|packet| add("the tunnels from other hosts", packet));
        }
        all
    }

    /// Returns the name of one of Trefoil's devices with this prefix, or a name that one could have.
    fn device(&self, prefix: &str) -> String {
        self.devices.iter().find(|name| name.starts_with(prefix)).cloned().unwrap_or_else(|| format!("{prefix}abcd1"))
    }
}

/// Returns the first packet of some TCP connection.
fn forwarded(from: &str, to: &str) -> Packet {
    Packet {
        hook: Hook::Forward,
        family: Family::Ip,
        from: from.into(),
        to: to.into(),
        source: None,
        destination: None,
        protocol: "tcp",
        port: None,
        state: "new",
    }
}

fn tunnels(links: &[Value]) -> BTreeSet<Tunnel> {
    let is_ours = |link: &&Value| text(&link["ifname"]).starts_with("tfx") && link["linkinfo"]["info_kind"] == "vxlan";
    let ours: Vec<&Value> = links.iter().filter(is_ours).collect();
    if ours.is_empty() {
        return BTreeSet::new();
    }
    let tunnel = |entry: &Value| {
        let peer = entry["dst"].as_str()?.parse().ok()?;
        let options = &ours.iter().find(|link| link["ifname"] == entry["ifname"])?["linkinfo"]["info_data"];
        let local = options.get("local").or(options.get("local6"))?;
        let holder =
            links.iter().find(|link| elements(&link["addr_info"]).iter().any(|held| held["local"] == *local))?;
        let (local, port) = (text(local).parse().ok()?, options["port"].as_u64()?.try_into().ok()?);
        Some(Tunnel { peer, local, port, device: text(&holder["ifname"]).into() })
    };
    elements(&json("bridge", &["-j", "fdb", "show"])).iter().filter_map(tunnel).collect()
}
