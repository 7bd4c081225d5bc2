//! Plans the hosts of gateways, and the end of lingerings.

use std::collections::{BTreeMap, BTreeSet};

use super::BATCH;
use crate::{Command, GatewayCommand, NetworkId, NodeId, State, Timestamp, routing::takes_gateways};

/// Places each gateway that needs a host on the host that routes least for others. Removes gateways that are not needed.
pub(super) fn place(state: &State) -> Vec<Command> {
    let cut_off = state.nodes().values().filter(|node| node.no_uplink).flat_map(|node| state.wished_vms(node.id));
    let mut networks: BTreeSet<NetworkId> = cut_off.flat_map(|vm| &vm.nics).map(|nic| nic.network).collect();
    networks.extend(state.index.floating_by_network.keys().chain(state.gateways().iter().map(|(network, _)| network)));
    let mut loads: Option<BTreeMap<NodeId, usize>> = None;
    let all_loads = || {
        let hosts = state.nodes().values().filter(|node| takes_gateways(node));
        hosts.map(|node| (node.id, state.routed_by(node.id).count())).collect()
    };
    let judge = |network| {
        if !state.gateway_wants_host(network) {
            let is_idle = state.gateways().contains(&network) && !state.needs_gateway(network);
            return is_idle.then_some(GatewayCommand::Place { network, node: None });
        }
        let (node, load) = loads
            .get_or_insert_with(all_loads)
            .iter_mut()
            .filter(|(node, _)| state.carries(**node, network))
            .min_by_key(|(_, load)| **load)?;
        *load += 1;
        Some(GatewayCommand::Place { network, node: Some(*node) })
    };
    networks.into_iter().filter_map(judge).take(BATCH).map(Command::Gateway).collect()
}

/// Finds lingerings whose time is over.
pub(super) fn lingered(state: &State, now: Timestamp) -> impl Iterator<Item = Command> {
    let over = state.index.lingering_ends.iter().take_while(move |(at, ..)| *at <= now).take(BATCH);
    over.map(|&(_, vm, node)| Command::Gateway(GatewayCommand::EndLingering { vm, node }))
}
