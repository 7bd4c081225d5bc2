//! Raft's own messages as they are sent, and their conversion from and to openraft's types.
//!
//! The format writes fields by position, so the order and nesting of these structs are the protocol between versions. No openraft
//! type is serialized: an upgrade of the library must not change the bytes. `testdata/wire.txt` has the released bytes.

use std::collections::{BTreeMap, BTreeSet};

use openraft::{EntryPayload, raft};
use serde::{Deserialize, Serialize};
use storage::record::Voters;

use crate::dialect::{self, EncodedEntry, TypeConfig};

/// A request for a vote or a pre-vote.
#[derive(Serialize, Deserialize)]
pub struct VoteRequest {
    vote: Vote,
    last_log_id: Option<LogId>,
    /// True if a leader has told the candidate to take over. Voters then ignore their lease.
    hand_over: bool,
}

#[derive(Serialize, Deserialize)]
pub struct VoteAnswer {
    vote: Vote,
    granted: bool,
    last_log_id: Option<LogId>,
}

/// A leader's request that `to` takes over, as soon as it has synced the log up to `last_log_id`.
#[derive(Serialize, Deserialize)]
pub struct TransferRequest {
    from: Vote,
    to: u64,
    last_log_id: Option<LogId>,
}

pub type TransferAnswer = Result<(), TransferRefusal>;

#[derive(Serialize, Deserialize)]
pub enum TransferRefusal {
    VoteChanged { expected: Vote, actual: Vote },
    LogNotSynced { expected: Option<LogId>, actual: Option<LogId> },
}

/// Entries for a follower. A request without entries is a heartbeat.
#[derive(Serialize, Deserialize)]
pub struct AppendRequest {
    vote: Vote,
    previous: Option<LogId>,
    entries: Vec<Entry>,
    committed: Option<LogId>,
}

/// The last entry that the follower has in common with the leader, or its refusal.
#[derive(Serialize, Deserialize)]
pub struct AppendAnswer(Result<Option<LogId>, AppendRefusal>);

#[derive(Serialize, Deserialize)]
enum AppendRefusal {
    /// The follower lacks this entry, the request's `previous`.
    Conflict(LogId),
    HigherVote(Vote),
}

#[derive(Serialize, Deserialize)]
pub struct SnapshotAnswer {
    pub vote: Vote,
}

#[derive(Serialize, Deserialize)]
struct Entry {
    log_id: LogId,
    payload: Payload,
}

#[derive(Serialize, Deserialize)]
enum Payload {
    Blank,
    Normal(EncodedEntry),
    Membership(Membership),
}

#[derive(Serialize, Deserialize)]
struct Membership {
    sets: Vec<BTreeSet<u64>>,
    members: BTreeMap<u64, Member>,
}

