//! The examples for access keys, with which clients of AWS sign their requests.

use super::Example;

pub(super) fn all() -> Vec<Example> {
    vec![]
}
