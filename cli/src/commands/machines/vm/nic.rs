//! Network cards on the command line: `--network data,ip=10.1.0.9,rate-out=100M`, and the commands that change them.

use api::{
    error::ApiError,
    proto::{AddVmNicRequest, NewNic, Nic, RemoveVmNicRequest, SetVmForwardingRequest, SetVmRatesRequest, Vm},
    status::VmStatus,
};
use clap::Args;

use super::Target;
use crate::{
    context::{Context, change},
    wait::{Goal, WaitArgs, until},
};

#[derive(Debug, Args)]
pub struct RateArgs {
    #[command(flatten)]
    target: Target,
    /// Network of the card [default: the network of the first card]
    #[arg(long)]
    network: Option<String>,
    /// Limit for inbound traffic, in bits per second: 100M, 2G, or none
    #[arg(long = "in", value_name = "RATE", value_parser = mbit, required_unless_present = "rate_out_mbit")]
    rate_in_mbit: Option<u32>,
    /// Limit for outbound traffic
    #[arg(long = "out", value_name = "RATE", value_parser = mbit)]
    rate_out_mbit: Option<u32>,
}

#[derive(Debug, Args)]
pub struct ForwardArgs {
    #[command(flatten)]
    target: Target,
    /// IPv4 ranges; the network's own addresses are never included
    #[arg(value_name = "CIDR", required = true, value_delimiter = ',')]
    ranges: Vec<String>,
    /// Network of the card [default: the network of the first card]
    #[arg(long)]
    network: Option<String>,
    /// Take these ranges away instead
    #[arg(long)]
    remove: bool,
    #[command(flatten)]
    wait: WaitArgs,
}

#[derive(Debug, Args)]
pub struct AddArgs {
    #[command(flatten)]
    target: Target,
    /// Network of the card, optionally with ,ip=ADDRESS ,ip6=ADDRESS ,mac=ADDRESS ,rate-in=RATE ,rate-out=RATE
    #[arg(value_parser = parse)]
    network: NewNic,
    #[command(flatten)]
    wait: WaitArgs,
}

#[derive(Debug, Args)]
pub struct RemoveArgs {
    #[command(flatten)]
    target: Target,
    /// Network of the card
    network: String,
    #[command(flatten)]
    wait: WaitArgs,
}

#[derive(Debug, Args)]
pub struct SetArgs {
    #[command(flatten)]
    target: Target,
    /// Its new network, or the same, optionally with ,ip=ADDRESS ,ip6=ADDRESS ,mac=ADDRESS
    #[arg(value_parser = parse)]
    network: NewNic,
    /// Present network of the NIC [default: the named network if the VM is in it, or else that of its first NIC]
    #[arg(long, value_name = "NETWORK")]
    from: Option<String>,
    #[command(flatten)]
    wait: WaitArgs,
}

pub(super) async fn set(args: SetArgs, context: &Context) -> Result<(), ApiError> {
    let NewNic { network: new_network, ip, mac, ip6, rate_in_mbit: 0, rate_out_mbit: 0 } = args.network else {
        return Err(ApiError::invalid("'trefoil vm rate' changes the rates of a NIC"));
    };
    let (tenant, vm) = (context.tenant.clone(), args.target.vm);
    let network = match args.from {
        Some(from) => from,
        None => super::get(vm.clone(), false, context)
            .await?
            .nics
            .into_iter()
            .map(|it| it.network)
            .find(|it| *it == new_network)
            .unwrap_or_default(),
    };
    let body = api::proto::SetVmNicRequest { tenant, vm, network, new_network, ip, mac, ip6 };
    follow(change!(context, set_vm_nic, body)?, &args.wait, context).await
}

pub(super) async fn add(args: AddArgs, context: &Context) -> Result<(), ApiError> {
    let body = AddVmNicRequest { tenant: context.tenant.clone(), vm: args.target.vm, nic: Some(args.network) };
    follow(change!(context, add_vm_nic, body)?, &args.wait, context).await
}

pub(super) async fn remove(args: RemoveArgs, context: &Context) -> Result<(), ApiError> {
    let body = RemoveVmNicRequest { tenant: context.tenant.clone(), vm: args.target.vm, network: args.network };
    follow(change!(context, remove_vm_nic, body)?, &args.wait, context).await
}

