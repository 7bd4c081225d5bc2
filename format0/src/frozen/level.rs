//! Feature levels.

pub(crate) const QUIET_TUNNELS: u32 = 3;
pub const CAREFUL: u32 = 4;
