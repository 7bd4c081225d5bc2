//! `trefoil parameter`: key-value pairs of a tenant, each with a version for compare-and-set.

use api::{
    error::ApiError,
    proto::{DeleteParameterRequest, GetParameterRequest, Parameter, SetParameterRequest},
};
use clap::Subcommand;
use serde_json::json;

use crate::{
    context::{Context, change, list, read},
    output::{self, Rows, printable},
};

#[derive(Debug, Subcommand)]
pub enum ParameterCommand {
    /// Writes a parameter and prints its new version
    ///
    /// The settings tenant-parameters and tenant-parameter-bytes limit their number and size.
    #[command(after_help = "Example:\n  trefoil parameter set release 1.4 --expected-version 0")]
    Set {
        /// Key
        key: String,
        /// Value
        value: String,
        /// Write only when it has this version; 0: only when it does not exist
        #[arg(long, value_name = "VERSION")]
        expected_version: Option<u64>,
    },
    /// Prints the value of a parameter
    #[command(after_help = "Example:\n  trefoil parameter get release")]
    Get {
        /// Key
        key: String,
    },
    /// Lists parameters
    #[command(after_help = "Example:\n  trefoil parameter list")]
    List,
    /// Deletes a parameter
    #[command(after_help = "Example:\n  trefoil parameter delete release")]
    Delete {
        /// Key
        key: String,
        /// Delete only when it has this version
        #[arg(long, value_name = "VERSION")]
        expected_version: Option<u64>,
    },
}

pub async fn run(command: ParameterCommand, context: &Context) -> Result<(), ApiError> {
    let tenant = context.tenant.clone();
    match command {
        ParameterCommand::Set { key, value, expected_version } => {
            let parameter =
                change!(context, set_parameter, SetParameterRequest { tenant, key, value, expected_version })?;
            context.print(&parameter, || format!("version {}", parameter.version))
        }
        ParameterCommand::Get { key } => {
            let parameter = read!(context, get_parameter, GetParameterRequest { tenant, key, stale: context.stale })?;
            output::label(context.format, parameter.read_at.as_ref());
            context.print(&parameter, || printable(&parameter.value).into_owned())
        }
        ParameterCommand::List => list(context).await,
        ParameterCommand::Delete { key, expected_version } => {
            change!(context, delete_parameter, DeleteParameterRequest { tenant, key: key.clone(), expected_version })?;
            context.print(&json!({ "deleted": key }), || format!("deleted {key}"))
        }
    }
}

async fn list(context: &Context) -> Result<(), ApiError> {
    let reply = list!(context, list_parameters, parameters);
    let row =
        |parameter: &Parameter| vec![parameter.key.clone(), parameter.value.clone(), parameter.version.to_string()];
    context.print(&reply, || Rows::new(&["KEY", "VALUE", ">VERSION"], reply.parameters.iter().map(row)).render(None))
}
