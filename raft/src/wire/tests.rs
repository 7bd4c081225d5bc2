//! Compares Raft's messages with the bytes that the release 87d2cd5 sends, in both directions.

use std::{collections::BTreeMap, fmt::Debug};

use openraft::{
    BasicNode, EntryPayload,
    raft::{self, AppendError, TransferLeaderError},
};
use storage::{record, snapshot::FileEntry};

use super::*;
use crate::dialect::{self, EncodedEntry, Entry, LogId, Membership, TypeConfig};

const RELEASED: &str = include_str!("../../testdata/wire.txt");

fn released(name: &str) -> Frame {
    let hex = RELEASED.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": ")).expect(name);
    Frame { body: hex.split(' ').map(|byte| u8::from_str_radix(byte, 16).unwrap()).collect() }
}

/// Checks that `value` is sent as the released bytes, and that those are read as `value`.
fn check<T: Clone + Debug + PartialEq, W: Serialize + DeserializeOwned>(
    name: &str,
    value: &T,
    send: impl Fn(T) -> W,
    receive: impl Fn(W) -> Option<T>,
) {
    assert_eq!(encode(&send(value.clone())), released(name), "{name}");
    assert_eq!(receive(decode_call(&released(name)).unwrap()).as_ref(), Some(value), "{name}");
}

fn id(term: u64, leader: u64, index: u64) -> LogId {
    dialect::log_id(record::Position { term, leader, index })
}

fn leader() -> dialect::Vote {
    dialect::Vote::new_committed(7, 2)
}

fn candidate() -> dialect::Vote {
    dialect::Vote::new(8, 3)
}

#[test]
fn votes_keep_their_bytes() {
    let vote = |call| if let Call::Vote(request) = call { Some(request.into()) } else { None };
    let pre_vote = |call| if let Call::PreVote(request) = call { Some(request.into()) } else { None };
    let request = raft::VoteRequest::<TypeConfig>::new(candidate(), Some(id(7, 2, 300)));
    check("vote", &request, |request| Call::Vote(request.into()), vote);
    check("pre-vote", &request, |request| Call::PreVote(request.into()), pre_vote);
    let first = raft::VoteRequest::new(candidate(), None);
    check("vote without a log", &first, |request| Call::Vote(request.into()), vote);
    let hand_over = raft::VoteRequest { leadership_transfer_from: Some(leader()), ..request };
    check("vote in a hand-over", &hand_over, |request| Call::Vote(request.into()), vote);

    for (name, answer) in [
        ("vote granted", raft::VoteResponse::<TypeConfig>::new(candidate(), Some(id(7, 2, 299)), true)),
        ("vote refused", raft::VoteResponse::new(leader(), Some(id(7, 2, 301)), false)),
    ] {
        let receive = |answer| if let Answer::Vote(answer) = answer { Some(answer.into()) } else { None };
        check(name, &answer, |answer| Answer::Vote(answer.into()), receive);
    }
}

#[test]
fn transfers_keep_their_bytes() {
    let request = raft::TransferLeaderRequest::<TypeConfig>::new(leader(), 3, Some(id(7, 2, 300)));
    let receive = |call| if let Call::Transfer(request) = call { Some(request.into()) } else { None };
    check("transfer", &request, |request| Call::Transfer(request.into()), receive);

    let changed = TransferLeaderError::<TypeConfig>::VoteChanged { expected: leader(), actual: candidate() };
    let behind = TransferLeaderError::LogNotFlushed { expected: Some(id(7, 2, 300)), actual: Some(id(7, 2, 299)) };
    for (name, answer) in [("transfer accepted", Ok(())), ("vote changed", Err(changed)), ("not synced", Err(behind))] {
        let receive = |answer| if let Answer::Transfer(it) = answer { Some(it.map_err(Into::into)) } else { None };
        check(name, &answer, |answer| Answer::Transfer(answer.map_err(Into::into)), receive);
    }
}

#[test]
fn appends_keep_their_bytes() {
    let nodes: BTreeMap<u64, BasicNode> =
        (1..=4).map(|id| (id, BasicNode::new(format!("192.0.2.{id}:7470")))).collect();
    let joint = Membership::new(vec![[1, 2].into(), [1, 2, 3].into()], nodes).unwrap();
    let entries = vec![
        Entry { log_id: id(7, 2, 298), payload: EntryPayload::Blank },
        Entry { log_id: id(7, 2, 299), payload: EntryPayload::Normal(EncodedEntry(vec![9, 0, 200].into())) },
        Entry { log_id: id(7, 2, 300), payload: EntryPayload::Membership(joint) },
    ];
    let send = |(vote, prev_log_id, entries, leader_commit)| {
        AppendRequest::from(raft::AppendEntriesRequest::<TypeConfig> { vote, prev_log_id, entries, leader_commit })
    };
    let receive =
        |sent: AppendRequest| sent.checked().map(|it| (it.vote, it.prev_log_id, it.entries, it.leader_commit));
    check("entries", &(leader(), Some(id(6, 1, 297)), entries, Some(id(6, 1, 296))), send, receive);
    check("first heartbeat", &(leader(), None, Vec::new(), None), send, receive);

    for (name, answer) in [
        ("appended", Ok(Some(id(7, 2, 300)))),
        ("appended nothing", Ok(None)),
        ("conflict", Err(AppendError::<TypeConfig>::Conflict { log_id: id(6, 1, 297), hint: None })),
        ("higher vote", Err(AppendError::HigherVote(candidate()))),
    ] {
        check(name, &answer, AppendAnswer::from, |answer| Some(answer.into()));
    }
}

#[test]
fn snapshots_keep_their_bytes() {
    let at = |index| Some(record::Position { term: 7, leader: 2, index });
    let voters = record::Voters { sets: vec![[2].into()], addresses: [(2, "192.0.2.2:7470".into())].into() };
    let manifest = Manifest {
        applied: at(300),
        membership: record::Membership { at: at(5), voters },
        hash: [0xaa; 16],
        files: vec![FileEntry { name: "000009.sst".into(), size: 1000, digest: [0xbb; 32] }],
    };
    let send = |(vote, manifest): (dialect::Vote, _)| SnapshotHead { vote: vote.into(), manifest };
    check("snapshot head", &(leader(), manifest), send, |head| Some((head.vote.into(), head.manifest)));
    check("snapshot answer", &leader(), |vote| SnapshotAnswer { vote: vote.into() }, |it| Some(it.vote.into()));
}
