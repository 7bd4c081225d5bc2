//! Copies of a VM's disk: backups, snapshots, and new images.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{ImageId, Timestamp, VmId};

/// The VM that a backup is of, and the time at which it was taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupOf {
    pub vm: VmId,
    pub taken_at: Timestamp,
    pub consistency: Consistency,
    /// The earlier backup that an increment stands on: the increment holds only what was written since. `None`: a full backup.
    pub parent: Option<ImageId>,
    /// A snapshot is a full backup that only its owner deletes. No increment stands on it.
    pub snapshot: bool,
}

/// State of the file systems on a disk that is made from the backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Consistency {
    /// The VM was off: the disk is as the guest left it.
    Off,
    /// The file systems were frozen at that moment.
    Frozen,
    /// The disk is as after a power failure at that moment: all that was synced, and a journal to replay.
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

/// The result that a named copy of a disk is to have.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyKind {
    Snapshot,
    /// An image like an imported one, of the root disk.
    Image,
    /// A snapshot from which the guest goes on without a boot.
    MemorySnapshot,
}

/// A VM's return to a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reverted {
    pub snapshot: ImageId,
    /// The cloud's newest image at that time.
    pub last_image: ImageId,
}
