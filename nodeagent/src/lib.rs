//! A host's side of the cloud: it hears what the host should be, looks at what it is, and closes the difference.
//!
//! Reading order: `agent` (everything together), `membership` (the host's identity), `trust` (whose certificates it
//! accepts), `session` and `beat` (its connections to the quorum), `lease` (until when it may run what must not run
//! twice), `guard` (a process of its own that sees to that), `outbox` and `view` (what is reported), `executor`
//! (carries out the steps that `model::steps` decided), `journal` (what survives a restart), `data` and `images` (bytes
//! in and out), `relay` (guests in and out), `metadata` (what guests ask about themselves), `freezer` (frozen machines),
//! `summary`, `clock`, `durable`. `hypervisor` and `network` are the host's
//! world, each with a real and a simulated implementation behind one trait.

pub mod agent;
pub mod beat;
pub mod clock;
pub mod data;
mod director;
pub mod durable;
pub mod executor;
mod freezer;
pub mod guard;
pub mod host;
pub mod hypervisor;
pub mod images;
pub mod journal;
pub mod lease;
pub mod membership;
mod metadata;
pub mod network;
pub mod outbox;
pub mod relay;
pub mod session;
pub mod shutdown;
pub mod summary;
pub mod trust;
pub mod view;
