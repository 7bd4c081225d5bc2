//! `trefoil vm create`.

use std::path::PathBuf;

use api::{error::ApiError, proto::CreateVmRequest};
use clap::Args;

use super::{POLICIES, follow, read_text, ssh_key};
use crate::{
    context::{Context, change},
    wait::{Goal, WaitArgs},
};

#[derive(Debug, Args)]
pub struct CreateArgs {
    /// Name, and host name of the guest: letters, digits and dashes
    name: String,
    /// Image that its disk is created from
    #[arg(long)]
    image: String,
    /// Flavor of the machine
    #[arg(long)]
    flavor: String,
    /// Network of the machine
    #[arg(long)]
    network: String,
    /// Public SSH key for the guest, a file or the key itself; may be given several times
    #[arg(long = "ssh-key", value_name = "KEY")]
    ssh_keys: Vec<String>,
    /// File with cloud-init user data
    #[arg(long, value_name = "FILE")]
    user_data: Option<PathBuf>,
    #[arg(long, default_value = "", hide_default_value = true, help = format!("{POLICIES}\n[default: restart-in-place; with --disposable: available]"))]
    recovery: String,
    /// Security groups, at most 5; they say what it lets in [default: the group 'default', if there is one]
    #[arg(long = "security-group", value_delimiter = ',', value_name = "GROUP")]
    security_groups: Vec<String>,
    /// Nothing on its disk is of value: when its node is lost, it is re-created from its image at once
    #[arg(long)]
    disposable: bool,
    /// Priority among the tenant's machines when room is short, 0 to 255; the highest is placed first
    #[arg(long, default_value_t = 0)]
    priority: u8,
    #[command(flatten)]
    wait: WaitArgs,
}

pub(super) async fn create(args: CreateArgs, context: &Context) -> Result<(), ApiError> {
    let user_data = match &args.user_data {
        Some(path) => read_text(path)?,
        None => String::new(),
    };
    let body = CreateVmRequest {
        tenant: context.tenant.clone(),
        name: args.name,
        image: args.image,
        flavor: args.flavor,
        network: args.network,
        ssh_keys: args.ssh_keys.iter().map(|key| ssh_key(key)).collect::<Result<_, _>>()?,
        user_data,
        recovery: args.recovery,
        disposable: args.disposable,
        priority: args.priority.into(),
        security_groups: args.security_groups,
    };
    let vm = change!(context, create_vm, body)?;
    follow(vm, Goal::Status("running"), &args.wait, context).await
}
