//! Compares `network explain` with real packets (ADR 0091). In a seeded cloud, every source calls every address and port: at first,
//! after a migration, and after rules were removed. What was answered stays open, and is asked again in each later round.
//!
//! `PACKET_SEEDS="3 4"` tries other seeds. From 100 on, they have more machines, ports and rounds.

use std::{
    collections::{BTreeMap, BTreeSet},
    env,
    fmt::Write as _,
    net::IpAddr,
};

use model::{
    Forwarding, NetworkId, Nic, NodeId, Traffic, Vm, VmId,
    traffic::{Caller, Explanation},
};

use crate::network::linux::firewall::{FIRST_CLIENT_PORT, served_ports};
use cloud::{Cloud, FAR, HOSTS, OFFICE_ROUTER, host_of};
use probes::{Probe, Prober};
use site::{Gateway, Site};

mod addressing;
pub mod cloud;
mod probes;
pub mod site;

/// The seed of `make test`. It has flows that end by UDP, and after a move.
const SEED: &str = "12";
/// Small seeds try the first six. The last three are kept for DHCP and for tunnels.
const TRAFFIC: [&str; 9] =
    ["icmp", "tcp/80", "tcp/8080", "tcp/61000", "udp/53", "udp/61000", "udp/67", "udp/68", "udp/4790"];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Source {
    Vm(VmId),
    /// An address of the router outside.
    Outside(IpAddr),
    Host(NodeId),
    Gateway(NodeId, NetworkId),
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Card(Nic),
    FloatingIp,
    Vip,
}

#[derive(Clone, Copy, Debug)]
struct Call {
    from: Source,
    /// The machine, or the director of the load balancer.
    to: VmId,
    at: (Kind, IpAddr),
    traffic: Traffic,
}

struct Flow {
    call: Call,
    probe: Probe,
    told: Explanation,
    is_old: bool,
    /// True if the machine has migrated while the flow was open.
    has_moved: bool,
}

struct Trial {
    cloud: Cloud,
    flows: Vec<Flow>,
    /// The ports that each machine's rules named at its last move.
    served: BTreeMap<VmId, std::collections::BTreeSet<u16>>,
    prober: Prober,
    site: Site,
    traffic: Vec<Traffic>,
    /// Counts the probes of each kind.
    counts: BTreeMap<&'static str, usize>,
    /// The differences that were found, with the cloud of each round.
    differences: String,
}

#[test]
fn a_packet_gets_through_exactly_when_explain_says_so() {
    let seeds = env::var("PACKET_SEEDS").ok().filter(|seeds| !seeds.is_empty()).unwrap_or(SEED.into());
    for seed in seeds.split_whitespace().map(|seed| seed.parse().expect("a seed")) {
        if seed < 100 { try_seed(seed, 4, &TRAFFIC[..6], 1) } else { try_seed(seed, 8, &TRAFFIC, 2) }
    }
}

fn try_seed(seed: u64, machines: usize, traffic: &[&str], migrations: usize) {
    let cloud = Cloud::random(seed, machines);
    let Some(site) = Site::of(&cloud) else { return };
    let traffic = traffic.iter().map(|text| text.parse().expect("traffic")).collect();
    let mut trial = Trial {
        cloud,
        flows: Vec::new(),
        served: BTreeMap::new(),
        prober: Prober::new(),
        site,
        traffic,
        counts: BTreeMap::new(),
        differences: String::new(),
    };
    trial.serve();
    trial.round(&format!("seed {seed}, at first"));
    for number in 1..=migrations {
        let vm = trial.migrate();
        trial.round(&format!("seed {seed}, after migration {number}, of {vm}"));
        trial.cloud.remove_rules();
        trial.site.assign(&trial.cloud);
        trial.round(&format!("seed {seed}, after removal {number}"));
    }
    println!("seed {seed}: {:?}", trial.counts);
    assert!(trial.differences.is_empty(), "{}", trial.differences);
    assert!(["passed", "refused", "went on"].iter().all(|kind| trial.counts.contains_key(kind)), "it shows too little");
}

