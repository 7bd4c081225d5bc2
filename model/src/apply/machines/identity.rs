//! A NIC's chosen MAC and addresses, their later change, and addresses that other devices have (ADR 0162).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::{
    Cause, DeviceChange, HostBridge, Mac, Network, NetworkId, NewNic, Nic, NodeId, Noun, Probe, Rejection, Reply,
    State, Vm, VmId,
    apply::{Applied, EntryContext},
    check,
    command::AddressTaken,
    level,
};

const FOR_OPERATORS: &str = "left out: on a provider network only an operator chooses it";

pub(super) fn is_changing(vm: &Vm) -> Rejection {
    Cause::Busy.refusal(format!("a NIC of {} is being changed; ask again in a moment", vm.name))
}

impl State {
    /// Checks the chosen MAC and IPv6 address of a NIC. `earlier` are the NICs that the same command makes.
    pub(super) fn check_identity(
        &self,
        network: &Network,
        nic: &NewNic,
        earlier: &[NewNic],
        is_operator: bool,
    ) -> Result<(), Rejection> {
        // There, either could be that of a router or of another tenant's server.
        let may_choose = is_operator || network.outside.bridge().is_none();
        if let Some(mac) = nic.mac {
            let is_same = |other: &NewNic| other.mac.is_some_and(|it| it.tail() == mac.tail());
            match () {
                () if !mac.is_for_guests() => {
                    return Err(check::invalid(
                        "mac",
                        mac,
                        "a unicast address that does not begin with fe, 0a:54 or 0e:54",
                    ));
                }
                () if !may_choose => return Err(check::invalid("mac", mac, FOR_OPERATORS)),
                () if self.index.mac_tails.contains(&mac.tail()) || earlier.iter().any(is_same) => {
                    return Err(Cause::AddressTaken.invalid(
                        "mac",
                        mac,
                        "one whose last four bytes no other NIC has".into(),
                    ));
                }
                () => {}
            }
        }
        match nic.ip6 {
            Some(ip6) if !may_choose => Err(check::invalid("ip6", ip6, FOR_OPERATORS)),
            Some(ip6) => self.check_ip6(network, ip6),
            None => Ok(()),
        }
    }

    fn check_ip6(&self, network: &Network, ip6: Ipv6Addr) -> Result<(), Rejection> {
        let Some(range) = network.range6 else {
            return Err(check::invalid("ip6", ip6, format!("left out: network '{}' has no IPv6 range", network.name)));
        };
        if !range.contains(ip6) || ip6 == range.first() {
            return Err(check::invalid("ip6", ip6, format!("an address of {range}")));
        }
        let low = Ipv4Addr::from(u128::from(ip6) as u32);
        if network.range.contains(low) && range.address(low) == ip6 {
            return Err(check::invalid("ip6", ip6, format!("another: it belongs to the NIC with the address {low}")));
        }
        let mut chosen = self.on_wire_of(network).filter_map(|it| self.index.chosen_ip6s.get(&it.id));
        match chosen.any(|all| all.values().any(|it| *it == ip6)) {
            true => Err(Cause::AddressTaken.invalid("ip6", ip6, "one that no other NIC has".into())),
            false => Ok(()),
        }
    }

    /// Returns the IPv4 address of the NIC that would have this IPv6 address.
    pub(crate) fn ipv4_beside(&self, network: NetworkId, ip6: Ipv6Addr) -> Ipv4Addr {
        let chosen = self.index.chosen_ip6s.get(&network).into_iter().flatten().find(|(_, it)| **it == ip6);
        chosen.map_or(Ipv4Addr::from(u128::from(ip6) as u32), |(ip, _)| *ip)
    }

    /// Iterates over the network, and the provider networks that are on the same wire.
    fn on_wire_of<'a>(&'a self, network: &'a Network) -> impl Iterator<Item = &'a Network> {
        let others = network.outside.bridge().into_iter().flat_map(move |own| {
            self.bridged().filter(move |(other, bridge)| other.id != network.id && bridge.shares_wire_with(own))
        });
        [network].into_iter().chain(others.map(|(other, _)| other))
    }

