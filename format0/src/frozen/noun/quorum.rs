//! The quorum's row.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::frozen::{NodeId, Phase, Timestamp, VmId};

pub const INDICES_PER_SECOND: u64 = 1 << 20;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quorum {
    pub epoch: u64,
    pub level: u32,
    pub refounding: Option<Refounding>,
}

impl Quorum {
    pub const TABLE: u8 = 16;

    pub(crate) const FIRST: Self = Self { epoch: 0, level: 1, refounding: None };
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refounding {
    pub at: Timestamp,
    pub index: u64,
    pub floor: VmId,
    pub awaited: BTreeSet<NodeId>,
    pub orphans: BTreeMap<NodeId, BTreeMap<VmId, Held>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Held {
    pub epoch: u64,
    pub phase: Phase,
}
