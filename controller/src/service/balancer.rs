//! Load balancers.

use std::{collections::BTreeMap, net::Ipv4Addr};

use api::{error::ApiError, proto};
use model::{Balancer, BalancerCommand, Check, Command, Image, Network, Scaling, State, Vm, VmId};

use super::{Service, security};
use crate::{access::Caller, call::Call, name, replicas, view};

impl Service {
    pub(super) async fn balancer_create(
        &self,
        call: Call<proto::BalancerRequest>,
    ) -> Result<proto::Balancer, ApiError> {
        self.changed("CreateBalancer", call, create, view::balancer).await
    }

    pub(super) async fn balancer_set(&self, call: Call<proto::BalancerRequest>) -> Result<proto::Balancer, ApiError> {
        self.changed("SetBalancer", call, set, view::balancer).await
    }

    pub(super) async fn balancer_join(
        &self,
        call: Call<proto::BalancerServerRequest>,
    ) -> Result<proto::Balancer, ApiError> {
        self.changed("JoinBalancer", call, join, view::balancer).await
    }

    pub(super) async fn balancer_leave(
        &self,
        call: Call<proto::BalancerServerRequest>,
    ) -> Result<proto::Balancer, ApiError> {
        self.changed("LeaveBalancer", call, leave, view::balancer).await
    }

    pub(super) async fn balancer_scale(
        &self,
        call: Call<proto::ScaleBalancerRequest>,
    ) -> Result<proto::Balancer, ApiError> {
        self.changed("ScaleBalancer", call, scale, view::balancer).await
    }

    pub(super) async fn balancer_grow(
        &self,
        call: Call<proto::GrowBalancerRequest>,
    ) -> Result<proto::Balancer, ApiError> {
        self.changed("GrowBalancer", call, grow, view::balancer).await
    }

    pub(super) async fn balancer_list(
        &self,
        call: Call<proto::ListRequest>,
    ) -> Result<proto::ListBalancersReply, ApiError> {
        let (balancers, next, read_at) = self.page_of(call, view::balancer).await?;
        Ok(proto::ListBalancersReply { balancers, next, read_at: Some(read_at) })
    }

    /// Returns the load balancer with what its director says of the servers.
    pub(super) async fn balancer_get(&self, call: Call<proto::NamedRef>) -> Result<proto::Balancer, ApiError> {
        let Call { caller, body, .. } = call;
        let look = |state: &State| {
            let row = name::owned::<Balancer>(state, &caller, &body.tenant, &body.name)?;
            let director = state.vms().get(&row.director).and_then(|vm| state.nodes().get(&vm.placement?.node));
            let shown = (view::balancer(state, row), row.director, director.map(replicas::Target::from));
            Ok::<_, ApiError>(shown)
        };
        let (found, read_at) = self.core.read(body.stale.into(), look).await?;
        let (mut shown, director, target) = found?;
        shown.read_at = Some(read_at);
        let silent = shown.servers.iter_mut().filter(|server| server.state.is_empty());
        silent.for_each(|server| server.state = "unknown".into());
        if let Some(target) = target {
            match replicas::director_table(&self.core, &target, director).await {
                Ok(text) if text.is_empty() => {}
                Ok(text) => tell(&mut shown, &table(&text)),
                Err(error) => tracing::debug!(%director, %error, "a director's table cannot be had"),
            }
        }
        Ok(shown)
    }
}

/// A server as the director's kernel has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Row {
    weight: u64,
    connections: u64,
}

/// Reads `/proc/net/ip_vs`: addresses are hexadecimal there. Rows of a server on several ports are added up, and the lowest
/// weight counts.
fn table(text: &str) -> BTreeMap<Ipv4Addr, Row> {
    let mut rows: BTreeMap<Ipv4Addr, Row> = BTreeMap::new();
    for line in text.lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        let ["->", place, _way, weight, active, ..] = words[..] else { continue };
        let ip = place.split_once(':').and_then(|(ip, _port)| u32::from_str_radix(ip, 16).ok());
        let (Some(ip), Ok(weight), Ok(connections)) = (ip, weight.parse(), active.parse::<u64>()) else { continue };
        let row = rows.entry(ip.into()).or_insert(Row { weight, connections: 0 });
        (row.weight, row.connections) = (row.weight.min(weight), row.connections + connections);
    }
    rows
}

