//! Starts a new quorum from the remains of an old one. Reads the data of a stopped controller, and plants a state: writes it as
//! the entire data of a new quorum.
//!
//! A planted directory holds the state at a log position of its own. Its log is purged up to that position, as if a snapshot
//! covered everything before. A controller that opens the directory is the only voter. Reading the old data does not change its
//! content. But the old log is opened as a controller would open it, which writes database files. So this code must run as the
//! controller's user.

use std::{path::Path, sync::mpsc};

use model::{State, format, table::RowChange};

use crate::{
    dump,
    failure::{self, StorageError},
    log::Log,
    record::{Membership, Payload, Position, Vote, Voters},
    state::{Batch, StateStore, Tables, current_path},
};

mod older;

/// Bytes of entries read at a time.
const CHUNK_BYTES: usize = 4 << 20;

/// State of a stopped controller, with its whole log taken as committed.
pub struct Remains {
    pub state: State,
    /// Rows of the archive. If a key occurs twice, the last row counts.
    pub archive: Vec<RowChange>,
    /// Position of the last log entry.
    pub last: Position,
    /// Last applied position: up to here the controller is known to agree with a majority.
    pub applied: Option<Position>,
    pub members: Voters,
}

impl Remains {
    /// Loads a stopped controller's state and replays the rest of its log.
    ///
    /// # Errors
    /// When the controller runs, when it was never in a quorum, or when anything of what it left is damaged.
    pub fn read(data: &Path) -> Result<Self, StorageError> {
        // Opening takes the lock, and reads and checks every entry.
        let log = Log::open(&data.join("raft-log"), failure::abort())?;
        crate::wal::repair(&current_path(data)?)?;
        let (mut state, applied, Membership { voters: mut members, .. }) = dump::state(data)?;
        let mut last = applied;
        let mut next = applied.map_or(0, |position| position.index + 1);
        let hole = |purged: Position| purged.index >= next;
        if log.purged()?.is_some_and(hole) {
            return Err(StorageError::damaged("the state tables (they are older than the beginning of the log)"));
        }
        loop {
            let records = log.read(next..u64::MAX, CHUNK_BYTES)?;
            let Some(end) = records.last().map(|record| record.position) else { break };
            for record in records {
                match record.payload {
                    Payload::Blank => {}
                    Payload::Membership(voters) => members = voters,
                    Payload::Entry(bytes) => {
                        let index = record.position.index;
                        let entry = format::decode(&bytes).map_err(|e| StorageError::unknown_entry(index, e))?;
                        // Ignore a refusal: every replica gets the same result.
                        let _ = state.apply(index, &entry);
                    }
                }
            }
            (last, next) = (Some(end), end.index + 1);
        }
        let mut archive = Tables::open_read_only(&current_path(data)?)?.archive()?;
        archive.extend(state.drain_changes().into_iter().filter(|row| row.table == model::archive::TABLE));
        let never = || StorageError::damaged("the Raft log (it was never in a quorum)");
        Ok(Self { state, archive, last: last.ok_or_else(never)?, applied, members })
    }
}

/// Initializes `data` for a controller that is the only member of its quorum. It starts from `state`, at log position `start`.
///
/// # Errors
/// When there is a state or a log in it, or the disk fails.
pub fn plant(
    data: &Path,
    state: &State,
    archive: Vec<RowChange>,
    start: Position,
    address: &str,
) -> Result<(), StorageError> {
    let log = Log::open(&data.join("raft-log"), failure::abort())?;
    let (tables, loaded) = StateStore::open(data, failure::abort())?;
    if loaded.applied.is_some() || log.vote()?.is_some() || log.last()?.is_some() {
        return Err(StorageError::damaged(format!("{} (it is not empty)", data.display())));
    }
    let voters = Voters { sets: vec![[start.leader].into()], addresses: [(start.leader, address.to_owned())].into() };
    tables.write(Batch {
        rows: state.rows().chain(archive).collect(),
        applied: Some(start),
        membership: Some(Membership { at: Some(start), voters }),
        hash: state.hash(),
        history: Vec::new(),
    })?;
    let flushed = tables.flush_to(start.index)?;
    log.purge(start, flushed)?;
    let (done, durable) = mpsc::channel();
    let told = Box::new(move |result| drop(done.send(result)));
    log.save_vote(&Vote { term: start.term, candidate: start.leader, committed: false }, told)?;
    durable.recv().unwrap_or(Err(StorageError::Stopped))
}
