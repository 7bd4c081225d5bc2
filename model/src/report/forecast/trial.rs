//! A copy of the state, to which the planners' commands are applied as the leader would propose them.

use std::collections::BTreeSet;

use super::Forecaster;
use crate::{Actor, Command, Entry, NodeCommand, NodeId, NodeState, State, Telemetry, Timestamp, Vm, VmId, plan};

#[derive(Clone)]
pub(super) struct Trial<'a> {
    pub state: State,
    pub telemetry: &'a Telemetry,
    pub now: Timestamp,
    index: u64,
}

impl<'a> Trial<'a> {
    pub fn of(cloud: &Forecaster<'a>) -> Self {
        let now = cloud.now.max(cloud.state.now());
        Self { state: cloud.state.without_history(), telemetry: cloud.telemetry, now, index: cloud.index }
    }

    /// Returns whether the command was accepted.
    pub fn apply(&mut self, command: Command) -> bool {
        self.index += 1;
        let entry = Entry { at: self.now, request: None, actor: Actor::System, command, basis: Default::default() };
        self.state.apply(self.index, &entry).is_ok()
    }

    /// Lets all the hosts fall silent before the first is lost, as in a real failure, and recovers from that.
    pub fn lose(&mut self, nodes: &BTreeSet<NodeId>) {
        let rows = nodes.iter().filter_map(|id| self.state.nodes().get(id));
        let alive = rows.filter(|it| !matches!(it.state, NodeState::Joined | NodeState::Lost));
        let alive: Vec<_> = alive.map(|it| (it.id, it.incarnation)).collect();
        for &(node, incarnation) in &alive {
            self.apply(Command::Node(NodeCommand::SetState { node, incarnation, state: NodeState::Silent }));
        }
        for &(node, incarnation) in &alive {
            self.apply(Command::Node(NodeCommand::DeclareLost { node, incarnation }));
        }
        self.recover();
    }

    /// Plans until no command is accepted. That ends, because each VM is recovered once and placed once, and its reason for
    /// waiting changes only with a placement.
    pub fn recover(&mut self) {
        loop {
            let commands = plan::recovery(&self.state, self.telemetry, self.now);
            if commands.into_iter().map(|command| self.apply(command)).filter(|accepted| *accepted).count() == 0 {
                return;
            }
        }
    }

    /// Returns the VM if it has a host other than these.
    pub fn placed_outside(&self, vm: VmId, nodes: &BTreeSet<NodeId>) -> Option<(&Vm, NodeId)> {
        let vm = self.state.vms().get(&vm)?;
        // A guest that has left its host in a migration goes on at the destination.
        let arriving = vm.migration.filter(|it| vm.is_moving() && it.left).map(|it| it.other);
        Some((vm, arriving.or(vm.placement)?.node)).filter(|(_, node)| !nodes.contains(node))
    }
}