fn tell(shown: &mut proto::Balancer, table: &BTreeMap<Ipv4Addr, Row>) {
    for server in shown.servers.iter_mut().filter(|server| server.state != "leaving") {
        let row = server.address.parse().ok().and_then(|ip: Ipv4Addr| table.get(&ip));
        server.state = match row {
            Some(row) if row.weight > 0 => "in",
            Some(_) => "out",
            None => "joining",
        }
        .into();
    }
    for server in &mut shown.servers {
        let row = server.address.parse().ok().and_then(|ip: Ipv4Addr| table.get(&ip));
        server.connections = row.map_or(0, |row| row.connections);
    }
}

fn create(state: &State, caller: &Caller, body: &proto::BalancerRequest) -> Result<Command, ApiError> {
    if state.cluster().director_image.is_none() {
        let how = "an operator imports one and names it with 'lb image'";
        return Err(ApiError::new("precondition", format!("this cloud has no image for load balancers yet: {how}")));
    }
    Ok(Command::Balancer(BalancerCommand::Create {
        tenant: name::tenant(state, caller, &body.tenant)?.id,
        name: body.name.clone(),
        network: name::owned::<Network>(state, caller, &body.tenant, &body.network)?.id,
        flavor: body.flavor.clone(),
        ports: ports(&body.ports)?,
        check: check(body.check.as_deref().unwrap_or("tcp"))?,
        drain_millis: body.drain_millis.unwrap_or(DRAIN_MILLIS),
    }))
}

/// Time that a server has to finish its connections, unless the owner says another.
const DRAIN_MILLIS: u64 = 60_000;

fn set(state: &State, caller: &Caller, body: &proto::BalancerRequest) -> Result<Command, ApiError> {
    let row = name::owned::<Balancer>(state, caller, &body.tenant, &body.name)?;
    Ok(Command::Balancer(BalancerCommand::Set {
        balancer: row.id,
        ports: if body.ports.is_empty() { row.ports.clone() } else { ports(&body.ports)? },
        check: body.check.as_deref().map_or_else(|| Ok(row.check.clone()), check)?,
        drain_millis: body.drain_millis.unwrap_or(row.drain_millis),
    }))
}

fn join(state: &State, caller: &Caller, body: &proto::BalancerServerRequest) -> Result<Command, ApiError> {
    let (balancer, vms) = named(state, caller, body)?;
    let weight = u16::try_from(body.weight).unwrap_or(u16::MAX);
    Ok(Command::Balancer(BalancerCommand::Join { balancer, vms, weight }))
}

fn leave(state: &State, caller: &Caller, body: &proto::BalancerServerRequest) -> Result<Command, ApiError> {
    let (balancer, vms) = named(state, caller, body)?;
    let servers = state.balancers().get(&balancer).map(|row| &row.servers);
    let stranger = vms.iter().zip(&body.vms).find(|(vm, _)| servers.is_none_or(|servers| !servers.contains_key(vm)));
    if let Some((_, name)) = stranger {
        return Err(ApiError::not_found(format!("'{name}' is not a server of load balancer '{}'", body.name)));
    }
    Ok(Command::Balancer(BalancerCommand::Leave { balancer, vms, now: body.now }))
}

