//! The examples for target groups and listeners.

use model::State;
use serde_json::json;

use super::{super::world::with, Example, balancer, vm};

fn group(state: &State) -> String {
    let row = state.target_groups().values().next_back().unwrap();
    format!("{:?} {}", row.check, row.drain_millis)
}

pub(super) fn all() -> Vec<Example> {
    let new_group = |name| json!({ "tenant": "acme", "name": name, "network": "lan", "port": 80 });
    let new_balancer = json!({ "tenant": "acme", "name": "b#", "network": "lan" });
    let settings = |number: u64| {
        json!({
            "check": format!("http:/{number}"), "check_interval_millis": 1000 * number, "check_timeout_millis": 100 * number,
            "rise": number, "fall": number, "check_statuses": format!("20{number}"), "drain_millis": 1000 * number,
        })
    };
    let listener = json!({ "tenant": "acme", "name": "b#", "port": 80, "target_group": "g#" });
    vec![
        Example {
            call: "CreateTargetGroup",
            setup: Vec::new(),
            target: new_group("g#"),
            before: None,
            after: settings(5),
            seen: group,
        },
        Example {
            call: "SetTargetGroup",
            setup: vec![("CreateTargetGroup", new_group("g#"))],
            target: json!({ "tenant": "acme", "name": "g#" }),
            before: Some(with(&settings(5), "check_port", json!(90))),
            after: with(&settings(6), "check_port", json!(0)),
            seen: group,
        },
        Example {
            call: "CreateGroupBalancer",
            setup: Vec::new(),
            target: new_balancer.clone(),
            before: None,
            after: json!({ "flavor": "normal" }),
            seen: |state| vm(state).flavor.clone(),
        },
        Example {
            call: "ConfigureBalancer",
            setup: vec![("CreateGroupBalancer", new_balancer.clone())],
            target: json!({ "tenant": "acme", "name": "b#" }),
            before: Some(json!({ "protected": true, "security_groups": ["one"] })),
            after: json!({ "protected": false, "security_groups": [] }),
            seen: |state| format!("{} {:?}", balancer(state).protected, vm(state).groups),
        },
        Example {
            call: "SetListener",
            setup: vec![
                ("CreateTargetGroup", new_group("g#")),
                ("CreateTargetGroup", with(&new_group("h#"), "port", json!(90))),
                ("CreateGroupBalancer", new_balancer),
                ("CreateListener", listener),
            ],
            target: json!({ "tenant": "acme", "name": "b#", "listener": 1 }),
            before: Some(json!({ "port": 81, "target_group": "h#" })),
            after: json!({ "port": 82, "target_group": "g#" }),
            seen: |state| format!("{:?}", balancer(state).listener.ports),
        },
    ]
}
