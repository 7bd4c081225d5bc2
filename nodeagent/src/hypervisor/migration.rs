//! Data that two hosts exchange when a guest moves from one to the other, and the sockets that it moves through.
//!
//! ```text
//!  source                                        quorum                      destination
//!  Running                                                                   prepare_migration: disk, seed
//!  migrate ──── disk and memory, through three unix sockets ───────────────▶ Arriving
//!  Off(Moved)  ── told ──▶        both were told: hand over       ◀── told ─ Arrived: complete, paused
//!  remove                          (or neither: give it up)                  finish_migration: Running
//! ```
//! A guest that is off goes as a file: `disk_at_rest`, the agents' own connection, `take_in`, `let_go`; the rest is the
//! same.
//!
//! The guest runs on one side at any instant, whatever fails: libvirt stops it on the source before the destination has
//! all of it, and the destination never runs it before the quorum has handed it over. That is why it arrives paused.
//! Without that, libvirt itself leaves a gap: when the connection breaks just after the destination was told to go on,
//! the source goes on too. A migration is given up with `cancel_migration` on the source and `remove` on the
//! destination, in any order, at any time before the hand-over.
//!
//! Deliberately not here: deciding any of it, and how the sockets of two hosts are joined (`relay`).

use std::path::{Path, PathBuf};

use model::{Mac, VmId};

use super::{GuestSpec, domain_xml::DomainPaths};

/// Tells the source where the guest's files will be on the destination, and under which placement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Destination {
    pub epoch: u64,
    pub disk: PathBuf,
    pub seed: PathBuf,
    pub console: PathBuf,
    /// The bridge that each network card joins there.
    pub bridges: Vec<(Mac, String)>,
}

impl Destination {
    /// Describes a guest with these files on this host.
    pub fn of(spec: &GuestSpec, DomainPaths { disk, seed, console }: DomainPaths) -> Self {
        let bridges = spec.nics.iter().map(|nic| (nic.mac, nic.bridge.clone())).collect();
        Self { epoch: spec.epoch, disk, seed, console, bridges }
    }
}

/// Unix sockets with the same paths on both hosts. On the destination the hypervisor listens on `memory` and `disk`; on
/// the source the agent listens on all three, and carries what comes to the other host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    /// Leads to the destination's libvirtd.
    pub control: PathBuf,
    pub memory: PathBuf,
    pub disk: PathBuf,
}

impl Route {
    /// `dir` must be the same on all hosts of a cloud, and short, because a socket path has at most 107 bytes. It must be closed to
    /// other users, because access to these sockets gives control of the guest.
    pub fn new(dir: &Path, vm: VmId) -> Self {
        let socket = |channel| dir.join(format!("{vm}.{channel}"));
        Self { control: socket("control"), memory: socket("memory"), disk: socket("disk") }
    }
}
