//! Load balancers.

use std::collections::BTreeMap;

use api::{error::ApiError, proto};
use model::{
    Balancer, BalancerCommand, Check, Command, Forwarding, Image, Listener, Load, Network, Scaling, State, Status, Vm,
    VmId,
};

use super::{Service, security};
use crate::{access::Caller, call::Call, replicas, resolve, view};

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

    /// Returns the load balancer, with the servers' health as its director reports it.
    pub(super) async fn balancer_get(&self, call: Call<proto::NamedRef>) -> Result<proto::Balancer, ApiError> {
        let Call { caller, body, .. } = call;
        let look = |state: &State| {
            let row = resolve::owned::<Balancer>(state, &caller, &body.tenant, &body.name)?;
            let host = |id| {
                let vm = state.vms().get(&id).filter(|vm| vm.status() == Status::Running || vm.is_moving())?;
                Some((id, replicas::Target::from(state.nodes().get(&vm.placement?.node)?)))
            };
            Ok::<_, ApiError>((view::balancer(state, row), row.directors().filter_map(host).collect::<Vec<_>>()))
        };
        let (found, read_at) = self.core.read(body.stale.into(), look).await?;
        let (mut shown, directors) = found?;
        shown.read_at = Some(read_at);
        if crate::past::current().is_some() {
            return Ok(shown);
        }
        let silent = shown.servers.iter_mut().filter(|server| server.state.is_empty());
        silent.for_each(|server| server.state = "unknown".into());
        if !directors.is_empty() {
            (shown.status, shown.reason) = ("silent".into(), "its director boots, or is not heard".into());
        }
        for (director, target) in directors {
            match replicas::director_report(&self.core, &target, director).await {
                Ok(report) => tell(&mut shown, &report),
                Err(error) => tracing::debug!(%director, %error, "a director's report cannot be had"),
            }
        }
        Ok(shown)
    }
}

/// Limits the length of a failure reason in a director's report.
const MOST_REASON_CHARS: usize = 100;

/// Adds a director's report (`director/src/health.rs`). It comes from a guest, so only known words and plain text pass.
fn tell(shown: &mut proto::Balancer, report: &str) {
    let plain = |text: &str| text.chars().filter(|c| matches!(c, ' '..='~')).take(MOST_REASON_CHARS).collect();
    let Some((head, servers)) = report.split_once('\n') else { return };
    let (status @ ("active" | "degraded" | "fail-open" | "failed"), reason) =
        head.split_once(' ').unwrap_or((head, ""))
    else {
        return;
    };
    (shown.status, shown.reason) = (status.into(), plain(reason));
    let lines: BTreeMap<&str, &str> = servers.lines().filter_map(|line| line.split_once(' ')).collect();
    for server in shown.servers.iter_mut().filter(|_| status != "failed") {
        let words: Vec<&str> = lines.get(&*server.address).unwrap_or(&"joining 0 ").splitn(3, ' ').collect();
        let [state @ ("joining" | "in" | "out"), connections, reason] = words[..] else { continue };
        // Takes the maximum, not the sum, because the directors of a pair know each other's connections.
        server.connections = server.connections.max(connections.parse::<u32>().unwrap_or(0).into());
        if matches!(&*server.state, "unknown" | "joining") {
            (server.state, server.reason) = (state.into(), plain(reason));
        }
    }
}

fn create(state: &State, caller: &Caller, body: &proto::BalancerRequest) -> Result<Command, ApiError> {
    if state.cluster().director_image.is_none() {
        let how = "an operator imports one and names it with 'lb image'";
        return Err(ApiError::new("precondition", format!("this cloud has no image for load balancers yet: {how}")));
    }
    Ok(Command::Balancer(BalancerCommand::Create {
        tenant: resolve::tenant(state, caller, &body.tenant)?.id,
        name: body.name.clone(),
        network: resolve::owned::<Network>(state, caller, &body.tenant, &body.network)?.id,
        flavor: body.flavor.clone(),
        listener: listener(&Listener::default(), body)?,
        pair: body.pair,
    }))
}

fn set(state: &State, caller: &Caller, body: &proto::BalancerRequest) -> Result<Command, ApiError> {
    let row = resolve::owned::<Balancer>(state, caller, &body.tenant, &body.name)?;
    Ok(Command::Balancer(BalancerCommand::Set { balancer: row.id, listener: listener(&row.listener, body)? }))
}

/// Returns `old`, updated with the fields that the request sets.
fn listener(old: &Listener, body: &proto::BalancerRequest) -> Result<Listener, ApiError> {
    let forwarding = |text: &str| {
        let known = Forwarding::ALL.into_iter().find(|known| known.word() == text);
        known.ok_or_else(|| ApiError::invalid(format!("forwarding is '{text}', but must be host, direct or nat")))
    };
    let check_port = |port: u32| small("check_port", port).map(|port| (port > 0).then_some(port));
    Ok(Listener {
        ports: if body.ports.is_empty() { old.ports.clone() } else { ports(&body.ports)? },
        forwarding: body.forwarding.as_deref().map_or(Ok(old.forwarding), forwarding)?,
        check: body.check.as_deref().map_or_else(|| Ok(old.check.clone()), check)?,
        check_port: body.check_port.map_or(Ok(old.check_port), check_port)?,
        check_interval_millis: body.check_interval_millis.unwrap_or(old.check_interval_millis),
        check_timeout_millis: body.check_timeout_millis.unwrap_or(old.check_timeout_millis),
        rise: body.rise.unwrap_or(old.rise),
        fall: body.fall.unwrap_or(old.fall),
        min_healthy: body.min_healthy.unwrap_or(old.min_healthy),
        drain_millis: body.drain_millis.unwrap_or(old.drain_millis),
    })
}

