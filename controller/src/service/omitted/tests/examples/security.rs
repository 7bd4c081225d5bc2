//! The examples for rules of security groups, and network ACLs.

use super::Example;

pub(super) fn all() -> Vec<Example> {
    vec![]
}
