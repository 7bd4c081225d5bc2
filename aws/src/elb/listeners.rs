//! Listeners. Each port of a load balancer from `lb create` shows as one, whose number is that port.

use api::{
    Noun,
    labels::{Edits, HIDDEN, Labeled},
};

use super::{
    arns::{self, LISTENER},
    at_most_one, balancers, groups, named, tags, take_port,
};
use crate::prelude::*;

/// The keys of what is only stored: the policy, and the members of the action that cannot matter with one group.
const POLICY: &str = "ssl-policy";
const ACTION: &str = "action";

pub(super) fn part(number: u32) -> String {
    format!("listener-{number}")
}

fn of(row: &proto::Balancer) -> Vec<proto::BalancerListener> {
    let own = |text: &String| {
        let port = text.split(':').next()?.parse().ok()?;
        let target_group = row.labels.name_or(&row.name).to_owned();
        Some(proto::BalancerListener {
            number: port,
            port,
            target_group,
            target_group_id: groups::own_id(row),
            protocol: "tcp".into(),
        })
    };
    row.front.as_ref().map_or_else(|| row.ports.iter().filter_map(own).collect(), |front| front.listeners.clone())
}

pub(super) async fn find(cx: &Call, arn: &str) -> Result<(proto::Balancer, proto::BalancerListener)> {
    let (id, number) = arns::listener_id(cx, arn)?;
    let gone = |error: Error| if error.code == BALANCER.missing { LISTENER.not_found(arn) } else { error };
    let row = balancers::find(cx, &id).await.map_err(gone)?;
    let listener = of(&row).into_iter().find(|it| it.number == number).ok_or_else(|| LISTENER.not_found(arn))?;
    Ok((row, listener))
}

