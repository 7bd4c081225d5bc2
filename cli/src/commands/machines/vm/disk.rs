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
    let (done, vm) = match command {
        DiskCommand::Add(disk) => {
            (format!("added data disk '{}' to", disk.name), change!(context, add_vm_disk, body(disk))?)
        }
        DiskCommand::Grow(disk) => {
            (format!("grew data disk '{}' of", disk.name), change!(context, grow_vm_disk, body(disk))?)
        }
        DiskCommand::Remove { target, name } => {
            let done = format!("deleted data disk '{name}' of");
            (done, change!(context, remove_vm_disk, RemoveVmDiskRequest { tenant, vm: target.vm, name })?)
        }
    };
    if !vm.made_by.is_empty() && !vm.data_disks.is_empty() {
        let (balancer, name) = (&vm.made_by, &vm.name);
        eprintln!(
            "warning: load balancer '{balancer}' deletes {name} with its data disks when it no longer needs the server; \
             'lb remove {balancer} {name} --keep' keeps the machine"
        );
    }
    context.print(&vm, || match &vm.data_disks[..] {
        [] => format!("{done} {}", vm.name),
        disks => format!("{done} {0}\ndata disks of {0}: {1}", vm.name, DataDisk::list_text(disks)),
    })
}

/// Reads the value of `--data-disk`.
pub(super) fn parse(text: &str) -> Result<DataDisk, String> {
    let (name, bytes) = text.split_once('=').ok_or("it must be NAME=SIZE, such as db=20G")?;
    Ok(DataDisk { name: name.into(), size_bytes: size(bytes)?, image: String::new() })
}
