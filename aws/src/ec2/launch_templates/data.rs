//! `LaunchTemplateData`. It is stored twice: as the native template that scaling groups launch, and as the client wrote it, for
//! Describe and `RunInstances`. Versions never change, so the two cannot drift apart.

use std::collections::BTreeMap;

use api::labels::HIDDEN;
use prost::Message;

use crate::{
    ec2::{instances, snapshots, volumes},
    prelude::*,
};

/// Stands for the empty value of `NoDevice`, since a tree has no empty texts.
const LEFT_OUT: &str = "true";

/// Takes all parameters below `params`.
pub(super) fn take(params: &Params) -> Value {
    mark_left_out_devices(params);
    Some(params.tree("")).filter(Value::is_object).unwrap_or_else(|| json!({}))
}

fn mark_left_out_devices(params: &Params) {
    for mapping in params.each("BlockDeviceMappings").iter().filter(|mapping| mapping.has("NoDevice")) {
        mapping.put("NoDevice", &LEFT_OUT.into());
    }
}

/// Checks data as `RunInstances` does, and makes a native template of it.
pub(super) async fn machine(cx: &Call, mut data: Value) -> Result<proto::MachineTemplate> {
    let whole = Params::of(&json!({ "LaunchTemplateData": data }));
    let params = whole.within("LaunchTemplateData");
    for name in ["Placement.AvailabilityZone", "Placement.AvailabilityZoneId"] {
        params.text(name).map(|zone| cx.zone(&zone)).transpose()?;
    }
    let (vm, edits) = instances::order(cx, &params).await?;
    whole.done()?;
    let edits = proto::LabelEdits::decode(&edits.encoded()[..]).map_err(|error| Error::internal(error.to_string()))?;
    let mut labels = Vec::new();
    for proto::LabelEdit { noun, part, change, .. } in edits.edits {
        let made = |it: proto::Label| proto::MadeLabel {
            noun: noun.clone(),
            part: part.clone(),
            key: it.key,
            value: it.value,
        };
        labels.extend(change.unwrap_or_default().set.into_iter().map(made));
    }
    // Readers see the source, and user data may hold secrets.
    if let Some(members) = data.as_object_mut() {
        members.remove("UserData");
    }
    Ok(proto::MachineTemplate {
        image: vm.image,
        flavor: vm.flavor,
        disk_bytes: vm.disk_bytes,
        security_groups: vm.security_groups,
        key_pair: vm.key_pair,
        subnet: vm.subnet,
        floating_ip: vm.floating_ip,
        protected: vm.protected,
        metadata: vm.metadata,
        user_data: String::new(),
        user_data_base64: vm.user_data_base64,
        volumes: vm.new_volumes,
        labels,
        source: data.to_string(),
        options: (!vm.anti_affinity_group.is_empty())
            .then(|| proto::MachineOptions { anti_affinity_group: vm.anti_affinity_group, ..Default::default() }),
    })
}

/// Returns a version's data, as parameters of `RunInstances`.
pub(crate) fn data(cx: &Call, row: &proto::TemplateVersion) -> Value {
    let machine = row.machine.clone().unwrap_or_default();
    let stored = serde_json::from_str(&machine.source).ok().filter(Value::is_object);
    let mut data = stored.unwrap_or_else(|| take(&Params::of(&of_native(cx, &machine))));
    if !machine.user_data_base64.is_empty() {
        data["UserData"] = machine.user_data_base64.into();
    }
    data
}

/// Describes a template that no AWS client has written.
fn of_native(cx: &Call, machine: &proto::MachineTemplate) -> Value {
    let groups: Vec<String> = machine.security_groups.iter().map(|id| cx.id(&SECURITY_GROUP, id)).collect();
    let gib = |bytes: u64| (bytes > 0).then(|| bytes.div_ceil(1 << 30));
    let root = gib(machine.disk_bytes)
        .map(|size| json!({ "DeviceName": volumes::ROOT_DEVICE, "Ebs": { "VolumeSize": size } }));
    let volume = |(letter, it): (char, &proto::NewVolume)| {
        let snapshot =
            if it.image.is_empty() { cx.id(&SNAPSHOT, &it.snapshot) } else { snapshots::id_of_image(cx, &it.image) };
        json!({
            "DeviceName": if it.device.is_empty() { format!("/dev/sd{letter}") } else { it.device.clone() },
            "Ebs": {
                "VolumeSize": gib(it.size_bytes),
                "SnapshotId": snapshot,
                "VolumeType": it.kind,
                "DeleteOnTermination": it.ends_with_vm,
            },
        })
    };
    let mut tags = BTreeMap::<&str, Vec<Value>>::new();
    for label in machine.labels.iter().filter(|label| label.part.is_empty() && !label.key.starts_with(HIDDEN)) {
        let resource = if label.noun == "volume" { "volume" } else { "instance" };
        tags.entry(resource).or_default().push(json!({ "Key": label.key, "Value": label.value }));
    }
    let tags: Vec<Value> =
        tags.into_iter().map(|(resource, tags)| json!({ "ResourceType": resource, "Tags": tags })).collect();
    let metadata = machine.metadata.unwrap_or_default();
    let mut data = json!({
        "ImageId": cx.id(&IMAGE, &machine.image),
        "InstanceType": machine.flavor,
        "KeyName": machine.key_pair,
        "DisableApiTermination": machine.protected.then_some(true),
        "BlockDeviceMappings": root.into_iter().chain(('f'..='z').zip(&machine.volumes).map(volume)).collect::<Value>(),
        "TagSpecifications": tags,
        "MetadataOptions": {
            "HttpEndpoint": if metadata.off { "disabled" } else { "enabled" },
            "HttpTokens": if metadata.tokens_optional { "optional" } else { "required" },
            "HttpPutResponseHopLimit": (metadata.hop_limit > 0).then_some(metadata.hop_limit),
        },
    });
    if machine.subnet.is_empty() && machine.floating_ip.is_none() {
        data["SecurityGroupIds"] = groups.into();
    } else {
        let (subnet, is_public) = (cx.id(&SUBNET, &machine.subnet), machine.floating_ip);
        data["NetworkInterfaces"] =
            json!([{ "DeviceIndex": 0, "SubnetId": subnet, "AssociatePublicIpAddress": is_public, "Groups": groups }]);
    }
    data
}

