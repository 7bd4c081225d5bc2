//! The controller: serves the API, talks to hosts, and plans for the replicated state.
//!
//! `setup` creates, joins or rebuilds a quorum, and `run` runs a controller. All calls share `core`. `service` answers
//! users whom `auth` has let in, also those of `http` and `console`. `hosts` talks to agents, and `leader` has the
//! leader's loops. Nothing here decides what the cloud should be: that is `model`.

#![forbid(unsafe_code)]

mod auth;
mod config;
mod console;
mod core;
#[cfg(test)]
mod fixture;
mod hosts;
mod http;
mod leader;
mod listen;
pub mod memory;
mod metrics;
mod run;
mod service;
mod setup;
mod threads;
mod unattended;

pub use config::Timing;
pub use run::{RunArgs, run};
pub use setup::{
    dump::{DumpArgs, dump},
    epoch::{Overrides, Purpose},
    init::{InitArgs, InitOutcome, init},
    join::{JoinArgs, join},
    rebuild::{RecoverArgs, Recovered, Survivor, recover, restore, restore_site, survivor},
};
