//! CD drives and the boot order of machines. People count the drives from 1, and the model from 0.

use api::{error::ApiError, proto};
use model::{BootDevice, Command, Devices, State, Vm, VmCommand};

use crate::{core::caller::Caller, service::resolve};

pub(in crate::service) fn insert(
    state: &State,
    caller: &Caller,
    body: &proto::InsertVmCdromRequest,
) -> Result<Command, ApiError> {
    let vm = resolve::owned::<Vm>(state, caller, &body.tenant, &body.vm)?;
    let image = Some(resolve::usable_image(state, caller, &body.tenant, &body.image)?.id);
    // A drive that has the CD already comes first, so that asking twice does not fill both.
    let first_with = |content| (0..).zip(vm.devices.cdroms).find(|(_, has)| *has == content).map(|(drive, _)| drive);
    let full = || {
        ApiError::invalid(format!("drive is missing, and both drives of {} have a CD: name one, or eject one", vm.name))
            .about("drive")
    };
    let drive = drive(body.drive)?.or(first_with(image)).or(first_with(None)).ok_or_else(full)?;
    Ok(Command::Vm(VmCommand::SetCdrom { vm: vm.id, drive, image }))
}

pub(in crate::service) fn eject(
    state: &State,
    caller: &Caller,
    body: &proto::EjectVmCdromRequest,
) -> Result<Command, ApiError> {
    let vm = resolve::owned::<Vm>(state, caller, &body.tenant, &body.vm)?;
    let drive = match (drive(body.drive)?, vm.devices.cdroms) {
        (Some(drive), _) => drive,
        (None, [Some(_), Some(_)]) => {
            return Err(ApiError::invalid(format!(
                "drive is missing, and both drives of {} have a CD: name 1 or 2",
                vm.name
            ))
            .about("drive"));
        }
        (None, [_, second]) => second.is_some().into(),
    };
    Ok(Command::Vm(VmCommand::SetCdrom { vm: vm.id, drive, image: None }))
}

pub(in crate::service) fn set_boot_order(
    state: &State,
    caller: &Caller,
    body: &proto::SetVmBootOrderRequest,
) -> Result<Command, ApiError> {
    let vm = resolve::id::<Vm>(state, caller, &body.tenant, &body.vm)?;
    Ok(Command::Vm(VmCommand::SetBootOrder { vm, order: boot_order(&body.boot_order)? }))
}

/// Reads devices. An item may have several, with commas between them.
pub(in crate::service) fn boot_order(items: &[String]) -> Result<Vec<BootDevice>, ApiError> {
    let words = items.iter().flat_map(|item| item.split([',', ';', ' '])).filter(|word| !word.is_empty());
    words.map(|word| word.parse().map_err(|why| ApiError::invalid(why).about("boot_order"))).collect()
}

fn drive(number: u32) -> Result<Option<u8>, ApiError> {
    match number as usize {
        0..=Devices::DRIVES => Ok((number as u8).checked_sub(1)),
        _ => Err(ApiError::must_be("drive", number, "1 or 2")),
    }
}
