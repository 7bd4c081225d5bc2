//! The examples for the options, cards and tombstones of machines.

use serde_json::json;

use super::{Example, new_vm, vm};

pub(super) fn all() -> Vec<Example> {
    vec![Example {
        call: "SetVmOptions",
        setup: vec![new_vm()],
        target: json!({ "tenant": "acme", "vm": "@" }),
        before: Some(
            json!({ "metadata_off": true, "tokens_optional": true, "hop_limit": 2, "user_data_base64": "H4sI" }),
        ),
        after: json!({ "metadata_off": false, "tokens_optional": false, "hop_limit": 0, "user_data_base64": "" }),
        seen: |state| format!("{:?}", (vm(state).launched.metadata, vm(state).user_bytes())),
    }]
}
