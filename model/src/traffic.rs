//! Computes the traffic that VMs accept, from their security groups. Also explains to a user whether one VM can reach another,
//! and why.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use crate::{
    Balancer, Listener, NetworkId, Nic, Outside, Rates, Rule, SecurityGroup, SecurityGroupId, Sender, State, Traffic,
    Vm, assignment::NicWish, setting,
};

/// The source of traffic to a VM.
#[derive(Clone, Copy)]
pub enum Caller<'a> {
    Vm(&'a Vm),
    /// An address outside of the cloud's networks.
    Outside(Ipv4Addr),
    /// An IPv6 address, of a neighbour or from outside.
    Ipv6(Ipv6Addr),
}

/// The answer to whether traffic reaches a VM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Explanation {
    pub reaches: bool,
    /// The reason, in one sentence.
    pub why: String,
    /// The command that would allow the traffic; empty when no command would.
    pub remedy: String,
}

impl Explanation {
    /// Says that the traffic does not arrive, and that no command would change that.
    fn never(why: String) -> Self {
        Self { reaches: false, why, remedy: String::new() }
    }
}

impl State {
    /// Iterates over the VM's security groups. The director of a load balancer has only those that it was given.
    pub fn groups_of(&self, vm: &Vm) -> impl Iterator<Item = &SecurityGroup> {
        let has_default = vm.groups.is_empty() && self.directed_by(vm.id).is_none();
        let default = has_default.then(|| self.named::<SecurityGroup>(vm.tenant, SecurityGroup::DEFAULT));
        let own: Vec<_> = vm.groups.iter().filter_map(|id| self.security_groups().get(id)).collect();
        default.flatten().into_iter().chain(own)
    }

    /// Returns the limits that hold for a card: its own, or the cloud's where that is lower.
    pub fn rates_of(&self, nic: &Nic) -> Rates {
        nic.rates.within(u32::try_from(self.setting(setting::NIC_RATE)).unwrap_or(0))
    }

    /// Returns the VM's inbound rules, from its security groups and its load balancers, sorted.
    pub fn lets_in(&self, vm: &Vm) -> Vec<Rule> {
        let mut rules: Vec<Rule> = self.groups_of(vm).flat_map(|group| &group.rules).copied().collect();
        rules.extend(self.balancers_of(vm.id).flat_map(|balancer| self.let_in_by(balancer, vm)));
        rules.sort_unstable();
        rules.dedup();
        rules
    }

    /// Returns the inbound rules that this load balancer needs at the VM's own address. A server accepts its ports and the health
    /// check from the directors. A director accepts its partner. It also accepts its ports from everybody, unless its owner has
    /// given it security groups.
    fn let_in_by(&self, balancer: &Balancer, vm: &Vm) -> Vec<Rule> {
        let others = balancer.directors().filter(|id| *id != vm.id).filter_map(|id| self.nic_at(balancer, id));
        let directors = others.map(|nic| Sender::Range { first: nic.ip, prefix: 32 });
        let tcp = |&port: &u16, from| Rule { traffic: Traffic::Tcp { first: port, last: port }, from };
        let Listener { ports, check_port, .. } = &balancer.listener;
        if balancer.is_directed_by(vm.id) {
            let open = ports.keys().filter(|_| vm.groups.is_empty()).map(|port| tcp(port, Sender::Anyone));
            return open.chain(directors.map(|from| Rule { traffic: Traffic::All, from })).collect();
        }
        directors.flat_map(|from| ports.values().chain(check_port).map(move |port| tcp(port, from))).collect()
    }

