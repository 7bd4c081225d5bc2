//! Security groups, and why traffic reaches a machine or does not.

use std::net::{IpAddr, Ipv4Addr};

use api::{error::ApiError, proto};
use model::{
    Command, FloatingIp, Owned, Rule, SecurityGroup, SecurityGroupCommand, SecurityGroupId, Sender, State, Status,
    Traffic, Vm, VmCommand,
    traffic::{Caller as From, Explanation},
};

use super::Service;
use crate::{access::Caller, call::Call, resolve, view};

const SENDERS: &str =
    "an IP address, a range that begins with its first address such as 198.51.100.0/24, or group:NAME";

impl Service {
    pub(super) async fn security_group_create(
        &self,
        call: Call<proto::SecurityGroupRequest>,
    ) -> Result<proto::SecurityGroup, ApiError> {
        self.changed("CreateSecurityGroup", call, create, view::security_group).await
    }

    pub(super) async fn security_group_set(
        &self,
        call: Call<proto::SecurityGroupRequest>,
    ) -> Result<proto::SecurityGroup, ApiError> {
        self.changed("SetSecurityGroup", call, set, view::security_group).await
    }

    pub(super) async fn security_group_list(
        &self,
        call: Call<proto::ListRequest>,
    ) -> Result<proto::ListSecurityGroupsReply, ApiError> {
        let (security_groups, next, read_at) = self.page_of(call, view::security_group).await?;
        Ok(proto::ListSecurityGroupsReply { security_groups, next, read_at: Some(read_at) })
    }

    pub(super) async fn traffic_explain(
        &self,
        call: Call<proto::ExplainTrafficRequest>,
    ) -> Result<proto::ExplainTrafficReply, ApiError> {
        let Call { caller, body, .. } = call;
        let traffic = traffic(&body.traffic)?;
        let look = |state: &State| {
            let (to, at_floating_ip) = called(state, &caller, &body)?;
            let from = match body.from.parse() {
                Ok(IpAddr::V4(address)) => From::Outside(address),
                Ok(IpAddr::V6(address)) => From::Ipv6(address),
                Err(_) => From::Vm(resolve::owned::<Vm>(state, &caller, &body.tenant, &body.from)?),
            };
            let mut explained = match at_floating_ip {
                true => state.explain_traffic_at_floating_ip(from, to, traffic),
                false => state.explain_traffic(from, to, traffic),
            };
            if let Some(way) = state.way_by_balancer(from, to, traffic).filter(|_| !explained.reaches) {
                explained.why += &format!("; {way}");
            }
            if to.status() != Status::Running {
                explained.why += &format!("; but it is {} now", to.status());
            }
            Ok::<_, ApiError>(explained)
        };
        let (explained, read_at) = self.core.read(false.into(), look).await?;
        let Explanation { reaches, why, remedy } = explained?;
        Ok(proto::ExplainTrafficReply { reaches, why, remedy, read_at: Some(read_at) })
    }
}

/// Finds the machine that is meant by its name or address, by the name of a load balancer, or by a floating IP.
/// The flag is `true` for a floating IP.
fn called<'a>(
    state: &'a State,
    caller: &Caller,
    body: &proto::ExplainTrafficRequest,
) -> Result<(&'a Vm, bool), ApiError> {
    if let Ok(ip) = body.to.parse::<Ipv4Addr>()
        && let Ok(tenant) = resolve::tenant(state, caller, &body.tenant)
    {
        let mut holders =
            state.vms_of_tenant(tenant.id).filter(|vm| vm.is_there() && vm.nics.iter().any(|nic| nic.ip == ip));
        match (holders.next(), holders.next()) {
            (Some(vm), None) => return Ok((vm, false)),
            (Some(_), Some(_)) => {
                return Err(ApiError::invalid(format!(
                    "to is '{ip}', but must be a name: several machines have that address"
                )));
            }
            (None, _) => {}
        }
    }
    resolve::owned::<Vm>(state, caller, &body.tenant, &body.to).map(|vm| (vm, false)).or_else(|missing| {
        let balancer = super::balancer::director(state, caller, &body.tenant, &body.to);
        let floating =
            || resolve::owned::<FloatingIp>(state, caller, &body.tenant, &body.to).ok().and_then(|row| row.vm);
        balancer.or_else(floating).and_then(|vm| state.vms().get(&vm)).map(|vm| (vm, balancer.is_none())).ok_or(missing)
    })
}

