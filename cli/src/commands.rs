//! Lists the nouns and runs their commands, one file per noun. Most commands make at most one change, under one request id.

pub mod access_key;
#[cfg(feature = "agent")]
pub mod agent;
pub mod alert;
pub mod audit;
pub mod authority;
pub mod backup;
pub mod bill;
#[cfg(feature = "controller")]
pub mod controller;
#[cfg(any(feature = "controller", feature = "agent"))]
pub mod doctor;
pub mod flavor;
pub mod floating_ip;
pub mod former;
pub mod gateway;
pub mod image;
pub mod invoice;
pub mod key_pair;
pub mod label;
pub mod launch_template;
pub mod lb;
pub mod login;
pub mod network;
pub mod node;
pub mod parameter;
pub mod price;
pub mod quarantine;
pub mod quorum;
pub mod recovery;
pub mod route_table;
pub mod scaling_group;
pub mod security_group;
pub mod setting;
#[cfg(all(feature = "controller", feature = "agent"))]
pub mod setup;
pub mod snapshot;
pub mod ssh_key;
pub mod stats;
pub mod storage_pool;
pub mod subnet;
pub mod target_group;
pub mod task;
pub mod tenant;
pub mod token;
pub mod user;
pub mod vm;
pub mod volume;
pub mod watch;

use api::error::ApiError;
use clap::Subcommand;

use crate::{arguments::Global, context::Context, output::Format};

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Virtual machines
    #[command(subcommand)]
    Vm(vm::VmCommand),
    /// Disks that outlive a machine, and can be attached while it runs
    #[command(subcommand)]
    Volume(volume::VolumeCommand),
    /// Where volumes are stored: on the nodes, or in Ceph
    #[command(subcommand)]
    StoragePool(storage_pool::StoragePoolCommand),
    /// Backups of machines, and restores from them
    #[command(subcommand)]
    Backup(backup::BackupCommand),
    /// Named copies of a machine's disk, to which the machine can be reverted
    #[command(subcommand)]
    Snapshot(snapshot::SnapshotCommand),
    /// Disk images and ISOs
    #[command(subcommand)]
    Image(image::ImageCommand),
    /// Your public SSH keys, which your new machines get
    #[command(subcommand)]
    SshKey(ssh_key::SshKeyCommand),
    /// Keys for Terraform, Ansible, Packer and the AWS CLI
    #[command(subcommand)]
    AccessKey(access_key::AccessKeyCommand),
    /// Public SSH keys of a whole tenant, which machines get by name
    #[command(subcommand)]
    KeyPair(key_pair::KeyPairCommand),
    /// Keys and values on machines, networks and other things
    #[command(subcommand)]
    Label(label::LabelCommand),
    /// Work that is under way
    #[command(subcommand)]
    Task(task::TaskCommand),
    /// Tenant networks
    #[command(subcommand)]
    Network(network::NetworkCommand),
    /// Parts of a routed network's range, each with its own way out
    #[command(subcommand)]
    Subnet(subnet::SubnetCommand),
    /// The default routes of subnets
    #[command(subcommand)]
    RouteTable(route_table::RouteTableCommand),
    /// Load balancers: one address for several machines
    #[command(subcommand)]
    Lb(lb::LbCommand),
    /// Servers with their health check, to which a port of a load balancer leads
    #[command(subcommand)]
    TargetGroup(target_group::TargetGroupCommand),
    /// Descriptions of new machines, in numbered versions, for scaling groups
    #[command(subcommand)]
    LaunchTemplate(launch_template::LaunchTemplateCommand),
    /// Groups of like machines that the cloud creates, replaces and deletes
    #[command(subcommand)]
    ScalingGroup(scaling_group::ScalingGroupCommand),
    /// Rules for the traffic that machines let in
    #[command(subcommand)]
    SecurityGroup(security_group::SecurityGroupCommand),
    /// Addresses that make machines reachable from outside
    #[command(subcommand)]
    FloatingIp(floating_ip::FloatingIpCommand),
    /// The ways out of networks: hosts that route for them, internet gateways and NAT gateways
    #[command(subcommand)]
    Gateway(gateway::GatewayCommand),
    /// Hosts that run machines
    #[command(subcommand)]
    Node(node::NodeCommand),
    /// Machine sizes: CPUs, memory and disk
    #[command(subcommand)]
    Flavor(flavor::FlavorCommand),
    /// Customers and their quotas
    #[command(subcommand)]
    Tenant(tenant::TenantCommand),
    /// Users and their roles
    #[command(subcommand)]
    User(user::UserCommand),
    /// Tokens with fewer rights or an expiry time
    #[command(subcommand)]
    Token(token::TokenCommand),
    /// Signs in through the web console, for twelve hours; the session is saved in the configuration file
    #[command(after_help = "Example:\n  trefoil login https://cloud.example.org:7443")]
    Login(login::LoginArgs),
    /// Who changed what, and when
    #[command(subcommand)]
    Audit(audit::AuditCommand),
    /// Problems that need a person's attention now
    #[command(subcommand)]
    Alert(alert::AlertCommand),
    /// Small key-value pairs of a tenant, with compare-and-set
    #[command(subcommand)]
    Parameter(parameter::ParameterCommand),
    /// Bills of tenants
    #[command(subcommand)]
    Bill(bill::BillCommand),
    /// Invoices (closed billing periods) and credits
    #[command(subcommand)]
    Invoice(invoice::InvoiceCommand),
    /// The price book
    #[command(subcommand)]
    Price(price::PriceCommand),
    /// Settings that operators can change while the cloud runs
    #[command(subcommand)]
    Setting(setting::SettingCommand),
    /// Lost nodes, waiting machines and automatic recovery
    #[command(subcommand)]
    Recovery(recovery::RecoveryCommand),
    /// Disks that nodes set aside, because their machines were re-created elsewhere or were unknown
    #[command(subcommand)]
    Quarantine(quarantine::QuarantineCommand),
    /// Prints one line per change until interrupted
    #[command(after_help = watch::EXAMPLE)]
    Watch(watch::WatchArgs),
    /// The controllers: status, members, backup and recovery
    #[command(subcommand)]
    Quorum(quorum::QuorumCommand),
    /// The certificate authority of controllers and hosts
    #[command(subcommand)]
    Authority(authority::AuthorityCommand),
    /// Makes this machine a controller and a host: of a new cloud, or with --join of an existing one (root)
    ///
    /// It asks nothing. After a failure, run the same command again: it does only what is still missing.
    #[cfg(all(feature = "controller", feature = "agent"))]
    #[command(after_help = setup::EXAMPLES)]
    Setup(setup::SetupArgs),
    /// Checks that this machine is fit to be a controller and a host, and says what to fix
    #[cfg(any(feature = "controller", feature = "agent"))]
    #[command(after_help = "Examples:\n  trefoil doctor --agent\n  trefoil doctor --guest")]
    Doctor(doctor::DoctorArgs),
    /// Sets up or runs a controller on this machine
    #[cfg(feature = "controller")]
    #[command(subcommand)]
    Controller(controller::ControllerCommand),
    /// Sets up or runs the agent of this host
    #[cfg(feature = "agent")]
    #[command(subcommand)]
    Agent(Box<agent::AgentCommand>),
    #[command(flatten)]
    Former(former::FormerCommand),
}

