//! Chooses the hosts of gateways, and decides when a host stops lingering (forwarding the connections of a migrated VM).

use std::collections::{BTreeMap, BTreeSet};

use super::BATCH;
use crate::{
    Command, GatewayCommand, NetworkId, Node, NodeId, State, Telemetry, Timestamp, Uplink, routing::takes_gateways,
};

/// Finds hosts whose uplink has failed, or works again. A failed uplink is bypassed only when another host reports a working one.
pub(super) fn uplinks(state: &State, telemetry: &Telemetry) -> Vec<Command> {
    let works = |node: &Node| telemetry.nodes.get(&node.id)?.status.uplink_works;
    let mut has_way_out = None;
    let find_way_out = || state.nodes().values().any(|node| works(node) == Some(true) && takes_gateways(node));
    let judge = |node: &Node| {
        let uplink = match works(node)? {
            true => Uplink::Up,
            false if node.uplink == Uplink::Bypassed || *has_way_out.get_or_insert_with(find_way_out) => {
                Uplink::Bypassed
            }
            false => Uplink::Down,
        };
        (uplink != node.uplink).then_some(Command::Gateway(GatewayCommand::RecordUplink { node: node.id, uplink }))
    };
    state.nodes().values().filter(|node| !node.no_uplink).filter_map(judge).take(BATCH).collect()
}

/// Places each gateway that needs a host on the host that routes least for others. Removes gateways that are not needed.
pub(super) fn place(state: &State) -> Vec<Command> {
    let cut_off = state.nodes().values().filter(|node| !node.has_uplink()).flat_map(|node| state.wished_vms(node.id));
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