    /// Says by which load balancer this traffic reaches the VM, if one leads to it.
    pub fn way_by_balancer(&self, caller: Caller, to: &Vm, traffic: Traffic) -> Option<String> {
        let tcp = |&port: &u16| Traffic::Tcp { first: port, last: port };
        self.balancers_of(to.id).filter(|row| !row.is_directed_by(to.id)).find_map(|row| {
            let (port, _) = row.listener.ports.iter().find(|(_, to)| tcp(to) == traffic)?;
            let mut directors = row.directors().filter_map(|id| self.vms().get(&id));
            let reaches = directors.any(|director| self.explain_traffic(caller, director, tcp(port)).reaches);
            reaches.then(|| format!("it is reached through port {port} of load balancer '{}'", row.name))
        })
    }

    /// Returns the addresses, in this network, of the security groups that the rules of `nics` refer to.
    pub(crate) fn named_groups(
        &self,
        network: NetworkId,
        nics: &[NicWish],
    ) -> BTreeMap<SecurityGroupId, Vec<Ipv4Addr>> {
        let from = nics.iter().flat_map(|nic| &nic.lets_in).map(|rule| rule.from);
        let group = |from| if let Sender::Group(id) = from { Some((id, Vec::new())) } else { None };
        let mut named: BTreeMap<_, Vec<Ipv4Addr>> = from.filter_map(group).collect();
        if named.is_empty() || !self.knows_addresses(network) {
            return named;
        }
        for (ip, vm) in self.index.addresses.get(&network).into_iter().flatten() {
            let vm = self.vms().get(vm).filter(|vm| !vm.ghost);
            for group in vm.into_iter().flat_map(|vm| self.groups_of(vm)) {
                if let Some(addresses) = named.get_mut(&group.id) {
                    addresses.push((*ip).into());
                }
            }
        }
        named
    }

    /// Returns whether the cards in this network have the addresses that the cloud gave them.
    pub fn knows_addresses(&self, network: NetworkId) -> bool {
        self.networks().get(&network).is_some_and(|network| !network.outside.has_external_dhcp())
    }

    /// Writes a rule as people type it: `tcp/22@198.51.100.0/24`, `tcp/5432@group:app`.
    pub fn rule_text(&self, rule: &Rule) -> String {
        let traffic = rule.traffic;
        match rule.from {
            Sender::Anyone => traffic.to_string(),
            Sender::Range { first, prefix: 32 } => format!("{traffic}@{first}"),
            Sender::Range { first, prefix } => format!("{traffic}@{first}/{prefix}"),
            Sender::Range6 { first, prefix } => format!("{traffic}@{first}/{prefix}"),
            Sender::Group(id) => match self.security_groups().get(&id) {
                Some(group) => format!("{traffic}@group:{}", group.name),
                None => format!("{traffic}@group:{id}"),
            },
        }
    }

    /// Explains whether this traffic reaches the VM.
    pub fn explain_traffic(&self, caller: Caller, to: &Vm, traffic: Traffic) -> Explanation {
        let meet = |vm: &Vm| {
            let pairs = vm.nics.iter().flat_map(|nic| to.nics.iter().map(move |other| (nic, other)));
            pairs
                .filter(|(nic, other)| nic.network == other.network && self.knows_addresses(nic.network))
                .map(|(nic, _)| nic.ip)
                .next()
        };
        match caller {
            Caller::Vm(vm) => match meet(vm) {
                Some(ip) => self.by_rules(to, traffic, ip.into(), self.groups_of(vm).map(|group| group.id).collect()),
                None => self.called_by_way_out(vm, to, traffic),
            },
            Caller::Outside(ip) => match self.neighbour(to, ip) {
                Some(vm) => self.explain_traffic(Caller::Vm(vm), to, traffic),
                None => self.called_from_outside(to, traffic, Some(ip)),
            },
            Caller::Ipv6(ip) => self.called_by_ipv6(ip, to, traffic),
        }
    }