impl Trial {
    /// Has every guest answer at all its addresses.
    fn serve(&self) {
        for vm in self.cloud.state.vms().values() {
            let own = self.addresses(vm).into_iter().filter(|(kind, _)| matches!(kind, Kind::Card(_)));
            let mut ports: Vec<_> = own.flat_map(|(_, ip)| self.traffic.iter().map(move |it| (ip, *it))).collect();
            for row in self.cloud.state.balancers().values().filter(|row| row.servers.contains_key(&vm.id)) {
                let direct = row.listener.ports.keys().filter(|_| row.listener.forwarding == Forwarding::Direct);
                ports.extend(direct.map(|&port| (row.vip.into(), Traffic::Tcp { first: port, last: port })));
            }
            self.prober.serve(&self.site.guests[&vm.id], vm.id, ports);
        }
    }

    fn migrate(&mut self) -> VmId {
        let vm = self.cloud.begin_move();
        self.served.insert(vm, served_ports(&self.cloud.state.lets_in(self.cloud.vm(vm))));
        let owner = |cloud: &Cloud| Some(cloud.state.owner_of(cloud.state.floating_ip_of(vm)?)?.node);
        let former = owner(&self.cloud).map(Source::Host);
        self.site.assign(&self.cloud);
        self.site.migrate(self.cloud.vm(vm));
        self.cloud.end_move(vm);
        self.site.assign(&self.cloud);
        // A translated flow keeps the source address that it began with, but `explain` speaks of new ones.
        let flows = std::mem::take(&mut self.flows);
        // A host calls its own floating IPs from an address that goes when the network leaves the host.
        let is_from_former = |call: &Call| call.to == vm && Some(call.from) == former;
        let stays = |call: &Call| self.can_mean(call) && !self.is_translated(call) && !is_from_former(call);
        self.flows = flows.into_iter().filter(|flow| stays(&flow.call)).collect();
        self.flows.iter_mut().for_each(|flow| flow.has_moved |= flow.call.to == vm);
        vm
    }

    fn round(&mut self, when: &str) {
        let mut flows = Vec::new();
        for flow in std::mem::take(&mut self.flows) {
            let told = self.explain(&flow.call);
            // Unless a rule named its port, its new host cannot tell such a connection from one that the machine began.
            let may_survive = flow.has_moved
                && matches!(flow.call.traffic, Traffic::Tcp { first, .. } if first >= FIRST_CLIENT_PORT && !self.served[&flow.call.to].contains(&first));
            // Another rule may know the caller under another address than the one that this flow has.
            let is_hairpin =
                matches!(flow.call.from, Source::Vm(vm) if self.first_network(vm) == self.first_network(flow.call.to));
            let may_end = self.is_translated(&flow.call) && (is_hairpin || told.why != flow.told.why);
            if !(if told.reaches { may_end } else { may_survive }) {
                flows.push(Flow { told, is_old: true, ..flow });
            }
        }
        self.sources().into_iter().for_each(|from| flows.extend(self.open(from)));
        self.prober.send(flows.iter_mut().map(|flow| (&mut flow.probe, flow.told.reaches)));
        let wrong: Vec<String> = flows.iter().filter_map(|flow| self.judge(flow)).collect();
        if !wrong.is_empty() {
            let some = wrong[..wrong.len().min(40)].join("\n");
            self.differences += &format!("{when}: {} differ\n{some}\n{}", wrong.len(), self.describe());
        }
        for flow in &flows {
            let kind = match (flow.is_old, flow.told.reaches, flow.call.traffic) {
                (false, true, _) => "passed",
                (false, false, _) => "refused",
                (true, true, _) => "went on",
                (true, false, Traffic::Udp { .. }) => "ended by UDP",
                (true, false, Traffic::Tcp { .. }) if flow.has_moved && self.near_card(&flow.call).is_some() => {
                    "ended after a move"
                }
                (true, false, _) => "ended otherwise",
            };
            *self.counts.entry(kind).or_default() += 1;
        }
        // A call keeps its newest flow, and the older ones that have seen a migration.
        flows.retain(|flow| flow.told.reaches && flow.probe.is_answered && (!flow.is_old || flow.has_moved));
        self.flows = flows;
    }

