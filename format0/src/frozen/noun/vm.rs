//! A machine's row.

use std::{fmt, net::Ipv4Addr};

use serde::{Deserialize, Serialize};

use crate::frozen::{
    Capacity, ImageId, Mac, Migration, MigrationStage, MoveFailure, NetworkId, NodeId, RequestId, TenantId, Timestamp,
    VmId,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Wanted {
    Running,
    Suspended,
    Stopped,
    Deleted,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Phase {
    Running,
    Suspended,
    Stopped,
    Absent,
    Lost,
    Failed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    pub node: NodeId,
    pub epoch: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Nic {
    pub network: NetworkId,
    pub mac: Mac,
    pub ip: Ipv4Addr,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    pub node: NodeId,
    pub at: Timestamp,
    pub data_from: Option<Timestamp>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vm {
    pub id: VmId,
    pub tenant: TenantId,
    pub name: String,
    pub template: String,
    pub image: ImageId,
    pub size: Capacity,
    pub weight_milli: u64,
    pub nics: Vec<Nic>,
    pub ssh_keys: Vec<String>,
    pub user_data: String,
    pub wanted: Wanted,
    pub recovery: Recovery,
    pub priority: u8,
    pub loss: Option<Loss>,
    pub backups: Backups,
    pub restored_from: Option<ImageId>,
    pub stop_grace_millis: u64,
    pub reboots: u32,
    pub placement: Option<Placement>,
    pub migration: Option<Migration>,
    pub move_failure: Option<MoveFailure>,
    pub phase: Option<Phase>,
    pub existed: bool,
    pub rebooted: u32,
    pub reason: String,
    pub attempts: u32,
    pub tries: u32,
    pub retry_at: Option<Timestamp>,
    pub deadline: Option<Timestamp>,
    pub request: RequestId,
    pub ghost: bool,
    pub created_at: Timestamp,
    pub changed_at: Timestamp,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Recovery {
    Exclusive,
    #[default]
    Available,
    RestartInPlace,
    None,
}

impl Recovery {
    pub fn moves(self) -> bool {
        matches!(self, Self::Exclusive | Self::Available)
    }
}

impl fmt::Display for Recovery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Exclusive => "exclusive",
            Self::Available => "available",
            Self::RestartInPlace => "restart-in-place",
            Self::None => "none",
        })
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backups {
    pub every_millis: u64,
    pub keep: u32,
    pub asked: u32,
    pub answered: u32,
    pub due_at: Option<Timestamp>,
    pub reason: String,
    pub full_every: u32,
    pub full: bool,
}

impl Backups {
    pub fn pending(&self) -> Option<u32> {
        (self.asked != self.answered).then_some(self.asked)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Status {
    Pending,
    Creating,
    Running,
    Suspending,
    Suspended,
    Resuming,
    Stopping,
    Stopped,
    Starting,
    Rebooting,
    Migrating,
    Deleting,
    Failed,
    Lost,
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Pending => "pending",
            Self::Creating => "creating",
            Self::Running => "running",
            Self::Suspending => "suspending",
            Self::Suspended => "suspended",
            Self::Resuming => "resuming",
            Self::Stopping => "stopping",
            Self::Stopped => "stopped",
            Self::Starting => "starting",
            Self::Rebooting => "rebooting",
            Self::Migrating => "migrating",
            Self::Deleting => "deleting",
            Self::Failed => "failed",
            Self::Lost => "lost",
        })
    }
}

impl Vm {
    pub fn status(&self) -> Status {
        match (self.wanted, self.phase) {
            (Wanted::Deleted, _) => Status::Deleting,
            (_, Some(Phase::Failed)) => Status::Failed,
            (_, Some(Phase::Lost)) => Status::Lost,
            (Wanted::Stopped, _) if self.placement.is_none() => Status::Stopped,
            _ if self.placement.is_none() => Status::Pending,
            _ if self.is_moving() => Status::Migrating,
            (_, None | Some(Phase::Absent)) => Status::Creating,
            (Wanted::Running, Some(Phase::Running)) if self.rebooted != self.reboots => Status::Rebooting,
            (Wanted::Running, Some(Phase::Running)) => Status::Running,
            (Wanted::Running, Some(Phase::Suspended)) => Status::Resuming,
            (Wanted::Running, Some(Phase::Stopped)) => Status::Starting,
            (Wanted::Suspended, Some(Phase::Suspended)) => Status::Suspended,
            (Wanted::Suspended, Some(_)) => Status::Suspending,
            (Wanted::Stopped, Some(Phase::Stopped)) => Status::Stopped,
            (Wanted::Stopped, Some(_)) => Status::Stopping,
        }
    }

    pub(crate) fn wants_host(&self) -> bool {
        self.placement.is_none()
            && matches!(self.wanted, Wanted::Running | Wanted::Suspended)
            && self.phase != Some(Phase::Failed)
            && self.retry_at.is_none()
    }

    pub fn is_moving(&self) -> bool {
        self.migration.is_some_and(|migration| migration.stage == MigrationStage::Moving)
    }

    pub(crate) fn hosts(&self) -> impl Iterator<Item = NodeId> {
        let other = self.migration.map(|migration| migration.other);
        self.placement.into_iter().chain(other).map(|placement| placement.node)
    }

    pub(crate) fn due_times(&self) -> impl Iterator<Item = Timestamp> {
        self.deadline.into_iter().chain(self.retry_at).chain(self.backups.due_at)
    }

    pub fn in_transition(&self) -> bool {
        !matches!(self.status(), Status::Running | Status::Suspended | Status::Stopped | Status::Failed | Status::Lost)
    }
}
