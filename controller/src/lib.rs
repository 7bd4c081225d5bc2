//! The controller: serves the API, talks to hosts, and plans for the replicated state.
//!
//! `found`, `enrol` and `run` create, join and run a controller. `rebuild` makes a new quorum from a backup or from
//! one surviving controller; `dump` shows the disk of a stopped one. All calls share `core`. `service` answers users,
//! `admit` lets controllers and agents in, `session` and `hear` talk to agents, `lead` and `keep` are the leader's
//! loops. Nothing here decides what the cloud should be: that is `model`.

#![forbid(unsafe_code)]

mod access;
mod admit;
mod authority;
mod bells;
mod call;
mod config;
mod console;
mod core;
mod door;
mod dump;
mod ear;
mod enrol;
#[cfg(test)]
mod fixture;
mod found;
mod gate;
mod hear;
mod http;
mod keep;
mod lead;
mod metrics;
mod name;
mod oidc;
mod past;
mod probe;
mod rebuild;
mod replicas;
mod reservation;
mod run;
mod service;
mod session;
mod standard;
mod view;

pub use config::Timing;
pub use dump::{DumpArgs, dump};
pub use enrol::{JoinArgs, join};
pub use found::{InitArgs, InitOutcome, init};
pub use rebuild::{RecoverArgs, Recovered, Survivor, recover, restore, survivor};
pub use run::{RunArgs, run};
