//! Jepsen-style tests: real controller processes, real faults, clients that record what they saw, and checkers that decide from
//! that record alone. The tests are black-box: they use only the public API and the binary.
//!
//! Reading order: [`history`] (what is recorded), [`checker`] (from a history to a finding), [`cluster`] (the processes),
//! [`effect`] (what their hosts really did), [`client`] (one attempt, one outcome), [`workload`] (what clients do), [`thief`]
//! (stolen disks), [`nemesis`] (the faults), [`run`] (all of it together), [`liveness`] (every state of the links), [`verdict`]
//! (what a run means), [`report`] (how it is shown).

pub mod chance;
pub mod checker;
pub mod client;
pub mod cluster;
pub mod effect;
pub mod history;
pub mod interrupt;
pub mod liveness;
pub mod nemesis;
pub mod report;
pub mod run;
pub mod thief;
pub mod verdict;
pub mod workload;
