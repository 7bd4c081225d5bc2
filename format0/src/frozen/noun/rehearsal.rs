//! Test boots of backups.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::frozen::{Capacity, Placement, RequestId, Timestamp};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rehearsal {
    pub size: Capacity,
    pub limit_millis: u64,
    pub expect: String,
    pub placement: Option<Placement>,
    pub deadline: Timestamp,
    pub request: RequestId,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rehearsed {
    pub at: Timestamp,
    pub verdict: Verdict,
    pub took_millis: u64,
    pub reason: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    Booted,
    Failed,
    Unknown,
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Booted => "ok",
            Self::Failed => "failed",
            Self::Unknown => "unknown",
        })
    }
}
