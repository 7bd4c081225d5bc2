//! Networks, their addresses, routes and rules.

mod addressing;
pub(super) mod floating;
pub(super) mod gateway;
pub(super) mod internet_gateway;
pub(super) mod nat_gateway;
pub(super) mod network;
pub(super) mod route_table;
pub(super) mod routed;
pub(super) mod security;
pub(super) mod subnet;
