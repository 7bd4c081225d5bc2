//! The one policy that a group can have: a target for its CPU load.

use api::labels::Edits;

use super::{change, described::uuid, name_of, refused, take_group, take_managed, take_millis, take_one_or_all};
use crate::{error::shown, prelude::*};

const TYPE: &str = "TargetTrackingScaling";
const METRIC: &str = "ASGAverageCPUUtilization";

fn arn(cx: &Call, row: &proto::ScalingGroup, policy: &str) -> String {
    let (id, group) = (uuid(cx, row, 0), name_of(row));
    cx.arn("autoscaling", &format!("scalingPolicy:{id}:autoScalingGroupName/{group}:policyName/{policy}"))
}

pub(super) async fn put(cx: &Call) -> Answer {
    let kind = cx.text("PolicyType").unwrap_or_else(|| "SimpleScaling".into());
    if kind != TYPE {
        return Err(Error::unsupported("PolicyType", kind, TYPE));
    }
    // The Terraform provider sends zeros for what only other types of policy have.
    ["Cooldown", "ScalingAdjustment", "MinAdjustmentMagnitude"].iter().try_for_each(|name| cx.only(name, "0"))?;
    let tracking = cx.within("TargetTrackingConfiguration");
    tracking.refuse("CustomizedMetricSpecification", &format!("left out: the only metric is {METRIC}"))?;
    let metric = "PredefinedMetricSpecification.PredefinedMetricType";
    tracking.choice(metric, METRIC)?.ok_or_else(|| Error::missing(&tracking.name(metric)))?;
    let percent = tracking.float("TargetValue").ok_or_else(|| Error::missing(&tracking.name("TargetValue")))?;
    let permille = (percent * 10.0).round();
    if !(1.0..=1000.0).contains(&permille) || (percent * 10.0 - permille).abs() > 1e-6 {
        return Err(Error::invalid(&tracking.name("TargetValue"), percent, "0.1 to 100, in tenths"));
    }
    let policy = proto::CpuPolicy {
        name: cx.required("PolicyName")?,
        cpu_permille: permille as u32,
        only_grows: tracking.flag("DisableScaleIn") == Some(true),
        paused: cx.flag("Enabled") == Some(false),
        warmup_millis: take_millis(cx, "EstimatedInstanceWarmup")?,
    };
    let row = take_group(cx).await?;
    let arn = arn(cx, &row, &policy.name);
    change(cx, &row, proto::ScalingGroupRequest { policy: Some(policy), ..Default::default() }, Edits::default())
        .await?;
    Ok(json!({ "PolicyARN": arn, "Alarms": [] }))
}

/// Returns the group's policy if it has this name or ARN.
fn called<'a>(cx: &Call, row: &'a proto::ScalingGroup, name: &str) -> Option<&'a proto::CpuPolicy> {
    row.policy.as_ref().filter(|policy| policy.name == name || arn(cx, row, &policy.name) == name)
}

pub(super) async fn describe(cx: &Call) -> Answer {
    take_managed(cx);
    let (names, types) = (cx.texts("PolicyNames"), cx.texts("PolicyTypes"));
    let (list, groups) = (cx.listing("ScalingPolicy", "PolicyARN", &[])?, take_one_or_all(cx).await?);
    let is_meant = |row: &&proto::ScalingGroup| {
        (types.is_empty() || types.iter().any(|kind| kind == TYPE))
            && (names.is_empty() || names.iter().any(|name| called(cx, row, name).is_some()))
    };
    let described = |row: &proto::ScalingGroup| {
        let policy = row.policy.as_ref()?;
        Some(json!({
            "AutoScalingGroupName": name_of(row),
            "PolicyName": policy.name,
            "PolicyARN": arn(cx, row, &policy.name),
            "PolicyType": TYPE,
            "StepAdjustments": [],
            "EstimatedInstanceWarmup": policy.warmup_millis.map(|millis| millis / 1000),
            "Alarms": [],
            "TargetTrackingConfiguration": {
                "PredefinedMetricSpecification": { "PredefinedMetricType": METRIC },
                "TargetValue": f64::from(policy.cpu_permille) / 10.0,
                "DisableScaleIn": policy.only_grows,
            },
            "Enabled": !policy.paused,
        }))
    };
    list.page("ScalingPolicies", groups.iter().filter(is_meant).filter_map(described).collect())
}

pub(super) async fn delete(cx: &Call) -> Answer {
    let name = cx.required("PolicyName")?;
    if !cx.has("AutoScalingGroupName") && !name.starts_with("arn:") {
        return Err(Error::missing("AutoScalingGroupName, unless PolicyName is an ARN"));
    }
    let groups = take_one_or_all(cx).await?;
    let found = groups.iter().find_map(|row| Some((row, called(cx, row, &name)?.name.clone())));
    let (row, removes_policy) = found.ok_or_else(|| refused(format!("Policy '{}' not found.", shown(&name))))?;
    change(cx, row, proto::ScalingGroupRequest { removes_policy, ..Default::default() }, Edits::default()).await
}
