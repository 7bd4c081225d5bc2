//! Tags, which are labels. A resource without a row of its own has those of a part of another row.

use api::{
    Noun,
    labels::{Edits, HIDDEN, Labeled, thing},
};

use super::{interfaces, network_acls, security_groups};
use crate::{
    listing::{TEXT_KEY, wrong_cursor},
    prelude::*,
};

pub(crate) const ACTIONS: &[Action] = actions! {
    CreateTags => create, "Keys that begin with `trefoil:` are refused, and so are control characters. A terminated instance counts as not found.";
    DeleteTags => delete, "";
    DescribeTags => describe, "It leaves out terminated instances and deleted NAT gateways.";
};

/// The kinds that are rows.
const ROWS: [&Kind; 13] = [
    &INSTANCE,
    &VPC,
    &SUBNET,
    &SECURITY_GROUP,
    &IMAGE,
    &VOLUME,
    &SNAPSHOT,
    &ADDRESS,
    &KEY_PAIR,
    &ROUTE_TABLE,
    &INTERNET_GATEWAY,
    &NAT_GATEWAY,
    &LAUNCH_TEMPLATE,
];
/// The parts whose number is [`PART`] plus that of their row: their kind, their row's kind, and their name.
const PARTS: [(&Kind, &Kind, &str); 3] =
    [(&VOLUME, &INSTANCE, "root"), (&SNAPSHOT, &IMAGE, "snapshot"), (&SUBNET, &VPC, "subnet")];
/// Begins the keys of the tags that AWS sets itself.
const RESERVED: &str = "aws:";
const MAX_TAGS: usize = 50;
const MAX_RESOURCES: usize = 1000;

/// Takes `TagSpecifications`. `targets` says which rows, or which part of them, each resource type means.
pub(crate) fn take(params: &Params, targets: &[(&str, Noun, &str)]) -> Result<Edits> {
    let mut edits = Edits::default();
    for specification in params.each("TagSpecifications") {
        let resource = specification.required("ResourceType")?;
        let tags = pairs(&specification, "Tags")?;
        if targets.iter().all(|target| target.0 != resource) {
            let mut allowed: Vec<&str> = targets.iter().map(|target| target.0).collect();
            allowed.dedup();
            return Err(Error::invalid(&specification.name("ResourceType"), resource, allowed.join(" or ")));
        }
        for (_, noun, part) in targets.iter().filter(|target| target.0 == resource) {
            edits = tags.iter().fold(edits.on_made(*noun, part), |edits, (key, value)| edits.label(key, value));
        }
    }
    Ok(edits.on_created())
}

/// Takes a list of tags to set.
pub(crate) fn pairs(params: &Params, name: &str) -> Result<Vec<(String, String)>> {
    let pair = |tag: &Params| Ok((take_key(tag)?, tag.text("Value").unwrap_or_default()));
    let tags = params.each(name).iter().map(pair).collect::<Result<Vec<_>>>()?;
    if tags.len() > MAX_TAGS {
        return Err(Error::new("TagLimitExceeded", format!("A resource has at most {MAX_TAGS} tags.")));
    }
    Ok(tags)
}

/// Takes the key of a tag that a client may change.
pub(crate) fn take_key(tag: &Params) -> Result<String> {
    let key = tag.text("Key").unwrap_or_default();
    if key.is_empty() || key.starts_with(HIDDEN) || key.to_ascii_lowercase().starts_with(RESERVED) {
        let allowed = format!("a text that begins neither with '{RESERVED}' nor with '{HIDDEN}'");
        return Err(Error::invalid(&tag.name("Key"), key, allowed));
    }
    Ok(key)
}

/// Returns the member `Tags`.
pub(crate) fn list(labels: &impl Labeled) -> Value {
    labels.values().iter().map(|label| json!({ "Key": label.key, "Value": label.value })).collect()
}

async fn create(cx: &Call) -> Answer {
    let set = pairs(cx, "Tags")?.into_iter().map(|(key, value)| proto::Label { key, value }).collect();
    change(cx, proto::LabelChange { set, ..Default::default() }).await
}

