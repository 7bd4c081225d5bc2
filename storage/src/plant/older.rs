//! Reads a stopped controller of format 0. Its databases have today's layout, and another encoding of their values. Changes nothing.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use format0::Cloud;
use serde::de::DeserializeOwned;

use super::Remains;
use crate::{
    dump::Stopped,
    failure::StorageError,
    log::{self, Table},
    record::{self, Payload, Position, Voters},
    state::{self, Tables, current_path},
};

/// Term, leader and index.
type OldPosition = (u64, u64, u64);
/// Sets of voters, and addresses.
type OldVoters = (Vec<BTreeSet<u64>>, BTreeMap<u64, String>);

impl Remains {
    /// Does what [`Self::read`] does for a directory of format 0, and converts the state.
    ///
    /// # Errors
    /// As [`Self::read`].
    pub fn read_format_0(data: &Path) -> Result<Self, StorageError> {
        let path = data.join("raft-log");
        let _stopped = Stopped::hold(&path)?;
        let log = Table::open_read_only(&path)?;
        let (mut cloud, applied, mut members) = tables(data)?;
        let mut last = applied;
        let first = applied.map_or(0, |position| position.index + 1);
        let purged: Option<OldPosition> = value(log.encoded_meta(log::PURGED)?, "the log's 'purged'")?;
        if purged.is_some_and(|(.., index)| index >= first) {
            return Err(StorageError::damaged("the state tables (they are older than the beginning of the log)"));
        }
        for (expected, entry) in (first..).zip(log.encoded(first)) {
            let (index, bytes) = entry?;
            if index != expected {
                return Err(StorageError::Hole(expected));
            }
            let record = record::decode_with(index, &bytes, |body| format0::decode(body).ok().map(voters));
            let record = record.map_err(|reason| StorageError::record(index, reason))?;
            match record.payload {
                Payload::Blank => {}
                Payload::Membership(voters) => members = voters,
                Payload::Entry(bytes) => {
                    cloud.replay(index, &bytes).map_err(|e| foreign(&format!("entry {index}"), &e))?
                }
            }
            last = Some(record.position);
        }
        let last = last.ok_or_else(|| StorageError::damaged("the Raft log (it was never in a quorum)"))?;
        let state = cloud.convert().map_err(|error| foreign("the state", &error))?;
        model::invariant::check(&state).map_err(StorageError::Rows)?;
        Ok(Self { state, archive: Vec::new(), last, applied, members })
    }
}

/// Loads the state tables, and checks them against their stored hash.
fn tables(data: &Path) -> Result<(Cloud, Option<Position>, Voters), StorageError> {
    let tables = Tables::open_read_only(&current_path(data)?)?;
    let applied: Option<OldPosition> = value(tables.encoded_meta(state::APPLIED)?, "the state tables' 'applied'")?;
    let membership: Option<(Option<OldPosition>, OldVoters)> =
        value(tables.encoded_meta(state::MEMBERSHIP)?, "the state tables' 'membership'")?;
    let hash: Option<[u8; 16]> = value(tables.encoded_meta(state::HASH)?, "the state tables' 'hash'")?;
    let rows: Vec<_> = tables.rows().collect::<Result<_, _>>()?;
    let cloud = Cloud::load(rows.into_iter()).map_err(|error| foreign("the state", &error))?;
    if cloud.hash() != hash.unwrap_or_default() {
        return Err(StorageError::Rows("they are not of the hash that was stored with them".into()));
    }
    let applied = applied.map(|(term, leader, index)| Position { term, leader, index });
    Ok((cloud, applied, membership.map(|(_, members)| voters(members)).unwrap_or_default()))
}

fn voters((sets, addresses): OldVoters) -> Voters {
    Voters { sets, addresses }
}

fn value<T: DeserializeOwned>(bytes: Option<Vec<u8>>, what: &str) -> Result<Option<T>, StorageError> {
    bytes.map(|bytes| format0::decode(&bytes).map_err(|error| foreign(what, &error))).transpose()
}

fn foreign(what: &str, error: &format0::Unreadable) -> StorageError {
    StorageError::NotFormat0 { what: what.into(), reason: error.to_string() }
}