impl Command {
    /// Returns true for commands that run a service, not a client: they get worker threads, and logging is on.
    pub fn is_server(&self) -> bool {
        match self {
            #[cfg(feature = "controller")]
            Self::Controller(command) => command.is_server(),
            #[cfg(feature = "agent")]
            Self::Agent(command) => command.is_server(),
            _ => false,
        }
    }

    pub fn logs_json(&self) -> bool {
        match self {
            #[cfg(feature = "controller")]
            Self::Controller(command) => command.logs_json(),
            #[cfg(feature = "agent")]
            Self::Agent(command) => command.logs_json(),
            _ => false,
        }
    }
}

/// Dispatches a command to its handler.
///
/// # Errors
/// What went wrong, as the person is told it.
pub async fn run(command: Command, global: &Global, format: Format) -> Result<(), ApiError> {
    let context = || Context::new(global, format);
    match command {
        Command::Vm(command) => vm::run(command, &context()?).await,
        Command::Volume(command) => volume::run(command, &context()?).await,
        Command::StoragePool(command) => storage_pool::run(command, &context()?).await,
        // The catalogue is a file of the client, so it needs no cloud.
        Command::Image(image::ImageCommand::Catalogue(args)) => image::catalogue::list(&args, format),
        Command::SshKey(command) => ssh_key::run(command, &context()?).await,
        Command::AccessKey(command) => access_key::run(command, &context()?, global).await,
        Command::KeyPair(command) => key_pair::run(command, &context()?).await,
        Command::Label(command) => label::run(command, &context()?).await,
        Command::Task(command) => task::run(command, &context()?).await,
        Command::Image(command) => image::run(command, &context()?).await,
        Command::Network(command) => network::run(command, &context()?).await,
        Command::Subnet(command) => subnet::run(command, &context()?).await,
        Command::RouteTable(command) => route_table::run(command, &context()?).await,
        Command::Lb(command) => lb::run(command, &context()?).await,
        Command::TargetGroup(command) => target_group::run(command, &context()?).await,
        Command::LaunchTemplate(command) => launch_template::run(command, &context()?).await,
        Command::ScalingGroup(command) => scaling_group::run(command, &context()?).await,
        Command::SecurityGroup(command) => security_group::run(command, &context()?).await,
        Command::Gateway(command) => gateway::run(command, &context()?).await,
        Command::FloatingIp(command) => floating_ip::run(command, &context()?).await,
        Command::Node(command) => node::run(command, &context()?).await,
        Command::Flavor(command) => flavor::run(command, &context()?).await,
        Command::Tenant(command) => tenant::run(command, &context()?).await,
        Command::User(command) => user::run(command, &context()?).await,
        Command::Token(command) => token::run(command, &context()?).await,
        Command::Login(args) => login::run(&args, global, format).await,
        Command::Alert(command) => alert::run(command, &context()?).await,
        Command::Audit(command) => audit::run(command, &context()?).await,
        Command::Invoice(command) => invoice::run(command, &context()?).await,
        Command::Parameter(command) => parameter::run(command, &context()?).await,
        Command::Bill(command) => bill::run(command, &context()?).await,
        Command::Price(command) => price::run(command, &context()?).await,
        Command::Setting(command) => setting::run(command, &context()?).await,
        Command::Backup(command) => backup::run(command, &context()?).await,
        Command::Snapshot(command) => snapshot::run(command, &context()?).await,
        Command::Recovery(command) => recovery::run(command, &context()?).await,
        Command::Quarantine(command) => quarantine::run(command, &context()?).await,
        Command::Watch(args) => watch::run(args, &context()?).await,
        Command::Authority(command) => authority::run(command, &context()?).await,
        Command::Quorum(command) => quorum::run(command, global, format).await,
        Command::Former(command) => former::run(command, &context()?).await,
        #[cfg(any(feature = "controller", feature = "agent"))]
        Command::Doctor(args) => doctor::run(&args, context, format).await,
        #[cfg(all(feature = "controller", feature = "agent"))]
        Command::Setup(args) => setup::run(&args, format).await.map_err(local),
        #[cfg(feature = "controller")]
        Command::Controller(command) => controller::run(command, format).await.map_err(local),
        #[cfg(feature = "agent")]
        Command::Agent(command) => agent::run(*command, format).await.map_err(local),
    }
}

