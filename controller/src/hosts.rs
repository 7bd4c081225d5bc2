//! Talks to hosts: admits them, keeps a session with each agent, and receives their heartbeats.

pub(crate) mod admit;
pub(crate) mod drill_lease;
pub(crate) mod heartbeats;
mod identity;
mod receipt;
pub(crate) mod session;
