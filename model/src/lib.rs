//! The cloud as plain data: its state, how it changes, what should happen next, and what must always hold.
//!
//! Everything here is a pure function of its arguments. This crate has no IO, no clock, no randomness and no waiting. Time,
//! random values and request ids enter through [`Entry`], the only thing that the log carries.
//!
//! Reading order: [`id`] and [`value`] (basic types), [`noun`] (row types), [`command`] (every way the rows change), [`state`]
//! (all rows together), [`mod@apply`] (the only code that changes them), [`mod@assignment`] and [`mod@steps`] (a host's desired
//! state, and how it gets there), [`mod@plan`] (what should happen next), [`mod@bill`] and [`mod@invariant`] (costs, and rules
//! that must hold).

#![forbid(unsafe_code)]
#![deny(clippy::float_arithmetic, clippy::disallowed_methods, clippy::disallowed_types)]

pub mod access;
pub mod alert;
pub mod amount;
pub mod apply;
pub mod archive;
pub mod assignment;
pub mod audit;
pub mod basis;
pub mod bill;
pub mod calendar;
pub mod command;
pub mod cpu;
pub mod director;
pub mod downtime;
pub mod encryption;
pub mod forecast;
pub mod format;
pub mod health;
pub mod history;
pub mod id;
pub mod invariant;
pub mod lb_dns;
pub mod lease;
pub mod level;
pub mod long_id;
pub mod moment;
pub mod noun;
pub mod offsite;
pub mod owned;
pub mod permit;
pub mod placement;
pub mod plan;
pub mod quantity;
mod reason;
pub mod reference;
pub mod reserved;
pub mod revision;
pub mod routing;
pub mod safety;
pub mod scaling;
mod serving;
pub mod setting;
mod spec;
pub mod state;
pub mod steps;
mod storage;
pub mod table;
pub mod telemetry;
pub mod traffic;
pub mod value;
pub mod vitals;
mod words;

pub use access::{CallRight, Right};
pub use apply::Applied;
pub use assignment::{
    Assignment, DesiredBackup, DesiredDevices, DesiredImage, DesiredNetwork, DesiredNic, DesiredVm, DesiredVolume,
    Leaving, MoveEnd, NetworkCache, NicRef, Power, Why,
    delta::{AssignmentDelta, Known, Received},
};
pub use basis::{Basis, Credential};
pub use calendar::{TimeOfDay, TimeZone};
pub use command::{
    Actor, BalancerCommand, Cause, CloudCommand, Command, Entry, FlavorCommand, FloatingIpCommand, HostCommand,
    ImageCommand, InvoiceCommand, NetworkCommand, NodeCommand, Noun, Operation, ParameterCommand, Rejection, Reply,
    Report, Request, SecurityGroupCommand, StoragePoolCommand, TenantCommand, UserCommand, VmCommand, VolumeCommand,
};
pub use id::{
    BalancerId, ControllerId, FloatingIpId, ImageId, InvoiceId, NetworkId, NodeId, RequestId, TenantId, VmId,
};
pub use noun::*;
pub use owned::Owned;
pub use reason::{Reason, ReasonCode};
pub use spec::{Inherited, MachineSpec};
pub use state::State;
pub use telemetry::{Heard, Telemetry};
pub use value::{Capacity, Cidr, Digest, Mac, Overcommit, Timestamp};

// Rebuilds every crate when the shared build folder was last used by another clone: cargo compares only the times of files.
const _: Option<&str> = option_env!("TREFOIL_TREE");