async fn delete(cx: &Call) -> Answer {
    let removal = |tag: &Params| Ok(proto::LabelRemoval { key: take_key(tag)?, value: tag.text_or_empty("Value") });
    let remove = cx.each("Tags").iter().map(removal).collect::<Result<Vec<_>>>()?;
    change(cx, proto::LabelChange { clear: remove.is_empty(), remove, ..Default::default() }).await
}

async fn change(cx: &Call, change: proto::LabelChange) -> Answer {
    let ids = cx.texts("Resources");
    if !(1..=MAX_RESOURCES).contains(&ids.len()) {
        return Err(Error::invalid("Resources", format!("{} ids", ids.len()), format!("1 to {MAX_RESOURCES}")));
    }
    let mut things = Vec::new();
    for id in &ids {
        things.push(native(cx, id).await?);
    }
    let body = proto::ChangeLabelsRequest { tenant: cx.tenant(), things, change: Some(change) };
    match cx.change(calls::ChangeLabels, body).await {
        Err(error) if error.invalid_word().starts_with("the number of labels") => {
            Err(Error::new("TagLimitExceeded", error.message))
        }
        changed => changed.map(|_| json!({})),
    }
}

/// Returns the row or the part that an id means. The cloud checks that a row exists, but knows nothing of parts.
async fn native(cx: &Call, id: &str) -> Result<String> {
    let prefix = id.split_once('-').map_or("", |(prefix, _)| prefix);
    let named = |name: &str| proto::NamedRef { tenant: cx.tenant(), name: name.into(), stale: false };
    let (kind, row, part, exists) = match prefix {
        "i" => {
            let vm = cx.native(&INSTANCE, id)?;
            return super::instances::find(cx, &vm).await.map(|_| vm);
        }
        "eni" => {
            let (vm, slot) = interfaces::which(cx, id)?;
            let found = super::instances::find(cx, &vm).await.ok().and_then(|vm| vm.details);
            let exists = found.is_some_and(|details| details.cards.iter().any(|card| card.slot == slot));
            (&interfaces::INTERFACE, vm, format!("nic-{slot}"), exists)
        }
        "sgr" => {
            let (group, number) = security_groups::which_rule(cx, id)?;
            let found = cx.read(calls::GetSecurityGroup, named(&group)).await.optional()?;
            let exists = found.is_some_and(|group| group.listed.iter().any(|rule| rule.number == number));
            (&security_groups::RULE, group, format!("rule-{number}"), exists)
        }
        "acl" => {
            let network = format!("{}-{}", VPC.native, cx.number_in(&network_acls::ACL, id)?);
            let exists = cx.read(calls::GetNetwork, named(&network)).await.optional()?.is_some();
            (&network_acls::ACL, network, "acl".to_owned(), exists)
        }
        _ => {
            let unknown = || {
                Error::new("InvalidID", format!("The id '{}' is of nothing that has tags.", crate::error::shown(id)))
            };
            let kind = ROWS.into_iter().find(|kind| kind.prefix == prefix).ok_or_else(unknown)?;
            let Some(number) = cx.number_in(kind, id)?.checked_sub(PART) else { return cx.native(kind, id) };
            let (_, of, part) = PARTS.into_iter().find(|it| it.0.prefix == prefix).ok_or_else(|| kind.not_found(id))?;
            let row = format!("{}-{number}", of.native);
            let asked =
                proto::ListLabelsRequest { tenant: cx.tenant(), things: vec![row.clone()], ..Default::default() };
            let exists = cx.read(calls::ListLabels, asked).await.optional()?.is_some();
            (kind, row, part.to_owned(), exists)
        }
    };
    if exists { Ok(thing(&row, &part)) } else { Err(kind.not_found(id)) }
}

fn kind_of(row: &str) -> Option<&'static Kind> {
    ROWS.into_iter().find(|kind| row.rsplit_once('-').is_some_and(|(prefix, _)| prefix == kind.native))
}

