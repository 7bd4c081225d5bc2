//! The examples for launch templates and scaling groups.

use serde_json::json;

use super::Example;

pub(super) fn all() -> Vec<Example> {
    let machine = json!({ "image": "one", "flavor": "tiny" });
    let template = |name| ("CreateLaunchTemplate", json!({ "tenant": "acme", "name": name, "machine": machine }));
    let group = json!({ "tenant": "acme", "name": "g#", "template": "a#", "max": 1, "network": "lan" });
    vec![Example {
        call: "ChangeScalingGroup",
        setup: vec![template("a#"), template("b#"), ("CreateScalingGroup", group)],
        target: json!({ "tenant": "acme", "name": "g#" }),
        before: Some(json!({
            "template": "a#", "version": "default", "min": 1, "max": 5, "desired": 2, "replaces_unhealthy": true,
            "grace_millis": 1000, "warmup_millis": 2000, "cooldown_millis": 3000, "protects_new": true,
        })),
        after: json!({
            "template": "b#", "version": "latest", "min": 0, "max": 6, "desired": 3, "replaces_unhealthy": false,
            "grace_millis": 0, "warmup_millis": 0, "cooldown_millis": 0, "protects_new": false,
        }),
        seen: |state| {
            let it = state.scaling_groups().values().next_back().unwrap();
            let template = &state.launch_templates().get(&it.template).unwrap().name[..1];
            let times = (it.grace_millis, it.warmup_millis, it.cooldown_millis);
            format!(
                "{:?}",
                (template, it.version, it.min, it.max, it.desired, it.replaces_unhealthy, it.protects_new, times)
            )
        },
    }]
}
