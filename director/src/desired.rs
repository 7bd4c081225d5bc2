//! The director's desired state, in the format that its host writes. `testdata/desired.txt` is an example.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddrV4},
    time::Duration,
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DesiredState {
    pub vip: Ipv4Addr,
    /// The director's own address.
    pub own: Ipv4Addr,
    /// Connections to the VIP are forwarded by NAT, not by direct routing.
    pub nat: bool,
    /// The other director of a pair.
    pub peer: Option<Ipv4Addr>,
    /// Maps each port of the load balancer to the servers' port.
    pub ports: BTreeMap<u16, u16>,
    pub check: Check,
    /// The least number of healthy servers. Below it, all servers get connections.
    pub min_healthy: usize,
    /// The weight of each server, by address. Weight 0 means that the server is draining.
    pub servers: BTreeMap<Ipv4Addr, u16>,
    /// The target groups, by id. A load balancer has these or servers of its own.
    pub groups: BTreeMap<String, Group>,
    /// Targets that keep their open connections through a TCP port that now leads to another group.
    pub draining: Vec<(u16, SocketAddrV4)>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Group {
    /// Without a port, each target is checked at its own.
    pub check: Check,
    pub routes: BTreeMap<Protocol, Route>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Protocol {
    Tcp,
    Udp,
}

/// The way to a group by one protocol.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Route {
    /// The ports of the load balancer that lead here.
    pub ports: Vec<u16>,
    /// The weight of each target. Weight 0 means that it is draining.
    pub targets: BTreeMap<SocketAddrV4, u16>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Check {
    pub ports: Vec<u16>,
    /// The path for an HTTP check. `None`: a successful TCP connection passes the check.
    pub path: Option<String>,
    pub interval: Duration,
    pub timeout: Duration,
    /// Consecutive passed checks after which a server is healthy again.
    pub rise: u8,
    /// Consecutive failed checks after which a server is unhealthy.
    pub fall: u8,
    /// The ranges of HTTP statuses that pass. None: 200 to 399.
    pub statuses: Vec<(u16, u16)>,
}

impl Check {
    /// Takes in a line if it is about the check. Returns `None` for one that cannot be read.
    fn read(&mut self, words: &[&str]) -> Option<()> {
        let millis = |text: &str| text.parse().ok().map(Duration::from_millis);
        match *words {
            ["check", interval, timeout, rise, fall] => {
                (self.interval, self.timeout) = (millis(interval)?, millis(timeout)?);
                (self.rise, self.fall) = (rise.parse().ok()?, fall.parse().ok()?);
            }
            ["check-port", port] => self.ports.push(port.parse().ok()?),
            ["check-path", path] => self.path = Some(path.into()),
            ["check-status", first, last] => self.statuses.push((first.parse().ok()?, last.parse().ok()?)),
            _ => {}
        }
        Some(())
    }

    pub fn passes(&self, status: u16) -> bool {
        let ranges: &[(u16, u16)] = if self.statuses.is_empty() { &[(200, 399)] } else { &self.statuses };
        ranges.iter().any(|(first, last)| (*first..=*last).contains(&status))
    }
}

impl Group {
    /// Returns the targets of all protocols, with their weights.
    pub fn targets(&self) -> BTreeMap<SocketAddrV4, u16> {
        self.routes.values().flat_map(|route| route.targets.clone()).collect()
    }

    fn route(&mut self, word: &str) -> &mut Route {
        self.routes.entry(if word.ends_with("-udp") { Protocol::Udp } else { Protocol::Tcp }).or_default()
    }

    fn read(&mut self, words: &[&str]) -> Option<()> {
        match *words {
            [word @ ("listen" | "listen-udp"), port] => self.route(word).ports.push(port.parse().ok()?),
            [word @ ("target" | "target-udp"), address, weight] => {
                self.route(word).targets.insert(address.parse().ok()?, weight.parse().ok()?);
            }
            _ => self.check.read(words)?,
        }
        Some(())
    }
}

impl DesiredState {
    /// Parses the desired state. Returns `None` if it is incomplete, because a partial one would remove servers. Skips lines that
    /// later versions add.
    pub fn read(text: &str) -> Option<Self> {
        let (mut addresses, mut nat, mut peer, mut min_healthy) = (None, false, None, 0);
        let (mut ports, mut servers, mut check) = (BTreeMap::new(), BTreeMap::new(), Check::default());
        let (mut groups, mut draining) = (BTreeMap::<String, Group>::new(), Vec::new());
        for line in text.strip_suffix("\nend\n")?.lines() {
            match line.split(' ').collect::<Vec<_>>()[..] {
                ["address", vip, own] => addresses = vip.parse().ok().zip(own.parse().ok()),
                ["method", method] => nat = method == "NAT",
                ["peer", ip] => peer = Some(ip.parse().ok()?),
                ["port", own, to] => drop(ports.insert(own.parse().ok()?, to.parse().ok()?)),
                ["min-healthy", count] => min_healthy = count.parse().ok()?,
                ["server", ip, weight] => drop(servers.insert(ip.parse().ok()?, weight.parse().ok()?)),
                ["group", id, ref words @ ..] => groups.entry(id.into()).or_default().read(words)?,
                ["drain", port, target] => draining.push((port.parse().ok()?, target.parse().ok()?)),
                ref words => check.read(words)?,
            }
        }
        addresses.map(|(vip, own)| Self { vip, own, nat, peer, ports, check, min_healthy, servers, groups, draining })
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;

    const TEXT: &str = include_str!("../testdata/desired.txt");

    pub fn example() -> DesiredState {
        DesiredState::read(TEXT).unwrap()
    }

    #[test]
    fn only_a_whole_desired_state_is_read() {
        let desired = example();
        assert_eq!((desired.peer, desired.check.ports), (Some([10, 0, 0, 7].into()), vec![8080]));
        assert!((0..TEXT.len()).all(|length| DesiredState::read(&TEXT[..length]).is_none()));
    }
}