    /// Checks an address that somebody has asked for. An operator may leave the pool of a provider network.
    pub(super) fn check_chosen(&self, network: &Network, ip: Ipv4Addr, is_operator: bool) -> Result<(), Rejection> {
        if network.outside.has_external_dhcp() && self.knows(level::V5) {
            let allowed = format!("left out: the DHCP server of network '{}' gives the addresses", network.name);
            return Err(check::invalid("ip", ip, allowed));
        }
        let is_outside = |it: &&HostBridge| !it.external_dhcp && !(it.pool.0..=it.pool.1).contains(&ip);
        if network.outside.bridge().filter(is_outside).is_none() || !is_operator || !self.knows(level::V5) {
            return self.check_free(network, ip);
        }
        let range = network.range;
        if !range.contains(ip) || ip == range.first || ip == range.broadcast() {
            return Err(check::invalid("ip", ip, format!("a host's address in {range}")));
        }
        let of_network = |other: &Network| {
            let bridge = other.outside.bridge()?;
            match () {
                () if bridge.router == Some(ip) => Some("a router"),
                () if self.index.addresses.get(&other.id).is_some_and(|it| it.contains_key(&ip.to_bits())) => {
                    Some("a VM")
                }
                () if !bridge.external_dhcp && (bridge.pool.0..=bridge.pool.1).contains(&ip) => {
                    Some("the pool of another network")
                }
                () => None,
            }
        };
        let holder = match () {
            () if self.host_addresses().contains(&IpAddr::V4(ip)) || self.nearby_addresses().any(|it| it == ip) => {
                Some("a host, or its router or name server,")
            }
            () if self.storage_pools.values().any(|it| it.export.as_ref().is_some_and(|it| it.server == ip)) => {
                Some("the server of a storage pool")
            }
            () if self.cluster().floating_pool.iter().any(|(first, last)| (*first..=*last).contains(&ip)) => {
                Some("the pool of floating IPs")
            }
            () => self.on_wire_of(network).find_map(of_network),
        };
        holder.map_or(Ok(()), |holder| Err(Cause::AddressTaken.invalid("ip", ip, format!("free: {holder} has it"))))
    }

    pub(super) fn probe_for(&self, nic: &NewNic) -> Probe {
        let bridge = self.networks.get(&nic.network).and_then(|it| it.outside.bridge());
        match nic.ip {
            _ if !self.knows(level::V5) || bridge.is_none_or(|it| it.external_dhcp) => Probe::None,
            Some(_) => Probe::Refuse,
            None => Probe::Replace,
        }
    }

    pub(in crate::apply) fn set_nic(&mut self, m: EntryContext, id: VmId, from: NetworkId, to: &NewNic) -> Applied {
        let mut vm = self.pluggable_vm(m, id, "NICs")?;
        let Some(at) = vm.nics.iter().position(|nic| nic.network == from) else {
            let name = &self.network_for(m, vm.tenant, from)?.name;
            return Err(check::invalid("network", name, format!("a network of VM '{}'", vm.name)));
        };
        let old = vm.nics[at];
        if vm.devices.changes_card(old.mac) {
            return Err(is_changing(&vm));
        }
        let new = self.changed_nic(m, &vm, &old, to)?;
        if new == old {
            return Ok(Reply::Vm(id));
        }
        if new.mac != old.mac {
            self.stopped_vm(m, id, "its MAC address")?;
            // Its cloud-init finds the NIC by that.
            vm.renew_seed();
        }
        vm.nics[at] = new;
        self.change_devices(m, vm, DeviceChange::Reconnect(old));
        [old.network, new.network].into_iter().for_each(|network| self.renumber_members(network));
        Ok(Reply::Vm(id))
    }

