//! Chooses the hosts of gateways, and decides when a host stops lingering (forwarding the connections of a migrated VM).

use std::{
    cell::LazyCell,
    collections::{BTreeMap, BTreeSet},
};

use super::BATCH;
use crate::{
    Command, GatewayCommand, NetworkId, Node, NodeId, State, Telemetry, Timestamp, Uplink, routing::takes_gateways,
};

/// Finds hosts whose uplink has failed, or works again. A failed uplink is bypassed only when another host has reported a working
/// one since the failure. An earlier report may come from a host that has failed too.
pub(super) fn uplinks(state: &State, telemetry: &Telemetry) -> Vec<Command> {
    let is_way_out = |node: &&Node| telemetry.uplink_works(node.id) == Some(true) && takes_gateways(node);
    let ways_out = || state.nodes().values().filter(is_way_out);
    let last_worked = LazyCell::new(|| ways_out().map(|node| telemetry.nodes[&node.id].status_at).max());
    let judge = |node: &Node| {
        let uplink = match telemetry.uplink_works(node.id)? {
            true => Uplink::Up,
            false if node.uplink == Uplink::Bypassed => return None,
            false => match *last_worked {
                None => Uplink::Down,
                Some(at) if at < telemetry.nodes[&node.id].uplink_since => return None,
                Some(_) => Uplink::Bypassed,
            },
        };
        (uplink != node.uplink).then_some(Command::Gateway(GatewayCommand::RecordUplink { node: node.id, uplink }))
    };
    state.nodes().values().filter(|node| !node.no_uplink).filter_map(judge).take(BATCH).collect()
}

/// Places each gateway that needs a host on the host that routes least for others. Hosts that report a working uplink come first.
/// Removes gateways that are not needed.
pub(super) fn place(state: &State, telemetry: &Telemetry) -> Vec<Command> {
    let cut_off = state.nodes().values().filter(|node| !node.has_uplink()).flat_map(|node| state.assigned_vms(node.id));
    let mut networks: BTreeSet<NetworkId> = cut_off.flat_map(|vm| &vm.nics).map(|nic| nic.network).collect();
    networks.extend(state.index.floating_by_network.keys().chain(state.gateways().iter().map(|(network, _)| network)));
    networks.extend(state.index.routed.nat_gateways.keys());
    let mut loads: Option<BTreeMap<NodeId, usize>> = None;
    let all_loads = || {
        let hosts = state.nodes().values().filter(|node| takes_gateways(node));
        hosts.map(|node| (node.id, state.routed_by(node.id).count())).collect()
    };
    // Where network nodes are dedicated, gateways gather like directors: see `LoadRanking::if_room`.
    let gathers = state.setting(crate::setting::DEDICATED_NETWORK_NODES) == 1;
    let cost = |node: NodeId, load: usize| {
        (gathers && load == 0 && !state.is_network_node(node)).then(|| state.vm_count_on_node(node))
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
            .min_by_key(|(node, load)| (telemetry.uplink_works(**node) != Some(true), cost(**node, **load), **load))?;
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
