//! `trefoil user`: users of the cloud, their roles and tokens.

use std::{path::PathBuf, time::Duration};

use api::{
    error::ApiError,
    proto::{CreateUserRequest, NamedRef, User},
};
use clap::{Subcommand, ValueEnum};
use serde_json::json;

use crate::{
    commands::tenants::token::{end_text, millis},
    config::ConfigFile,
    context::{Context, change, read},
    output::Rows,
    quantity::duration,
};

#[derive(Debug, Subcommand)]
pub enum UserCommand {
    /// Creates a user and prints the token, which cannot be shown again (admins, operators)
    #[command(after_help = "Example:\n  trefoil user create ann --role member --tenant acme")]
    Create {
        /// Name
        name: String,
        /// Role; all but operator and auditor are confined to the --tenant
        #[arg(long, value_enum)]
        role: Role,
        /// Time after which the user and all its tokens expire, such as 7d [default: never]
        #[arg(long, value_name = "TIME", value_parser = duration)]
        expires: Option<Duration>,
        /// Write the user's client.toml to this file, with all that is needed to reach the cloud, token included
        #[arg(long, value_name = "FILE")]
        write_config: Option<PathBuf>,
    },
    /// Lists yourself and the users that you manage
    #[command(after_help = "Example:\n  trefoil user list")]
    List,
    /// Deletes a user; its tokens stop working at once (admins, operators)
    #[command(after_help = "Example:\n  trefoil user delete ann")]
    Delete {
        /// Name
        name: String,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Role {
    /// May do everything
    Operator,
    /// Sees the whole cloud, changes nothing
    Auditor,
    /// A member who also manages the tenant's users
    Admin,
    /// Changes the tenant's machines, images and networks
    Member,
    /// Sees the tenant's resources, bill and audit trail
    Reader,
    /// A reader who adds and removes servers of load balancers, for 'lb autoscale'
    Scaler,
}

pub async fn run(command: UserCommand, context: &Context) -> Result<(), ApiError> {
    match command {
        UserCommand::Create { name, role, expires, write_config } => {
            if let Some(path) = write_config.as_ref().filter(|path| path.exists()) {
                return Err(ApiError::new(
                    "already-exists",
                    format!("{} exists already; no user was made", path.display()),
                ));
            }
            let tenant = if matches!(role, Role::Operator | Role::Auditor) { "" } else { &context.tenant }.to_owned();
            let role = format!("{role:?}").to_lowercase();
            let body = CreateUserRequest { name, role, tenant: tenant.clone(), valid_millis: expires.map(millis) };
            let created = change!(context, create_user, body)?;
            if let Some(path) = write_config {
                let config = ConfigFile {
                    endpoints: context.endpoints.clone(),
                    ca: Some(context.ca_pem.clone()),
                    token: Some(created.token.clone()),
                    tenant: Some(tenant).filter(|tenant| !tenant.is_empty()),
                    output: None,
                };
                config.save(&path).map_err(|e| {
                    let told = "the user is made, and its token was not written";
                    ApiError::new("failed", format!("{told}: {}: {e}; the token is {}", path.display(), created.token))
                })?;
            }
            super::token::tell_end(expires.map(millis), created.expires_at_millis);
            // Print only the token, so that it can be piped.
            context.print(&created, || created.token.clone())
        }
        UserCommand::List => {
            let reply = read!(context, list_users, context.page(String::new()))?;
            let row = |user: &User| {
                vec![user.name.clone(), user.role.clone(), user.tenant.clone(), end_text(user.expires_at_millis)]
            };
            context.print(&reply, || {
                Rows::new(&["NAME", "ROLE", "TENANT", "EXPIRES"], reply.users.iter().map(row)).render(None)
            })
        }
        UserCommand::Delete { name } => {
            change!(context, delete_user, NamedRef { name: name.clone(), ..NamedRef::default() })?;
            context.print(&json!({ "deleted": name }), || format!("deleted {name}"))
        }
    }
}
