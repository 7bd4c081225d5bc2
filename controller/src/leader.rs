//! What a controller does only while it leads: plans, keeps the quorum's membership, and scales load balancers.

pub(crate) mod autoscaler;
pub(crate) mod fitness;
mod membership;
pub(crate) mod plan_loop;
mod refreshes;
mod scaling_groups;
