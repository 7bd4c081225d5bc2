//! Load balancers and scaling.

pub mod launch_template;
pub mod lb;
pub mod scaling_group;
pub mod target_group;
