//! Networks, their addresses, routes and rules.

pub(super) mod applied;
pub mod floating_ip;
pub mod gateway;
pub mod network;
pub mod route_table;
pub mod security_group;
pub mod subnet;
pub mod virtual_ip;
