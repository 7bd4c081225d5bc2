//! Elastic Load Balancing, version 2: network load balancers with TCP and UDP listeners (ADR 0113).

use api::{
    client::{LABELS_KEY, OMIT_KEY},
    labels::Edits,
};

use crate::prelude::*;

pub(crate) use arns::{target_group_arn, target_group_id};

mod arns;
mod attributes;
mod balancers;
mod groups;
mod listeners;
mod tags;
mod targets;

pub(crate) const ACTIONS: &[Action] = actions! {
    CreateLoadBalancer => balancers::create, "Only the type `network`, with IPv4. It has one address for all its subnets, which is also its `DNSName` unless the operator has set `lb-domain`, so at most one `AllocationId`. Its directors are machines of the flavor `tiny`, and count against the quota.";
    DescribeLoadBalancers => balancers::describe, "One from `lb create` shows with a listener for each port, and one target group of its name.";
    DeleteLoadBalancer => balancers::delete, "";
    SetSubnets => balancers::set_subnets, "The subnets of its directors must stay. It reaches the targets of all zones anyway.";
    SetSecurityGroups => balancers::set_security_groups, "Also for a load balancer that was created without any.";
    DescribeCapacityReservation => balancers::describe_capacity, "Nothing is ever reserved.";
    DescribeLoadBalancerAttributes => attributes::of_balancer, "";
    ModifyLoadBalancerAttributes => attributes::modify_balancer, "Deletion protection is enforced. The cross-zone and DNS attributes are only stored: all zones are always used. Others must have their default.";
    CreateTargetGroup => groups::create, "TCP, UDP or TCP_UDP, with TCP or HTTP checks. An `ip` target must be an instance. A new target needs one pass, whatever `HealthyThresholdCount` is.";
    DescribeTargetGroups => groups::describe, "";
    ModifyTargetGroup => groups::modify, "";
    DeleteTargetGroup => groups::delete, "";
    DescribeTargetGroupAttributes => attributes::of_group, "`preserve_client_ip.enabled` reads `false`: targets see a director's address.";
    ModifyTargetGroupAttributes => attributes::modify_group, "The deregistration delay is enforced, and connections always end after it. `target_health_state.*`, cross-zone and connection termination are only stored. Others must have their default.";
    RegisterTargets => targets::register, "An instance need not run yet. The groups of one load balancer have at most 250 targets together.";
    DeregisterTargets => targets::deregister, "";
    DescribeTargetHealth => targets::describe_health, "A target of a public load balancer without a security group is `unhealthy` unless a rule lets `0.0.0.0/0` in.";
    CreateListener => listeners::create, "TCP, UDP or TCP_UDP, forwarded to one target group; at most 16. `SslPolicy` is only stored.";
    DescribeListeners => listeners::describe, "";
    ModifyListener => listeners::modify, "The ports of a load balancer from `lb create` change only by `lb set`.";
    DeleteListener => listeners::delete, "";
    DescribeRules => listeners::describe_rules, "Each listener has only its default rule.";
    DescribeListenerAttributes => attributes::of_listener, "The idle timeout reads 350 s. An idle connection lasts longer.";
    ModifyListenerAttributes => attributes::modify_listener, "Only the default.";
    AddTags => tags::add, "";
    RemoveTags => tags::remove, "";
    DescribeTags => tags::describe, "";
};

fn named(cx: &Call, name: &str) -> proto::NamedRef {
    proto::NamedRef { tenant: cx.tenant(), name: name.into(), stale: false }
}

/// Returns the metadata of a call that leaves out a field, and changes labels.
fn without(field: &str, labels: &Edits) -> Vec<(&'static str, String)> {
    [(OMIT_KEY, field.to_owned())].into_iter().chain(labels.header().map(|header| (LABELS_KEY, header))).collect()
}

/// Takes the name of a new load balancer or target group.
fn take_name(cx: &Call) -> Result<String> {
    let name = cx.required("Name")?;
    let is_plain = name.len() <= 32 && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    if !is_plain || name.starts_with('-') || name.ends_with('-') {
        return Err(Error::invalid("Name", name, "up to 32 letters, digits and hyphens, with no hyphen first or last"));
    }
    Ok(name)
}

fn take_port(params: &Params, name: &str) -> Result<Option<u32>> {
    Ok(params.number(name, 1..=65535)?.and_then(|port| port.try_into().ok()))
}

fn misconfigured(message: impl Into<String>) -> Error {
    Error::new("InvalidConfigurationRequest", message)
}

/// Refuses a request that has more than one of these parameters.
fn at_most_one(cx: &Call, names: &[&str]) -> Result<()> {
    if names.iter().filter(|name| cx.refuse(name, "").is_err()).count() > 1 {
        return Err(Error::combination(format!("Only one of {} may be given.", names.join(", "))));
    }
    Ok(())
}
