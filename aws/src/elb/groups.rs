//! Target groups. The servers and the check of a load balancer from `lb create` show as a group too.

use api::labels::{Edits, Labeled};

use super::{arns, at_most_one, balancers, misconfigured, named, tags, take_name, take_port};
use crate::prelude::*;

/// AWS's statuses for a passed check, and the only ones of a load balancer's own servers.
const STATUSES: &str = "200-399";
const DRAIN_MILLIS: u64 = 300_000;
/// The part of a load balancer that has the labels of its own group.
const OWN_PART: &str = "group";

/// Returns the id of the load balancer whose own servers this group stands for.
pub(super) fn owner(id: &str) -> Option<String> {
    number_of(id).checked_sub(PART).map(|number| format!("lb-{number}"))
}

pub(super) fn own_id(row: &proto::Balancer) -> String {
    format!("tg-{}", PART + number_of(&row.id))
}

/// Returns the row and the part that have a group's labels.
pub(super) fn labelled(id: &str) -> (String, &'static str) {
    owner(id).map_or_else(|| (id.into(), ""), |balancer| (balancer, OWN_PART))
}

/// Shows a load balancer's own servers as a group, at the port to which its first port leads.
fn own_group(row: proto::Balancer) -> Option<proto::TargetGroup> {
    if row.front.is_some() {
        return None;
    }
    let port = row.ports.first()?.rsplit(':').next()?.parse().ok()?;
    let target = |it: &proto::BalancerServer| proto::GroupTarget {
        vm_id: it.vm_id.clone(),
        port,
        state: it.state.clone(),
        reason: it.reason.clone(),
        ..Default::default()
    };
    let name = row.labels.name_or(&row.name).to_owned();
    Some(proto::TargetGroup {
        id: own_id(&row),
        balancer: name.clone(),
        name,
        port,
        targets: row.servers.iter().map(target).collect(),
        labels: row.labels.part(OWN_PART),
        network_id: row.network_id,
        check: row.check,
        check_port: row.check_port,
        check_interval_millis: row.check_interval_millis,
        check_timeout_millis: row.check_timeout_millis,
        rise: row.rise,
        fall: row.fall,
        check_statuses: STATUSES.into(),
        drain_millis: row.drain_millis,
        balancer_id: row.id,
        ..Default::default()
    })
}

async fn all(cx: &Call) -> Result<Vec<proto::TargetGroup>> {
    let mut rows = all!(cx, ListTargetGroups, target_groups)?;
    rows.extend(balancers::all(cx).await?.into_iter().filter_map(own_group));
    Ok(rows)
}

/// Finds a group by its ARN, with its targets' health.
pub(super) async fn find(cx: &Call, arn: &str) -> Result<proto::TargetGroup> {
    let id = arns::target_group_id(cx, arn)?;
    let row = match owner(&id) {
        Some(balancer) => cx.read(calls::GetBalancer, named(cx, &balancer)).await.optional()?.and_then(own_group),
        None => cx.read(calls::GetTargetGroup, named(cx, &id)).await.optional()?,
    };
    row.ok_or_else(|| TARGET_GROUP.not_found(arn))
}

pub(super) async fn take(cx: &Call) -> Result<proto::TargetGroup> {
    find(cx, &cx.required("TargetGroupArn")?).await
}

/// Changes the settings that `request` has.
pub(super) async fn set(
    cx: &Call,
    id: &str,
    request: proto::TargetGroupRequest,
    labels: &Edits,
) -> Result<proto::TargetGroup> {
    let Some(name) = owner(id) else {
        let request = proto::TargetGroupRequest { tenant: cx.tenant(), name: id.into(), ..request };
        return cx.change_labeled(calls::SetTargetGroup, request, labels).await;
    };
    if let Some(statuses) = request.check_statuses.filter(|statuses| statuses != STATUSES) {
        return Err(Error::unsupported(
            "Matcher.HttpCode",
            statuses,
            format!("{STATUSES} for a load balancer from 'lb create'"),
        ));
    }
    let request = proto::BalancerRequest {
        tenant: cx.tenant(),
        name,
        check: request.check,
        check_port: request.check_port,
        check_interval_millis: request.check_interval_millis,
        check_timeout_millis: request.check_timeout_millis,
        rise: request.rise,
        fall: request.fall,
        drain_millis: request.drain_millis,
        ..Default::default()
    };
    own_group(cx.change_labeled(calls::SetBalancer, request, labels).await?).ok_or_else(|| TARGET_GROUP.not_found(id))
}