/// What a creation or a change asks for.
struct Asked {
    protocol: Option<String>,
    port: Option<u32>,
    group: Option<String>,
    stored: Vec<(&'static str, String)>,
}

fn take(cx: &Call) -> Result<Asked> {
    let protocol = cx.choice("Protocol", groups::PROTOCOLS)?;
    cx.only("MutualAuthentication.Mode", "off")?;
    let mut stored = Vec::from_iter(cx.text("SslPolicy").map(|policy| (POLICY, policy)));
    let group = match &cx.each("DefaultActions")[..] {
        [] => None,
        [action] => {
            let (group, rest) = take_action(cx, action)?;
            stored.push((ACTION, rest.to_string()));
            Some(group)
        }
        more => return Err(Error::unsupported("DefaultActions", format!("{} actions", more.len()), "one")),
    };
    Ok(Asked { protocol, port: take_port(cx, "Port")?, group, stored })
}

/// Returns the native id of the action's group, and its other members.
fn take_action(cx: &Call, action: &Params) -> Result<(String, Value)> {
    action.choice("Type", "forward")?.ok_or_else(|| Error::missing(&action.name("Type")))?;
    let stickiness = action.within("ForwardConfig.TargetGroupStickinessConfig");
    stickiness.only("Enabled", "false")?;
    let (mut named, mut weight) = (Vec::from_iter(action.text("TargetGroupArn")), None);
    for group in action.each("ForwardConfig.TargetGroups") {
        named.push(group.required("TargetGroupArn")?);
        weight = group.number("Weight", 1..=999)?;
    }
    named.dedup();
    let [arn] = &named[..] else {
        return Err(Error::unsupported(&action.name("ForwardConfig"), format!("{} target groups", named.len()), "one"));
    };
    let (order, duration) = (action.number("Order", 1..=50_000)?, stickiness.number("DurationSeconds", 0..=604_800)?);
    Ok((arns::target_group_id(cx, arn)?, json!({ "Order": order, "Weight": weight, "DurationSeconds": duration })))
}

/// Refuses to change the listeners of a load balancer from `lb create`, and to lead to its servers.
fn must_be_for_groups(row: &proto::Balancer, group: Option<&str>) -> Result<()> {
    if row.front.is_none() {
        let why = format!("Load balancer '{}' is from 'lb create': 'trefoil lb set' changes its ports.", row.name);
        return Err(Error::new("OperationNotPermitted", why));
    }
    let why = "That target group stands for the servers of another load balancer.";
    group.and_then(groups::owner).map_or(Ok(()), |_| Err(Error::new("TargetGroupAssociationLimit", why)))
}

fn protocol_of(listener: &proto::BalancerListener) -> String {
    if listener.protocol.is_empty() { "TCP".into() } else { listener.protocol.to_uppercase() }
}

/// Refuses a group of another protocol, as AWS does. One that is missing is left to the change.
async fn must_match(cx: &Call, protocol: &str, group: &str) -> Result<()> {
    match cx.read(calls::GetTargetGroup, named(cx, group)).await.optional()? {
        Some(row) if groups::protocol_of(&row) != protocol => {
            let why = format!(
                "The listener has the protocol {protocol}, and the target group {}.",
                groups::protocol_of(&row)
            );
            Err(Error::new("IncompatibleProtocols", why))
        }
        _ => Ok(()),
    }
}

/// Gives a native refusal the code that ELB has for it.
fn refusal(error: Error) -> Error {
    let Some(native) = error.native() else { return error };
    let code = match (native.known_code(), error.invalid_word()) {
        (Some(ErrorCode::AlreadyExists), _) => "DuplicateListener",
        (Some(ErrorCode::InUse), _) => "TargetGroupAssociationLimit",
        (Some(ErrorCode::NotFound), _) if native.noun == Some(Noun::Listener) => LISTENER.missing,
        (_, "listeners") => "TooManyListeners",
        (_, "targets") => "TooManyTargets",
        (_, "target_group") => "InvalidConfigurationRequest",
        _ => return error,
    };
    Error::new(code, error.message)
}

/// Answers with the listener that `is_it` picks.
fn answer(cx: &Call, row: &proto::Balancer, is_it: impl Fn(&proto::BalancerListener) -> bool) -> Value {
    json!({ "Listeners": of(row).iter().filter(|it| is_it(it)).map(|it| described(cx, row, it)).collect::<Vec<_>>() })
}

pub(super) async fn create(cx: &Call) -> Answer {
    let (Asked { protocol, port, group, stored }, mut labels) = (take(cx)?, tags::take(cx)?);
    let protocol = protocol.ok_or_else(|| Error::missing("Protocol"))?;
    let (port, group) =
        (port.ok_or_else(|| Error::missing("Port"))?, group.ok_or_else(|| Error::missing("DefaultActions"))?);
    let mut row = balancers::take(cx).await?;
    let is_it = |it: &proto::BalancerListener| it.port == port && protocol_of(it) == protocol;
    // AWS answers a second creation with the same settings like the first.
    if !of(&row).iter().any(|it| is_it(it) && it.target_group_id == group) {
        must_be_for_groups(&row, Some(&group))?;
        must_match(cx, &protocol, &group).await?;
        labels.extend(stored.into_iter().map(|(key, value)| proto::Label { key: format!("{HIDDEN}{key}"), value }));
        let (tenant, port, target_group) = (cx.tenant(), Some(port), Some(group));
        let request = proto::ListenerRequest {
            tenant,
            name: row.id,
            listener: 0,
            port,
            target_group,
            labels,
            protocol: protocol.to_lowercase(),
        };
        row = cx.change(calls::CreateListener, request).await.map_err(refusal)?;
    }
    Ok(answer(cx, &row, is_it))
}

pub(super) async fn modify(cx: &Call) -> Answer {
    let Asked { protocol, port, group, stored } = take(cx)?;
    let (row, old) = find(cx, &cx.required("ListenerArn")?).await?;
    must_be_for_groups(&row, group.as_deref())?;
    let changes = protocol.as_ref().is_some_and(|it| *it != protocol_of(&old))
        || group.as_ref().is_some_and(|it| *it != old.target_group_id);
    if changes {
        let protocol = protocol.clone().unwrap_or_else(|| protocol_of(&old));
        must_match(cx, &protocol, group.as_ref().unwrap_or(&old.target_group_id)).await?;
    }
    let labels = Edits::default().on(&row.id, &part(old.number));
    let labels = stored.into_iter().fold(labels, |edits, (key, value)| edits.hidden(key, value));
    let (tenant, listener, protocol) = (cx.tenant(), old.number, protocol.unwrap_or_default().to_lowercase());
    let request = proto::ListenerRequest {
        tenant,
        name: row.id,
        listener,
        port,
        target_group: group,
        labels: Vec::new(),
        protocol,
    };
    let row = cx.change_labeled(calls::SetListener, request, &labels).await.map_err(refusal)?;
    Ok(answer(cx, &row, |it| it.number == listener))
}

pub(super) async fn delete(cx: &Call) -> Answer {
    let arn = cx.required("ListenerArn")?;
    let (name, listener) = arns::listener_id(cx, &arn)?;
    // The listener is not looked up first, so that a repeated request gets its first answer.
    let request = proto::ListenerRequest { tenant: cx.tenant(), name, listener, ..Default::default() };
    let deleted = cx.change(calls::DeleteListener, request).await;
    deleted.recode(ErrorCode::Stale, "OperationNotPermitted").optional()?.ok_or_else(|| LISTENER.not_found(&arn))?;
    Ok(json!({}))
}

pub(super) async fn describe(cx: &Call) -> Answer {
    at_most_one(cx, &["LoadBalancerArn", "ListenerArns"])?;
    let list = cx.listing("Listener", "ListenerArn", &[])?.among("ListenerArns", "ListenerArn", LISTENER.missing)?;
    let rows = if list.wanted("ListenerArns").is_empty() {
        vec![balancers::take(cx).await?]
    } else {
        balancers::all(cx).await?
    };
    list.page(
        "Listeners",
        rows.iter().flat_map(|row| of(row).into_iter().map(move |it| described(cx, row, &it))).collect(),
    )
}

pub(super) async fn describe_rules(cx: &Call) -> Answer {
    at_most_one(cx, &["ListenerArn", "RuleArns"])?;
    let list = cx.listing("Rule", "RuleArn", &[])?.among("RuleArns", "RuleArn", "RuleNotFound")?;
    let rule = |row: &proto::Balancer, it: &proto::BalancerListener| {
        let arn = arns::listener_arn(cx, row, it.number).replacen(":listener/", ":listener-rule/", 1);
        let (arn, actions) = (format!("{arn}/{:016}", 0), [action(cx, row, it)]);
        json!({ "RuleArn": arn, "Priority": "default", "IsDefault": true, "Conditions": [], "Actions": actions })
    };
    if list.wanted("RuleArns").is_empty() {
        let (row, listener) = find(cx, &cx.required("ListenerArn")?).await?;
        return list.page("Rules", vec![rule(&row, &listener)]);
    }
    let rows = balancers::all(cx).await?;
    list.page("Rules", rows.iter().flat_map(|row| of(row).into_iter().map(move |it| rule(row, &it))).collect())
}

fn action(cx: &Call, row: &proto::Balancer, listener: &proto::BalancerListener) -> Value {
    let labels = row.labels.part(&part(listener.number));
    let stored: Value = labels.hidden(ACTION).and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
    let group = arns::group_arn(cx, &listener.target_group, &listener.target_group_id);
    json!({
        "Type": "forward",
        "Order": stored["Order"].as_u64(),
        "TargetGroupArn": group,
        "ForwardConfig": {
            "TargetGroups": [{ "TargetGroupArn": group, "Weight": stored["Weight"].as_u64().unwrap_or(1) }],
            "TargetGroupStickinessConfig": { "Enabled": false, "DurationSeconds": stored["DurationSeconds"].as_u64() },
        },
    })
}

fn described(cx: &Call, row: &proto::Balancer, listener: &proto::BalancerListener) -> Value {
    let labels = row.labels.part(&part(listener.number));
    json!({
        "ListenerArn": arns::listener_arn(cx, row, listener.number),
        "LoadBalancerArn": arns::of_balancer(cx, row),
        "Port": listener.port,
        "Protocol": protocol_of(listener),
        "SslPolicy": labels.hidden(POLICY),
        "DefaultActions": [action(cx, row, listener)],
    })
}
