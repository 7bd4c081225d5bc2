//! The actions on the rules of security groups. Each change is one native call, which makes all its edits or none.

use api::{
    Noun,
    labels::Labeled,
    proto::{SecurityGroup, SecurityRule, SecurityRuleEdit},
};

use super::{all, find, permission, take_group};
use crate::{ec2::tags, prelude::*};

pub(crate) const RULE: Kind = Kind::part(
    "sgr",
    "security-group-rule",
    "InvalidSecurityGroupRuleId.NotFound",
    "InvalidSecurityGroupRuleId.Malformed",
);
/// A rule's number takes the last four digits of its id, and its group's number the others.
const NUMBERS: u64 = 10_000;

pub(crate) fn rule_id(cx: &Call, native_group: &str, number: u32) -> String {
    cx.numbered(&RULE, number_of(native_group) * NUMBERS + u64::from(number))
}

/// Returns the native id of a rule's group, and the rule's number.
pub(crate) fn which_rule(cx: &Call, id: &str) -> Result<(String, u32)> {
    let number = cx.number_in(&RULE, id)?;
    Ok((format!("{}-{}", SECURITY_GROUP.native, number / NUMBERS), (number % NUMBERS) as u32))
}

/// Returns the number of a rule that must be one of this group.
fn number_in(cx: &Call, group: &str, id: &str) -> Result<u32> {
    let (of, number) = which_rule(cx, id)?;
    if of == group && number > 0 { Ok(number) } else { Err(RULE.not_found(id)) }
}

fn direction(cx: &Call) -> &'static str {
    if cx.action.ends_with("Egress") { "out" } else { "in" }
}

/// Takes the group, and the rules that the request has as permissions. `other` is a parameter that may stand in for them.
async fn take(cx: &Call, other: Option<&str>) -> Result<(String, Vec<SecurityRule>)> {
    let group = take_group(cx).await?;
    if !["IpPermissions", "CidrIp", "SourceSecurityGroupName"].into_iter().chain(other).any(|name| cx.has(name)) {
        return Err(Error::missing("IpPermissions"));
    }
    let rules = permission::take(cx, &group, direction(cx) == "in").await?;
    Ok((group, rules))
}

fn by_content(cx: &Call, action: &str, rule: &SecurityRule) -> SecurityRuleEdit {
    let (rule, description) = (permission::text(rule), rule.description.clone());
    SecurityRuleEdit { action: action.into(), direction: direction(cx).into(), number: 0, rule, description }
}

fn by_number(cx: &Call, action: &str, number: u32) -> SecurityRuleEdit {
    SecurityRuleEdit { action: action.into(), direction: direction(cx).into(), number, ..Default::default() }
}

async fn edit(
    cx: &Call,
    group: String,
    edits: Vec<SecurityRuleEdit>,
    labels: Vec<proto::Label>,
) -> Result<SecurityGroup> {
    if edits.is_empty() {
        // A permission without peers has no rules. EC2 accepts it, and Terraform sends it for an empty list of ranges.
        return find(cx, &group).await;
    }
    let missing = if edits.iter().any(|edit| edit.number > 0) { RULE.missing } else { "InvalidPermission.NotFound" };
    let body = proto::EditSecurityRulesRequest { tenant: cx.tenant(), name: group, edits, labels };
    cx.change(calls::EditSecurityRules, body).await.map_err(|mut error| {
        let is_of_rule = error.native().is_some_and(|native| native.noun == Some(Noun::SecurityRule));
        error.code = match is_of_rule {
            true if error.is(ErrorCode::NotFound) => missing,
            true => "InvalidPermission.Duplicate",
            false if error.invalid_word() == "rules" => "RulesPerSecurityGroupLimitExceeded",
            false if error.invalid_word() == "group" => SECURITY_GROUP.missing,
            false => error.code,
        };
        error
    })
}

pub(super) async fn authorize(cx: &Call) -> Answer {
    let mut labels = Vec::new();
    for specification in cx.each("TagSpecifications") {
        let resource = specification.required("ResourceType")?;
        if resource != RULE.resource {
            return Err(Error::invalid(&specification.name("ResourceType"), resource, RULE.resource));
        }
        labels.extend(tags::pairs(&specification, "Tags")?.into_iter().map(|(key, value)| proto::Label { key, value }));
    }
    let (group, rules) = take(cx, None).await?;
    let group = edit(cx, group, rules.iter().map(|rule| by_content(cx, "add", rule)).collect(), labels).await?;
    let added: Vec<Value> =
        rules.iter().filter_map(|rule| listed(cx, &group, rule)).map(|it| described(cx, &group, it)).collect();
    Ok(json!({ "Return": true, "SecurityGroupRules": added }))
}

/// Finds a rule of the request among those of the group.
fn listed<'a>(cx: &Call, group: &'a SecurityGroup, rule: &SecurityRule) -> Option<&'a SecurityRule> {
    group.listed.iter().find(|it| it.direction == direction(cx) && permission::is_same(it, rule))
}

