//! Carries out the steps that change a running guest's cards and discs, and finds the images that a guest reads beside its base.

use model::{Assignment, DesiredVm, Mac, NicRef, VmId, steps::FaultKind};

use super::{
    act::{base, fault},
    volumes::desired,
};
use crate::{
    host::Host,
    hypervisor::{GuestNic, GuestSpec, volumes::Outcome},
};

pub fn plug_card(host: &Host, assignment: &Assignment, vm: VmId, mac: Mac) -> Outcome<()> {
    let desired = desired(assignment, vm)?;
    let found = desired.cards().find(|(_, nic)| nic.mac == mac);
    let card = found.ok_or_else(|| fault(FaultKind::NotNow, "the assignment no longer has it"))?;
    Ok(host.hypervisor.plug_card(vm, &desired.hardware, &guest_nic(host, card))?)
}

pub fn change_cdrom(host: &Host, assignment: &Assignment, vm: VmId, drive: u8) -> Outcome<()> {
    let image = desired(assignment, vm)?.cdrom(drive).map(|image| base(host, image)).transpose()?;
    Ok(host.hypervisor.change_disc(vm, drive.into(), image.as_deref())?)
}

pub fn guest_nic(host: &Host, (slot, nic): (u8, &NicRef)) -> GuestNic {
    let (network, mac) = (nic.network, nic.mac);
    GuestNic { network, mac, bridge: host.network.bridge(network), mtu: host.network.mtu(network), slot }
}

/// Adds the discs and the images of data disks to a spec. Blocks while it verifies them. Only the steps that wait for these images
/// call it, so that a disc which is still being fetched holds up no other step.
pub fn with_media(host: &Host, desired: &DesiredVm, mut spec: GuestSpec) -> Outcome<GuestSpec> {
    for (drive, disc) in (0..).zip(&mut spec.media.cdroms) {
        *disc = desired.cdrom(drive).map(|image| base(host, image)).transpose()?;
    }
    for (number, image) in &desired.disk_images {
        let parents = image.parents.iter().map(|parent| parent.digest).collect();
        spec.media.disk_images.push((*number, base(host, image)?, image.format, parents));
    }
    Ok(spec)
}
