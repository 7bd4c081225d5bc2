//! Load balancers and scaling.

pub(super) mod balancer;
pub(super) mod launch_template;
pub(super) mod scaling_group;
pub(super) mod target_group;