#[derive(Serialize, Deserialize)]
struct Member {
    address: String,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Vote {
    leader: Leader,
    committed: bool,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct LogId {
    leader: Leader,
    index: u64,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Leader {
    term: u64,
    id: u64,
}

impl From<raft::VoteRequest<TypeConfig>> for VoteRequest {
    fn from(request: raft::VoteRequest<TypeConfig>) -> Self {
        let raft::VoteRequest { vote, last_log_id, leadership_transfer_from } = request;
        let hand_over = leadership_transfer_from.is_some();
        Self { vote: vote.into(), last_log_id: last_log_id.map(Into::into), hand_over }
    }
}

impl From<VoteRequest> for raft::VoteRequest<TypeConfig> {
    fn from(VoteRequest { vote, last_log_id, hand_over }: VoteRequest) -> Self {
        // The leader that handed over wrote the candidate's last entry: every leader begins with an entry of its own, and a
        // candidate takes over only with its whole log.
        let from = last_log_id.filter(|_| hand_over).map(|last| Vote { leader: last.leader, committed: true });
        let (last_log_id, leadership_transfer_from) = (last_log_id.map(Into::into), from.map(Into::into));
        Self { vote: vote.into(), last_log_id, leadership_transfer_from }
    }
}

impl From<raft::VoteResponse<TypeConfig>> for VoteAnswer {
    fn from(answer: raft::VoteResponse<TypeConfig>) -> Self {
        let raft::VoteResponse { vote, vote_granted, last_log_id } = answer;
        Self { vote: vote.into(), granted: vote_granted, last_log_id: last_log_id.map(Into::into) }
    }
}

impl From<VoteAnswer> for raft::VoteResponse<TypeConfig> {
    fn from(VoteAnswer { vote, granted, last_log_id }: VoteAnswer) -> Self {
        Self { vote: vote.into(), vote_granted: granted, last_log_id: last_log_id.map(Into::into) }
    }
}

impl From<raft::TransferLeaderRequest<TypeConfig>> for TransferRequest {
    fn from(request: raft::TransferLeaderRequest<TypeConfig>) -> Self {
        let last_log_id = request.last_log_id().map(|id| (*id).into());
        Self { from: (*request.from_leader()).into(), to: *request.to_node_id(), last_log_id }
    }
}

impl From<TransferRequest> for raft::TransferLeaderRequest<TypeConfig> {
    fn from(TransferRequest { from, to, last_log_id }: TransferRequest) -> Self {
        Self::new(from.into(), to, last_log_id.map(Into::into))
    }
}

impl From<raft::TransferLeaderError<TypeConfig>> for TransferRefusal {
    fn from(refusal: raft::TransferLeaderError<TypeConfig>) -> Self {
        match refusal {
            raft::TransferLeaderError::VoteChanged { expected, actual } => {
                Self::VoteChanged { expected: expected.into(), actual: actual.into() }
            }
            raft::TransferLeaderError::LogNotFlushed { expected, actual } => {
                Self::LogNotSynced { expected: expected.map(Into::into), actual: actual.map(Into::into) }
            }
        }
    }
}

impl From<TransferRefusal> for raft::TransferLeaderError<TypeConfig> {
    fn from(refusal: TransferRefusal) -> Self {
        match refusal {
            TransferRefusal::VoteChanged { expected, actual } => {
                Self::VoteChanged { expected: expected.into(), actual: actual.into() }
            }
            TransferRefusal::LogNotSynced { expected, actual } => {
                Self::LogNotFlushed { expected: expected.map(Into::into), actual: actual.map(Into::into) }
            }
        }
    }
}

impl From<raft::AppendEntriesRequest<TypeConfig>> for AppendRequest {
    fn from(request: raft::AppendEntriesRequest<TypeConfig>) -> Self {
        let raft::AppendEntriesRequest { vote, prev_log_id, entries, leader_commit } = request;
        Self {
            vote: vote.into(),
            previous: prev_log_id.map(Into::into),
            entries: entries.into_iter().map(Into::into).collect(),
            committed: leader_commit.map(Into::into),
        }
    }
}

impl AppendRequest {
    /// Converts the request for openraft. Returns `None` when a membership in it has a voter without an address.
    pub fn checked(self) -> Option<raft::AppendEntriesRequest<TypeConfig>> {
        Some(raft::AppendEntriesRequest {
            vote: self.vote.into(),
            prev_log_id: self.previous.map(Into::into),
            entries: self.entries.into_iter().map(Entry::checked).collect::<Option<_>>()?,
            leader_commit: self.committed.map(Into::into),
        })
    }
}

impl From<raft::AppendResult<TypeConfig>> for AppendAnswer {
    fn from(answer: raft::AppendResult<TypeConfig>) -> Self {
        Self(match answer {
            Ok(matched) => Ok(matched.map(Into::into)),
            // Released members cannot read a hint. It only shortens the leader's search.
            Err(raft::AppendError::Conflict { log_id, .. }) => Err(AppendRefusal::Conflict(log_id.into())),
            Err(raft::AppendError::HigherVote(vote)) => Err(AppendRefusal::HigherVote(vote.into())),
        })
    }
}

impl From<AppendAnswer> for raft::AppendResult<TypeConfig> {
    fn from(answer: AppendAnswer) -> Self {
        match answer.0 {
            Ok(matched) => Ok(matched.map(Into::into)),
            Err(AppendRefusal::Conflict(id)) => Err(raft::AppendError::Conflict { log_id: id.into(), hint: None }),
            Err(AppendRefusal::HigherVote(vote)) => Err(raft::AppendError::HigherVote(vote.into())),
        }
    }
}

impl From<dialect::Entry> for Entry {
    fn from(entry: dialect::Entry) -> Self {
        let payload = match entry.payload {
            EntryPayload::Blank => Payload::Blank,
            EntryPayload::Normal(encoded) => Payload::Normal(encoded),
            EntryPayload::Membership(membership) => {
                let Voters { sets, addresses } = dialect::to_voters(&membership);
                let members = addresses.into_iter().map(|(id, address)| (id, Member { address })).collect();
                Payload::Membership(Membership { sets, members })
            }
        };
        Self { log_id: entry.log_id.into(), payload }
    }
}

impl Entry {
    fn checked(self) -> Option<dialect::Entry> {
        let payload = match self.payload {
            Payload::Blank => EntryPayload::Blank,
            Payload::Normal(encoded) => EntryPayload::Normal(encoded),
            Payload::Membership(Membership { sets, members }) => {
                let addresses = members.into_iter().map(|(id, member)| (id, member.address)).collect();
                EntryPayload::Membership(dialect::from_voters(Voters { sets, addresses })?)
            }
        };
        Some(dialect::Entry { log_id: self.log_id.into(), payload })
    }
}

impl From<dialect::Vote> for Vote {
    fn from(vote: dialect::Vote) -> Self {
        Self { leader: vote.leader_id.into(), committed: vote.committed }
    }
}

impl From<Vote> for dialect::Vote {
    fn from(vote: Vote) -> Self {
        Self { leader_id: vote.leader.into(), committed: vote.committed }
    }
}

impl From<dialect::LogId> for LogId {
    fn from(id: dialect::LogId) -> Self {
        Self { leader: id.leader_id.into(), index: id.index }
    }
}

impl From<LogId> for dialect::LogId {
    fn from(id: LogId) -> Self {
        Self { leader_id: id.leader.into(), index: id.index }
    }
}

impl From<dialect::LeaderId> for Leader {
    fn from(leader: dialect::LeaderId) -> Self {
        Self { term: leader.term, id: leader.node_id }
    }
}

impl From<Leader> for dialect::LeaderId {
    fn from(leader: Leader) -> Self {
        Self { term: leader.term, node_id: leader.id }
    }
}
