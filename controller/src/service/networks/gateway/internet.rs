//! Internet gateways of routed networks.

use api::{error::ApiError, proto};
use model::{Command, InternetGateway, InternetGatewayCommand, InternetGatewayId, Network, NetworkId, State};

use crate::{
    core::caller::Caller,
    service::{Service, call::Call, networks::subnet::network_name, resolve, tenants::label},
};

type Request = proto::InternetGatewayRequest;

impl Service {
    pub(in crate::service) async fn internet_gateway_list(
        &self,
        call: Call<proto::ListRequest>,
    ) -> Result<proto::ListInternetGatewaysReply, ApiError> {
        let (internet_gateways, next, read_at) = self.page_of(call, view).await?;
        Ok(proto::ListInternetGatewaysReply { internet_gateways, next, read_at: Some(read_at) })
    }
}

pub(crate) fn create(state: &State, caller: &Caller, body: &Request) -> Result<Command, ApiError> {
    let tenant = resolve::tenant(state, caller, &body.tenant)?.id;
    let network = resolve::given(&body.network, |name| resolve::owned::<Network>(state, caller, &body.tenant, name))?;
    let (name, network) = (body.name.clone(), network.map(|row| row.id));
    Ok(Command::InternetGateway(InternetGatewayCommand::Create { tenant, name, network }))
}

pub(crate) fn attach(state: &State, caller: &Caller, body: &Request) -> Result<Command, ApiError> {
    let (gateway, network) = named(state, caller, body)?;
    Ok(Command::InternetGateway(InternetGatewayCommand::Attach { gateway, network }))
}

pub(crate) fn detach(state: &State, caller: &Caller, body: &Request) -> Result<Command, ApiError> {
    let (gateway, network) = named(state, caller, body)?;
    Ok(Command::InternetGateway(InternetGatewayCommand::Detach { gateway, network }))
}

fn named(state: &State, caller: &Caller, body: &Request) -> Result<(InternetGatewayId, NetworkId), ApiError> {
    let gateway = resolve::id::<InternetGateway>(state, caller, &body.tenant, &body.name)?;
    Ok((gateway, resolve::id::<Network>(state, caller, &body.tenant, &body.network)?))
}

pub(crate) fn delete(state: &State, caller: &Caller, body: &proto::NamedRef) -> Result<Command, ApiError> {
    let gateway = resolve::id::<InternetGateway>(state, caller, &body.tenant, &body.name)?;
    Ok(Command::InternetGateway(InternetGatewayCommand::Delete { gateway }))
}

pub(crate) fn view(state: &State, row: &InternetGateway) -> proto::InternetGateway {
    proto::InternetGateway {
        revision: state.revision(row),
        id: row.id.to_string(),
        tenant: state.customer(row.tenant).cloned().unwrap_or_default(),
        name: row.name.clone(),
        network: row.network.map(|network| network_name(state, network)).unwrap_or_default(),
        network_id: row.network.map(|network| network.to_string()).unwrap_or_default(),
        labels: label::view(state, row),
    }
}
