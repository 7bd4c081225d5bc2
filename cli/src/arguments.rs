//! Defines the command line: the nouns, and the options that every command takes. The verbs are in the file of their noun.

use std::{path::PathBuf, time::Duration};

use api::RequestId;
use clap::{Args, Subcommand};

use crate::{
    commands::{
        alert, audit, authority, backup, bill, flavor, floating_ip, image, invoice, lb, network, node, parameter,
        price, quarantine, quorum, recovery, security_group, setting, tenant, token, user, vm, watch,
    },
    output::Format,
    quantity::duration,
};

/// Each value is taken from the flag, else from the environment, else from the configuration file.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Options of every command")]
pub struct Global {
    /// Controller to speak to, host:port or unix:/path; may be given several times [TREFOIL_ENDPOINTS, by commas]
    #[arg(long = "endpoint", global = true, value_name = "ENDPOINT")]
    pub endpoints: Vec<String>,
    /// Configuration file [TREFOIL_CONFIG; default: ~/.config/trefoil/client.toml]
    #[arg(long, global = true, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// The cloud's CA certificate, a file or the PEM text [TREFOIL_CA]
    #[arg(long, global = true, value_name = "PEM")]
    pub ca: Option<String>,
    /// User's token; other users of this machine can see it in the process list [TREFOIL_TOKEN]
    #[arg(long, global = true, value_name = "TOKEN")]
    pub token: Option<String>,
    /// Tenant, name or id; a member may leave it out [TREFOIL_TENANT]
    #[arg(long, global = true, value_name = "TENANT")]
    pub tenant: Option<String>,
    /// Tables for people or JSON for programs [TREFOIL_OUTPUT; default: table]
    #[arg(long, short, global = true, value_enum, value_name = "FORMAT")]
    pub output: Option<Format>,
    /// Id of the request; repeat a request under its id and it is carried out once
    #[arg(long, global = true, value_name = "UUID", value_parser = request_id)]
    pub request_id: Option<RequestId>,
    /// Time limit of a request, retries included, such as 10s or 2m
    #[arg(long, global = true, value_name = "TIME", value_parser = duration, default_value = "30s")]
    pub timeout: Duration,
    /// Read from any controller; its answer may be out of date
    #[arg(long, global = true)]
    pub stale: bool,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Virtual machines
    #[command(subcommand)]
    Vm(vm::VmCommand),
    /// Backups of machines, and restores from them
    #[command(subcommand)]
    Backup(backup::BackupCommand),
    /// Disk images
    #[command(subcommand)]
    Image(image::ImageCommand),
    /// Tenant networks
    #[command(subcommand)]
    Network(network::NetworkCommand),
    /// Load balancers: one address for several machines
    #[command(subcommand)]
    Lb(lb::LbCommand),
    /// Rules for the traffic that machines let in
    #[command(subcommand)]
    SecurityGroup(security_group::SecurityGroupCommand),
    /// Addresses that make machines reachable from outside
    #[command(subcommand)]
    FloatingIp(floating_ip::FloatingIpCommand),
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
    /// Tokens with fewer rights or an end
    #[command(subcommand)]
    Token(token::TokenCommand),
    /// Who changed what, and when
    #[command(subcommand)]
    Audit(audit::AuditCommand),
    /// What needs a person now
    #[command(subcommand)]
    Alert(alert::AlertCommand),
    /// Small key-value pairs of a tenant, with compare-and-set
    #[command(subcommand)]
    Parameter(parameter::ParameterCommand),
    /// Bills of tenants
    #[command(subcommand)]
    Bill(bill::BillCommand),
    /// Closed periods of bills, and credits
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
    /// Disks that nodes set aside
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
    /// Sets up or runs a controller on this machine
    #[cfg(feature = "controller")]
    #[command(subcommand)]
    Controller(crate::commands::controller::ControllerCommand),
    /// Sets up or runs the agent of this host
    #[cfg(feature = "agent")]
    #[command(subcommand)]
    Agent(crate::commands::agent::AgentCommand),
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

fn request_id(text: &str) -> Result<RequestId, &'static str> {
    text.parse().map_err(|()| "a request id is a UUID: 32 hexadecimal digits, with or without dashes")
}