/// Returns the kind and the id of a row or of its part, if EC2 knows it.
fn resource(cx: &Call, row: &str, part: &str) -> Option<(&'static Kind, String)> {
    let kind = kind_of(row)?;
    Some(match part.split_once('-') {
        None if part.is_empty() => (kind, cx.id(kind, row)),
        None if part == "acl" => (&network_acls::ACL, cx.id(&network_acls::ACL, row)),
        Some(("nic", slot)) => (&interfaces::INTERFACE, interfaces::id(cx, row, slot.parse().ok()?)),
        Some(("rule", number)) => (&security_groups::RULE, security_groups::rule_id(cx, row, number.parse().ok()?)),
        _ => {
            let (own, ..) = PARTS.into_iter().find(|it| it.1.native == kind.native && it.2 == part)?;
            (own, cx.numbered(own, PART + number_of(row)))
        }
    })
}

async fn describe(cx: &Call) -> Answer {
    // `tag:KEY` is not named after a member, and this shape has no `Tags`.
    let mut filters = Vec::new();
    for filter in cx.each("Filters") {
        let name = filter.required("Name")?;
        let values: Vec<String> = filter.each("Values").iter().filter_map(|value| value.text_or_empty("")).collect();
        match name.strip_prefix("tag:") {
            Some(key) => filters.extend([
                json!({ "Name": "key", "Values": [key.replace('\\', "\\\\").replace('*', "\\*").replace('?', "\\?")] }),
                json!({ "Name": "value", "Values": values }),
            ]),
            None => filters.push(json!({ "Name": name, "Values": values })),
        }
    }
    let aliases = [("tag-key", "Key"), ("tag-value", "Value")];
    let filters = Params::of(&json!({ "Filters": filters }));
    let filters = crate::filter::take(&filters, cx.model, "TagDescription", &aliases)?;
    let mut list = cx.listing("TagDescription", TEXT_KEY, &[])?;
    let mut next = Some(list.last_key().map(row_before).transpose()?.unwrap_or_default());
    let (mut filter_time, mut read) = (crate::filter::MAX_CPU_TIME, 0);
    while let Some((after, missing)) = next.zip(list.batch()) {
        // Batches grow while the filters pass few rows.
        let limit = missing.max(read).min(MAX_RESOURCES as u32);
        let request = proto::ListLabelsRequest { tenant: cx.tenant(), after, limit, ..Default::default() };
        let reply = cx.read(calls::ListLabels, request).await?;
        let mut rows = reply.things.iter().flat_map(|thing| described(cx, thing)).collect();
        crate::filter::retain(&filters, &mut rows, &mut filter_time)?;
        list.add(rows)?;
        (next, read) = (Some(reply.next).filter(|it| !it.is_empty()), read.saturating_add(limit));
    }
    list.page("Tags", Vec::new())
}

/// Returns the tags of a row and of its parts. Their keys begin with the row's place in the native list.
fn described(cx: &Call, thing: &proto::LabeledThing) -> Vec<Value> {
    let (Some(labels), Some(noun)) = (&thing.labels, Noun::from_word(&thing.noun)) else { return Vec::new() };
    let (row, mut tags) = (&thing.id, Vec::new());
    let parts = labels.parts.iter().map(|part| (part.part.as_str(), &part.values));
    for (part, values) in parts.chain([("", &labels.values)]) {
        let Some((kind, id)) = resource(cx, row, part) else { continue };
        tags.extend(values.iter().map(|proto::Label { key, value }| {
            let position = format!("{:03}{:020} {row} {id} {key}", noun as u8, number_of(row));
            json!({ "ResourceId": id, "ResourceType": kind.resource, "Key": key, "Value": value, TEXT_KEY: position })
        }));
    }
    tags
}

/// Returns the native cursor from which the row of this tag is listed again: a page may end among a row's tags.
fn row_before(position: &str) -> Result<String> {
    let row = position.split(' ').nth(1).unwrap_or_default();
    Ok(format!("{}-{}", kind_of(row).ok_or_else(wrong_cursor)?.native, number_of(row).saturating_sub(1)))
}
