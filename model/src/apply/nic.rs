//! Network cards: their addresses, and their rate limits.

use std::{collections::BTreeMap, net::Ipv4Addr};

use super::{Applied, Moment, check};
use crate::{Mac, Network, NetworkId, NewNic, Nic, Noun, Rates, Rejection, Reply, State, TenantId, VmId};

impl State {
    /// Checks the cards of `count` new VMs. Returns for each card so many addresses.
    pub(super) fn addresses_for(
        &self,
        tenant: TenantId,
        nics: &[NewNic],
        count: usize,
    ) -> Result<Vec<Vec<Ipv4Addr>>, Rejection> {
        check::nics(nics)?;
        let addresses = |(number, nic): (usize, &NewNic)| {
            let network = self.networks.get(&nic.network).filter(|network| network.tenant == tenant);
            let network = network.ok_or_else(|| check::missing(Noun::Network, nic.network))?;
            if nics[..number].iter().any(|earlier| earlier.network == nic.network) {
                return Err(check::invalid(
                    "network",
                    &network.name,
                    "named once: a machine has one card in a network",
                ));
            }
            check_rates(nic.rates)?;
            match nic.ip {
                None => self.free_addresses(network, count),
                Some(_) if count > 1 => Err(check::invalid("count", count, "1 when an address is given")),
                Some(ip) => self.check_free(network, ip).map(|()| vec![ip]),
            }
        };
        nics.iter().enumerate().map(addresses).collect()
    }

    pub(super) fn make_nic(&mut self, nic: &NewNic, ip: Ipv4Addr) -> Nic {
        let mac = self.cluster_mut(|cluster| {
            cluster.last_mac += 1;
            minted_mac(cluster.last_mac)
        });
        Nic { network: nic.network, mac, ip, rates: nic.rates }
    }

    pub(super) fn set_rates(
        &mut self,
        m: Moment,
        id: VmId,
        network: NetworkId,
        in_mbit: Option<u32>,
        out_mbit: Option<u32>,
    ) -> Applied {
        let mut vm = self.owned_vm(m, id)?.clone();
        let name = &self.visible::<Network>(m, network)?.name;
        let Some(Nic { rates, .. }) = vm.nics.iter_mut().find(|nic| nic.network == network) else {
            return Err(check::invalid("network", name, format!("a network of machine '{}'", vm.name)));
        };
        *rates = Rates { in_mbit: in_mbit.unwrap_or(rates.in_mbit), out_mbit: out_mbit.unwrap_or(rates.out_mbit) };
        check_rates(*rates)?;
        vm.request = m.request;
        self.put_vm(vm);
        Ok(Reply::Vm(id))
    }

    fn check_free(&self, network: &Network, ip: Ipv4Addr) -> Result<(), Rejection> {
        let (first, last) = network.addresses();
        let held = self.index.addresses.get(&network.id).is_some_and(|used| used.contains_key(&ip.into()));
        if held || !(first..=last).contains(&ip) {
            return Err(check::invalid(
                "ip",
                ip,
                format!("a free address of network '{}', {first} to {last}", network.name),
            ));
        }
        Ok(())
    }

    /// Returns the lowest free addresses.
    pub(super) fn free_addresses(&self, network: &Network, count: usize) -> Result<Vec<Ipv4Addr>, Rejection> {
        let (first, last) = network.addresses();
        let (first, last) = (u32::from(first), u32::from(last));
        let none = BTreeMap::new();
        let used = self.index.addresses.get(&network.id).unwrap_or(&none);
        // Skip all used addresses when they have no gap, as in a network from which nothing was deleted.
        let dense = used.last_key_value().filter(|(last, _)| (**last - first) as usize + 1 == used.len());
        let from = dense.map_or(first, |(last, _)| *last + 1);
        let mut used = used.range(from..).map(|(address, _)| *address).peekable();
        let free = (from..=last).filter(|address| used.next_if_eq(address).is_none());
        let free: Vec<Ipv4Addr> = free.take(count).map(Into::into).collect();
        let name = &network.name;
        match free.len() {
            0 => Err(Rejection::NoAddress { network: format!("network '{name}'") }),
            left if left < count => {
                Err(check::invalid("count", count, format!("at most {left}, the free addresses of network '{name}'")))
            }
            _ => Ok(free),
        }
    }
}

/// Makes a MAC address from a counter, so that none is given twice. `02` marks it as locally administered and unicast.
fn minted_mac(number: u32) -> Mac {
    let [a, b, c, d] = number.to_be_bytes();
    Mac([0x02, 0x54, a, b, c, d])
}

fn check_rates(rates: Rates) -> Result<(), Rejection> {
    check::between("rate_in_mbit", rates.in_mbit.into(), 0, Rates::MOST_MBIT)?;
    check::between("rate_out_mbit", rates.out_mbit.into(), 0, Rates::MOST_MBIT)
}
