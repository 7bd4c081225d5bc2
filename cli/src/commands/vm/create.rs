//! `trefoil vm create`.

use std::path::PathBuf;

use api::{
    error::ApiError,
    proto::{CreateVmRequest, CreateVmsRequest, DataDisk, NewNic, Vm},
};
use clap::{Args, ValueEnum};

use super::{POLICIES, guest, hardware, sentence, ssh_keys, table, user_data};
use crate::{
    context::{Context, change},
    output::Format,
    wait::{Goal, WaitArgs, until_deadline},
};

#[derive(Debug, Args)]
pub struct CreateArgs {
    /// Name, and host name of the guest: letters, digits and dashes
    name: String,
    /// Flavor of the machine
    #[arg(long, alias = "template")]
    flavor: String,
    /// Network of a card: blue, or data,ip=10.1.0.9,rate-in=1G,rate-out=100M. Up to 8; the first has the default route
    #[arg(long = "network", value_name = "NETWORK", required = true, value_parser = super::nic::parse)]
    nics: Vec<NewNic>,
    /// Public SSH key for the guest, or a file of keys; may be given several times
    #[arg(long = "ssh-key", value_name = "KEY")]
    ssh_keys: Vec<String>,
    /// File with cloud-init user data: cloud-config, a script or multi-part, plain or compressed by gzip
    #[arg(long, value_name = "FILE")]
    user_data: Option<PathBuf>,
    #[arg(long, default_value = "", hide_default_value = true, help = format!("{POLICIES}\n[default: restart-in-place; with --disposable, or with all disks in Ceph: available]"))]
    recovery: String,
    /// Security groups, at most 5; they say what it lets in [default: the group 'default', if there is one]
    #[arg(long = "security-group", value_delimiter = ',', value_name = "GROUP")]
    security_groups: Vec<String>,
    /// Nothing on its disk is of value: when its node is lost, it is re-created from its image at once
    #[arg(long)]
    disposable: bool,
    /// Priority among the tenant's machines when capacity is short, 0 to 255; the highest is placed first
    #[arg(long, default_value_t = 0)]
    priority: u8,
    /// Never share a node with the tenant's other machines of this group; any name makes a group
    #[arg(long, value_name = "NAME")]
    anti_affinity_group: Option<String>,
    /// Share a node with the tenant's other machines of this group; when one is migrated, the others follow
    #[arg(long, value_name = "NAME")]
    affinity_group: Option<String>,
    /// Run only on nodes that an operator gave this label
    #[arg(long, value_name = "LABEL")]
    node_label: Option<String>,
    /// Empty disk beside the root disk: db=20G. Up to 8; Linux has it as /dev/disk/by-id/virtio-NAME
    #[arg(long = "data-disk", value_name = "NAME=SIZE", value_parser = super::disk::parse)]
    data_disks: Vec<DataDisk>,
    /// Storage pool of its root disk; in a Ceph pool the disk is a volume, and outlasts the node [default: the setting storage-pool]
    #[arg(long, value_name = "POOL")]
    storage_pool: Option<String>,
    /// Keep its root volume when the machine is deleted
    #[arg(long)]
    keep_root: bool,
    /// Volume to attach. Up to 8; Linux has it as /dev/disk/by-id/virtio-NAME
    #[arg(long = "volume", value_name = "VOLUME", value_delimiter = ',', conflicts_with = "count")]
    volumes: Vec<String>,
    #[command(flatten)]
    hardware: hardware::HardwareFlags,
    #[command(flatten)]
    limit: hardware::LimitFlags,
    /// Make a password for root, for the console; it is shown once
    #[arg(long)]
    password: bool,
    /// Number of machines to create, named NAME-1, NAME-2 and so on, at most 1000; all are created or none
    #[arg(long, value_name = "N", conflicts_with = "password")]
    count: Option<u32>,
    /// Wait until the machine reaches this stage, even in a pipe
    #[arg(long, value_enum, value_name = "WHAT", conflicts_with = "no_wait")]
    wait_for: Option<WaitFor>,
    #[command(flatten)]
    wait: WaitArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum WaitFor {
    /// The hypervisor has started it
    Running,
    /// Its QEMU guest agent answers
    Guest,
    /// Its guest agent answers, and cloud-init has finished
    Boot,
}

pub async fn create(image: String, args: CreateArgs, context: &Context) -> Result<(), ApiError> {
    let body = CreateVmRequest {
        tenant: context.tenant.clone(),
        name: args.name,
        image,
        flavor: args.flavor,
        nics: args.nics,
        ssh_keys: ssh_keys(&args.ssh_keys)?,
        user_data: args.user_data.as_deref().map_or(Ok(String::new()), user_data)?,
        recovery: args.recovery,
        disposable: args.disposable,
        priority: args.priority.into(),
        security_groups: args.security_groups,
        password: args.password,
        anti_affinity_group: args.anti_affinity_group.unwrap_or_default(),
        affinity_group: args.affinity_group.unwrap_or_default(),
        node_label: args.node_label.unwrap_or_default(),
        data_disks: args.data_disks,
        storage_pool: args.storage_pool.unwrap_or_default(),
        keep_root: args.keep_root,
        volumes: args.volumes,
        cpu_model: args.hardware.cpu_model.unwrap_or_default(),
        machine_type: args.hardware.machine_type.unwrap_or_default(),
        disk_iops: args.limit.disk_iops.unwrap_or(0),
        disk_bandwidth_bytes: args.limit.disk_bandwidth.unwrap_or(0),
        ..CreateVmRequest::default()
    };
    let goal = args.wait_for.or(args.wait.wanted(context).then_some(WaitFor::Running));
    if let Some(count) = args.count {
        let mut made =
            change!(context, create_vms, CreateVmsRequest { vm: Some(body), count, tenant: context.tenant.clone() })?;
        wait(&mut made.vms, goal, &args.wait, context).await?;
        return context.print(&made, || table(&made.vms).render(None));
    }
    let mut vm = change!(context, create_vm, body)?;
    let login = vm.login.clone();
    if let (Some(login), Format::Table) = (&login, context.format) {
        // Print the password before the wait, because the user may interrupt the wait.
        context.print(login, || guest::login_text(login))?;
    }
    let waited = wait(std::slice::from_mut(&mut vm), goal, &args.wait, context).await;
    // The password is shown only here, so it is printed even when the wait fails.
    if waited.is_ok() || login.is_some() {
        vm.login = login;
        context.print(&vm, || sentence(&vm))?;
    }
    waited
}

/// Waits for all machines within one time limit, and updates them.
async fn wait(vms: &mut [Vm], goal: Option<WaitFor>, args: &WaitArgs, context: &Context) -> Result<(), ApiError> {
    let Some(goal) = goal else { return Ok(()) };
    let give_up = args.deadline();
    for vm in vms {
        if let Some(running) = until_deadline(context, vm, Goal::Status("running"), args, give_up).await? {
            *vm = running;
        }
        if goal != WaitFor::Running {
            guest::until_it_answers(vm, goal == WaitFor::Boot, give_up, context).await?;
        }
    }
    Ok(())
}