    /// Explains whether this traffic reaches the VM at its floating IP. Rules that name a group do not count there.
    pub fn explain_traffic_at_floating_ip(&self, caller: Caller, to: &Vm, traffic: Traffic) -> Explanation {
        let vm = match caller {
            Caller::Vm(vm) => vm,
            Caller::Outside(ip) => match self.neighbour(to, ip) {
                Some(vm) => vm,
                None => return self.called_from_outside(to, traffic, Some(ip)),
            },
            Caller::Ipv6(_) => return Explanation::never("a floating IP takes only IPv4".into()),
        };
        // A VM in the same network keeps its own source address if its packets pass the router that has the floating IP.
        let owner = |vm: &Vm| Some(self.owner_of(self.floating_ip_of(vm.id)?)?.node);
        let passes = |nic: &&Nic| {
            let Some(host) = vm.placement.map(|placement| placement.node) else { return false };
            let routers = [Some(host), owner(vm).or_else(|| self.exit_of(nic.network, host))];
            to.nics.first().is_some_and(|other| other.network == nic.network) && routers.contains(&owner(to))
        };
        match vm.nics.first().filter(passes) {
            Some(nic) => self.called_from_outside(to, traffic, Some(nic.ip)),
            None => self.called_by_way_out(vm, to, traffic),
        }
    }

    /// Explains traffic that has to leave the caller's networks to reach the VM.
    fn called_by_way_out(&self, caller: &Vm, to: &Vm, traffic: Traffic) -> Explanation {
        let outside = |nic: &Nic| self.networks().get(&nic.network).map(|network| &network.outside);
        // Only the first card has a default route.
        let from = if let Some(nic) = caller.nics.first().filter(|nic| outside(nic) == Some(&Outside::Nat)) {
            self.floating_ip_of(caller.id).or_else(|| self.egress_of(nic.network)).map(|row| row.ip)
        } else if let Some(nic) = caller.nics.iter().find(|nic| outside(nic).and_then(Outside::bridge).is_some()) {
            self.knows_addresses(nic.network).then_some(nic.ip)
        } else {
            let why = format!("'{}' reaches nobody outside its networks: it has no way out", caller.name);
            return Explanation::never(why);
        };
        self.called_from_outside(to, traffic, from)
    }

    /// Explains IPv6 traffic. It is never translated, so it comes from outside only on a bridged network.
    fn called_by_ipv6(&self, from: Ipv6Addr, to: &Vm, traffic: Traffic) -> Explanation {
        let networks = to.nics.iter().filter_map(|nic| self.networks().get(&nic.network));
        let networks: Vec<_> = networks.filter_map(|network| Some((network, network.range6?))).collect();
        let [.., a, b, c, d] = from.octets();
        let ip = Ipv4Addr::new(a, b, c, d);
        let own = networks.iter().find(|(_, range)| range.address(ip) == from);
        let neighbour =
            own.and_then(|(network, _)| self.vms().get(self.index.addresses.get(&network.id)?.get(&ip.into())?));
        if networks.is_empty() {
            Explanation::never(format!("'{}' has no IPv6 address", to.name))
        } else if neighbour.is_some() || networks.iter().any(|(network, _)| network.outside.bridge().is_some()) {
            let groups = neighbour.into_iter().flat_map(|vm| self.groups_of(vm)).map(|group| group.id);
            self.by_rules(to, traffic, from.into(), groups.collect())
        } else {
            Explanation::never(format!("IPv6 from outside reaches only bridged networks, and '{}' is in none", to.name))
        }
    }

    /// Finds the VM that has this address in a network of `to`.
    fn neighbour(&self, to: &Vm, ip: Ipv4Addr) -> Option<&Vm> {
        let mut held = to.nics.iter().filter_map(|nic| self.index.addresses.get(&nic.network)?.get(&ip.into()));
        held.next().and_then(|vm| self.vms().get(vm))
    }

