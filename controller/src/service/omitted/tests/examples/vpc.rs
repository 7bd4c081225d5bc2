//! The examples for routed networks: subnets, route tables and gateways.

use super::Example;

pub(super) fn all() -> Vec<Example> {
    vec![]
}
