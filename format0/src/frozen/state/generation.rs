//! Generations of hosts' assignments.

use std::collections::BTreeSet;

use super::State;
use crate::frozen::{NetworkId, NodeId, level::QUIET_TUNNELS};

impl State {
    pub(crate) fn members(&self, network: NetworkId) -> impl Iterator<Item = NodeId> {
        self.index.network_nodes.get(&network).into_iter().flatten().map(|(node, _)| *node)
    }

    pub(super) fn members_of(&self, hosts: &[NodeId], networks: &[NetworkId]) -> Vec<bool> {
        let nodes = |network| self.index.network_nodes.get(network);
        let is_in = |network, host| nodes(network).is_some_and(|nodes| nodes.contains_key(host));
        networks.iter().flat_map(|network| hosts.iter().map(move |host| is_in(network, host))).collect()
    }

    pub(super) fn renumber(&mut self, own: &[NodeId], networks: &[NetworkId], before: &[bool]) {
        let mut others = BTreeSet::new();
        let after = self.members_of(own, networks);
        for (at, network) in networks.iter().enumerate() {
            let of = at * own.len()..(at + 1) * own.len();
            if before[of.clone()] != after[of] {
                others.extend(self.members(*network));
            }
        }
        for node in own.iter().copied().collect::<BTreeSet<NodeId>>() {
            others.remove(&node);
            self.renumber_node(node);
        }
        self.change_tunnels(others);
    }

    pub(crate) fn renumber_neighbours(&mut self, node: NodeId) {
        let networks: BTreeSet<NetworkId> = self
            .vms_on_node(node)
            .chain(self.others_on_node(node))
            .flat_map(|vm| &vm.nics)
            .map(|nic| nic.network)
            .collect();
        let members = networks.into_iter().flat_map(|network| self.members(network));
        let neighbours: BTreeSet<NodeId> = members.filter(|member| *member != node).collect();
        self.change_tunnels(neighbours);
    }

    fn change_tunnels(&mut self, hosts: BTreeSet<NodeId>) {
        if self.quorum().level < QUIET_TUNNELS {
            hosts.into_iter().for_each(|host| self.renumber_node(host));
        }
    }

    pub(crate) fn renumber_node(&mut self, node: NodeId) {
        self.nodes.update(&node, |row| row.generation += 1);
    }
}