fn small(field: &str, number: u32) -> Result<u16, ApiError> {
    number.try_into().map_err(|_| ApiError::invalid(format!("{field} is '{number}', but must be below 65536")))
}

fn join(state: &State, caller: &Caller, body: &proto::BalancerServerRequest) -> Result<Command, ApiError> {
    let (balancer, vms) = named(state, caller, body)?;
    let weight = small("weight", body.weight)?;
    Ok(Command::Balancer(BalancerCommand::Join { balancer, vms, weight }))
}

fn leave(state: &State, caller: &Caller, body: &proto::BalancerServerRequest) -> Result<Command, ApiError> {
    let (balancer, vms) = named(state, caller, body)?;
    let servers = state.balancers().get(&balancer).map(|row| &row.servers);
    let stranger = vms.iter().zip(&body.vms).find(|(vm, _)| servers.is_none_or(|servers| !servers.contains_key(vm)));
    if let Some((_, name)) = stranger {
        return Err(ApiError::not_found(format!("'{name}' is not a server of load balancer '{}'", body.name)));
    }
    Ok(Command::Balancer(BalancerCommand::Leave { balancer, vms, now: body.now, failed: body.failed }))
}

fn scale(state: &State, caller: &Caller, body: &proto::ScaleBalancerRequest) -> Result<Command, ApiError> {
    let balancer = resolve::owned::<Balancer>(state, caller, &body.tenant, &body.name)?.id;
    if body.off {
        return Ok(Command::Balancer(BalancerCommand::SetScaling { balancer, scaling: None }));
    }
    model::apply::ssh_keys(&body.ssh_keys)?;
    let scaling = Some(Scaling {
        min: body.min,
        max: body.max,
        target: Load::of(body.cpu_percent, body.connections),
        image: resolve::usable_image(state, caller, &body.tenant, &body.image)?.id,
        flavor: body.flavor.clone(),
        ssh_keys: body.ssh_keys.clone(),
        user_data: body.user_data.clone(),
        groups: security::groups(state, caller, &body.tenant, &body.security_groups)?,
    });
    Ok(Command::Balancer(BalancerCommand::SetScaling { balancer, scaling }))
}

fn grow(state: &State, caller: &Caller, body: &proto::GrowBalancerRequest) -> Result<Command, ApiError> {
    let balancer = resolve::owned::<Balancer>(state, caller, &body.tenant, &body.name)?.id;
    Ok(Command::Balancer(BalancerCommand::Grow {
        balancer,
        present: small("present", body.present)?,
        by: small("by", body.by)?,
    }))
}

pub(super) fn delete(state: &State, caller: &Caller, body: &proto::NamedRef) -> Result<Command, ApiError> {
    let balancer = resolve::owned::<Balancer>(state, caller, &body.tenant, &body.name)?.id;
    Ok(Command::Balancer(BalancerCommand::Delete { balancer }))
}

pub(super) fn set_image(state: &State, caller: &Caller, body: &proto::NamedRef) -> Result<Command, ApiError> {
    caller.must_be_operator()?;
    let image = resolve::owned::<Image>(state, caller, &body.tenant, &body.name)?.id;
    Ok(Command::Balancer(BalancerCommand::SetImage { image }))
}

/// Finds the director that represents the load balancer of this name: the director with a floating IP, or else the first.
pub(super) fn director(state: &State, caller: &Caller, tenant: &str, name: &str) -> Option<VmId> {
    let row = resolve::owned::<Balancer>(state, caller, tenant, name).ok()?;
    row.directors().min_by_key(|vm| state.floating_ip_of(*vm).is_none())
}

fn named(
    state: &State,
    caller: &Caller,
    body: &proto::BalancerServerRequest,
) -> Result<(model::BalancerId, Vec<VmId>), ApiError> {
    let balancer = resolve::owned::<Balancer>(state, caller, &body.tenant, &body.name)?.id;
    let vm = |name: &String| resolve::owned::<Vm>(state, caller, &body.tenant, name).map(|vm| vm.id);
    Ok((balancer, body.vms.iter().map(vm).collect::<Result<_, _>>()?))
}

/// Parses ports such as `80`, or `80:8080` if the servers listen on another port.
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
    fn a_report_gives_states_and_reasons_in_plain_text() {
        let server = |(address, state): (&str, &str)| proto::BalancerServer {
            address: address.into(),
            state: state.into(),
            ..Default::default()
        };
        let servers = [("a", "unknown"), ("b", "leaving"), ("c", "unknown"), ("d", "unknown")].map(server).into();
        let mut shown = proto::Balancer { servers, ..Default::default() };
        tell(&mut shown, "odd\na in 9 \n");
        tell(&mut shown, "degraded\na out 3 port 80:\x1b refused\nb in 7 \nd odd 1 \n");
        let seen: Vec<_> = shown.servers.iter().map(|it| (&*it.state, it.connections, &*it.reason)).collect();
        assert_eq!(seen, [("out", 3, "port 80: refused"), ("leaving", 7, ""), ("joining", 0, ""), ("unknown", 0, "")]);
        assert_eq!(shown.status, "degraded");
    }
}
