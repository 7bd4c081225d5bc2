//! The actions of EC2, one file for each kind of resource.

use crate::action::Action;

pub(crate) mod absent;
pub(crate) mod addresses;
pub(crate) mod gateways;
pub(crate) mod images;
pub(crate) mod instance_types;
pub(crate) mod instances;
pub(crate) mod interfaces;
pub(crate) mod key_pairs;
pub(crate) mod launch_templates;
pub(crate) mod network_acls;
mod placement_groups;
pub(crate) mod regions;
pub(crate) mod route_tables;
pub(crate) mod security_groups;
pub(crate) mod snapshots;
pub(crate) mod subnets;
pub(crate) mod tags;
pub(crate) mod volumes;
pub(crate) mod vpcs;

pub(crate) const ACTIONS: &[&[Action]] = &[
    regions::ACTIONS,
    instance_types::ACTIONS,
    tags::ACTIONS,
    key_pairs::ACTIONS,
    instances::ACTIONS,
    interfaces::ACTIONS,
    launch_templates::ACTIONS,
    images::ACTIONS,
    volumes::ACTIONS,
    snapshots::ACTIONS,
    security_groups::ACTIONS,
    addresses::ACTIONS,
    vpcs::ACTIONS,
    subnets::ACTIONS,
    route_tables::ACTIONS,
    gateways::ACTIONS,
    network_acls::ACTIONS,
    placement_groups::ACTIONS,
    absent::ACTIONS,
];
