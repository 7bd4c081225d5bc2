//! Machines: how they are made, changed, moved and recovered.

pub(super) mod cdrom;
pub(super) mod create;
pub(super) mod device_class;
pub(super) mod disk;
pub(super) mod guest;
pub(super) mod hardware;
pub(super) mod history;
pub(super) mod launch;
mod list;
pub(super) mod nic;
pub(super) mod options;
pub(super) mod password;
pub(super) mod quarantine;
pub(super) mod recovery;
pub(crate) mod stats;
pub(super) mod vm;