/// Turns a local failure into an `ApiError`; an error that a controller returned keeps its code.
#[cfg(any(feature = "controller", feature = "agent"))]
pub fn local(error: anyhow::Error) -> ApiError {
    match error.downcast_ref::<ApiError>() {
        Some(said) if error.chain().len() == 1 => said.clone(),
        Some(said) => ApiError { message: format!("{error:#}"), ..said.clone() },
        None => ApiError::new("failed", format!("{error:#}")),
    }
}

/// Returns a future that waits for SIGINT or SIGTERM.
#[cfg(any(feature = "controller", feature = "agent"))]
pub fn asked_to_end() -> anyhow::Result<impl Future<Output = ()> + Send + 'static> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    Ok(async move {
        let name = tokio::select! {
            _ = interrupt.recv() => "SIGINT",
            _ = terminate.recv() => "SIGTERM",
        };
        tracing::info!(signal = name, "asked to end");
    })
}

/// Switches permanently from root to the owner of the data directory. The controller runs as that owner, and could not open files
/// that root creates there. A directory that does not exist yet will belong to root; systemd gives it to the user of the unit.
#[cfg(feature = "controller")]
fn become_owner(data: &std::path::Path) -> anyhow::Result<()> {
    use anyhow::Context;
    use nix::unistd::{Gid, Uid, setgid, setgroups, setuid};
    use std::os::unix::fs::MetadataExt;
    let Ok(found) = std::fs::metadata(data) else { return Ok(()) };
    if !Uid::effective().is_root() || found.uid() == 0 {
        return Ok(());
    }
    let (user, group) = (Uid::from_raw(found.uid()), Gid::from_raw(found.gid()));
    let become_it = || setgroups(&[group]).and_then(|()| setgid(group)).and_then(|()| setuid(user));
    become_it().with_context(|| format!("{} is of user {user}, whom root cannot become here", data.display()))
}

/// Returns the given name, else the host name of this machine.
#[cfg(any(feature = "controller", feature = "agent"))]
fn name_or_host(name: Option<String>) -> anyhow::Result<String> {
    use anyhow::Context;
    let host = || nix::unistd::gethostname()?.into_string().ok().context("the host's name is not text; give --name");
    name.map_or_else(host, Ok)
}

/// Returns the given text, or the contents of the file in `@FILE`: a secret in a file does not show in the process list.
fn text_or_file(given: &str) -> anyhow::Result<String> {
    use anyhow::Context;
    match given.strip_prefix('@') {
        None => Ok(given.to_owned()),
        Some(path) => {
            let text = api::text::read(path).with_context(|| format!("cannot read {path}"))?;
            Ok(text.trim().to_owned())
        }
    }
}
