//! The rules for target groups and listeners.

use api::defaults;
use model::{Listener, TargetCheck};
use serde_json::json;

use super::{Row, Rule::*};

pub(super) fn rows() -> Vec<Row> {
    let usual = TargetCheck::default();
    let settings = "check check_port check_interval_millis check_timeout_millis rise fall check_statuses drain_millis";
    vec![
        ("CreateTargetGroup CreateGroupBalancer", "name", Means("its long id")),
        ("CreateTargetGroup", "network port", Required),
        ("CreateTargetGroup", "check", Usual(json!(usual.kind.to_string()))),
        ("CreateTargetGroup", "check_port", Means("each target's own port")),
        ("CreateTargetGroup", "check_interval_millis", Usual(json!(usual.interval_millis))),
        ("CreateTargetGroup", "check_timeout_millis", Usual(json!(usual.timeout_millis))),
        ("CreateTargetGroup", "rise", Usual(json!(usual.rise))),
        ("CreateTargetGroup", "fall", Usual(json!(usual.fall))),
        ("CreateTargetGroup", "check_statuses", Usual(json!(usual.statuses.to_string()))),
        ("CreateTargetGroup", "drain_millis", Usual(json!(Listener::default().drain_millis))),
        ("SetTargetGroup", settings, Kept),
        ("SetTargetGroup", "network port", Unused),
        ("AddTargets RemoveTargets", "targets", Required),
        ("AddTargets", "now", Unused),
        ("RemoveTargets", "now", Means("no")),
        ("CreateGroupBalancer", "network", RequiredUnless("subnets")),
        ("CreateGroupBalancer", "flavor", Usual(json!(defaults::FLAVOR))),
        ("CreateGroupBalancer", "subnets", Means("any of its network")),
        ("CreateGroupBalancer", "pair", Means("two directors only with two subnets")),
        ("CreateGroupBalancer", "security_groups", Means("everybody may call its ports")),
        ("CreateGroupBalancer", "public", Means("no")),
        ("CreateGroupBalancer", "floating_ip", Means("a new one, if it is public")),
        ("ConfigureBalancer", "protected security_groups", Kept),
        ("ConfigureBalancer", "subnets", Means("as it is")),
        ("CreateListener", "port target_group", Required),
        ("CreateListener", "labels", Means("none")),
        ("CreateListener", "protocol", Means("tcp")),
        ("SetListener", "protocol", Means("as it is")),
        ("CreateListener", "listener", Unused),
        ("SetListener DeleteListener", "listener", Required),
        ("SetListener", "port target_group", Kept),
        ("SetListener", "labels", Unused),
        ("DeleteListener", "port target_group labels protocol", Unused),
    ]
}