fn scale(state: &State, caller: &Caller, body: &proto::ScaleBalancerRequest) -> Result<Command, ApiError> {
    let balancer = name::owned::<Balancer>(state, caller, &body.tenant, &body.name)?.id;
    if body.off {
        return Ok(Command::Balancer(BalancerCommand::SetScaling { balancer, scaling: None }));
    }
    model::apply::ssh_keys(&body.ssh_keys)?;
    let small = |number: u32| u16::try_from(number).unwrap_or(u16::MAX);
    let scaling = Some(Scaling {
        min: small(body.min),
        max: small(body.max),
        cpu_percent: u8::try_from(body.cpu_percent).unwrap_or(u8::MAX),
        image: name::owned::<Image>(state, caller, &body.tenant, &body.image)?.id,
        flavor: body.flavor.clone(),
        ssh_keys: body.ssh_keys.clone(),
        user_data: body.user_data.clone(),
        groups: security::groups(state, caller, &body.tenant, &body.security_groups)?,
    });
    Ok(Command::Balancer(BalancerCommand::SetScaling { balancer, scaling }))
}

fn grow(state: &State, caller: &Caller, body: &proto::GrowBalancerRequest) -> Result<Command, ApiError> {
    let balancer = name::owned::<Balancer>(state, caller, &body.tenant, &body.name)?.id;
    let small = |number: u32| u16::try_from(number).unwrap_or(u16::MAX);
    Ok(Command::Balancer(BalancerCommand::Grow { balancer, present: small(body.present), by: small(body.by) }))
}

pub(super) fn delete(state: &State, caller: &Caller, body: &proto::NamedRef) -> Result<Command, ApiError> {
    let balancer = name::owned::<Balancer>(state, caller, &body.tenant, &body.name)?.id;
    Ok(Command::Balancer(BalancerCommand::Delete { balancer }))
}

pub(super) fn set_image(state: &State, caller: &Caller, body: &proto::NamedRef) -> Result<Command, ApiError> {
    caller.must_be_operator()?;
    let image = name::owned::<Image>(state, caller, &body.tenant, &body.name)?.id;
    Ok(Command::Balancer(BalancerCommand::SetImage { image }))
}

fn named(
    state: &State,
    caller: &Caller,
    body: &proto::BalancerServerRequest,
) -> Result<(model::BalancerId, Vec<VmId>), ApiError> {
    let balancer = name::owned::<Balancer>(state, caller, &body.tenant, &body.name)?.id;
    let vm = |name: &String| name::owned::<Vm>(state, caller, &body.tenant, name).map(|vm| vm.id);
    Ok((balancer, body.vms.iter().map(vm).collect::<Result<_, _>>()?))
}

/// Reads ports such as `80`, or `80:8080` where the servers have another.
fn ports(texts: &[String]) -> Result<BTreeMap<u16, u16>, ApiError> {
    let port = |text: &String| {
        let (own, to) = text.split_once(':').unwrap_or((text, text));
        let port = own.parse().ok().zip(to.parse().ok());
        port.ok_or_else(|| ApiError::invalid(format!("port is '{text}', but must be one such as 80, or 80:8080")))
    };
    texts.iter().map(port).collect()
}

fn check(text: &str) -> Result<Check, ApiError> {
    text.parse().map_err(|()| ApiError::invalid(format!("check is '{text}', but must be {}", Check::ALLOWED)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernels_table_is_read() {
        let text = "IP Virtual Server version 1.2.1 (size=4096)
Prot LocalAddress:Port Scheduler Flags
  -> RemoteAddress:Port Forward Weight ActiveConn InActConn
TCP  0A000009:0050 wlc 
  -> 0A000002:1F90      Masq    3      7          1
  -> 0A000004:1F90      Masq    0      0          0
TCP  0A000009:01BB wlc 
  -> 0A000002:20FB      Masq    0      2          0
";
        let rows = table(text);
        assert_eq!(rows[&[10, 0, 0, 2].into()], Row { weight: 0, connections: 9 });
        assert_eq!((rows.len(), rows[&[10, 0, 0, 4].into()].weight), (2, 0));
        assert_eq!(table("-> : x\n-> 0A000002:1F90 Masq -1 7\n->"), BTreeMap::new());
    }
}
