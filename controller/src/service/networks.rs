//! Networks, their addresses, routes and rules.

pub(super) mod addressing;
mod behind;
pub(super) mod floating;
pub(super) mod gateway;
pub(super) mod network;
pub(super) mod route_table;
pub(super) mod security;
pub(super) mod subnet;
