//! Converts between EC2's permissions and native rules. A permission is one kind of traffic with many peers, and a rule has one.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, Ipv6Addr},
};

use api::proto::SecurityRule;

use super::{find, named};
use crate::prelude::*;

const ANYWHERE: &str = "0.0.0.0/0";
const NO_PREFIX_LISTS: &str = "left out; a rule names ranges or groups";

/// Takes the rules of `IpPermissions`, and those that an ingress action has at its top. `group` is the native id of their group.
pub(super) async fn take(cx: &Call, group: &str, is_ingress: bool) -> Result<Vec<SecurityRule>> {
    let mut rules = if is_ingress { take_top(cx, group).await? } else { Vec::new() };
    for permission in cx.each("IpPermissions") {
        permission.refuse("PrefixListIds", NO_PREFIX_LISTS)?;
        let before = rules.len();
        let traffic = take_traffic(&permission)?;
        let rule = |peer: &Params| SecurityRule {
            traffic: traffic.clone(),
            description: peer.text("Description").unwrap_or_default(),
            ..Default::default()
        };
        for (list, member) in [("IpRanges", "CidrIp"), ("Ipv6Ranges", "CidrIpv6")] {
            for peer in permission.each(list) {
                let range = take_range(&peer, member)?.ok_or_else(|| Error::missing(&peer.name(member)))?;
                rules.push(SecurityRule { range, ..rule(&peer) });
            }
        }
        for peer in permission.each("UserIdGroupPairs") {
            let group_id = take_peer(cx, &peer, group).await?;
            rules.push(SecurityRule { group_id, ..rule(&peer) });
        }
        if rules.len() == before {
            return Err(Error::missing(&permission.name("IpRanges")));
        }
    }
    Ok(rules)
}

async fn take_top(cx: &Call, group: &str) -> Result<Vec<SecurityRule>> {
    cx.only("SourceSecurityGroupOwnerId", &cx.account())?;
    if let Some(range) = take_range(cx, "CidrIp")? {
        return Ok(vec![SecurityRule { traffic: take_traffic(cx)?, range, ..Default::default() }]);
    }
    let Some(name) = cx.text("SourceSecurityGroupName") else { return Ok(Vec::new()) };
    let group_id = beside(cx, group, &name).await?;
    let kinds = match cx.has("IpProtocol") {
        true => vec![take_traffic(cx)?],
        false => ["icmp/all", "tcp/0-65535", "udp/0-65535"].map(String::from).into(),
    };
    Ok(kinds
        .into_iter()
        .map(|traffic| SecurityRule { traffic, group_id: group_id.clone(), ..Default::default() })
        .collect())
}

/// Takes an item of `UserIdGroupPairs`, and returns the native id of the group that it means.
async fn take_peer(cx: &Call, peer: &Params, group: &str) -> Result<String> {
    peer.only("UserId", &cx.account())?;
    let (name, network) = (peer.text("GroupName"), peer.text("VpcId").map(|id| cx.native(&VPC, &id)).transpose()?);
    let Some(id) = peer.text("GroupId") else {
        let name = name.ok_or_else(|| Error::missing(&peer.name("GroupId")))?;
        return match network {
            Some(network) => Ok(named(cx, &name, Some(&network)).await?.id),
            None => beside(cx, group, &name).await,
        };
    };
    let id = cx.native(&SECURITY_GROUP, &id)?;
    if name.is_some() || network.is_some() {
        let row = find(cx, &id).await?;
        if name.is_some_and(|name| name != super::name_of(&row)) || network.is_some_and(|it| it != row.network_id) {
            return Err(Error::combination(format!("The members of {} mean different groups.", peer.name(""))));
        }
    }
    Ok(id)
}

/// Returns the native id of the group with this name in the network of `group`.
async fn beside(cx: &Call, group: &str, name: &str) -> Result<String> {
    let network = find(cx, group).await?.network_id;
    Ok(named(cx, name, Some(&network)).await?.id)
}