async fn follow(vm: Vm, wait: &WaitArgs, context: &Context) -> Result<(), ApiError> {
    let vm = until_changed(vm, wait, context).await?;
    let when = if vm.status() == VmStatus::Stopped { "from its next start on, " } else { "" };
    let cards = vm.nics.iter().map(line).collect::<Vec<_>>().join("\n");
    context.print(&vm, || format!("{when}{} has:\n{cards}", vm.name))
}

/// Follows a change of the cards or the CDs of a running machine, if the user wants to wait.
pub(super) async fn until_changed(vm: Vm, wait: &WaitArgs, context: &Context) -> Result<Vm, ApiError> {
    if !vm.devices_pending || !wait.wanted(context) {
        return Ok(vm);
    }
    Ok(until(context, &vm, Goal::Devices, wait).await?.unwrap_or(vm))
}

pub(super) async fn rate(args: RateArgs, context: &Context) -> Result<(), ApiError> {
    let RateArgs { target, network, rate_in_mbit, rate_out_mbit } = args;
    let (tenant, network) = (context.tenant.clone(), network.unwrap_or_default());
    let body = SetVmRatesRequest { tenant, vm: target.vm, network, rate_in_mbit, rate_out_mbit };
    let vm = change!(context, set_vm_rates, body)?;
    context.print(&vm, || vm.nics.iter().map(line).collect::<Vec<_>>().join("\n"))
}

pub(super) async fn forward(args: ForwardArgs, context: &Context) -> Result<(), ApiError> {
    let (tenant, network) = (context.tenant.clone(), args.network.unwrap_or_default());
    let (add, remove) = if args.remove { (Vec::new(), args.ranges) } else { (args.ranges, Vec::new()) };
    let vm = change!(
        context,
        set_vm_forwarding,
        SetVmForwardingRequest { tenant, vm: args.target.vm, network, add, remove }
    )?;
    crate::commands::networks::applied::wait(&vm.tenant, &args.wait, context).await?;
    context.print(&vm, || vm.nics.iter().map(line).collect::<Vec<_>>().join("\n"))
}

/// Describes a card in one line.
pub(super) fn line(nic: &Nic) -> String {
    let words = [&nic.network, &nic.ip, &nic.ip6, &nic.mac].map(String::as_str);
    let mut line = words.into_iter().filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ");
    for (way, mbit) in [("in", nic.rate_in_mbit), ("out", nic.rate_out_mbit)] {
        line.extend((mbit > 0).then(|| format!(", {way} {mbit} Mbit/s")));
    }
    line.extend(nic.virtual_ips.iter().map(|ip| format!(", virtual IP {ip}")));
    line.extend(nic.forwards.iter().map(|range| format!(", forwards {range}")));
    line.extend((!nic.state.is_empty()).then(|| format!(", {}", nic.state)));
    line
}

/// Reads the value of `--network`.
pub(super) fn parse(text: &str) -> Result<NewNic, String> {
    let mut parts = text.split(',');
    let mut nic = NewNic { network: parts.next().unwrap_or_default().into(), ..NewNic::default() };
    let mut named = std::collections::BTreeSet::new();
    for part in parts {
        match part.split_once('=') {
            Some((name, _)) if !named.insert(name) => return Err(format!("{name}= is given twice")),
            Some(("ip", ip)) => nic.ip = ip.into(),
            Some(("ip6", ip6)) => nic.ip6 = ip6.into(),
            Some(("mac", mac)) => nic.mac = mac.into(),
            Some(("rate-in", rate)) => nic.rate_in_mbit = mbit(rate)?,
            Some(("rate-out", rate)) => nic.rate_out_mbit = mbit(rate)?,
            _ => {
                return Err(format!(
                    "'{part}' must be ip=…, ip6=…, mac=…, rate-in=… or rate-out=…; repeat --network for another card"
                ));
            }
        }
    }
    Ok(nic)
}

pub(in crate::commands) fn mbit(text: &str) -> Result<u32, String> {
    let rate = if text == "none" { Some(0) } else { api::quantity::mbit(text) };
    rate.ok_or_else(|| format!("rate is '{text}', but must be whole megabits or gigabits a second (100M, 2G), or none"))
}
