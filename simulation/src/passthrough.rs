//! Devices that hosts hand to guests. Each host has two, and more machines ask for one than there are.

use model::{Command, DeviceClassCommand, DeviceCount, NodeId, PciDevice, PciFunction, Recovery, TenantId};

use crate::{cloud::Cloud, dice::Dice};

pub const WEIGHT_MILLI: u64 = 500;
const CLASS: &str = "gpu";

pub fn of_a_host() -> Vec<PciDevice> {
    let device = |bus: u32| {
        let function = PciFunction { address: format!("0000:0{bus}:00.0"), ids: "1234:0001".into() };
        PciDevice { function, group: Some(bus), can_reset: true, ..PciDevice::default() }
    };
    vec![device(1), device(2)]
}

pub fn begin(cloud: &mut Cloud) {
    let (name, nodes) = (|| CLASS.to_owned(), cloud.hosts.keys().copied().collect::<Vec<NodeId>>());
    cloud.write(Command::DeviceClass(DeviceClassCommand::Create { name: name(), weight_milli: WEIGHT_MILLI }));
    cloud.write(Command::DeviceClass(DeviceClassCommand::SetQuota { name: name(), tenant: TenantId(1), units: 99 }));
    for node in nodes {
        for address in of_a_host().into_iter().map(|it| it.function.address) {
            cloud.write(Command::DeviceClass(DeviceClassCommand::Add { name: name(), node, address }));
        }
    }
}

pub fn of_new_machine(cloud: &mut Cloud, recovery: Recovery) -> Option<Vec<DeviceCount>> {
    let may = !cloud.around.quorum.state.device_classes().is_empty() && recovery != Recovery::Exclusive;
    may.then(|| units(&mut cloud.around.dice))
}

pub fn units(dice: &mut Dice) -> Vec<DeviceCount> {
    vec![DeviceCount { class: CLASS.into(), count: 1 + dice.below(2) as u32 }]
}

/// Looks at the guests themselves, also at those that the quorum has given up.
pub fn no_unit_has_two_guests(cloud: &Cloud) -> Result<(), String> {
    for (id, host) in &cloud.hosts {
        let mut holders = std::collections::BTreeMap::new();
        for (vm, guest) in host.guests.iter().filter(|(_, guest)| guest.power.is_on()) {
            if let Some(other) = guest.plugs.units.iter().find_map(|unit| holders.insert(&unit[0].address, vm)) {
                return Err(format!("{vm} and {other} have the same device of {id}"));
            }
        }
    }
    Ok(())
}
