//! A whole cloud on one machine: `trefoil up`, `trefoil down`, and `trefoil lab` to break it and look inside.
//!
//! With the simulated hypervisor everything is a process on loopback and no rights are needed. With libvirt each host
//! is a set of namespaces with a libvirtd of its own, each controller has a network namespace, and a switch in another
//! one joins them; the machine's own network carries none of it, and unix sockets lead in.
//!
//! `cloud` describes a cloud, as stored in `cloud.json`; `process` starts and ends processes by identity; `place` is the
//! namespaces that a command runs in; `switch` and `host` make them, `outside` joins them to the machine's network, `init` is
//! the first process of a host. `act` has what can be done to members, `rebuild` the way out of a lost majority, `homes` where
//! the machines really run; `up`, `down` and `hand` are the commands. `drill` injects faults into a cloud and reports.
//!
//! Deliberately not here: anything that a real installation needs to run.

#![forbid(unsafe_code)]

pub mod act;
mod cloud;
pub mod console;
mod down;
pub mod drill;
mod hand;
pub mod homes;
mod host;
mod init;
pub mod member;
mod outside;
mod place;
pub mod process;
pub mod rebuild;
pub mod switch;
mod telling;
mod up;

pub use cloud::{Cloud, LabHypervisor, Placement, write_private};
pub use down::{DownArgs, down};
pub use hand::{LabCommand, lab};
pub use place::Place;
pub use up::{UpArgs, how_to_use, up};
