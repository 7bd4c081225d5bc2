//! Data disks on the command line.

use api::{
    error::ApiError,
    proto::{DataDisk, RemoveVmDiskRequest, VmDiskRequest},
};
use clap::{Args, Subcommand};

use super::Target;
use crate::{
    context::{Context, change},
    quantity::size,
};

#[derive(Debug, Subcommand)]
pub enum DiskCommand {
    /// Gives a stopped machine an empty data disk; Linux has it as /dev/disk/by-id/virtio-NAME
    #[command(name = "add-disk", after_help = "Example:\n  trefoil vm add-disk web db 20G")]
    Add(SizedDisk),
    /// Makes a data disk of a stopped machine larger
    #[command(name = "grow-disk", after_help = "Example:\n  trefoil vm grow-disk web db 40G")]
    Grow(SizedDisk),
    /// Deletes a data disk of a stopped machine, with its data; backups and snapshots keep their copies
    #[command(name = "remove-disk", after_help = "Example:\n  trefoil vm remove-disk web db")]
    Remove {
        #[command(flatten)]
        target: Target,
        /// Name of the disk
        name: String,
    },
}

#[derive(Debug, Args)]
pub struct SizedDisk {
    #[command(flatten)]
    target: Target,
    /// Name of the disk: up to 20 letters, digits and dashes
    name: String,
    /// Size of the disk
    #[arg(value_parser = size)]
    size: u64,
}

pub(super) async fn run(command: DiskCommand, context: &Context) -> Result<(), ApiError> {
    let tenant = context.tenant.clone();
    let body =
        |it: SizedDisk| VmDiskRequest { tenant: tenant.clone(), vm: it.target.vm, name: it.name, size_bytes: it.size };
    let vm = match command {
        DiskCommand::Add(disk) => change!(context, add_vm_disk, body(disk)),
        DiskCommand::Grow(disk) => change!(context, grow_vm_disk, body(disk)),
        DiskCommand::Remove { target, name } => {
            change!(context, remove_vm_disk, RemoveVmDiskRequest { tenant, vm: target.vm, name })
        }
    }?;
    context.print(&vm, || match &vm.data_disks[..] {
        [] => format!("{} has no data disk", vm.name),
        disks => format!("data disks of {}: {}", vm.name, DataDisk::list_text(disks)),
    })
}

/// Reads the value of `--data-disk`.
pub(super) fn parse(text: &str) -> Result<DataDisk, String> {
    let (name, bytes) = text.split_once('=').ok_or("it must be NAME=SIZE, such as db=20G")?;
    Ok(DataDisk { name: name.into(), size_bytes: size(bytes)? })
}
