//! `trefoil vm cdrom` and `vm boot-order`.

use api::{
    error::ApiError,
    proto::{Cdrom, EjectVmCdromRequest, InsertVmCdromRequest, SetVmBootOrderRequest, Vm},
};
use clap::{Args, Subcommand, ValueEnum, value_parser};

use super::{Target, nic::until_changed};
use crate::{
    context::{Context, change},
    wait::WaitArgs,
};

#[derive(Debug, Subcommand)]
pub enum CdromCommand {
    /// Puts an ISO into a CD drive
    #[command(after_help = "Example:\n  trefoil vm cdrom insert web virtio-win")]
    Insert {
        #[command(flatten)]
        target: Target,
        /// ISO image
        image: String,
        /// Drive, 1 or 2; its present CD is taken out [default: the first empty one]
        #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..=2))]
        drive: Option<u32>,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Takes the ISO out of a CD drive
    #[command(after_help = "Example:\n  trefoil vm cdrom eject web")]
    Eject {
        #[command(flatten)]
        target: Target,
        /// Drive, 1 or 2 [default: both]
        #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..=2))]
        drive: Option<u32>,
        #[command(flatten)]
        wait: WaitArgs,
    },
}

#[derive(Debug, Args)]
pub struct BootOrderArgs {
    #[command(flatten)]
    target: Target,
    /// What it boots from, in this order
    #[arg(value_enum, value_name = "DEVICE", value_delimiter = ',', ignore_case = true, required = true)]
    order: Vec<Device>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Device {
    #[value(alias = "hd")]
    Disk,
    #[value(aliases = ["cd", "dvd"])]
    Cdrom,
}

pub(super) async fn run(command: CdromCommand, context: &Context) -> Result<(), ApiError> {
    let tenant = context.tenant.clone();
    let (vm, wait) = match command {
        CdromCommand::Insert { target, image, drive, wait } => {
            let body = InsertVmCdromRequest { tenant, vm: target.vm, image, drive: drive.unwrap_or(0) };
            (change!(context, insert_vm_cdrom, body)?, wait)
        }
        CdromCommand::Eject { target, drive, wait } => {
            let body = EjectVmCdromRequest { tenant, vm: target.vm, drive: drive.unwrap_or(0) };
            (change!(context, eject_vm_cdrom, body)?, wait)
        }
    };
    let vm = until_changed(vm, &wait, context).await?;
    context.print(&vm, || match vm.cdroms.is_empty() {
        true => format!("{} has no CD", vm.name),
        false => format!("CD drives of {}: {}", vm.name, drives_text(&vm)),
    })
}

pub(super) async fn boot_order(args: BootOrderArgs, context: &Context) -> Result<(), ApiError> {
    let body =
        SetVmBootOrderRequest { tenant: context.tenant.clone(), vm: args.target.vm, boot_order: names(&args.order) };
    let vm = change!(context, set_vm_boot_order, body)?;
    context.print(&vm, || format!("from its next start on, {} boots from: {}", vm.name, vm.boot_order.join(", ")))
}

pub(super) fn names(order: &[Device]) -> Vec<String> {
    order.iter().map(|device| if *device == Device::Disk { "disk" } else { "cdrom" }.into()).collect()
}

/// Describes the drives: `1 netinst, 2 empty`.
pub(super) fn drives_text(vm: &Vm) -> String {
    let drive = |it: &Cdrom| format!("{} {}", it.drive, if it.image.is_empty() { "empty" } else { &it.image });
    vm.cdroms.iter().map(drive).collect::<Vec<_>>().join(", ")
}
