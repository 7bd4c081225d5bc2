//! `trefoil security-group`: the traffic that machines let in.

use api::{
    error::ApiError,
    proto::{SecurityGroup, SecurityGroupRequest},
};
use clap::Subcommand;

use crate::{
    context::{Context, change, delete, list, read},
    output::{Rows, details},
};

const RULE: &str = "\
all, icmp, tcp/22, udp/53 or tcp/8000-8010; from everybody, or with @ from some:
tcp/22@198.51.100.0/24, tcp/5432@group:app";

#[derive(Debug, Subcommand)]
pub enum SecurityGroupCommand {
    /// Creates a set of rules for the traffic that machines let in; everything else is dropped
    ///
    /// A machine without a security group has the one that is named 'default', if there is one.
    #[command(
        after_help = "Examples:\n  trefoil security-group create web --in tcp/80,tcp/443 --in tcp/22@198.51.100.0/24\n  \
                      trefoil security-group create default --in all@group:default"
    )]
    Create {
        /// Name
        name: String,
        #[arg(long = "in", value_delimiter = ',', value_name = "RULE", help = format!("Traffic to let in: {RULE}"))]
        rules: Vec<String>,
    },
    /// Lists security groups with their rules
    #[command(after_help = "Example:\n  trefoil security-group list")]
    List,
    /// Shows one security group, with a line for each rule
    #[command(after_help = "Example:\n  trefoil security-group show web")]
    Show {
        /// Name or id
        group: String,
    },
    /// Adds and removes rules; connections that a removed rule let in end
    #[command(after_help = "Example:\n  trefoil security-group set web --add tcp/8080 --remove tcp/80")]
    Set {
        /// Name or id
        group: String,
        #[arg(long, value_delimiter = ',', value_name = "RULE", required_unless_present = "remove", help = format!("Traffic to let in: {RULE}"))]
        add: Vec<String>,
        /// Rules to remove, as 'list' shows them
        #[arg(long, value_delimiter = ',', value_name = "RULE")]
        remove: Vec<String>,
    },
    /// Deletes a security group; refused while a machine or a rule names it
    #[command(after_help = "Example:\n  trefoil security-group delete web")]
    Delete {
        /// Name or id
        group: String,
    },
}

pub async fn run(command: SecurityGroupCommand, context: &Context) -> Result<(), ApiError> {
    let tenant = context.tenant.clone();
    match command {
        SecurityGroupCommand::Create { name, rules } => {
            let body = SecurityGroupRequest { tenant, name, add: rules, remove: vec![] };
            print(context, &change!(context, create_security_group, body)?)
        }
        SecurityGroupCommand::List => list(context).await,
        SecurityGroupCommand::Show { group } => show(group, context).await,
        SecurityGroupCommand::Set { group, add, remove } => {
            let body = SecurityGroupRequest { tenant, name: group, add, remove };
            print(context, &change!(context, set_security_group, body)?)
        }
        SecurityGroupCommand::Delete { group } => delete!(context, delete_security_group, group),
    }
}

fn print(context: &Context, group: &SecurityGroup) -> Result<(), ApiError> {
    context.print(group, || {
        let rules = if group.rules.is_empty() { "nothing".to_owned() } else { group.rules.join(", ") };
        format!("{} '{}' lets in {rules}", group.id, group.name)
    })
}

async fn show(name: String, context: &Context) -> Result<(), ApiError> {
    let group = read!(context, get_security_group, context.named(name))?;
    let pairs = [
        ("id", group.id.clone()),
        ("name", group.name.clone()),
        ("tenant", group.tenant.clone()),
        ("lets in", if group.rules.is_empty() { "nothing".into() } else { group.rules.join("\n") }),
    ];
    context.print(&group, || details(&pairs, None))
}

async fn list(context: &Context) -> Result<(), ApiError> {
    let reply = list!(context, list_security_groups, security_groups);
    let row = |group: &SecurityGroup| vec![group.id.clone(), group.name.clone(), group.rules.join(", ")];
    context.print(&reply, || {
        Rows::new(&["ID", "NAME", "LETS IN"], reply.security_groups.iter().map(row))
            .of_tenants(reply.security_groups.iter().map(|group| group.tenant.as_str()))
            .render(None)
    })
}