    /// Explains traffic from outside. `from` is the source address, or `None` when the traffic is translated to some host's
    /// address.
    fn called_from_outside(&self, to: &Vm, traffic: Traffic, from: Option<Ipv4Addr>) -> Explanation {
        let no = |why, remedy| Explanation { reaches: false, why, remedy };
        let network = to.nics.first().and_then(|nic| self.networks().get(&nic.network));
        let mut networks = to.nics.iter().filter_map(|nic| self.networks().get(&nic.network));
        let network = networks.find(|network| network.outside.bridge().is_some()).or(network);
        match network.map(|network| (&network.outside, &network.name)) {
            Some((Outside::Nat, _)) if self.floating_ip_of(to.id).is_none() => no(
                format!("nobody outside its network reaches '{}': it has no floating IP", to.name),
                format!("trefoil floating-ip create --vm {}", to.name),
            ),
            Some((Outside::Isolated, name)) => {
                no(format!("nobody outside reaches '{}': its network '{name}' is isolated", to.name), String::new())
            }
            _ => {
                let mut told = self.by_rules(to, traffic, from.unwrap_or(Ipv4Addr::UNSPECIFIED).into(), Vec::new());
                if !told.reaches && from.is_none() {
                    told.why += "; the caller has no fixed address, so a rule for it lets in everybody";
                }
                match self.floating_ip_of(to.id).filter(|row| told.reaches && self.owner_of(row).is_none()) {
                    Some(row) => {
                        no(format!("no host answers for {}, the floating IP of '{}'", row.ip, to.name), String::new())
                    }
                    None => told,
                }
            }
        }
    }

    fn by_rules(&self, to: &Vm, traffic: Traffic, from: IpAddr, groups: Vec<SecurityGroupId>) -> Explanation {
        let lets_in = |rule: &&Rule| {
            let sent = matches!(rule.from, Sender::Group(id) if groups.contains(&id)) || rule.from.has(from);
            sent && rule.traffic.covers(&traffic)
        };
        let by = self.groups_of(to).find_map(|group| Some((group, group.rules.iter().find(lets_in)?)));
        if let Some((group, rule)) = by {
            let why = format!("security group '{}' of '{}' lets in {}", group.name, to.name, self.rule_text(rule));
            return Explanation { reaches: true, why, remedy: String::new() };
        }
        for balancer in self.balancers_of(to.id) {
            if let Some(rule) = self.let_in_by(balancer, to).iter().find(lets_in) {
                let (rule, name) = (self.rule_text(rule), &balancer.name);
                let why = match balancer.is_directed_by(to.id) {
                    true => format!("load balancer '{name}' lets in {rule}"),
                    false => format!("'{}' serves load balancer '{name}', which reaches it by {rule}", to.name),
                };
                return Explanation { reaches: true, why, remedy: String::new() };
            }
        }
        // Do not suggest a rule for the default group. All VMs without a group are in it, so the rule would allow far more than
        // was asked for.
        let own = groups.iter().find(|id| {
            let group = self.security_groups().get(id);
            group.is_some_and(|group| group.name != SecurityGroup::DEFAULT)
        });
        let alone = match from {
            IpAddr::V4(first) => Sender::Range { first, prefix: 32 },
            IpAddr::V6(first) => Sender::Range6 { first, prefix: 128 },
        };
        let sender = own.map_or(alone, |id| Sender::Group(*id));
        let sender = if from.is_unspecified() { Sender::Anyone } else { sender };
        let rule = self.rule_text(&Rule { traffic, from: sender });
        let names: Vec<String> = self.groups_of(to).map(|group| format!("'{}'", group.name)).collect();
        let (why, remedy) = match self.groups_of(to).next() {
            None => (
                format!("'{}' has no security group, so it lets nothing in", to.name),
                format!("trefoil security-group create {} --in {rule}", SecurityGroup::DEFAULT),
            ),
            Some(group) => (
                match &names[..] {
                    [name] => format!("security group {name} of '{}' does not let it in", to.name),
                    _ => format!("the security groups {} of '{}' do not let it in", names.join(", "), to.name),
                },
                format!("trefoil security-group set {} --add {rule}", group.name),
            ),
        };
        Explanation { reaches: false, why, remedy }
    }
}