/// Returns a version's data with the empty texts that a tree leaves out.
pub(super) fn described(cx: &Call, row: &proto::TemplateVersion) -> Value {
    let mut data = data(cx, row);
    for mapping in items(&mut data, "BlockDeviceMappings").filter(|mapping| !mapping["NoDevice"].is_null()) {
        mapping["NoDevice"] = "".into();
    }
    for tag in
        items(&mut data, "TagSpecifications").flat_map(|it| items(it, "Tags")).filter(|tag| tag["Value"].is_null())
    {
        tag["Value"] = "".into();
    }
    data
}

/// Iterates over the structures in a list. A source from the native API may be any JSON.
fn items<'a>(data: &'a mut Value, name: &str) -> impl Iterator<Item = &'a mut Value> + use<'a> {
    data.get_mut(name).and_then(Value::as_array_mut).into_iter().flatten().filter(|item| item.is_object())
}

/// Lays `new` over `old`, member by member. A list replaces a list.
pub(super) fn merged(old: Value, new: Value) -> Value {
    match (old, new) {
        (old, Value::Null) => old,
        (Value::Object(mut members), Value::Object(new)) => {
            for (name, value) in new {
                let old = members.remove(&name).unwrap_or_default();
                members.insert(name, merged(old, value));
            }
            Value::Object(members)
        }
        (_, new) => new,
    }
}

/// Lays each item of `new` over the item of `old` that `is_same` pairs it with, or appends it.
fn merged_items(old: Value, new: Value, is_same: impl Fn(&Value, &Value) -> bool) -> Value {
    let Value::Array(mut items) = old else { return new };
    let had = items.len();
    for item in new.as_array().into_iter().flatten() {
        match items[..had].iter().position(|old| is_same(old, item)) {
            Some(at) => items[at] = merged(items[at].take(), item.clone()),
            None => items.push(item.clone()),
        }
    }
    items.into()
}

/// Takes the `LaunchTemplate` of `RunInstances`, and puts its data under the request's own parameters. Returns the tags by which
/// clients find an instance's template, and the template's options that AWS has no parameters for.
pub(crate) async fn fill(cx: &Call) -> Result<(Vec<(String, String)>, proto::MachineOptions)> {
    // In a request NoDevice wins. Templates of public modules have both, and mean the disk.
    for mapping in cx.each("BlockDeviceMappings").iter().filter(|mapping| mapping.has("NoDevice")) {
        mapping.tree("Ebs");
    }
    let Some((version, _)) = super::take_chosen(cx, &cx.within("LaunchTemplate")).await? else {
        return Ok(Default::default());
    };
    mark_left_out_devices(cx);
    let Value::Object(data) = data(cx, &version) else { return Ok(Default::default()) };
    for (name, old) in data {
        let new = cx.tree(&name);
        let value = match name.as_str() {
            "BlockDeviceMappings" => {
                let is_same = |old: &Value, new: &Value| {
                    old["DeviceName"]
                        .as_str()
                        .zip(new["DeviceName"].as_str())
                        .is_some_and(|(old, new)| volumes::is_same_device(old, new))
                };
                let is_left_out = |it: &&Value| {
                    new.as_array().into_iter().flatten().any(|new| is_same(it, new) && !new["NoDevice"].is_null())
                };
                let kept: Value = old.as_array().into_iter().flatten().filter(|it| !is_left_out(it)).cloned().collect();
                merged_items(kept, new, is_same)
            }
            "NetworkInterfaces" => {
                let index = |card: &Value| card["DeviceIndex"].as_u64().unwrap_or(0);
                merged_items(old, new, |old, new| index(old) == index(new))
            }
            // Of two tags with one key, the later counts.
            "TagSpecifications" => merged_items(old, new, |_, _| false),
            _ => merged(old, new),
        };
        cx.put(&name, &value);
    }
    let marks = vec![
        ("aws:ec2launchtemplate:id".into(), cx.id(&LAUNCH_TEMPLATE, &version.template)),
        ("aws:ec2launchtemplate:version".into(), version.number.to_string()),
    ];
    Ok((marks, version.machine.and_then(|machine| machine.options).unwrap_or_default()))
}
