//! Jepsen-style tests: real controller processes, real faults, clients that record what they saw, and checkers that decide from
//! that record alone. The tests are black-box: they use only the public API and the binary.
//! [`testkit::cluster`] runs the processes.
//!
//! Reading order: [`history`] (what is recorded), [`checker`] (from a history to a finding), [`effect`] (what the hosts
//! really did), [`client`] (one attempt, one outcome), [`workload`] (what clients do), [`nemesis`] (the faults),
//! [`run`] (all of it together), [`liveness`] (every state of the links), [`verdict`] (what a run means), [`report`]
//! (how it is shown), [`partial`] (servers that half fail).

pub mod checker;
pub mod client;
pub mod effect;
pub mod history;
pub mod liveness;
pub mod matrix;
pub mod nemesis;
pub mod partial;
pub mod report;
pub mod run;
pub mod verdict;
pub mod workload;
