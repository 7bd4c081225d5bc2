//! `trefoil vm create` and `vm clone`.

use std::path::PathBuf;

use api::{
    defaults::is_operators_tenant,
    error::ApiError,
    proto::{CloneVmRequest, CreateVmRequest, CreateVmsRequest, DataDisk, Done, NewNic, Vm},
    status::VmStatus,
};
use clap::{Args, ValueEnum};

use super::{
    Target, access, cdrom, guest, own_key_files, sentence, ssh_key::given_or_stored, ssh_keys, table, user_data,
};
use crate::{
    context::{Context, change, read},
    output::Format,
    quantity::size,
    wait::{Goal, WaitArgs, note, until, until_deadline},
};

#[derive(Debug, Args)]
pub struct CreateArgs {
    /// Name, and host name of the guest: letters, digits and dashes
    pub name: String,
    #[command(flatten)]
    pub machine: MachineArgs,
}

#[derive(Debug, Args)]
pub struct CloneArgs {
    #[command(flatten)]
    target: Target,
    /// Name of the new VM
    name: String,
    /// Flavor of the new VM [default: the size of the original]
    #[arg(long)]
    flavor: Option<String>,
    /// Network of a NIC, as for 'vm create'; may be given several times [default: the networks of the original]
    #[arg(long = "network", value_name = "NETWORK", value_parser = super::nic::parse)]
    networks: Vec<api::proto::NewNic>,
    /// Do not start it
    #[arg(long)]
    stopped: bool,
    #[command(flatten)]
    wait: WaitArgs,
}

#[derive(Debug, Args)]
pub struct SizeFlags {
    /// Number of vCPUs, for a custom size instead of a flavor
    #[arg(long, aliases = ["vcpus", "cores"], value_name = "N", conflicts_with = "flavor", value_parser = clap::value_parser!(u64).range(1..=255))]
    pub cpus: Option<u64>,
    /// Memory, for a custom size instead of a flavor
    #[arg(long, value_name = "SIZE", conflicts_with = "flavor", value_parser = some_size)]
    pub memory: Option<u64>,
}

