//! Shows for one VM what the planners see: the checks that each node fails, its load, and the node that they would choose.

use super::LoadRanking;
use crate::{Capacity, Node, State, Telemetry, Vm, placement::Failed};

/// The answer to whether a VM could go to a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict<'a> {
    pub node: &'a Node,
    pub is_here: bool,
    /// The VM would go to this node if it were placed or moved now.
    pub is_best: bool,
    /// The checks that the node fails. Empty for the VM's own node, and for a node that would accept the VM.
    pub failed: Vec<Failed>,
    pub free: Capacity,
    /// The weighted load by which nodes are ranked, in thousandths; `None` for a node that takes no VM.
    pub load_permille: Option<u64>,
}

/// Returns a verdict for each node, in order of id.
pub fn explain<'a>(state: &'a State, telemetry: &Telemetry, vm: &Vm) -> Vec<Verdict<'a>> {
    let released = state.as_released(state.now(), vm);
    let (need, mut ranking) = (state.need(released.as_ref().unwrap_or(vm)), LoadRanking::new(state, telemetry));
    let best = ranking.if_room(vm, |node, extra| state.may_hold(node, need, extra));
    let verdict = |node: &'a Node| {
        let is_here = vm.placement.is_some_and(|placement| placement.node == node.id);
        let failed = if is_here { Vec::new() } else { state.failed_checks(node, need) };
        let load_permille = ranking.load_permille(node.id);
        Verdict { node, is_here, is_best: best == Some(node.id), failed, free: state.free(node), load_permille }
    };
    state.nodes().values().map(verdict).collect()
}
