//! The state machine of commit 9801565, without its comments and without what `apply` does not call. Never change it.
//!
//! A controller's tables lag behind its log, and after a crash the log may hold everything. Today's `apply` would accept or refuse
//! other entries than the old one did. Ids come from counters, so one such entry would give later machines each other's disks.

pub mod apply;
pub mod command;
pub mod level;
pub mod noun;
pub mod setting;
pub mod state;
pub mod table;
pub mod value;

pub use apply::Applied;
pub use command::{
    Actor, Command, Entry, NodeCommand, Noun, OperatorCommand, PlannerCommand, Rejection, Reply, TenantCommand,
};
// Stored rows of every format hold these plain values, so they cannot change.
pub use model::{Cidr, ControllerId, Digest, ImageId, Mac, NetworkId, NodeId, RequestId, TenantId, Timestamp, VmId};
pub use noun::*;
pub use state::State;
pub use value::{Capacity, Overcommit};
