//! Lists the nouns and runs their commands, one file per noun. Most commands make at most one change, under one request id.

pub mod balancing;
pub mod machines;
pub mod networks;
pub mod quorum;
pub mod storage;
pub mod task;
pub mod tenants;
pub mod watch;

use api::error::{ApiError, ErrorCode};
use clap::Subcommand;

use crate::{arguments::Global, context::Context, output::Format};

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Virtual machines
    #[command(subcommand)]
    Vm(machines::vm::VmCommand),
    /// Disks that outlive a VM, and can be attached while it runs
    #[command(subcommand)]
    Volume(storage::volume::VolumeCommand),
    /// Where volumes are stored: on the hosts, in Ceph, or on NFS
    #[command(subcommand)]
    StoragePool(storage::storage_pool::StoragePoolCommand),
    /// Backups of VMs, and restores from them
    #[command(subcommand)]
    Backup(storage::backup::BackupCommand),
    /// Named copies of a VM's disk, to which the VM can be reverted
    #[command(subcommand)]
    Snapshot(storage::snapshot::SnapshotCommand),
    /// Disk images and ISOs
    #[command(subcommand)]
    Image(storage::image::ImageCommand),
    /// Your public SSH keys, which your new VMs get
    #[command(subcommand)]
    SshKey(tenants::ssh_key::SshKeyCommand),
    /// Keys for Terraform, Ansible, Packer and the AWS CLI
    #[command(subcommand)]
    AccessKey(tenants::access_key::AccessKeyCommand),
    /// Public SSH keys of a whole tenant, which VMs get by name
    #[command(subcommand)]
    KeyPair(tenants::key_pair::KeyPairCommand),
    /// Keys and values on VMs, networks and other things
    #[command(subcommand)]
    Label(tenants::label::LabelCommand),
    /// Work that is under way
    #[command(subcommand)]
    Task(task::TaskCommand),
    /// Tenant networks
    #[command(subcommand)]
    Network(networks::network::NetworkCommand),
    /// Parts of a routed network's range, each with its own default route
    #[command(subcommand)]
    Subnet(networks::subnet::SubnetCommand),
    /// The default routes of subnets
    #[command(subcommand)]
    RouteTable(networks::route_table::RouteTableCommand),
    /// Load balancers: one address for several VMs
    #[command(subcommand)]
    Lb(balancing::lb::LbCommand),
    /// Servers with their health check, to which a port of a load balancer leads
    #[command(subcommand)]
    TargetGroup(balancing::target_group::TargetGroupCommand),
    /// Descriptions of new VMs, in numbered versions, for scaling groups
    #[command(subcommand)]
    LaunchTemplate(balancing::launch_template::LaunchTemplateCommand),
    /// Groups of like VMs that the cloud creates, replaces and deletes
    #[command(subcommand)]
    ScalingGroup(balancing::scaling_group::ScalingGroupCommand),
    /// Firewall rules for the inbound and outbound traffic of VMs
    #[command(subcommand)]
    SecurityGroup(networks::security_group::SecurityGroupCommand),
    /// Addresses that make VMs reachable from outside
    #[command(subcommand)]
    FloatingIp(networks::floating_ip::FloatingIpCommand),
    /// Addresses that guests move among themselves
    #[command(subcommand)]
    VirtualIp(networks::virtual_ip::VirtualIpCommand),
    /// Outbound access of networks: hosts that route for them, internet gateways and NAT gateways
    #[command(subcommand)]
    Gateway(networks::gateway::GatewayCommand),
    /// Hosts that run VMs
    #[command(subcommand)]
    Node(quorum::node::NodeCommand),
    /// VM sizes: CPUs, memory and disk
    #[command(subcommand)]
    Flavor(machines::flavor::FlavorCommand),
    /// Customers and their quotas
    #[command(subcommand)]
    Tenant(tenants::tenant::TenantCommand),
    /// Users and their roles
    #[command(subcommand)]
    User(tenants::user::UserCommand),
    /// Tokens with fewer permissions or an expiry time
    #[command(subcommand)]
    Token(tenants::token::TokenCommand),
    /// Signs in through the web console, for twelve hours; the session is saved in the configuration file
    #[command(after_help = "Example:\n  trefoil login https://cloud.example.org:7443")]
    Login(tenants::login::LoginArgs),
    /// Who changed what, and when
    #[command(subcommand)]
    Audit(tenants::audit::AuditCommand),
    /// GPUs and other devices that hosts hand to VMs
    #[command(subcommand)]
    DeviceClass(machines::device_class::DeviceClassCommand),
    /// Disaster recovery: a bucket from which the whole cloud can be restored
    #[command(subcommand)]
    Offsite(storage::offsite::OffsiteCommand),
    /// Where alerts are sent: mail, webhooks, Alertmanager, pings
    #[command(subcommand)]
    Receiver(quorum::receiver::ReceiverCommand),
    /// Shows the cloud's health, and what the loss of each server or of the site would cost
    ///
    /// A tenant sees what would become of its own VMs. The exit status is 1 with a critical alert, and 5 without a quorum.
    #[command(after_help = "Examples:\n  trefoil status\n  trefoil status --strict --output json")]
    Status(quorum::status::StatusArgs),
    /// Problems that need a person's attention now
    #[command(subcommand)]
    Alert(quorum::alert::AlertCommand),
    /// Small key-value pairs of a tenant, with compare-and-set
    #[command(subcommand)]
    Parameter(tenants::parameter::ParameterCommand),
    /// Bills of tenants
    #[command(subcommand)]
    Bill(tenants::bill::BillCommand),
    /// Invoices (closed billing periods) and credits
    #[command(subcommand)]
    Invoice(tenants::invoice::InvoiceCommand),
    /// The price book
    #[command(subcommand)]
    Price(tenants::price::PriceCommand),
    /// Settings that operators can change while the cloud runs
    #[command(subcommand)]
    Setting(quorum::setting::SettingCommand),
    /// High availability: lost hosts, waiting VMs and automatic recovery
    #[command(subcommand)]
    Recovery(machines::recovery::RecoveryCommand),
    /// Disks that hosts set aside, because their VMs were re-created elsewhere or were unknown
    #[command(subcommand)]
    Quarantine(machines::quarantine::QuarantineCommand),
    /// Prints one line per change until interrupted
    #[command(after_help = watch::EXAMPLE)]
    Watch(watch::WatchArgs),
    /// The controllers: status, members, backup and recovery
    #[command(subcommand)]
    Quorum(quorum::QuorumCommand),
    /// The certificate authority of controllers and hosts
    #[command(subcommand)]
    Authority(quorum::authority::AuthorityCommand),
    /// Makes this server a controller and a host: of a new cloud, or with --join of an existing one (root)
    ///
    /// It asks nothing. After a failure, run the same command again: it does only what is still missing.
    #[cfg(all(feature = "controller", feature = "agent"))]
    #[command(after_help = quorum::setup::EXAMPLES)]
    Setup(quorum::setup::SetupArgs),
    /// Checks that this server is fit to be a controller and a host, and says what to fix
    #[cfg(any(feature = "controller", feature = "agent"))]
    #[command(after_help = "Examples:\n  trefoil doctor --agent\n  trefoil doctor --guest")]
    Doctor(quorum::doctor::DoctorArgs),
    /// Sets up or runs a controller on this server
    #[cfg(feature = "controller")]
    #[command(subcommand)]
    Controller(quorum::controller::ControllerCommand),
    /// Sets up or runs the agent of this host
    #[cfg(feature = "agent")]
    #[command(subcommand)]
    Agent(Box<quorum::agent::AgentCommand>),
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

    /// Returns true for commands that take the controllers and the token from the client's configuration.
    fn is_client(&self) -> bool {
        match self {
            #[cfg(all(feature = "controller", feature = "agent"))]
            Self::Setup(_) => false,
            #[cfg(feature = "controller")]
            Self::Controller(_) => false,
            #[cfg(feature = "agent")]
            Self::Agent(_) => false,
            Self::Login(_) => false,
            _ => true,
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

/// Dispatches a command to its handler. The future is boxed, so the handlers are compiled in this crate, not in the program's.
///
/// # Errors
/// What went wrong, as the person is told it.
pub fn run(
    command: Command,
    global: &Global,
    format: Format,
) -> std::pin::Pin<Box<dyn Future<Output = Result<(), ApiError>> + '_>> {
    let is_client = command.is_client();
    Box::pin(async move {
        let outcome = crate::dry_run::ended(dispatch(command, global, format).await);
        outcome.map_err(|error| if is_client { crate::config::with_source(error, global) } else { error })
    })
}

async fn dispatch(command: Command, global: &Global, format: Format) -> Result<(), ApiError> {
    let context = || Context::new(global, format);
    match command {
        Command::Vm(command) => machines::vm::run(command, &context()?).await,
        Command::Volume(command) => storage::volume::run(command, &context()?).await,
        Command::StoragePool(command) => storage::storage_pool::run(command, &context()?).await,
        // The catalogue is a file of the client, so it needs no cloud.
        Command::Image(storage::image::ImageCommand::Catalogue(args)) => storage::image::catalogue::list(&args, format),
        Command::SshKey(command) => tenants::ssh_key::run(command, &context()?).await,
        Command::AccessKey(command) => tenants::access_key::run(command, &context()?, global).await,
        Command::KeyPair(command) => tenants::key_pair::run(command, &context()?).await,
        Command::Label(command) => tenants::label::run(command, &context()?).await,
        Command::Task(command) => task::run(command, &context()?).await,
        Command::Image(command) => storage::image::run(command, &context()?).await,
        Command::Network(command) => networks::network::run(command, &context()?).await,
        Command::Subnet(command) => networks::subnet::run(command, &context()?).await,
        Command::RouteTable(command) => networks::route_table::run(command, &context()?).await,
        Command::Lb(command) => balancing::lb::run(command, &context()?).await,
        Command::TargetGroup(command) => balancing::target_group::run(command, &context()?).await,
        Command::LaunchTemplate(command) => balancing::launch_template::run(command, &context()?).await,
        Command::ScalingGroup(command) => balancing::scaling_group::run(command, &context()?).await,
        Command::SecurityGroup(command) => networks::security_group::run(command, &context()?).await,
        Command::Gateway(command) => networks::gateway::run(command, &context()?).await,
        Command::VirtualIp(command) => networks::virtual_ip::run(command, &context()?).await,
        Command::FloatingIp(command) => networks::floating_ip::run(command, &context()?).await,
        Command::Node(command) => quorum::node::run(command, &context()?.without_default_tenant()).await,
        Command::Flavor(command) => machines::flavor::run(command, &context()?).await,
        Command::Tenant(command) => tenants::tenant::run(command, &context()?.without_default_tenant()).await,
        Command::User(command) => tenants::user::run(command, &context()?).await,
        Command::Token(command) => tenants::token::run(command, &context()?).await,
        Command::Login(args) => tenants::login::run(&args, global, format).await,
        Command::DeviceClass(command) => machines::device_class::run(command, &context()?).await,
        Command::Offsite(command) => storage::offsite::run(command, global, format).await,
        Command::Receiver(command) => quorum::receiver::run(command, &context()?.without_default_tenant()).await,
        Command::Status(args) => quorum::status::run(&args, &context()?.without_default_tenant()).await,
        Command::Alert(quorum::alert::AlertCommand::Explain { kind }) => quorum::alert::explain(&kind, format),
        Command::Alert(command) => quorum::alert::run(command, &context()?).await,
        Command::Audit(command) => tenants::audit::run(command, &context()?).await,
        Command::Invoice(command) => tenants::invoice::run(command, &context()?).await,
        Command::Parameter(command) => tenants::parameter::run(command, &context()?).await,
        Command::Bill(command) => tenants::bill::run(command, &context()?).await,
        Command::Price(command) => tenants::price::run(command, &context()?).await,
        Command::Setting(command) => quorum::setting::run(command, &context()?).await,
        Command::Backup(command) => storage::backup::run(command, &context()?).await,
        Command::Snapshot(command) => storage::snapshot::run(command, &context()?).await,
        Command::Recovery(command) => machines::recovery::run(command, &context()?).await,
        Command::Quarantine(command) => machines::quarantine::run(command, &context()?).await,
        Command::Watch(args) => watch::run(args, &context()?).await,
        Command::Authority(command) => quorum::authority::run(command, &context()?).await,
        Command::Quorum(command) => quorum::run(command, global, format).await,
        #[cfg(any(feature = "controller", feature = "agent"))]
        Command::Doctor(args) => quorum::doctor::run(&args, context, format).await,
        #[cfg(all(feature = "controller", feature = "agent"))]
        Command::Setup(args) => quorum::setup::run(&args, global.past(), format).await.map_err(local),
        #[cfg(feature = "controller")]
        Command::Controller(command) => quorum::controller::run(command, global.past(), format).await.map_err(local),
        #[cfg(feature = "agent")]
        Command::Agent(command) => quorum::agent::run(*command, format).await.map_err(local),
    }
}

/// Turns a local failure into an `ApiError`; an error that a controller returned keeps its code.
#[cfg(any(feature = "controller", feature = "agent"))]
pub fn local(error: anyhow::Error) -> ApiError {
    match error.downcast_ref::<ApiError>() {
        Some(said) if error.chain().len() == 1 => said.clone(),
        Some(said) => ApiError { message: format!("{error:#}"), ..said.clone() },
        None => ErrorCode::Failed.error(format!("{error:#}")),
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

/// Returns the given name, else the host name of this server.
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
            // An empty text would count as an option that was left out.
            anyhow::ensure!(!text.trim().is_empty(), ApiError::invalid(format!("{path} is empty")));
            Ok(text.trim().to_owned())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_file_is_no_secret() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let given = format!("@{}", file.path().display());
        std::fs::write(&file, "\r\n").unwrap();
        assert!(text_or_file(&given).unwrap_err().to_string().ends_with("is empty"));
        std::fs::write(&file, "secret\r\n").unwrap();
        assert_eq!(text_or_file(&given).unwrap(), "secret");
    }
}