fn create(state: &State, caller: &Caller, body: &proto::SecurityGroupRequest) -> Result<Command, ApiError> {
    let tenant = resolve::tenant(state, caller, &body.tenant)?.id;
    let itself = |name: &str| (name == body.name).then_some(SecurityGroup::ITSELF);
    let rules = rules(state, caller, &body.tenant, itself, &body.add)?;
    Ok(Command::SecurityGroup(SecurityGroupCommand::Create { tenant, name: body.name.clone(), rules }))
}

fn set(state: &State, caller: &Caller, body: &proto::SecurityGroupRequest) -> Result<Command, ApiError> {
    let group = resolve::owned::<SecurityGroup>(state, caller, &body.tenant, &body.name)?.id;
    let rules = |texts| rules(state, caller, &body.tenant, |_| None, texts);
    let (add, remove) = (rules(&body.add)?, rules(&body.remove)?);
    Ok(Command::SecurityGroup(SecurityGroupCommand::Change { group, add, remove }))
}

pub(super) fn delete(state: &State, caller: &Caller, body: &proto::NamedRef) -> Result<Command, ApiError> {
    let group = resolve::owned::<SecurityGroup>(state, caller, &body.tenant, &body.name)?.id;
    Ok(Command::SecurityGroup(SecurityGroupCommand::Delete { group }))
}

pub(super) fn set_of_vm(
    state: &State,
    caller: &Caller,
    body: &proto::SetVmSecurityGroupsRequest,
) -> Result<Command, ApiError> {
    let vm = resolve::owned::<Vm>(state, caller, &body.tenant, &body.vm)?.id;
    let groups = groups(state, caller, &body.tenant, &body.security_groups)?;
    Ok(Command::Vm(VmCommand::SetGroups { vm, groups }))
}

pub(super) fn groups(
    state: &State,
    caller: &Caller,
    tenant: &str,
    names: &[String],
) -> Result<Vec<SecurityGroupId>, ApiError> {
    names.iter().map(|name| resolve::owned::<SecurityGroup>(state, caller, tenant, name).map(|row| row.id)).collect()
}

/// `coming` resolves the name of a group that does not exist yet to its id.
fn rules(
    state: &State,
    caller: &Caller,
    tenant: &str,
    coming: impl Fn(&str) -> Option<SecurityGroupId>,
    texts: &[String],
) -> Result<Vec<Rule>, ApiError> {
    let group = |name: &str| {
        let known = || resolve::owned::<SecurityGroup>(state, caller, tenant, name).map(|row| row.id);
        coming(name).map_or_else(known, Ok)
    };
    let rule = |text: &String| {
        let (what, from) = text.split_once('@').map_or((text.as_str(), None), |(what, from)| (what, Some(from)));
        let sender = |text: &str| match text.strip_prefix("group:") {
            Some(name) => Ok(Sender::Group(group(name)?)),
            None => Sender::range(text)
                .ok_or_else(|| ApiError::invalid(format!("the sender is '{text}', but must be {SENDERS}"))),
        };
        Ok(Rule { traffic: traffic(what)?, from: from.map_or(Ok(Sender::Anyone), sender)? })
    };
    texts.iter().map(rule).collect()
}

fn traffic(text: &str) -> Result<Traffic, ApiError> {
    text.parse().map_err(|()| ApiError::invalid(format!("traffic is '{text}', but must be {}", Traffic::ALLOWED)))
}
