//! `trefoil gateway nat`: floating IPs under which whole subnets go out.

use api::{
    error::ApiError,
    labels::Labeled,
    proto::{CreateNatGatewayRequest, NatGateway},
};
use clap::Subcommand;

use crate::{
    context::{Context, change, delete, list},
    output::{Rows, health},
};

#[derive(Debug, Subcommand)]
pub enum NatCommand {
    /// Creates a NAT gateway; 'route-table route' leads subnets to it
    #[command(after_help = "Example:\n  trefoil gateway nat create out --subnet front --address 203.0.113.11")]
    Create {
        /// Name
        name: String,
        /// Subnet whose default route leads to an internet gateway
        #[arg(long)]
        subnet: String,
        /// Floating IP that is not attached
        #[arg(long)]
        address: String,
    },
    /// Lists NAT gateways
    #[command(after_help = "Example:\n  trefoil gateway nat list")]
    List,
    /// Deletes a NAT gateway; its floating IP stays, and routes to it lead nowhere
    #[command(after_help = "Example:\n  trefoil gateway nat delete out")]
    Delete {
        /// Name or id
        gateway: String,
    },
}

pub async fn run(command: NatCommand, context: &Context) -> Result<(), ApiError> {
    match command {
        NatCommand::Create { name, subnet, address } => {
            let tenant = context.tenant.clone();
            let body = CreateNatGatewayRequest { tenant, name, subnet, floating_ip: address, ip: String::new() };
            let row = change!(context, create_nat_gateway, body)?;
            context.print(&row, || format!("{} '{}' goes out under {}", row.id, row.name, row.address))
        }
        NatCommand::List => list(context).await,
        NatCommand::Delete { gateway } => delete!(context, delete_nat_gateway, gateway),
    }
}

async fn list(context: &Context) -> Result<(), ApiError> {
    let reply = list!(context, list_nat_gateways, nat_gateways);
    let row = |it: &NatGateway| {
        let name = it.labels.shown(&it.name).to_owned();
        vec![it.id.clone(), name, it.subnet.clone(), it.address.clone(), it.node.clone(), health(&it.health)]
    };
    context.print(&reply, || {
        Rows::new(&["ID", "NAME", "SUBNET", "ADDRESS", "NODE", "HEALTH"], reply.nat_gateways.iter().map(row))
            .of_tenants(reply.nat_gateways.iter().map(|it| it.tenant.as_str()))
            .render(None)
    })
}