/// The options of a new machine.
#[derive(Debug, Args)]
pub struct MachineArgs {
    /// Flavor of the VM [default: the setting default-flavor, or a larger one that fits the image]
    #[arg(long)]
    flavor: Option<String>,
    #[command(flatten)]
    size: SizeFlags,
    /// Size of its root disk [default: that of the flavor, or of the image if that is larger]
    #[arg(long, value_name = "SIZE", value_parser = some_size)]
    disk: Option<u64>,
    /// Network of a card: blue, or data,ip=10.1.0.9,ip6=fd00::9,mac=00:50:56:01:02:03,rate-in=1G,rate-out=100M. Up to 8; the first has the default route [default: the
    /// tenant's only network, or 'default']
    #[arg(long = "network", value_name = "NETWORK", value_parser = super::nic::parse)]
    nics: Vec<NewNic>,
    /// Subnet of its first card, in a routed network [default: that of its address, or the network's default one]
    #[arg(long)]
    subnet: Option<String>,
    /// true: it gets a floating IP, which is deleted with it [default: as its subnet says]
    #[arg(long, value_name = "BOOL")]
    floating_ip: Option<bool>,
    /// Key pair of the tenant, whose public key it gets instead of your stored keys
    #[arg(long, value_name = "NAME")]
    key_pair: Option<String>,
    /// Protect it from deletion
    #[arg(long)]
    protected: bool,
    /// Public SSH key for the guest, a file of keys, or the name of a stored key; may be given several times [default: your stored
    /// keys; without any, on a terminal, ~/.ssh/id_*.pub]
    #[arg(long = "ssh-key", value_name = "KEY")]
    ssh_keys: Vec<String>,
    /// Give it no SSH key
    #[arg(long, conflicts_with = "ssh_keys")]
    no_ssh_key: bool,
    /// ISO image for a CD drive; may be given twice
    #[arg(long = "cdrom", value_name = "IMAGE")]
    cdroms: Vec<String>,
    /// What it boots from, in this order [default: disk,cdrom: a blank disk boots the CD, and an installed one itself]
    #[arg(long, value_enum, value_name = "DEVICE", value_delimiter = ',', ignore_case = true)]
    boot_order: Vec<cdrom::Device>,
    /// File with cloud-init user data: cloud-config, a script or multi-part, plain or compressed by gzip
    #[arg(long, value_name = "FILE")]
    user_data: Option<PathBuf>,
    /// Security groups, at most 5; they filter its traffic [default: the group 'default', if there is one]
    #[arg(long = "security-group", value_delimiter = ',', value_name = "GROUP")]
    security_groups: Vec<String>,
    /// Nothing on its disk is of value: when its host is lost, it is re-created from its image at once
    #[arg(long)]
    disposable: bool,
    /// Empty disk beside the root disk: db=20G. Up to 8; Linux has it as /dev/disk/by-id/virtio-NAME
    #[arg(long = "data-disk", value_name = "NAME=SIZE", value_parser = super::disk::parse)]
    data_disks: Vec<DataDisk>,
    /// Storage pool of its root disk; in a Ceph pool the disk is a volume, and outlasts the host [default: the setting storage-pool]
    #[arg(long, value_name = "POOL")]
    storage_pool: Option<String>,
    /// Keep its root volume when the VM is deleted
    #[arg(long)]
    keep_root: bool,
    /// Volume to attach. Up to 8; Linux has it as /dev/disk/by-id/virtio-NAME
    #[arg(long = "volume", value_name = "VOLUME", value_delimiter = ',', conflicts_with = "count")]
    volumes: Vec<String>,
    #[command(flatten)]
    pub options: super::OptionFlags,
    /// Do not start it
    #[arg(long, conflicts_with = "wait_for")]
    stopped: bool,
    /// Settings that it does not take from a backup, such as volumes,schedule,labels
    #[arg(long, value_name = "SETTING", value_delimiter = ',')]
    pub without: Vec<String>,
    /// Make a password for root, for the console; it is shown once
    #[arg(long)]
    password: bool,
    /// Number of VMs to create, named NAME-1, NAME-2 and so on, at most 1000; all are created or none
    #[arg(long, value_name = "N", conflicts_with = "password")]
    count: Option<u32>,
    /// Wait until the VM reaches this stage, even in a pipe
    #[arg(long, value_enum, value_name = "WHAT", conflicts_with = "no_wait")]
    wait_for: Option<WaitFor>,
    #[command(flatten)]
    pub wait: WaitArgs,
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

/// Creates a machine of an image. A person who names no key and has stored none gets those of `~/.ssh`; a script does not.
pub(super) async fn new(image: String, mut args: CreateArgs, context: &Context) -> Result<(), ApiError> {
    let machine = &mut args.machine;
    let is_blank = image.is_empty() && !machine.cdroms.is_empty();
    if machine.ssh_keys.is_empty()
        && !machine.no_ssh_key
        && machine.key_pair.is_none()
        && !is_blank
        && context.is_watched()
    {
        let mut files = own_key_files();
        files.retain(|file| ssh_keys(std::slice::from_ref(file)).is_ok());
        if !files.is_empty()
            && read!(context, list_ssh_keys, Done {}).is_ok_and(|stored| stored.ssh_keys.is_empty())
            && is_for_own_tenant(context).await?
        {
            note(context, &format!("using {}; 'trefoil ssh-key add' stores keys for all your VMs", files.join(", ")));
            machine.ssh_keys = files;
        }
    }
    create(image, args, context).await
}

/// An operator's key goes into no other tenant's machine unasked.
async fn is_for_own_tenant(context: &Context) -> Result<bool, ApiError> {
    if is_operators_tenant(&context.tenant) || read!(context, get_caller, Done {})?.role != "operator" {
        return Ok(true);
    }
    let tenants = read!(context, list_tenants, context.whole_list())?.tenants;
    Ok(context.tenant.is_empty() && tenants.iter().all(|it| is_operators_tenant(&it.name)))
}

pub async fn create(image: String, args: CreateArgs, context: &Context) -> Result<(), ApiError> {
    let body = CreateVmRequest { name: args.name, image, ..args.machine.request(context).await? };
    args.machine.send(body, context).await
}

pub(super) async fn clone(args: CloneArgs, context: &Context) -> Result<(), ApiError> {
    let CloneArgs { target, name, flavor, networks, stopped, wait } = &args;
    let body = CloneVmRequest {
        tenant: context.tenant.clone(),
        vm: target.vm.clone(),
        name: name.clone(),
        flavor: flavor.clone().unwrap_or_default(),
        networks: Vec::new(),
        nics: networks.clone(),
        stopped: *stopped,
    };
    let clone = change!(context, clone_vm, body)?;
    let clone = if wait.wanted(context) {
        until(context, &clone, Goal::Cloned, wait)
            .await?
            .map_or(clone.clone(), |made| Vm { left_out: clone.left_out, ..made })
    } else {
        crate::commands::storage::backup::until_captured(clone, wait, context).await?
    };
    context.print(&clone, || sentence(&clone))?;
    access::tell(&clone, context);
    Ok(())
}

impl MachineArgs {
    /// Returns the request without name and image. The controller chooses what is left empty.
    pub(super) async fn request(&self, context: &Context) -> Result<CreateVmRequest, ApiError> {
        let text = |given: &Option<String>| given.clone().unwrap_or_default();
        Ok(CreateVmRequest {
            tenant: context.tenant.clone(),
            flavor: text(&self.flavor),
            vcpus: self.size.cpus.unwrap_or(0),
            memory_bytes: self.size.memory.unwrap_or(0),
            disk_bytes: self.disk.unwrap_or(0),
            nics: self.nics.clone(),
            ssh_keys: given_or_stored(&self.ssh_keys, context).await?,
            no_ssh_keys: self.no_ssh_key || self.key_pair.is_some(),
            key_pair: text(&self.key_pair),
            subnet: text(&self.subnet),
            floating_ip: self.floating_ip,
            protected: self.protected,
            user_data: self.user_data.as_deref().map_or(Ok(String::new()), user_data)?,
            disposable: self.disposable,
            security_groups: self.security_groups.clone(),
            password: self.password,
            data_disks: self.data_disks.clone(),
            storage_pool: text(&self.storage_pool),
            keep_root: self.keep_root,
            volumes: self.volumes.clone(),
            cdroms: self.cdroms.clone(),
            boot_order: cdrom::names(&self.boot_order),
            stopped: self.stopped,
            without: self.without.clone(),
            ..CreateVmRequest::default()
        }
        .or_options(self.options.message().unwrap_or_default()))
    }

