//! The ARNs of load balancers, target groups and listeners. The name in one is only for people: its id counts.

use api::labels::Labeled;

use crate::prelude::*;

pub(super) const LISTENER: Kind = Kind::part("listener", "listener", "ListenerNotFound", "ValidationError");

fn id(cx: &Call, native: &str) -> String {
    format!("{}{:012}", cx.key.cloud_mark, number_of(native))
}

fn arn(cx: &Call, resource: &str) -> String {
    cx.arn("elasticloadbalancing", resource)
}

pub(super) fn balancer_arn(cx: &Call, name: &str, native: &str) -> String {
    arn(cx, &format!("loadbalancer/net/{name}/{}", id(cx, native)))
}

pub(super) fn of_balancer(cx: &Call, row: &proto::Balancer) -> String {
    balancer_arn(cx, row.labels.name_or(&row.name), &row.id)
}

pub(super) fn group_arn(cx: &Call, name: &str, native: &str) -> String {
    arn(cx, &format!("targetgroup/{name}/{}", id(cx, native)))
}

pub(crate) fn target_group_arn(cx: &Call, row: &proto::TargetGroup) -> String {
    group_arn(cx, row.labels.name_or(&row.name), &row.id)
}

pub(super) fn listener_arn(cx: &Call, row: &proto::Balancer, number: u32) -> String {
    arn(cx, &format!("listener/net/{}/{}/{number:016}", row.labels.name_or(&row.name), id(cx, &row.id)))
}

/// Returns the resource type of an ARN.
pub(super) fn resource_type(text: &str) -> &str {
    text.splitn(6, ':').nth(5).and_then(|resource| resource.split('/').next()).unwrap_or_default()
}

/// Returns the `count` words after the resource type. An ARN of another account or region is not found.
fn words<'a>(cx: &Call, kind: &Kind, text: &'a str, count: usize) -> Result<Vec<&'a str>> {
    let words: Vec<&str> = text.split('/').skip(1).collect();
    if !text.starts_with("arn:") || resource_type(text) != kind.resource || words.len() != count {
        return Err(Error::invalid("ARN", text, format!("that of a {}", kind.resource)));
    }
    if text.starts_with(&arn(cx, "")) { Ok(words) } else { Err(kind.not_found(text)) }
}

fn number(cx: &Call, kind: &Kind, text: &str, word: &str) -> Result<u64> {
    let digits = word.strip_prefix(&cx.key.cloud_mark).filter(|digits| digits.len() == 12);
    digits.and_then(|digits| digits.parse().ok()).ok_or_else(|| kind.not_found(text))
}

pub(super) fn balancer_id(cx: &Call, text: &str) -> Result<String> {
    Ok(format!("lb-{}", number(cx, &BALANCER, text, words(cx, &BALANCER, text, 3)?[2])?))
}

pub(crate) fn target_group_id(cx: &Call, text: &str) -> Result<String> {
    Ok(format!("tg-{}", number(cx, &TARGET_GROUP, text, words(cx, &TARGET_GROUP, text, 2)?[1])?))
}

/// Returns the native id of a listener's load balancer, and the listener's number.
pub(super) fn listener_id(cx: &Call, text: &str) -> Result<(String, u32)> {
    let words = words(cx, &LISTENER, text, 4)?;
    let own = words[3].parse().map_err(|_| LISTENER.not_found(text))?;
    Ok((format!("lb-{}", number(cx, &LISTENER, text, words[2])?), own))
}