/// Takes the settings of a health check. `old` is the check that the group has.
fn take_check(cx: &Call, old: &str) -> Result<proto::TargetGroupRequest> {
    cx.only("HealthCheckEnabled", "true")?;
    let old_path = old.strip_prefix("http:");
    let protocol = cx.choice("HealthCheckProtocol", "TCP|HTTP")?;
    let (path, check_statuses) = (cx.text("HealthCheckPath"), cx.text("Matcher.HttpCode"));
    let is_http = protocol.as_ref().map_or(old_path.is_some(), |protocol| protocol == "HTTP");
    if !is_http && (path.is_some() || check_statuses.is_some()) {
        return Err(misconfigured("HealthCheckPath and Matcher need the HealthCheckProtocol HTTP."));
    }
    let check = if is_http { format!("http:{}", path.as_deref().or(old_path).unwrap_or("/")) } else { "tcp".into() };
    let port = |text: String| match text.parse::<u16>() {
        Ok(port @ 1..) => Ok(u32::from(port)),
        _ if text == "traffic-port" => Ok(0),
        _ => Err(Error::invalid("HealthCheckPort", text, "traffic-port, or 1 to 65535")),
    };
    let count = |name| Ok::<_, Error>(cx.number(name, 2..=10)?.and_then(|count| u32::try_from(count).ok()));
    Ok(proto::TargetGroupRequest {
        check: (protocol.is_some() || path.is_some()).then_some(check),
        check_port: cx.text("HealthCheckPort").map(port).transpose()?,
        check_interval_millis: cx.number("HealthCheckIntervalSeconds", 5..=300)?.map(|seconds| seconds * 1000),
        check_timeout_millis: cx.number("HealthCheckTimeoutSeconds", 2..=120)?.map(|seconds| seconds * 1000),
        rise: count("HealthyThresholdCount")?,
        fall: count("UnhealthyThresholdCount")?,
        check_statuses,
        ..Default::default()
    })
}

/// The key of the flag of a group whose targets are named by their addresses.
const BY_ADDRESS: &str = "by-address";

pub(super) fn is_by_address(row: &proto::TargetGroup) -> bool {
    row.labels.hidden(BY_ADDRESS).is_some()
}

pub(super) const PROTOCOLS: &str = "TCP|UDP|TCP_UDP";
/// The key of a group's protocol, unless that is TCP. Natively only listeners have one.
const PROTOCOL: &str = "protocol";

pub(super) fn protocol_of(row: &proto::TargetGroup) -> &str {
    row.labels.hidden(PROTOCOL).unwrap_or("TCP")
}

pub(super) async fn create(cx: &Call) -> Answer {
    let name = take_name(cx)?;
    let by_address = cx.choice("TargetType", "instance|ip")?.is_some_and(|it| it == "ip");
    cx.only("IpAddressType", "ipv4")?;
    cx.only("QuicCidEncryptionEnabled", "false")?;
    let protocol = cx.choice("Protocol", PROTOCOLS)?.ok_or_else(|| Error::missing("Protocol"))?;
    let port = take_port(cx, "Port")?.ok_or_else(|| Error::missing("Port"))?;
    let labels = tags::take(cx)?.into_iter().fold(Edits::default(), |edits, it| edits.label(it.key, it.value));
    let labels = if by_address { labels.hidden(BY_ADDRESS, "true") } else { labels };
    let labels = if protocol == "TCP" { labels } else { labels.hidden(PROTOCOL, protocol.clone()) };
    let given = take_check(cx, "tcp")?;
    let check = given.check.unwrap_or_else(|| "tcp".into());
    let request = proto::TargetGroupRequest {
        tenant: cx.tenant(),
        name: String::new(),
        network: cx.take_id("VpcId", &VPC)?,
        port,
        check_port: given.check_port.or(Some(0)),
        check_interval_millis: given.check_interval_millis.or(Some(30_000)),
        check_timeout_millis: given.check_timeout_millis.or(Some(if check == "tcp" { 10_000 } else { 6000 })),
        rise: given.rise.or(Some(5)),
        fall: given.fall.or(Some(2)),
        check_statuses: given.check_statuses.or_else(|| Some(STATUSES.into())),
        drain_millis: Some(DRAIN_MILLIS),
        check: Some(check),
    };
    // AWS answers a second creation with the same settings like the first.
    let row = match all(cx).await?.into_iter().find(|row| row.labels.name_or(&row.name) == name) {
        Some(row)
            if is_as_asked(&row, &request) && is_by_address(&row) == by_address && protocol_of(&row) == protocol =>
        {
            row
        }
        Some(_) => {
            let why = format!("A target group named '{name}' exists, with other settings.");
            return Err(Error::new("DuplicateTargetGroupName", why));
        }
        None => {
            let made = cx.change_labeled(calls::CreateTargetGroup, request, &labels.title(name)).await;
            made.recode(ErrorCode::AlreadyExists, "DuplicateTargetGroupName")
                .recode(ErrorCode::QuotaExceeded, "TooManyTargetGroups")?
        }
    };
    Ok(json!({ "TargetGroups": [described(cx, &row)] }))
}