/// Takes a rule of ModifySecurityGroupRules.
pub(super) fn take_single(cx: &Call, rule: &Params) -> Result<SecurityRule> {
    rule.refuse("PrefixListId", NO_PREFIX_LISTS)?;
    let (traffic, description) = (take_traffic(rule)?, rule.text("Description").unwrap_or_default());
    let group = rule.text("ReferencedGroupId").map(|id| cx.native(&SECURITY_GROUP, &id)).transpose()?;
    let (range, group_id) = match (take_range(rule, "CidrIpv4")?, take_range(rule, "CidrIpv6")?, group) {
        (Some(range), None, None) | (None, Some(range), None) => (range, String::new()),
        (None, None, Some(group)) => (String::new(), group),
        _ => return Err(Error::combination("A rule has exactly one of CidrIpv4, CidrIpv6 and ReferencedGroupId.")),
    };
    Ok(SecurityRule { traffic, range, group_id, description, ..Default::default() })
}

/// Takes `IpProtocol` and the ports, and returns the traffic as the cloud writes it.
fn take_traffic(params: &Params) -> Result<String> {
    let protocol = params.required("IpProtocol")?.to_ascii_lowercase();
    let (from, to) = (params.integer("FromPort"), params.integer("ToPort"));
    let wrong = |allowed: &str| {
        let [from, to] = [from, to].map(|port| port.map_or("nothing".into(), |port| port.to_string()));
        Error::invalid(&format!("{} and ToPort", params.name("FromPort")), format!("{from} to {to}"), allowed)
    };
    let ported = |name: &str| match from.zip(to).filter(|(from, to)| 0 <= *from && from <= to && *to <= 65535) {
        Some((from, to)) if from == to => Ok(format!("{name}/{from}")),
        Some((from, to)) => Ok(format!("{name}/{from}-{to}")),
        None => Err(wrong("two ports from 0 to 65535, the lower one first")),
    };
    let typed = |name: &str| match (from.unwrap_or(-1), to.unwrap_or(-1)) {
        (-1, -1) => Ok(format!("{name}/all")),
        (8, -1) if name == "icmp" => Ok("icmp".to_owned()),
        (kind @ 0..=255, -1) => Ok(format!("{name}/{kind}")),
        (kind @ 0..=255, code @ 0..=255) => Ok(format!("{name}/{kind}.{code}")),
        _ => Err(wrong("an ICMP type and a code from 0 to 255, or -1 for all codes, or -1 twice")),
    };
    // Other protocols have no ports, and EC2 documents that it ignores them there.
    match (protocol.as_str(), protocol.parse::<u8>()) {
        ("-1" | "all", _) => Ok("all".into()),
        ("tcp", _) | (_, Ok(6)) => ported("tcp"),
        ("udp", _) | (_, Ok(17)) => ported("udp"),
        ("icmp", _) | (_, Ok(1)) => typed("icmp"),
        ("icmpv6", _) | (_, Ok(58)) => typed("icmpv6"),
        (_, Ok(number)) => Ok(format!("protocol/{number}")),
        _ => Err(Error::invalid(
            &params.name("IpProtocol"),
            &protocol,
            "tcp, udp, icmp, icmpv6, -1, or a number up to 255",
        )),
    }
}

/// Takes a range, of IPv6 if the member's name says so. Like EC2, it clears the bits after the prefix.
fn take_range(params: &Params, member: &str) -> Result<Option<String>> {
    let Some(text) = params.text(member) else { return Ok(None) };
    let is_ipv6 = member.ends_with('6');
    let example = if is_ipv6 { "a range such as 2001:db8::/32" } else { "a range such as 198.51.100.0/24" };
    cleared(&text, is_ipv6).map(Some).ok_or_else(|| Error::invalid(&params.name(member), &text, example))
}

