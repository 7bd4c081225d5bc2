//! Examples of what feature level 2 adds. They follow those of level 1, whose bytes must stay as released.

use model::{
    command::{FailedStart, SizeReport},
    *,
};

use crate::examples;

const NODE: NodeId = NodeId(1);

pub fn commands() -> Vec<Command> {
    let (vm, disk_limit) = (VmId(1), DiskLimit { operations: 200, bytes: 50 << 20 });
    let choice = HardwareChoice { cpu_model: "Westmere".into(), machine_type: "pc-i440fx-7.2".into() };
    let size = Capacity { vcpus: 2, memory_bytes: 1 << 30, disk_bytes: 0 };
    let starts = vec![FailedStart { vm, epoch: 19, attempt: 1, reason: "permission denied".into() }];
    let reports = vec![Report::Size(SizeReport { vm, epoch: 19, has: size })];
    vec![
        Command::Host(HostCommand::Describe { node: NODE, survey: survey() }),
        Command::Cloud(CloudCommand::SetHardware { choice: choice.clone() }),
        Command::Flavor(FlavorCommand::Create { name: "slow".into(), size, weight_milli: 1, disk_limit }),
        Command::Vm(VmCommand::SetHardware { vm, choice }),
        Command::Vm(VmCommand::SetDiskLimit { vm, operations: Some(100), bytes: None, enforced: false }),
        Command::Host(HostCommand::NoteFailedStarts { node: NODE, incarnation: 1, starts }),
        Command::Vm(VmCommand::NotePassword { vm, failure: Some("no agent".into()) }),
        Command::Vm(VmCommand::ForgetSetAside { vm, epochs: vec![19] }),
        Command::Host(HostCommand::Report { node: NODE, incarnation: 1, reports }),
        Command::Balancer(BalancerCommand::Keep { balancer: BalancerId(1), vms: vec![vm], now: false }),
        Command::Balancer(BalancerCommand::Prefer { balancer: BalancerId(1), director: vm }),
    ]
    .into_iter()
    .chain(crate::volumes::commands())
    .collect()
}

fn survey() -> Survey {
    let offer =
        Offer { cpu_models: vec!["Westmere".into()], machine_types: vec!["pc-i440fx-7.2".into()], uuid: "a1".into() };
    let problem = HostProblem { check: "inotify".into(), what: "too few".into(), remedy: "raise it".into() };
    Survey { hypervisor: Some(HypervisorKind::Qemu), offer, problems: vec![problem] }
}

/// Raises the level, and adds a survey, a limited flavor, the cloud's hardware, and a machine that has them.
pub fn add(state: &mut State) {
    let nodes: Vec<NodeId> = state.nodes().values().map(|node| node.id).collect();
    let node = nodes[0];
    let mut done =
        |actor, command| state.apply(2000, &Entry { at: Timestamp(0), request: None, actor, command }).unwrap();
    let example =
        |name| examples::entries().into_iter().map(|it| it.command).rfind(|it| examples::name(it) == name).unwrap();
    for &node in &nodes {
        let mut attach = example("host.attach");
        if let Command::Host(HostCommand::Attach { node: id, level, .. }) = &mut attach {
            (*id, *level) = (node, 2);
        }
        done(Actor::Node(node), attach);
    }
    done(Actor::System, Command::Cloud(CloudCommand::RaiseLevel { level: 2 }));
    done(Actor::Node(node), Command::Host(HostCommand::Describe { node, survey: survey() }));
    done(Actor::System, example("cloud.set-hardware"));
    done(Actor::System, example("flavor.create"));
    let mut create = example("vm.create");
    if let Command::Vm(VmCommand::Create { name, flavor, extras, .. }) = &mut create {
        (*name, *flavor, extras.disk_limit.operations) = ("limited".into(), "slow".into(), 100);
    }
    done(Actor::System, create);
}
