//! Handles a disk error: the controller reports it and stops at once.
//!
//! A failed write or sync is never retried. The kernel marks the pages of a failed sync as clean, so a second sync succeeds
//! without writing anything. Only a restart, which reads what is really on disk, gives a trustworthy state.

use std::{io::Write, path::PathBuf, sync::Arc};

use model::format::FormatError;

use crate::record::BadRecord;

/// Handler that is called with a storage error before the error is returned. The production handler ends the process.
pub type OnFailure = Arc<dyn Fn(&StorageError) + Send + Sync>;

/// Returns a handler that ends the process, so that it cannot acknowledge anything that is not on disk.
pub fn abort() -> OnFailure {
    Arc::new(|error| {
        let part = if matches!(error, StorageError::Consensus(_)) {
            tracing::error!(%error, "consensus has failed on this controller");
            "consensus"
        } else {
            tracing::error!(%error, "the disk failed; this controller stops so that it cannot acknowledge what is not stored");
            "storage"
        };
        // Do not use `eprintln!`: if the log is on the failed disk it would panic, and this process would go on.
        let _ = writeln!(std::io::stderr(), "{part} failed: {error}; stopping");
        std::process::abort();
    })
}

/// The cure for proved damage. What is left may still be the cloud's newest copy.
const REPLACE: &str = "keep this directory. If the other controllers have a leader, this one must come back under a new id \
                       with an empty directory; if not, see docs/operating/quorum-loss.md";

/// Errors of the disk, and of the data on it.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    #[error("RocksDB in {}: {message}", path.display())]
    Database { path: PathBuf, message: String },
    #[error("{}: {source}", path.display())]
    File { path: PathBuf, source: std::io::Error },
    #[error("log entry {index} is damaged: {reason}; {REPLACE}")]
    BadRecord { index: u64, reason: BadRecord },
    #[error("the log has no entry {0}, although it has later ones")]
    Hole(u64),
    #[error("{what} is damaged; {REPLACE}")]
    Damaged { what: String },
    #[error("{0}; this proves nothing against its disk: keep the directory, and start the controller again")]
    Consensus(String),
    #[error("the state tables: {0}")]
    Rows(String),
    #[error("the state tables have flushed up to {flushed}, so the log may not be purged up to {wanted}")]
    PurgeTooFar { wanted: u64, flushed: u64 },
    #[error("the snapshot is refused: {0}")]
    BadSnapshot(String),
    #[error(
        "the cloud is at feature level {level} and this version of trefoil knows up to {known}: run a newer version here"
    )]
    TooNew { level: u32, known: u32 },
    #[error("{what} holds what this version of trefoil does not know ({reason}): run a newer version here")]
    Unknown { what: String, reason: String },
    #[error("{what} is not as format 0 has it ({reason})")]
    NotFormat0 { what: String, reason: String },
    #[error("the controller runs: its log is in use")]
    Running,
    #[error("the state at {index} is not kept: it can be had from {first} to {last}")]
    NotKept { index: u64, first: u64, last: u64 },
    #[error("the log's writer has stopped")]
    Stopped,
}

impl StorageError {
    pub(crate) fn file(path: impl Into<PathBuf>) -> impl FnOnce(std::io::Error) -> Self {
        let path = path.into();
        move |source| Self::File { path, source }
    }
    pub(crate) fn database(path: impl Into<PathBuf>) -> impl FnOnce(rocksdb::Error) -> Self {
        let path = path.into();
        move |error| match error.kind() {
            rocksdb::ErrorKind::Corruption => Self::Database { path, message: format!("{error}; {REPLACE}") },
            _ => Self::Database { path, message: error.to_string() },
        }
    }
    /// Makes the error for a log entry whose checksum holds and that does not decode, which a later version has written.
    pub fn unknown_entry(index: u64, reason: impl ToString) -> Self {
        Self::Unknown { what: format!("log entry {index}"), reason: reason.to_string() }
    }
    pub(crate) fn record(index: u64, reason: BadRecord) -> Self {
        match reason {
            // These are found only after the checksum has held.
            BadRecord::Version(_) | BadRecord::Kind(_) | BadRecord::Body => Self::unknown_entry(index, reason),
            BadRecord::Short(_) | BadRecord::Checksum | BadRecord::Misplaced { .. } => {
                Self::BadRecord { index, reason }
            }
        }
    }
    /// Makes the error for a value beside the entries or rows, such as the vote.
    pub(crate) fn value(what: String, error: FormatError) -> Self {
        match error {
            FormatError::Newer => Self::Unknown { what, reason: error.to_string() },
            FormatError::Short | FormatError::Long(_) | FormatError::Invalid(_) => Self::Damaged { what },
        }
    }
    pub(crate) fn damaged(what: impl Into<String>) -> Self {
        Self::Damaged { what: what.into() }
    }
}