    fn changed_nic(&self, m: EntryContext, vm: &Vm, old: &Nic, to: &NewNic) -> Result<Nic, Rejection> {
        let (network, is_operator) = (self.usable_network(vm.tenant, to.network)?, !m.is_tenant());
        let (stays, mac) = (to.network == old.network, to.mac.filter(|mac| *mac != old.mac));
        let ip6 = to.ip6.filter(|ip6| !stays || Some(*ip6) != old.ip6);
        self.check_identity(network, &NewNic { mac, ip6, ..*to }, &[], is_operator)?;
        if !stays {
            self.may_change_network(vm, old, network, is_operator)?;
        }
        let (ip, probe) = match to.ip {
            Some(ip) if !stays || ip != old.ip => {
                (self.check_chosen(network, ip, is_operator).map(|()| ip)?, self.probe_for(to))
            }
            None if !stays => (self.free_addresses(network, 1)?[0], self.probe_for(to)),
            _ => (old.ip, old.probe),
        };
        // A subnet has a zone and a way out, which the VM was placed by.
        let subnet = |network, ip| self.subnet_at(network, ip).map(|it| it.id);
        if subnet(old.network, old.ip) != subnet(network.id, ip) {
            let allowed = "the present one, with an address of the same subnet: no NIC enters or leaves a subnet";
            return Err(check::invalid("network", &network.name, allowed));
        }
        let (ip6, is_mac_chosen) = (to.ip6.or(old.ip6.filter(|_| stays)), old.is_mac_chosen || mac.is_some());
        Ok(Nic { network: network.id, mac: mac.unwrap_or(old.mac), ip, ip6, is_mac_chosen, probe, ..*old })
    }

    fn may_change_network(&self, vm: &Vm, old: &Nic, to: &Network, is_operator: bool) -> Result<(), Rejection> {
        if vm.held_nics().any(|nic| nic.network == to.id) {
            return Err(check::invalid("network", &to.name, format!("one in which '{}' has no card yet", vm.name)));
        }
        let others = || vm.nics.iter().map(|nic| nic.network).filter(|it| *it != old.network);
        self.must_be_apart(to, others())?;
        self.check_groups_in(vm.tenant, &vm.groups, &others().chain([to.id]).collect::<Vec<_>>())?;
        self.must_serve_nothing(vm, old.network)?;
        let parts = self.networks.get(&old.network).map(|it| it.addressing.parts_of(vm.id));
        if let Some((part, _)) = parts.into_iter().flatten().find(|(_, has)| *has) {
            let why = format!("it has {} in its network; remove that first", part.replace("-ips", " IPs"));
            return Err(check::in_use(Noun::Vm, &vm.name, why));
        }
        if let Some(row) = self.floating_ip_of(vm.id).filter(|_| vm.nics[0].mac == old.mac) {
            return Err(check::in_use(
                Noun::Vm,
                &vm.name,
                format!("it has the floating IP {}; detach that first", row.ip),
            ));
        }
        let was_outside = self.networks.get(&old.network).is_some_and(|it| it.outside.bridge().is_some());
        if old.is_mac_chosen && to.outside.bridge().is_some() && !was_outside && !is_operator {
            let allowed = "no provider network: only an operator takes a chosen MAC address there";
            return Err(check::invalid("network", &to.name, allowed));
        }
        self.must_fit_host(vm, to)
    }

    /// Gives a NIC another address, and keeps the taken one from later NICs.
    pub(in crate::apply) fn report_taken_address(&mut self, node: NodeId, report: &AddressTaken) {
        let AddressTaken { vm, mac, ip, holder } = *report;
        let vm = self.vms.get(&vm).filter(|it| it.placement.is_some_and(|at| at.node == node));
        let Some(mut vm) = vm.cloned() else { return };
        let is_it = |nic: &&mut Nic| (nic.mac, nic.ip, nic.probe) == (mac, ip, Probe::Replace);
        let Some(nic) = vm.nics.iter_mut().find(is_it) else { return };
        let network = nic.network;
        self.note_neighbour(network, ip, holder);
        match self.networks.get(&network).and_then(|it| self.free_addresses(it, 1).ok()) {
            Some(free) => nic.ip = free[0],
            None => nic.probe = Probe::Refuse,
        }
        self.put_vm(vm);
        self.renumber_members(network);
    }

    fn note_neighbour(&mut self, network: NetworkId, ip: Ipv4Addr, holder: Mac) {
        self.networks.update(&network, |it| it.neighbours.insert(ip, holder));
    }
}
