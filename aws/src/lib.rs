//! The EC2-compatible endpoint: turns requests of AWS clients into calls of the public API (ADR 0108).
//!
//! `endpoint` checks a request's `signature`, reads its `form` by the `shape`s of AWS's models, runs the `action`'s handler, and
//! writes its answer as `xml`. A handler takes its `params` and makes native calls through `call`. The handlers are in `ec2`,
//! `elb`, `autoscaling`, `sts` and `ssm`. The crate keeps no state.

#![forbid(unsafe_code)]

#[macro_use]
mod action;
#[macro_use]
mod call;

mod autoscaling;
mod clock;
mod ec2;
mod elb;
mod endpoint;
mod error;
mod filter;
mod form;
mod ids;
mod kinds;
mod listing;
#[cfg(test)]
mod manual;
mod params;
mod prelude;
mod services;
mod shape;
mod signature;
mod ssm;
mod sts;
mod xml;

pub use endpoint::{answer, parse};
