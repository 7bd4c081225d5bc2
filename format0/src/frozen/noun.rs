//! The row types.

use std::{collections::BTreeMap, fmt, net::IpAddr};

use serde::{Deserialize, Serialize};

use crate::frozen::{Capacity, Cidr, ControllerId, Digest, ImageId, NetworkId, NodeId, TenantId, Timestamp, VmId};

pub use migration::{Migration, MigrationStage, MoveFailure};
pub use quorum::{Held, INDICES_PER_SECOND, Quorum, Refounding};
pub use rehearsal::{Rehearsal, Rehearsed, Verdict};
pub use vm::{Backups, Loss, Nic, Phase, Placement, Recovery, Status, Vm, Wanted};

mod migration;
mod quorum;
mod rehearsal;
mod vm;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    pub id: String,
    pub created_at: Timestamp,
    pub now: Timestamp,
    pub last_tenant: u64,
    pub last_vm: u64,
    pub last_node: u64,
    pub last_network: u64,
    pub last_image: u64,
    pub last_controller: u64,
    pub last_mac: u32,
    pub last_vni: u32,
    pub last_line: u64,
    pub brake: Brake,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Controller {
    pub id: ControllerId,
    pub name: String,
    pub address: String,
    pub joined_at: Timestamp,
    pub removed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum JoinRole {
    Controller,
    Agent,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinToken {
    pub role: JoinRole,
    pub expires_at: Timestamp,
    pub used_by: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum HypervisorKind {
    Kvm,
    Qemu,
    Simulated,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum NodeState {
    Joined,
    Up,
    Silent,
    Lost,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Brake {
    #[default]
    Armed,
    Disarmed,
    Frozen {
        at: Timestamp,
        lost: u64,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    pub id: NodeId,
    pub name: String,
    pub address: String,
    pub underlay: IpAddr,
    pub hypervisor: HypervisorKind,
    pub capacity: Capacity,
    pub state: NodeState,
    pub cordoned: bool,
    pub draining: bool,
    pub maintenance: bool,
    pub clock_drifts: bool,
    pub generation: u64,
    pub incarnation: u64,
    pub certificate: Digest,
    pub joined_at: Timestamp,
    pub changed_at: Timestamp,
    pub summary: Option<NodeSummary>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSummary {
    pub from: Timestamp,
    pub to: Timestamp,
    pub samples: u32,
    pub cpu_permille_mean: u32,
    pub cpu_permille_max: u32,
    pub memory_used_bytes_max: u64,
    pub disk_used_bytes_max: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Template {
    pub name: String,
    pub size: Capacity,
    pub weight_milli: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tenant {
    pub id: TenantId,
    pub name: String,
    pub quota: Quota,
    pub created_at: Timestamp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quota {
    pub vms: u64,
    pub size: Capacity,
    pub networks: u64,
    pub image_bytes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    Operator,
    Member(TenantId),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    pub name: String,
    pub role: Role,
    pub token: Digest,
    pub created_at: Timestamp,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Network {
    pub id: NetworkId,
    pub tenant: TenantId,
    pub name: String,
    pub range: Cidr,
    pub vni: u32,
    pub created_at: Timestamp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ImageFormat {
    Qcow2,
    Raw,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Image {
    pub id: ImageId,
    pub tenant: TenantId,
    pub name: String,
    pub format: ImageFormat,
    pub size_bytes: u64,
    pub virtual_bytes: u64,
    pub digest: Digest,
    pub wanted_replicas: u32,
    pub replicas: BTreeMap<NodeId, ReplicaState>,
    pub backup: Option<BackupOf>,
    pub rehearsal: Option<Rehearsal>,
    pub rehearsed: Option<Rehearsed>,
    pub created_at: Timestamp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupOf {
    pub vm: VmId,
    pub taken_at: Timestamp,
    pub consistency: Consistency,
    pub parent: Option<ImageId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Consistency {
    Off,
    Frozen,
    Crash,
}

impl fmt::Display for Consistency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Off => "off",
            Self::Frozen => "frozen",
            Self::Crash => "crash",
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaState {
    Wanted,
    Good,
    Lost(Timestamp),
}

impl Image {
    pub fn keepers(&self) -> impl Iterator<Item = NodeId> {
        let kept = |state: &ReplicaState| matches!(state, ReplicaState::Wanted | ReplicaState::Good);
        self.replicas.iter().filter(move |(_, state)| kept(state)).map(|(node, _)| *node)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Remembered {
    pub body: [u8; 16],
    pub at: Timestamp,
    pub outcome: crate::frozen::Applied,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tag {
    pub value: String,
    pub version: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Resource {
    Vm(VmId),
    Image(ImageId),
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Vm(id) => id.fmt(f),
            Self::Image(id) => id.fmt(f),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Meter {
    pub tenant: TenantId,
    pub resource: Resource,
    pub name: String,
    pub status: String,
    pub weight_milli: u64,
    pub since: Timestamp,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Line {
    pub tenant: TenantId,
    pub resource: Resource,
    pub name: String,
    pub status: String,
    pub weight_milli: u64,
    pub from: Timestamp,
    pub to: Timestamp,
}
