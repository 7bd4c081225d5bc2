//! Cards and CDs that owners change while guests run. The guest of a machine with an odd number never gives a card back.

use std::collections::BTreeSet;

use model::{
    Command, DesiredVm, Devices, Digest, ImageCommand, ImageFormat, Mac, NodeId, Status, TenantId, Vm, VmCommand, VmId,
    steps::{ObservedPower, Scan, Step},
};

use crate::{cloud::Cloud, coverage, host::Host, surroundings::Surroundings};

/// The cards and the CDs that a guest has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plugs {
    pub units: Vec<Vec<model::PciFunction>>,
    cards: BTreeSet<Mac>,
    cdroms: Vec<Option<Digest>>,
}

impl Plugs {
    pub fn at_start(desired: &DesiredVm) -> Self {
        let drives = 0..if desired.hardware.peripherals { Devices::DRIVES as u8 } else { 0 };
        Self {
            units: desired.hardware.units.clone(),
            cards: desired.nics.iter().filter(|nic| !nic.leaving).map(|nic| nic.mac).collect(),
            cdroms: drives.map(|drive| desired.cdrom(drive).map(|iso| iso.digest)).collect(),
        }
    }
}

fn is_stubborn(vm: VmId) -> bool {
    vm.0 % 2 == 1
}

/// Imports an ISO. Owners change devices only in a cloud that has one.
pub fn begin(cloud: &mut Cloud) {
    let (digest, node) = (Digest([6; 32]), NodeId(1));
    cloud.write(Command::Image(ImageCommand::Import {
        tenant: TenantId(1),
        name: "installer".into(),
        format: ImageFormat::Iso,
        size_bytes: 1 << 20,
        virtual_bytes: 1 << 20,
        digest,
        replicas: vec![node],
        needs: Default::default(),
        parts: Default::default(),
    }));
    cloud.hosts.get_mut(&node).expect("it has joined").images.insert(digest);
}

/// Sometimes returns a request. A machine keeps its first card, whose address the rules follow.
pub fn choose(cloud: &mut Cloud) -> Option<Command> {
    let (state, dice) = (&cloud.around.quorum.state, &mut cloud.around.dice);
    let iso = state.images().values().find(|image| image.is_iso()).filter(|_| dice.permille(300))?.id;
    let row = dice.pick(&state.vms().values().filter(|vm| vm.placement.is_some()).collect::<Vec<_>>())?;
    let vm = row.id;
    Some(Command::Vm(match row.nics.get(1) {
        _ if dice.permille(300) => VmCommand::SetCdrom { vm, drive: 0, image: dice.permille(600).then_some(iso) },
        Some(nic) => VmCommand::RemoveNic { vm, network: nic.network },
        None => {
            let others = state.networks().values().filter(|it| row.nics.iter().all(|nic| nic.network != it.id));
            VmCommand::AddNic { vm, nic: dice.pick(&others.map(|it| it.id).collect::<Vec<_>>())?.into() }
        }
    }))
}

impl Host {
    /// Returns a scan that has only the devices of the guests that are on.
    pub fn scan_devices(&self) -> Scan {
        let on = || self.guests.iter().filter(|(_, guest)| guest.power.is_on());
        Scan {
            cards: on().map(|(vm, guest)| (*vm, guest.plugs.cards.clone())).collect(),
            cdroms: on().map(|(vm, guest)| (*vm, guest.plugs.cdroms.clone())).collect(),
            ..Scan::default()
        }
    }

    pub fn change_device(&mut self, around: &mut Surroundings, step: &Step, desired: &DesiredVm) -> Result<(), ()> {
        let guest = self.guests.get_mut(&desired.vm).filter(|it| it.power == ObservedPower::Running && !it.stopped);
        let plugs = &mut guest.ok_or(())?.plugs;
        let event = match step {
            Step::PlugCard { mac, .. } if plugs.cards.insert(*mac) => coverage::CARD_PLUGGED,
            Step::UnplugCard { vm, mac } if !is_stubborn(*vm) && plugs.cards.remove(mac) => coverage::CARD_GIVEN_BACK,
            Step::ChangeCdrom { drive, .. } => {
                let iso = desired.cdrom(*drive).map(|iso| iso.digest);
                if iso.is_some_and(|iso| !self.images.contains(&iso)) {
                    return Err(());
                }
                *plugs.cdroms.get_mut(usize::from(*drive)).ok_or(())? = iso;
                coverage::CD_CHANGED
            }
            _ => return Ok(()),
        };
        around.coverage.count(event);
        Ok(())
    }
}

/// Describes a change that was not answered, or a guest that runs with other devices than its row says.
pub fn unsettled(cloud: &Cloud, vm: &Vm) -> Option<String> {
    let (state, node) = (&cloud.around.quorum.state, vm.placement?.node);
    if !vm.devices.pending.is_empty() {
        return Some(format!("{} still waits for {:?}", vm.id, vm.devices.pending));
    }
    let has = &cloud.hosts.get(&node)?.guests.get(&vm.id).filter(|_| vm.status() == Status::Running)?.plugs;
    let cards: BTreeSet<Mac> = vm.nics.iter().map(|nic| nic.mac).collect();
    let cdroms = vm.devices.cdroms.iter().map(|iso| Some(state.images().get(&(*iso)?)?.digest));
    let has_cdroms = cdroms.enumerate().all(|(drive, iso)| has.cdroms.get(drive).copied().flatten() == iso);
    // A guest may have been started with a card that was removed in that moment.
    let has_cards = if is_stubborn(vm.id) { has.cards.is_superset(&cards) } else { has.cards == cards };
    (!has_cards || !has_cdroms).then(|| format!("{} has {has:?}, and its row {cards:?} and {:?}", vm.id, vm.devices))
}
