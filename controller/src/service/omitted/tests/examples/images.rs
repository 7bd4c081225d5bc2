//! The examples for images and snapshots.

use super::Example;

pub(super) fn all() -> Vec<Example> {
    vec![]
}