    /// Describes how the packets of a flow differ from its explanation, if they do.
    fn judge(&self, Flow { call, probe, told, is_old, .. }: &Flow) -> Option<String> {
        let arrival = self.prober.arrival(probe);
        let directed = self.cloud.state.directed_by(call.to);
        let is_meant = |vm: VmId| vm == call.to || directed.is_some_and(|row| row.servers.contains_key(&vm));
        let is_right = match told.reaches {
            true => probe.is_answered && arrival.is_none_or(is_meant),
            // A host that routes for a machine elsewhere can send to it, but the answer goes to the machine's own host.
            false if matches!(call.from, Source::Gateway(..)) => !probe.is_answered,
            false => !probe.is_answered && arrival.is_none(),
        };
        let (Call { from, to, at: (_, ip), traffic }, age) = (call, if *is_old { "open" } else { "new" });
        let seen = format!("arrived at {arrival:?}, answered: {}", probe.is_answered);
        (!is_right).then(|| {
            format!("{age} {traffic} from {from:?} to {to} at {ip}: {seen}; told {}: {}", told.reaches, told.why)
        })
    }

    fn sources(&self) -> Vec<Source> {
        let mut sources: Vec<_> = self.cloud.state.vms().values().map(|vm| Source::Vm(vm.id)).collect();
        sources.extend([FAR, OFFICE_ROUTER].map(|ip| Source::Outside(ip.into())));
        for node in HOSTS {
            sources.push(Source::Host(node));
            sources.extend(self.site.networks_on(node).iter().map(|desired| Source::Gateway(node, desired.network)));
        }
        sources
    }

    fn addresses(&self, vm: &Vm) -> Vec<(Kind, IpAddr)> {
        let (state, mut addresses) = (&self.cloud.state, Vec::new());
        for nic in &vm.nics {
            let ip6 = self.cloud.network(nic.network).range6.map(|range| range.address(nic.ip).into());
            addresses.extend([nic.ip.into()].into_iter().chain(ip6).map(|ip| (Kind::Card(*nic), ip)));
        }
        addresses.extend(state.floating_ip_of(vm.id).map(|row| (Kind::FloatingIp, row.ip.into())));
        let directed = state.directed_by(vm.id).filter(|row| row.director == vm.id);
        addresses.extend(directed.map(|row| (Kind::Vip, row.vip.into())));
        addresses
    }

    /// Returns the network that a call's address is in; `None` for a floating IP.
    fn network(&self, call: &Call) -> Option<NetworkId> {
        match call.at.0 {
            Kind::Card(nic) => Some(nic.network),
            Kind::FloatingIp => None,
            Kind::Vip => self.cloud.state.directed_by(call.to).map(|row| row.network),
        }
    }

    /// Returns the caller's card in the network of the address.
    fn near_card(&self, call: &Call) -> Option<&Nic> {
        let Source::Vm(vm) = call.from else { return None };
        self.cloud.vm(vm).nics.iter().find(|nic| Some(nic.network) == self.network(call))
    }

    fn first_network(&self, vm: VmId) -> NetworkId {
        self.cloud.vm(vm).nics[0].network
    }

    fn is_translated(&self, call: &Call) -> bool {
        matches!(call.from, Source::Vm(_)) && self.near_card(call).is_none()
    }

    /// Returns whether the source has a way to mean this address.
    fn can_mean(&self, call: &Call) -> bool {
        let is_provided = self.network(call).is_some_and(|id| self.cloud.network(id).outside.bridge().is_some());
        match (call.from, call.at) {
            (Source::Vm(_), (_, IpAddr::V6(_))) => self.near_card(call).is_some(),
            (_, (_, IpAddr::V6(_))) => false,
            (Source::Vm(vm), (Kind::Vip, _)) if self.cloud.state.directed_by(vm).is_some() => false,
            // The same address in the caller's own network is another machine.
            (Source::Vm(vm), (_, IpAddr::V4(ip))) => self.cloud.vm(vm).nics.iter().all(|nic| {
                Some(nic.network) == self.network(call)
                    || self.network(call).is_none()
                    || !self.cloud.network(nic.network).range.contains(ip)
            }),
            (Source::Gateway(node, network), _) => {
                Some(network) == self.network(call) && (!is_provided || host_of(self.cloud.vm(call.to)) == node)
            }
            // All callers outside meet the same lack of a route to private addresses, so one of them is enough.
            (Source::Outside(ip), _) if ip == FAR => true,
            (Source::Outside(_) | Source::Host(_), _) => is_provided || self.network(call).is_none(),
        }
    }

