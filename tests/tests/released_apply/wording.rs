//! Takes the logs of release 0.2.0 to feature level 4, where wording is no state (ADR 0127).

use std::collections::BTreeSet;

use model::{
    Actor, CloudCommand, Command, Entry, HostCommand, ReasonCode, Role, State, format, level, state::RowVisitor,
};

use super::{finish, folder_of, from_hex};

/// Values that look like sentences. AWS's clients expect this one.
const DATA: [&str; 1] = ["default VPC security group"];

fn logs() -> Vec<Vec<(u64, Entry)>> {
    let unpacked = std::process::Command::new("xz").arg("-dc").arg(folder_of("0abf1c18").join("logs.txt.xz")).output();
    let entry = |line: &str| {
        let mut words = line.split(' ');
        Some((words.next()?.parse().ok()?, format::decode(&from_hex(words.next()?)).unwrap()))
    };
    finish("xz", &unpacked.unwrap())
        .unwrap()
        .split("\nlog ")
        .map(|log| log.lines().skip(1).filter_map(entry).collect())
        .collect()
}

fn upgraded(mut entry: Entry) -> Entry {
    if let Command::Host(HostCommand::Attach { level, .. }) | Command::Cloud(CloudCommand::RaiseLevel { level, .. }) =
        &mut entry.command
    {
        *level = level::V4;
    }
    Entry { basis: Default::default(), ..entry }
}

fn raise(state: &mut State, index: u64) {
    let (actor, command) = (
        Actor::User { name: "root".into(), role: Role::Operator },
        Command::Cloud(CloudCommand::RaiseLevel { level: level::V4, egress_allow: Vec::new() }),
    );
    state.apply(index, &Entry { at: state.now(), actor, command, request: None, basis: Default::default() }).unwrap();
}

/// Returns each blank between two words, with three letters before it and two after it.
fn word_gaps(bytes: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    bytes
        .windows(6)
        .filter(|it| it[3] == b' ' && it.iter().filter(|c| c.is_ascii_lowercase()).count() == 5)
        .map(Vec::from)
}

struct HashedWords<'a> {
    logged: &'a BTreeSet<Vec<u8>>,
}

impl RowVisitor for HashedWords<'_> {
    fn row<V: serde::Serialize>(&mut self, table: &'static str, key: String, row: &V) {
        let hashed = format::hashed_form(row, &format::encode(row)).into_owned();
        assert!(
            word_gaps(&hashed).all(|it| self.logged.contains(&it)),
            "{table} {key} needs `State::reason`: {}",
            hashed.escape_ascii()
        );
    }
}

#[test]
#[ignore = "make test-long PART=random"]
fn the_hash_has_no_words_but_those_of_the_log() {
    let mut checked = BTreeSet::new();
    for log in logs() {
        let (mut state, mut logged) = (State::default(), BTreeSet::from_iter(word_gaps(DATA.concat().as_bytes())));
        for (position, (index, entry)) in log.into_iter().enumerate() {
            // `apply` makes blanks of control characters.
            logged.extend(word_gaps(&Vec::from_iter(format::encode(&entry).into_iter().map(|it| it.max(b' ')))));
            _ = state.apply(index, &upgraded(entry));
            if position == 0 {
                raise(&mut state, index);
            }
            let before = checked.len();
            for change in state.drain_changes().into_iter().filter(|it| it.table != model::archive::TABLE) {
                checked.extend(
                    word_gaps(&change.row.unwrap_or_default())
                        .filter(|it| !logged.contains(it))
                        .map(|it| (change.table, it)),
                );
            }
            if checked.len() > before {
                state.visit_rows(&mut HashedWords { logged: &logged });
            }
        }
        let loaded = State::load(state.rows().map(|it| (it.table, it.key, it.row.unwrap()))).unwrap();
        assert!(loaded.hash() == state.hash() && loaded.rows().eq(state.rows()));
    }
    assert!(checked.len() > 200, "only {} pairs of words were stored", checked.len());
}

#[test]
fn a_clone_that_failed_in_the_release_is_known_by_its_code_after_the_level_has_risen() {
    const WORDS: &[u8] = b"it was not cloned";
    let has_clone = |log: &Vec<(u64, Entry)>| {
        log.iter().any(|it| matches!(it.1.command, Command::Vm(model::VmCommand::Clone { .. })))
    };
    let failed = logs().into_iter().filter(has_clone).find_map(|log| {
        let mut state = State::default();
        let (index, vm) = log.iter().find_map(|(index, entry)| {
            _ = state.apply(*index, entry);
            Some((*index, state.vms().values().find(|vm| vm.reason.as_bytes().starts_with(WORDS))?.clone()))
        })?;
        for (_, entry) in log.into_iter().filter(|it| matches!(it.1.command, Command::Host(HostCommand::Attach { .. })))
        {
            _ = state.apply(index + 1, &Entry { request: None, ..upgraded(entry) });
        }
        Some((state, index, vm))
    });
    let (mut state, index, before) = failed.expect("a log has a failed clone");
    let reworded = |state: &State| {
        State::load(state.rows().map(|it| {
            let mut row = it.row.unwrap();
            if let Some(at) = row.windows(WORDS.len()).position(|it| it == WORDS) {
                row[at..][..WORDS.len()].make_ascii_uppercase();
            }
            (it.table, it.key, row)
        }))
        .unwrap()
    };
    state.drain_changes();
    assert_ne!(reworded(&state).hash(), state.hash());
    raise(&mut state, index + 2);
    state.drain_changes();
    assert_eq!(*state.vms().get(&before.id).unwrap().reason, *before.reason);
    let other = reworded(&state);
    let reason = &other.vms().get(&before.id).unwrap().reason;
    assert_ne!(**reason, *before.reason);
    assert_eq!((other.hash(), reason.code()), (state.hash(), Some(ReasonCode::CloneFailed)));
}
