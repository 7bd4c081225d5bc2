//! A machine's migration.

use serde::{Deserialize, Serialize};

use crate::frozen::{Placement, Timestamp};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Migration {
    pub stage: MigrationStage,
    pub other: Placement,
    pub left: bool,
    pub arrived: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MigrationStage {
    Moving,
    GivenUp,
    HandedOver,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveFailure {
    pub at: Timestamp,
    pub count: u32,
    pub reason: String,
}