fn cleared(text: &str, is_ipv6: bool) -> Option<String> {
    let (address, prefix) = text.split_once('/')?;
    let prefix: u32 = prefix.parse().ok()?;
    let first = if is_ipv6 {
        let mask = u128::MAX.checked_shl(128u32.checked_sub(prefix)?).unwrap_or(0);
        Ipv6Addr::from(address.parse::<Ipv6Addr>().ok()?.to_bits() & mask).to_string()
    } else {
        let mask = u32::MAX.checked_shl(32u32.checked_sub(prefix)?).unwrap_or(0);
        Ipv4Addr::from(address.parse::<Ipv4Addr>().ok()?.to_bits() & mask).to_string()
    };
    Some(format!("{first}/{prefix}"))
}

/// Writes a rule as the cloud reads it.
pub(super) fn text(rule: &SecurityRule) -> String {
    match rule.group_id.as_str() {
        "" => format!("{}@{}", rule.traffic, rule.range),
        group => format!("{}@group:{group}", rule.traffic),
    }
}

/// Returns a rule's range, unless it names a group. A rule for everybody reads as one for all of IPv4.
pub(super) fn range(rule: &SecurityRule) -> Option<&str> {
    rule.group_id.is_empty().then_some(if rule.range.is_empty() { ANYWHERE } else { &rule.range })
}

/// Returns whether EC2 sees no difference between the traffic and the peers of two rules.
pub(super) fn is_same(one: &SecurityRule, other: &SecurityRule) -> bool {
    (&one.traffic, range(one), &one.group_id) == (&other.traffic, range(other), &other.group_id)
}

/// Returns the `IpProtocol` of native traffic, and its two ports if it has any.
pub(super) fn protocol(traffic: &str) -> (&str, Option<(i64, i64)>) {
    let number = |text: &str| text.parse().unwrap_or(-1);
    match traffic.split_once('/') {
        None if traffic == "icmp" => ("icmp", Some((8, -1))),
        None => ("-1", None),
        Some(("protocol", protocol)) => (protocol, None),
        Some((name @ ("icmp" | "icmpv6"), rest)) => {
            let (kind, code) = rest.split_once('.').unwrap_or((rest, ""));
            (name, Some((number(kind), number(code))))
        }
        Some((name, ports)) => {
            let (first, last) = ports.split_once('-').unwrap_or((ports, ports));
            (name, Some((number(first), number(last))))
        }
    }
}

/// Describes rules as permissions: one for each kind of traffic. `names` has the names of groups by their native ids.
pub(super) fn described<'a>(
    cx: &Call,
    rules: impl Iterator<Item = &'a SecurityRule>,
    names: &BTreeMap<&str, &str>,
) -> Vec<Value> {
    let mut kinds: BTreeMap<&str, [Vec<Value>; 3]> = BTreeMap::new();
    for rule in rules {
        let [ranges, ranges6, groups] = kinds.entry(&rule.traffic).or_default();
        let description = Some(&rule.description).filter(|text| !text.is_empty());
        match range(rule) {
            Some(range) if range.contains(':') => {
                ranges6.push(json!({ "CidrIpv6": range, "Description": description }))
            }
            Some(range) => ranges.push(json!({ "CidrIp": range, "Description": description })),
            None => groups.push(json!({
                "GroupId": cx.id(&SECURITY_GROUP, &rule.group_id),
                "UserId": cx.account(),
                "Description": description,
                "_GroupName": names.get(rule.group_id.as_str()),
            })),
        }
    }
    let permission = |(traffic, [ranges, ranges6, groups]): (&str, [Vec<Value>; 3])| {
        let (protocol, ports) = protocol(traffic);
        let (from, to) = ports.unzip();
        json!({
            "IpProtocol": protocol,
            "FromPort": from,
            "ToPort": to,
            "IpRanges": ranges,
            "Ipv6Ranges": ranges6,
            "UserIdGroupPairs": groups,
            "PrefixListIds": [],
        })
    };
    kinds.into_iter().map(permission).collect()
}
