//! Code that drives the real binaries: the demonstration, the benchmarks, the acceptance tests, and the harness of the process
//! tests.
//!
//! The tests themselves are in `tests/`, one file per subject.

pub mod accept;
pub mod bench;
pub mod browser;
pub mod demo;
pub mod machines;
pub mod manual;
pub mod stage;
pub mod tree;
pub mod up;
