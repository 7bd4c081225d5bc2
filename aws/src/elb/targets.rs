//! The targets of a group, and their health.

use super::{groups, take_port};
use crate::prelude::*;

/// The native id of an instance, and its port.
type Target = (String, u32);

fn take(cx: &Call, group: &proto::TargetGroup) -> Result<Vec<Target>> {
    let target = |params: &Params| {
        let id = cx
            .native(&INSTANCE, &params.required("Id")?)
            .map_err(|error| Error::new("InvalidTarget", error.message))?;
        Ok((id, take_port(params, "Port")?.unwrap_or(group.port)))
    };
    cx.each("Targets").iter().map(target).collect()
}

fn registered<'a>(group: &'a proto::TargetGroup, (id, port): &Target) -> Option<&'a proto::GroupTarget> {
    group.targets.iter().find(|it| it.vm_id == *id && it.port == *port)
}

/// Adds or removes targets, by the first call for a group, and by the second for a load balancer's own servers.
async fn change(cx: &Call, group: &proto::TargetGroup, targets: Vec<Target>, calls: [&str; 2]) -> Answer {
    let tenant = cx.tenant();
    let outcome = if let Some(name) = groups::owner(&group.id) {
        if let Some((_, port)) = targets.iter().find(|(_, port)| *port != group.port) {
            return Err(Error::unsupported("Targets.Port", port, "the group's, for a load balancer from 'lb create'"));
        }
        let vms = targets.into_iter().map(|(id, _)| id).collect();
        let request =
            proto::BalancerServerRequest { tenant, name, vms, keep: calls[1] == "LeaveBalancer", ..Default::default() };
        cx.change::<proto::Balancer>(calls[1], request).await.map(drop)
    } else {
        let targets = targets.iter().map(|(id, port)| format!("{id}:{port}")).collect();
        let request = proto::TargetsRequest { tenant, name: group.id.clone(), targets, now: false };
        cx.change::<proto::TargetGroup>(calls[0], request).await.map(drop)
    };
    outcome.map(|()| json!({})).map_err(|error| match error.native() {
        Some(native) if native.noun == Some(api::Noun::Vm) || error.invalid_word() == "vm" => {
            Error::new("InvalidTarget", error.message)
        }
        Some(_) if matches!(error.invalid_word(), "targets" | "servers") => Error::new("TooManyTargets", error.message),
        _ => error,
    })
}

pub(super) async fn register(cx: &Call) -> Answer {
    let group = groups::take(cx).await?;
    let targets = take(cx, &group)?;
    if targets.is_empty() {
        return Err(Error::missing("Targets"));
    }
    change(cx, &group, targets, ["AddTargets", "JoinBalancer"]).await
}

pub(super) async fn deregister(cx: &Call) -> Answer {
    let group = groups::take(cx).await?;
    let mut targets = take(cx, &group)?;
    // AWS takes a target that is not registered without complaint.
    targets.retain(|target| registered(&group, target).is_some());
    if targets.is_empty() {
        return Ok(json!({}));
    }
    change(cx, &group, targets, ["RemoveTargets", "LeaveBalancer"]).await
}

pub(super) async fn describe_health(cx: &Call) -> Answer {
    let group = groups::take(cx).await?;
    let mut targets = take(cx, &group)?;
    if targets.is_empty() {
        targets = group.targets.iter().map(|it| (it.vm_id.clone(), it.port)).collect();
    }
    let described = |target: &Target| {
        let check_port = if group.check_port == 0 { target.1 } else { group.check_port };
        json!({
            "Target": { "Id": cx.id(&INSTANCE, &target.0), "Port": target.1 },
            "HealthCheckPort": check_port.to_string(),
            "TargetHealth": health(registered(&group, target)),
        })
    };
    Ok(json!({ "TargetHealthDescriptions": targets.iter().map(described).collect::<Vec<_>>() }))
}

fn health(target: Option<&proto::GroupTarget>) -> Value {
    let why = target.map_or("", |it| it.reason.as_str());
    let (state, reason, description) = match target.map(|it| it.state.as_str()) {
        None => ("unused", "Target.NotRegistered", "it is not registered"),
        Some("in") => return json!({ "State": "healthy" }),
        Some("leaving") => ("draining", "Target.DeregistrationInProgress", "it keeps its open connections for a time"),
        Some("unused") => ("unused", "Target.NotInUse", why),
        Some("off") => ("unused", "Target.InvalidState", why),
        Some("out" | "barred") => ("unhealthy", "Target.FailedHealthChecks", why),
        Some("joining") => ("initial", "Elb.InitialHealthChecking", "it has not passed its check yet"),
        Some(_) => ("initial", "Elb.RegistrationInProgress", "no director has reported on it"),
    };
    json!({ "State": state, "Reason": reason, "Description": description })
}
