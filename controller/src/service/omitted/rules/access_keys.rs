//! The rules for access keys, with which clients of AWS sign their requests.

use serde_json::json;

use super::{Row, Rule::*};

pub(super) fn rows() -> Vec<Row> {
    vec![
        ("CreateAccessKey", "scope", Usual(json!("all"))),
        ("CreateAccessKey", "valid_millis", Means("as long as the user who asks")),
        ("DeleteAccessKey", "user", Means("the caller")),
    ]
}
