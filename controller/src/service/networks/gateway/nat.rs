//! NAT gateways of routed networks.

use api::{error::ApiError, proto};
use model::{Command, FloatingIp, NatGateway, NatGatewayCommand, State, Subnet, health};

use crate::{
    core::caller::Caller,
    service::{Service, call::Call, networks::subnet::network_name, resolve, tenants::label},
};

impl Service {
    pub(in crate::service) async fn nat_gateway_list(
        &self,
        call: Call<proto::ListRequest>,
    ) -> Result<proto::ListNatGatewaysReply, ApiError> {
        let (nat_gateways, next, read_at) = self.page_of(call, view).await?;
        Ok(proto::ListNatGatewaysReply { nat_gateways, next, read_at: Some(read_at) })
    }

    /// Lists a tenant's NAT gateways that were deleted within the last hour. They always fit one page.
    pub(in crate::service) async fn nat_gateway_list_deleted(
        &self,
        call: Call<proto::ListRequest>,
    ) -> Result<proto::ListNatGatewaysReply, ApiError> {
        let look = |state: &State| {
            let tenant = resolve::tenant(state, &call.caller, &call.body.tenant)?.id;
            let kept = state.deleted_nat_gateways(tenant).filter(|row| !row.is_forgotten(state.now()));
            Ok::<_, ApiError>(kept.map(|row| view(state, row)).collect())
        };
        let stale = call.body.consistency.unwrap_or_default().stale;
        let (listed, read_at) = self.core.read(stale.into(), look).await?;
        Ok(proto::ListNatGatewaysReply { nat_gateways: listed?, next: String::new(), read_at: Some(read_at) })
    }
}

pub(crate) fn create(
    state: &State,
    caller: &Caller,
    body: &proto::CreateNatGatewayRequest,
) -> Result<Command, ApiError> {
    let subnet = resolve::owned::<Subnet>(state, caller, &body.tenant, &body.subnet)?;
    let floating_ip = resolve::id::<FloatingIp>(state, caller, &body.tenant, &body.floating_ip)?;
    let unfit = |_| ApiError::must_be("ip", &body.ip, "an IPv4 address");
    let ip = resolve::given(&body.ip, |text| text.parse::<std::net::Ipv4Addr>().map_err(unfit))?;
    let (tenant, name, subnet) = (subnet.tenant, body.name.clone(), subnet.id);
    Ok(Command::NatGateway(NatGatewayCommand::Create { tenant, name, subnet, floating_ip, ip }))
}

pub(crate) fn delete(state: &State, caller: &Caller, body: &proto::NamedRef) -> Result<Command, ApiError> {
    let gateway = resolve::id::<NatGateway>(state, caller, &body.tenant, &body.name)?;
    Ok(Command::NatGateway(NatGatewayCommand::Delete { gateway }))
}

pub(crate) fn view(state: &State, row: &NatGateway) -> proto::NatGateway {
    let placement = state.gateways().get(&row.network).copied().filter(|_| row.deleted_at.is_none());
    proto::NatGateway {
        revision: state.revision(row),
        id: row.id.to_string(),
        tenant: state.customer(row.tenant).cloned().unwrap_or_default(),
        name: row.name.clone(),
        network: network_name(state, row.network),
        network_id: row.network.to_string(),
        subnet: state.subnets().get(&row.subnet).map(|subnet| subnet.name.clone()).unwrap_or_default(),
        subnet_id: row.subnet.to_string(),
        address: row.address.to_string(),
        floating_ip_id: row.floating_ip.to_string(),
        ip: row.ip.to_string(),
        node: health::answering(state, placement).map(|node| node.name.clone()).unwrap_or_default(),
        health: crate::service::view::health(health::of_nat_gateway(state, row)),
        created_at_millis: row.created_at.0,
        deleted_at_millis: row.deleted_at.map_or(0, |at| at.0),
        labels: label::view(state, row),
    }
}
