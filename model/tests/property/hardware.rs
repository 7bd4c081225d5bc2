//! Random entries about hardware: hosts whose offers change, disk limits, and the settings that restrict placement.

use model::{command::FailedStart, *};

use super::logs::root;

const MODELS: [&str; 4] = ["Nehalem", "Westmere", "Haswell-noTSX", "EPYC"];

/// Makes an entry. `below(n)` gives a number below `n`.
pub fn entry(state: &State, clock: u64, mut below: impl FnMut(usize) -> usize) -> Entry {
    let node = NodeId(1 + below(3) as u64);
    let vm = state.vms().values().nth(below(state.vms().len()));
    let (id, epoch) = (vm.map(|vm| vm.id).unwrap_or_default(), vm.and_then(|vm| vm.placement).map_or(0, |it| it.epoch));
    let choice = HardwareChoice {
        cpu_model: ["auto", "Nehalem", "host-passthrough"][below(3)].into(),
        machine_type: String::new(),
        kind: HardwareKind::ALL.get(below(6)).copied(),
        firmware: [None, Some(Firmware::Bios), Some(Firmware::Uefi)][below(3)],
        ..Default::default()
    };
    let setting = |name: &str, value| Command::Cloud(CloudCommand::SetSetting { name: name.into(), value });
    let command = match below(11) {
        0 => Command::Vm(VmCommand::SetHardware { vm: id, choice }),
        1 => Command::Cloud(CloudCommand::SetHardware {
            choice: HardwareChoice { kind: None, firmware: None, ..choice },
        }),
        2 => Command::Vm(VmCommand::SetDiskLimit {
            vm: id,
            operations: Some(below(3) as u64 * 5),
            bytes: None,
            enforced: below(2) == 0,
        }),
        3 => setting(setting::DISK_IOPS, below(3) as u64 * 100),
        4 => setting(setting::DEDICATED_NETWORK_NODES, below(2) as u64),
        5 => {
            let incarnation = state.nodes().get(&node).map_or(0, |node| node.incarnation);
            let starts = vec![FailedStart { vm: id, epoch, attempt: 0, reason: "denied".into() }];
            Command::Host(HostCommand::NoteFailedStarts { node, incarnation, starts })
        }
        6 => setting(setting::BILL_DISK, below(3) as u64 * 10),
        7 => {
            let incarnation = state.nodes().get(&node).map_or(0, |node| node.incarnation);
            let has = Capacity { vcpus: below(3) as u64, memory_bytes: (below(3) as u64) << 29, disk_bytes: 0 };
            let reports = vec![Report::Size(command::SizeReport { vm: id, epoch, has })];
            Command::Host(HostCommand::Report { node, incarnation, reports })
        }
        _ => {
            let cpu_models = MODELS[..=below(MODELS.len())].iter().map(|name| (*name).into()).collect();
            let machine_types = vec!["pc-i440fx-7.2".into(), "pc-q35-7.2".into()];
            let offer = Offer {
                cpu_models,
                machine_types,
                uuid: below(8).to_string(),
                tpm: below(3) > 0,
                secure_boot: true,
                ..Default::default()
            };
            let survey = Survey { hypervisor: Some(HypervisorKind::Simulated), offer, ..Survey::default() };
            Command::Host(HostCommand::Describe { node, survey })
        }
    };
    let actor = if command.right() == Right::Agent { Actor::Node(node) } else { root() };
    Entry { at: Timestamp(clock), request: None, actor, command, basis: Default::default() }
}
