//! Points in time: this machine's clock, and the model's calendar.

use std::time::{SystemTime, UNIX_EPOCH};

pub use api::moment::*;

/// Returns the milliseconds since the Unix epoch.
pub fn now_millis() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}