    /// Creates the machines, waits for them if that is wanted, and prints them.
    pub(super) async fn send(&self, body: CreateVmRequest, context: &Context) -> Result<(), ApiError> {
        let goal = self.wait_for.or((self.wait.wanted(context) && !self.stopped).then_some(WaitFor::Running));
        if let Some(count) = self.count {
            let body = CreateVmsRequest { vm: Some(body), count, tenant: context.tenant.clone() };
            let mut made = change!(context, create_vms, body)?;
            wait(&mut made.vms, goal, &self.wait, context).await?;
            context.print(&made, || table(&made.vms).render(None))?;
            made.vms.iter().take(1).for_each(|first| access::tell(first, context));
            return Ok(());
        }
        let is_import = body.import.is_some();
        let mut vm = change!(context, create_vm, body)?;
        vm.warnings.iter().filter(|_| is_import).for_each(|warning| eprintln!("warning: {warning}"));
        let login = vm.login.clone();
        if let (Some(login), Format::Table) = (&login, context.format) {
            // Print the password before the wait, because the user may interrupt the wait.
            context.print(login, || guest::login_text(login))?;
        }
        let waited = wait(std::slice::from_mut(&mut vm), goal, &self.wait, context).await;
        // The password is shown only here, so it is printed even when the wait fails.
        if waited.is_ok() || login.is_some() {
            vm.login = login;
            context.print(&vm, || sentence(&vm))?;
            access::tell(&vm, context);
        }
        waited
    }
}

/// Waits for all machines within one time limit, and updates them.
async fn wait(vms: &mut [Vm], goal: Option<WaitFor>, args: &WaitArgs, context: &Context) -> Result<(), ApiError> {
    let Some(goal) = goal else { return Ok(()) };
    let give_up = args.deadline();
    for vm in vms {
        if let Some(running) = until_deadline(context, vm, Goal::Status(VmStatus::Running), args, give_up).await? {
            *vm = Vm { chosen: std::mem::take(&mut vm.chosen), left_out: std::mem::take(&mut vm.left_out), ..running };
        }
        if goal != WaitFor::Running {
            guest::until_it_answers(vm, goal == WaitFor::Boot, give_up, context).await?;
        }
    }
    Ok(())
}

/// Reads a size, and refuses 0, which in a request means that none was given.
fn some_size(text: &str) -> Result<u64, String> {
    size(text).and_then(|bytes| if bytes == 0 { Err("it must be more than 0".into()) } else { Ok(bytes) })
}
