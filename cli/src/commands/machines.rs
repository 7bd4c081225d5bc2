//! Machines: how they are made, changed, moved and recovered.

pub mod device_class;
pub mod flavor;
pub mod quarantine;
pub mod recovery;
pub mod recovery_plan;
pub mod stats;
pub mod vm;
