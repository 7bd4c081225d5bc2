//! `trefoil gateway internet`: what lets the floating IPs of a routed network work.

use api::{
    error::ApiError,
    labels::Labeled,
    proto::{InternetGateway, InternetGatewayRequest},
};
use clap::Subcommand;

use crate::{
    context::{Context, change, delete, list},
    output::Rows,
};

#[derive(Debug, Subcommand)]
pub enum InternetCommand {
    /// Creates an internet gateway; 'route-table route' leads subnets to it
    #[command(after_help = "Example:\n  trefoil gateway internet create door --network shop")]
    Create {
        /// Name
        name: String,
        /// Routed network to attach it to [default: none]
        #[arg(long)]
        network: Option<String>,
    },
    /// Lists internet gateways
    #[command(after_help = "Example:\n  trefoil gateway internet list")]
    List,
    /// Attaches an internet gateway to a routed network that has none
    #[command(after_help = "Example:\n  trefoil gateway internet attach door --network shop")]
    Attach {
        /// Name or id
        gateway: String,
        /// Routed network, by name or id
        #[arg(long)]
        network: String,
    },
    /// Detaches an internet gateway; refused while its network uses floating IPs
    #[command(after_help = "Example:\n  trefoil gateway internet detach door --network shop")]
    Detach {
        /// Name or id
        gateway: String,
        /// Its network, by name or id
        #[arg(long)]
        network: String,
    },
    /// Deletes an internet gateway; refused while it is attached
    #[command(after_help = "Example:\n  trefoil gateway internet delete door")]
    Delete {
        /// Name or id
        gateway: String,
    },
}

pub async fn run(command: InternetCommand, context: &Context) -> Result<(), ApiError> {
    use InternetCommand as C;
    let body = |name, network| InternetGatewayRequest { tenant: context.tenant.clone(), name, network };
    let row = match command {
        C::Create { name, network } => {
            change!(context, create_internet_gateway, body(name, network.unwrap_or_default()))?
        }
        C::Attach { gateway, network } => change!(context, attach_internet_gateway, body(gateway, network))?,
        C::Detach { gateway, network } => change!(context, detach_internet_gateway, body(gateway, network))?,
        C::List => return list(context).await,
        C::Delete { gateway } => return delete!(context, delete_internet_gateway, gateway),
    };
    context.print(&row, || match row.network.as_str() {
        "" => format!("{} '{}' is detached", row.id, row.name),
        network => format!("{} '{}' is attached to network '{network}'", row.id, row.name),
    })
}

async fn list(context: &Context) -> Result<(), ApiError> {
    let reply = list!(context, list_internet_gateways, internet_gateways);
    let row = |it: &InternetGateway| vec![it.id.clone(), it.labels.shown(&it.name).to_owned(), it.network.clone()];
    context.print(&reply, || {
        Rows::new(&["ID", "NAME", "NETWORK"], reply.internet_gateways.iter().map(row))
            .of_tenants(reply.internet_gateways.iter().map(|it| it.tenant.as_str()))
            .render(None)
    })
}
