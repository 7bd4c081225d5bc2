//! Network cards of machines.

use api::{error::ApiError, proto};
use model::{Command, Network, NewNic, Rates, State, Vm, VmCommand};

use crate::{core::caller::Caller, service::resolve};

pub(in crate::service) fn set_rates(
    state: &State,
    caller: &Caller,
    body: &proto::SetVmRatesRequest,
) -> Result<Command, ApiError> {
    let vm = resolve::owned::<Vm>(state, caller, &body.tenant, &body.vm)?;
    let network = match vm.nics.first().filter(|_| body.network.is_empty()) {
        Some(first) => first.network,
        None => resolve::id::<Network>(state, caller, &body.tenant, &body.network)?,
    };
    Ok(Command::Vm(VmCommand::SetRates {
        vm: vm.id,
        network,
        in_mbit: body.rate_in_mbit,
        out_mbit: body.rate_out_mbit,
    }))
}

pub(in crate::service) fn add(
    state: &State,
    caller: &Caller,
    body: &proto::AddVmNicRequest,
) -> Result<Command, ApiError> {
    let vm = resolve::id::<Vm>(state, caller, &body.tenant, &body.vm)?;
    let nic =
        body.nic.as_ref().ok_or_else(|| ApiError::invalid("nic is missing, but must name a network").about("nic"))?;
    Ok(Command::Vm(VmCommand::AddNic { vm, nic: new_nic(state, caller, &body.tenant, nic)? }))
}

pub(in crate::service) fn remove(
    state: &State,
    caller: &Caller,
    body: &proto::RemoveVmNicRequest,
) -> Result<Command, ApiError> {
    let vm = resolve::id::<Vm>(state, caller, &body.tenant, &body.vm)?;
    let network = resolve::id::<Network>(state, caller, &body.tenant, &body.network)?;
    Ok(Command::Vm(VmCommand::RemoveNic { vm, network }))
}

pub(super) fn new_nic(state: &State, caller: &Caller, tenant: &str, nic: &proto::NewNic) -> Result<NewNic, ApiError> {
    let ip = (!nic.ip.is_empty()).then(|| nic.ip.parse()).transpose();
    Ok(NewNic {
        network: resolve::id::<Network>(state, caller, tenant, &nic.network)?,
        ip: ip.map_err(|_| ApiError::must_be("ip", &nic.ip, "an IPv4 address"))?,
        rates: Rates { in_mbit: nic.rate_in_mbit, out_mbit: nic.rate_out_mbit },
    })
}