    fn open(&mut self, from: Source) -> Vec<Flow> {
        let mut calls = Vec::new();
        for vm in self.cloud.state.vms().values() {
            for at in self.addresses(vm) {
                calls.extend(self.traffic.iter().map(|&traffic| Call { from, to: vm.id, at, traffic }));
            }
        }
        calls.retain(|call| self.can_mean(call));
        let (site, ends) = (&self.site, calls.iter().map(|call| (call.at.1, call.traffic)).collect());
        let probes = match from {
            Source::Vm(vm) => self.prober.open(&site.guests[&vm], None, ends),
            Source::Outside(ip) => self.prober.open(&site.outside, Some(ip), ends),
            Source::Host(node) => self.prober.open(site.host(node), None, ends),
            Source::Gateway(node, network) => self.prober.open(&Gateway(site.host(node), network), None, ends),
        };
        let flow = |(call, probe)| Flow { told: self.explain(&call), call, probe, is_old: false, has_moved: false };
        calls.into_iter().zip(probes).map(flow).collect()
    }

    fn explain(&self, call: &Call) -> Explanation {
        let (state, to) = (&self.cloud.state, self.cloud.vm(call.to));
        let address = |ip| match ip {
            IpAddr::V4(ip) => Caller::Outside(ip),
            IpAddr::V6(ip) => Caller::Ipv6(ip),
        };
        let own6 = |nic: &Nic| Some(self.cloud.network(nic.network).range6?.address(nic.ip));
        let caller = match call.from {
            Source::Vm(_) if call.at.1.is_ipv6() => Caller::Ipv6(self.near_card(call).and_then(own6).expect("a card")),
            Source::Vm(vm) => Caller::Vm(self.cloud.vm(vm)),
            Source::Outside(ip) => address(ip),
            Source::Host(node) if call.at.0 == Kind::FloatingIp => Caller::Host(node),
            Source::Host(node) => address(self.site.host(node).underlay),
            Source::Gateway(node, _) => Caller::Host(node),
        };
        match (call.at.0, state.directed_by(to.id)) {
            (Kind::Card(nic), _) => state.explain_traffic_at_card(caller, to, &nic, call.traffic),
            (Kind::Vip, Some(row)) => state.explain_traffic_to_balancer(caller, row, call.traffic, true),
            (Kind::FloatingIp | Kind::Vip, _) => state.explain_traffic_at_floating_ip(caller, to, call.traffic),
        }
    }

    fn describe(&self) -> String {
        let (state, mut text) = (&self.cloud.state, String::new());
        for vm in state.vms().values() {
            let groups: Vec<_> = state.groups_of(vm).map(|group| &group.name).collect();
            let rules: BTreeSet<_> = state.lets_in(vm).iter().map(|rule| state.rule_text(rule)).collect();
            let addresses: Vec<_> = self.addresses(vm).into_iter().map(|(_, ip)| ip).collect();
            let _ = writeln!(
                text,
                "{} {} on {}: {addresses:?} in {groups:?} lets in {rules:?}",
                vm.id,
                vm.name,
                host_of(vm)
            );
        }
        for row in state.balancers().values() {
            let _ = writeln!(text, "{} by {} to {:?}", row.name, row.listener.forwarding.word(), row.servers.keys());
        }
        for node in HOSTS {
            text.extend(self.site.networks_on(node).iter().map(|desired| format!("{node}: {desired}\n")));
        }
        text
    }
}
