//! Chooses the host for a rehearsal (a test boot of a backup), and expires overdue rehearsals.

use std::cmp::Reverse;

use super::BATCH;
use crate::{
    Command, Image, ImageCommand, Node, NodeId, Rehearsal, State, Telemetry, Timestamp,
    placement::{Need, Planned},
};

/// Places at most one rehearsal per plan, because only the next plan sees the capacity that it took.
pub(super) fn rehearse(state: &State, telemetry: &Telemetry, now: Timestamp, mut may_place: bool) -> Vec<Command> {
    let mut commands = Vec::new();
    let under_way = state.rehearsing().filter_map(|image| Some((image, image.rehearsal.as_ref()?)));
    for (image, rehearsal) in under_way.take(BATCH) {
        if rehearsal.deadline <= now {
            commands.push(Command::Image(ImageCommand::ExpireRehearsal { image: image.id }));
        } else if may_place
            && state.wants_place(rehearsal)
            && let Some(node) = place(state, telemetry, image, rehearsal)
        {
            may_place = false;
            commands.push(Command::Image(ImageCommand::PlaceRehearsal { image: image.id, node }));
        }
    }
    commands
}

/// Chooses among the nodes with room. Prefers a node that has the backup, then a node other than the VM's own host, then a node
/// with little load.
fn place(state: &State, telemetry: &Telemetry, image: &Image, rehearsal: &Rehearsal) -> Option<NodeId> {
    let of = image.backup.and_then(|of| state.vms().get(&of.vm)).and_then(|vm| vm.placement);
    let rank = |node: &Node| {
        let holds = state.holds_chain(node.id, image);
        let own = of.is_some_and(|placement| placement.node == node.id);
        let cpu = telemetry.nodes.get(&node.id).map_or(1000, |heard| heard.status.cpu_permille);
        let rank = (holds, !own, Reverse(cpu), Reverse(state.vm_count_on_node(node.id)), Reverse(node.id));
        state.may_hold(node, Need::rehearsal(image, rehearsal), &Planned::default()).ok().map(|()| rank)
    };
    state.nodes().values().filter_map(rank).max().map(|(.., Reverse(node))| node)
}