pub(super) async fn revoke(cx: &Call) -> Answer {
    let (group, rules) = take(cx, Some("SecurityGroupRuleIds")).await?;
    let numbers =
        cx.texts("SecurityGroupRuleIds").iter().map(|id| number_in(cx, &group, id)).collect::<Result<Vec<_>>>()?;
    let before = find(cx, &group).await?;
    let edits = rules.iter().map(|rule| by_content(cx, "remove", rule));
    let edits: Vec<_> = edits.chain(numbers.iter().map(|number| by_number(cx, "remove", *number))).collect();
    edit(cx, group, edits, Vec::new()).await?;
    let numbered = before.listed.iter().filter(|it| numbers.contains(&it.number));
    let revoked = |rule: &SecurityRule| {
        let mut row = summary(cx, &before, rule);
        row["ReferencedGroupId"] = json!((!rule.group_id.is_empty()).then(|| cx.id(&SECURITY_GROUP, &rule.group_id)));
        row
    };
    let revoked: Vec<Value> =
        rules.iter().filter_map(|rule| listed(cx, &before, rule)).chain(numbered).map(revoked).collect();
    Ok(json!({ "Return": true, "RevokedSecurityGroupRules": revoked }))
}

pub(super) async fn update_descriptions(cx: &Call) -> Answer {
    let (group, rules) = take(cx, Some("SecurityGroupRuleDescriptions")).await?;
    let mut edits: Vec<_> = rules.iter().map(|rule| by_content(cx, "describe", rule)).collect();
    for item in cx.each("SecurityGroupRuleDescriptions") {
        let number = number_in(cx, &group, &item.required("SecurityGroupRuleId")?)?;
        let description = item.text("Description").unwrap_or_default();
        edits.push(SecurityRuleEdit { description, ..by_number(cx, "describe", number) });
    }
    edit(cx, group, edits, Vec::new()).await?;
    Ok(json!({ "Return": true }))
}

pub(super) async fn modify(cx: &Call) -> Answer {
    let (group, mut edits) = (cx.take_id("GroupId", &SECURITY_GROUP)?, Vec::new());
    for item in cx.each("SecurityGroupRules") {
        let number = number_in(cx, &group, &item.required("SecurityGroupRuleId")?)?;
        let rule = item.within("SecurityGroupRule");
        if !rule.has("IpProtocol") {
            return Err(Error::invalid(&rule.name("IpProtocol"), "nothing", "a protocol, such as tcp or -1"));
        }
        let rule = permission::take_single(cx, &rule)?;
        // The rule keeps its direction.
        edits.push(SecurityRuleEdit { number, direction: String::new(), ..by_content(cx, "replace", &rule) });
    }
    edit(cx, group, edits, Vec::new()).await?;
    Ok(json!({ "Return": true }))
}

pub(super) async fn describe(cx: &Call) -> Answer {
    for filter in cx.peek().each("Filters").iter().filter(|it| it.text("Name").as_deref() == Some("group-id")) {
        for id in filter.texts("Values").iter().filter(|id| !id.contains(['*', '?']) && !id.starts_with("sg-")) {
            cx.native(&SECURITY_GROUP, id)?;
        }
    }
    let list = cx.listing("SecurityGroupRule", "SecurityGroupRuleId", &[])?;
    let mut list = list.among("SecurityGroupRuleIds", "SecurityGroupRuleId", RULE.missing)?;
    let wanted = list.wanted("SecurityGroupRuleIds").iter().map(|id| Ok(which_rule(cx, id)?.0));
    let wanted = wanted.collect::<Result<Vec<String>>>()?;
    let rows = |group: &SecurityGroup| group.listed.iter().map(|rule| described(cx, group, rule)).collect::<Vec<_>>();
    let mut groups = all(cx).await?;
    if !wanted.is_empty() {
        return list
            .page("SecurityGroupRules", groups.iter().filter(|it| wanted.contains(&it.id)).flat_map(rows).collect());
    }
    let first = list.last_number(cx, &RULE)? / NUMBERS;
    groups.sort_by_key(|group| number_of(&group.id));
    for group in groups.iter().filter(|group| number_of(&group.id) >= first) {
        if list.batch().is_none() {
            break;
        }
        list.add(rows(group))?;
    }
    list.page("SecurityGroupRules", Vec::new())
}

/// Returns the members that a rule and a revoked rule have in common.
fn summary(cx: &Call, group: &SecurityGroup, rule: &SecurityRule) -> Value {
    let (protocol, ports) = permission::protocol(&rule.traffic);
    let ((from, to), range) = (ports.unwrap_or((-1, -1)), permission::range(rule));
    json!({
        "SecurityGroupRuleId": rule_id(cx, &group.id, rule.number),
        "GroupId": cx.id(&SECURITY_GROUP, &group.id),
        "IsEgress": rule.direction == "out",
        "IpProtocol": protocol,
        "FromPort": from,
        "ToPort": to,
        "CidrIpv4": range.filter(|range| !range.contains(':')),
        "CidrIpv6": range.filter(|range| range.contains(':')),
        "Description": Some(&rule.description).filter(|text| !text.is_empty()),
    })
}

fn described(cx: &Call, group: &SecurityGroup, rule: &SecurityRule) -> Value {
    let (mut row, id) = (summary(cx, group, rule), rule_id(cx, &group.id, rule.number));
    row["GroupOwnerId"] = cx.account().into();
    row["SecurityGroupRuleArn"] = cx.arn("ec2", &format!("{}/{id}", RULE.resource)).into();
    row["Tags"] = tags::list(&group.labels.part(&format!("rule-{}", rule.number)));
    if !rule.group_id.is_empty() {
        row["ReferencedGroupInfo"] =
            json!({ "GroupId": cx.id(&SECURITY_GROUP, &rule.group_id), "UserId": cx.account() });
    }
    row
}