fn is_as_asked(row: &proto::TargetGroup, asked: &proto::TargetGroupRequest) -> bool {
    let has = proto::TargetGroupRequest {
        network: row.network_id.clone(),
        port: row.port,
        check: Some(row.check.clone()),
        check_port: Some(row.check_port),
        check_interval_millis: Some(row.check_interval_millis),
        check_timeout_millis: Some(row.check_timeout_millis),
        rise: Some(row.rise),
        fall: Some(row.fall),
        check_statuses: Some(row.check_statuses.clone()),
        ..asked.clone()
    };
    has == *asked && owner(&row.id).is_none()
}

pub(super) async fn describe(cx: &Call) -> Answer {
    at_most_one(cx, &["LoadBalancerArn", "TargetGroupArns", "Names"])?;
    let list = cx.listing("TargetGroup", "TargetGroupArn", &[])?;
    let list = list.among("TargetGroupArns", "TargetGroupArn", TARGET_GROUP.missing)?;
    let list = list.among("Names", "TargetGroupName", TARGET_GROUP.missing)?;
    let mut rows = all(cx).await?;
    if let Some(arn) = cx.text("LoadBalancerArn") {
        let balancer = balancers::find(cx, &arns::balancer_id(cx, &arn)?).await?;
        rows.retain(|row| row.balancer_id == balancer.id);
    }
    list.page("TargetGroups", rows.iter().map(|row| described(cx, row)).collect())
}

pub(super) async fn modify(cx: &Call) -> Answer {
    let row = take(cx).await?;
    let request = take_check(cx, &row.check)?;
    let row = set(cx, &row.id, request, &Edits::default()).await?;
    Ok(json!({ "TargetGroups": [described(cx, &row)] }))
}

pub(super) async fn delete(cx: &Call) -> Answer {
    // AWS deletes a group that does not exist without complaint.
    let row = match take(cx).await {
        Err(error) if error.code == TARGET_GROUP.missing => return Ok(json!({})),
        row => row?,
    };
    if owner(&row.id).is_some() {
        return Err(Error::new("ResourceInUse", format!("This group goes with load balancer '{}'.", row.balancer)));
    }
    cx.change(calls::DeleteTargetGroup, named(cx, &row.id)).await.optional()?;
    Ok(json!({}))
}

fn described(cx: &Call, row: &proto::TargetGroup) -> Value {
    let path = row.check.strip_prefix("http:");
    let balancer = (!row.balancer_id.is_empty()).then(|| arns::balancer_arn(cx, &row.balancer, &row.balancer_id));
    let protocol = if path.is_some() { "HTTP" } else { "TCP" };
    let check_port = if row.check_port == 0 { "traffic-port".into() } else { row.check_port.to_string() };
    json!({
        "TargetGroupArn": arns::target_group_arn(cx, row),
        "TargetGroupName": row.labels.name_or(&row.name),
        "Protocol": protocol_of(row),
        "Port": row.port,
        "VpcId": cx.id(&VPC, &row.network_id),
        "HealthCheckEnabled": true,
        "HealthCheckProtocol": protocol,
        "HealthCheckPort": check_port,
        "HealthCheckPath": path,
        "Matcher": path.map(|_| json!({ "HttpCode": row.check_statuses })),
        "HealthCheckIntervalSeconds": row.check_interval_millis.div_ceil(1000),
        "HealthCheckTimeoutSeconds": row.check_timeout_millis.div_ceil(1000),
        "HealthyThresholdCount": row.rise,
        "UnhealthyThresholdCount": row.fall,
        "LoadBalancerArns": Vec::from_iter(balancer),
        "TargetType": if is_by_address(row) { "ip" } else { "instance" },
        "IpAddressType": "ipv4",
    })
}
