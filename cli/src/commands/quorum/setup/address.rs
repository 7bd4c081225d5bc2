//! Chooses the address that this machine tells the others.
//!
//! It comes from the routes, never from the host name: Debian's installer resolves that to 127.0.1.1.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};

use anyhow::Result;
use api::error::ApiError;
use serde::Deserialize;

use super::{program, report::Report};
use crate::commands::quorum::doctor::routes::{self, Route};

/// Devices of container and VM networks that reach no other machine, by the beginning of their names.
const PRIVATE_DEVICES: [&str; 7] = ["lo", "virbr", "docker", "br-", "lxcbr", "podman", "tf"];

/// A device, as `ip -json address` prints it.
#[derive(Deserialize)]
struct Device {
    ifname: String,
    #[serde(default)]
    addr_info: Vec<Address>,
}

#[derive(Deserialize)]
struct Address {
    local: IpAddr,
    scope: String,
    /// From DHCP or from a router's advertisement.
    #[serde(default)]
    dynamic: bool,
    /// An IPv6 privacy address, which changes daily.
    #[serde(default)]
    temporary: bool,
}

/// Returns the given address, else that of the route to one of the `controllers`, else that of the default route. A refusal
/// tells to give `option`.
pub fn choose(given: Option<IpAddr>, option: &str, controllers: &[String], report: &mut Report) -> Result<IpAddr> {
    let devices: Vec<Device> = serde_json::from_str(&program::output("ip", &["-json", "address"])?)?;
    let towards = controllers.iter().find_map(|endpoint| source_towards(endpoint));
    let chosen = pick((given, option), towards, &routes::default_routes()?, &devices)?;
    let warning =
        format!("The address {0} was assigned automatically. It must never change: reserve it.", chosen.local);
    if chosen.dynamic && !report.warnings.contains(&warning) {
        report.warnings.push(warning);
    }
    Ok(chosen.local)
}

/// Asks the kernel from which address it would send there. Connecting a UDP socket sends nothing.
pub fn source_towards(endpoint: &str) -> Option<IpAddr> {
    let peer = endpoint.to_socket_addrs().ok()?.next()?;
    let any = if peer.is_ipv4() { IpAddr::from(Ipv4Addr::UNSPECIFIED) } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind(SocketAddr::new(any, 0)).ok()?;
    socket.connect(peer).and_then(|()| socket.local_addr()).ok().map(|own| own.ip())
}

fn pick<'a>(
    (given, option): (Option<IpAddr>, &str),
    towards: Option<IpAddr>,
    defaults: &[Route],
    devices: &'a [Device],
) -> Result<&'a Address, ApiError> {
    let all = devices.iter().flat_map(|device| device.addr_info.iter().map(move |it| (device.ifname.as_str(), it)));
    let mut usable: Vec<_> = all.filter(|(_, it)| it.scope == "global" && !it.temporary).collect();
    usable.sort_by_key(|(_, it)| it.local.is_ipv6());
    let exactly = |ip: IpAddr| usable.iter().find(|(_, it)| it.local == ip).map(|(_, it)| *it);
    let refused = |why: String| {
        let own: Vec<_> = usable.iter().map(|(device, it)| format!("{} ({device})", it.local)).collect();
        let own = if own.is_empty() { "none".into() } else { own.join(", ") };
        ApiError::invalid(format!("{why}: give {option} with one of this server's addresses; it has {own}"))
    };
    if let Some(ip) = given {
        return exactly(ip).ok_or_else(|| refused(format!("other servers cannot reach this one at {ip}")));
    }
    let of_route = |route: &Route| {
        let on_device = || usable.iter().find(|(device, _)| Some(*device) == route.device()).map(|(_, it)| *it);
        route.prefsrc.and_then(exactly).or_else(on_device)
    };
    if let Some(found) = towards.and_then(exactly).or_else(|| defaults.iter().find_map(of_route)) {
        return Ok(found);
    }
    let is_private = |device: &str| PRIVATE_DEVICES.iter().any(|prefix| device.starts_with(prefix));
    let outer: Vec<_> = usable.iter().filter(|(device, _)| !is_private(device)).collect();
    match outer.first() {
        Some((first, address)) if outer.iter().all(|(device, _)| device == first) => Ok(address),
        _ => Err(refused("no default route says which address to use".into())),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn the_address_is_one_that_other_machines_reach() {
        let device = |name: &str, addresses: &[&str], scope: &str| {
            let addresses: Vec<_> = addresses.iter().map(|ip| json!({ "local": ip, "scope": scope })).collect();
            from_value::<Device>(json!({ "ifname": name, "addr_info": addresses })).unwrap()
        };
        let devices = [
            device("lo", &["127.0.0.1"], "host"),
            device("virbr0", &["192.168.122.1"], "global"),
            device("eno1", &["2001:db8::1", "192.0.2.1", "192.0.2.9"], "global"),
            device("eno2", &["198.51.100.1"], "global"),
        ];
        let chosen = |given: &str, towards: &str, routes, count: usize| {
            let routes: Vec<Route> = from_value(routes).unwrap();
            let picked = pick((given.parse().ok(), "--address"), towards.parse().ok(), &routes, &devices[..count]);
            picked.map(|address| address.local.to_string()).unwrap_or_else(|error| error.message)
        };
        assert_eq!(chosen("", "", json!([{ "dev": "eno2" }]), 4), "198.51.100.1");
        assert_eq!(chosen("", "", json!([{ "dev": "eno1", "prefsrc": "192.0.2.9" }]), 4), "192.0.2.9");
        assert_eq!(chosen("", "", json!([{ "nexthops": [{ "dev": "eno1" }] }]), 4), "192.0.2.1");
        assert_eq!(chosen("", "192.0.2.1", json!([{ "dev": "eno2" }]), 4), "192.0.2.1");
        assert_eq!(chosen("", "127.0.0.1", json!([{ "dev": "eno2" }]), 4), "198.51.100.1");
        assert_eq!(chosen("2001:db8::1", "192.0.2.1", json!([]), 4), "2001:db8::1");
        assert_eq!(chosen("", "", json!([]), 3), "192.0.2.1", "the only card");
        assert!(chosen("", "", json!([]), 4).contains("198.51.100.1 (eno2)"));
        for foreign in ["127.0.1.1", "127.0.0.1", "203.0.113.1"] {
            assert!(chosen(foreign, "", json!([]), 4).contains("cannot reach this one"), "{foreign}");
        }
    }
}
