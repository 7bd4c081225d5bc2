//! On-disk storage for controllers and hosts. This is the only crate that uses RocksDB.
//!
//! A controller's data directory:
//!
//! ```text
//! DATA/raft-log/    the Raft log: synced before it is acknowledged              [`log`]
//! DATA/state-N/     the state tables: one write per applied batch, no sync      [`state`]
//! DATA/CURRENT      which N is in use; replaced by rename when a snapshot is installed
//! DATA/snapshots/   the last snapshot: hard links into the state tables         [`snapshot`]
//! ```
//!
//! The log is the durable part. The tables on disk lag behind it by whatever has not been flushed. That part is replayed after a
//! crash, so the log is never purged beyond what the tables have flushed ([`state::Flushed`] is the proof).
//!
//! A disk error is not retried, because the kernel marks the pages as clean after a failed sync ([`failure`]).
//!
//! Deliberately not here: consensus (no openraft type), the meaning of rows (`model`), and async code.

pub mod images;
pub mod series;
pub mod sync_timer;

#[cfg(feature = "rocksdb")]
pub mod dump;
#[cfg(feature = "rocksdb")]
pub mod failure;
#[cfg(feature = "rocksdb")]
pub mod log;
#[cfg(feature = "rocksdb")]
pub mod plant;
#[cfg(feature = "rocksdb")]
pub mod record;
#[cfg(feature = "rocksdb")]
pub mod snapshot;
#[cfg(feature = "rocksdb")]
pub mod state;

#[cfg(feature = "rocksdb")]
mod database;
#[cfg(feature = "rocksdb")]
mod directory;
#[cfg(feature = "rocksdb")]
mod wal;
