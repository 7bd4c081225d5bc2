//! Commands that work on the data directory of a controller that does not run.

pub(crate) mod dump;
pub(crate) mod epoch;
pub(crate) mod init;
pub(crate) mod join;
pub(crate) mod rebuild;
