//! The environment that all parts of a simulated cloud share: true time, randomness, the network, the log, and the records of the
//! run.

use std::collections::{BTreeMap, BTreeSet};

use model::{NodeId, VmId, VolumeId};

use crate::{
    coverage::Coverage,
    dice::Dice,
    host::Guest,
    quorum::Quorum,
    storage::{Data, Storage},
    wires::Wires,
};

pub struct Surroundings {
    /// True time in nanoseconds; nobody in the cloud can read it.
    pub now: u64,
    pub dice: Dice,
    pub wires: Wires,
    pub quorum: Quorum,
    pub coverage: Coverage,
    pub story: Story,
    /// The incoming migrations that each host accepts, with their epochs.
    pub listeners: BTreeMap<(NodeId, VmId), u64>,
    pub landings: Vec<Landing>,
    pub storage: Storage,
    /// Hosts that are off for good. No image can be fetched from them.
    pub destroyed: BTreeSet<NodeId>,
}

/// A guest whose memory and disk were fully copied to another host. That host notices at `due`.
pub struct Landing {
    pub due: u64,
    pub to: NodeId,
    pub vm: VmId,
    pub guest: Guest,
    /// The volumes of a guest that moves live, the local ones with their contents.
    pub volumes: BTreeMap<VolumeId, Option<Data>>,
}

impl Surroundings {
    /// Records a broken rule; the first one counts.
    pub fn broken(&mut self, what: String) {
        self.quorum.broken.get_or_insert(what);
    }
}

/// A readable log of a run, recorded only on request.
#[derive(Default)]
pub struct Story {
    pub wanted: bool,
    pub lines: Vec<String>,
}

impl Story {
    pub fn tell(&mut self, now: u64, line: impl FnOnce() -> String) {
        if self.wanted {
            self.lines.push(format!("{:>8}.{:01} {}", now / 1_000_000_000, now / 100_000_000 % 10, line()));
        }
    }
}
