//! Checks watches: every change is delivered once, in order and without gaps. All controllers deliver the same changes, including
//! every acknowledged one.
//!
//! Each operation is one message. It covers the indexes from the requested `after` (exclusive) up to `rev`, and its events lie in
//! that range. An event that one stream has at an index must be in every other stream that covers the index.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::Finding;
use crate::history::{Function, Kind, Operation};

/// Kind and id of a resource, and whether it is there or gone.
type Event<'a> = (&'a str, &'a str, bool);

/// The indexes that one message covers, and its events.
struct Told<'a> {
    process: u64,
    node: &'a str,
    after: u64,
    upto: u64,
    events: Vec<(u64, Event<'a>)>,
}

pub fn check(operations: &[Operation]) -> Finding {
    let answered = operations.iter().filter(|o| o.f == Function::Watch && o.outcome == Kind::Ok);
    let Some(told) = answered.map(read).collect::<Option<Vec<Told>>>() else {
        return Finding::Broken("watch: a message is not what it should be".into());
    };
    if !told.iter().any(|told| !told.events.is_empty()) {
        return Finding::Undecided("watch: nothing was ever told".into());
    }
    let mut all: BTreeMap<u64, BTreeSet<Event>> = BTreeMap::new();
    for message in &told {
        if let Err(how) = in_order(message) {
            return Finding::Broken(format!("watch: {} told process {} {how}", message.node, message.process));
        }
        for (index, event) in &message.events {
            all.entry(*index).or_default().insert(*event);
        }
    }
    for message in &told {
        if let Err(how) = whole(message, &all) {
            return Finding::Broken(format!("watch: {} {how}", message.node));
        }
    }
    acknowledged(operations, &told)
}

/// Checks that no event comes twice, backwards, or from outside of the indexes that the message covers.
fn in_order(message: &Told) -> Result<(), String> {
    if message.upto < message.after {
        return Err(format!("index {} after index {}", message.upto, message.after));
    }
    let mut seen = BTreeSet::new();
    let mut newest = message.after;
    for (index, event) in &message.events {
        if *index < newest || *index <= message.after || *index > message.upto {
            return Err(format!(
                "of index {index} after {newest}, in a message from {} to {}",
                message.after, message.upto
            ));
        }
        if !seen.insert((index, event)) {
            return Err(format!("twice of '{}' at index {index}", event.1));
        }
        newest = *index;
    }
    Ok(())
}

/// Checks that a message has every event that any stream reported for the indexes that it covers.
fn whole(message: &Told, all: &BTreeMap<u64, BTreeSet<Event>>) -> Result<(), String> {
    let own: BTreeSet<(u64, Event)> = message.events.iter().copied().collect();
    if message.upto == message.after {
        return Ok(());
    }
    for (index, events) in all.range(message.after + 1..=message.upto) {
        if let Some(missing) = events.iter().find(|event| !own.contains(&(*index, **event))) {
            return Err(format!(
                "told up to index {} and left out '{}' at index {index}, which another stream has",
                message.upto, missing.1
            ));
        }
    }
    Ok(())
}

/// Checks that each acknowledged parameter write appears as an event at the index in its acknowledgement.
fn acknowledged(operations: &[Operation], told: &[Told]) -> Finding {
    let mut written: BTreeMap<u64, String> = BTreeMap::new();
    for operation in operations.iter().filter(|o| o.outcome == Kind::Ok) {
        let key = match operation.f {
            Function::Write | Function::Cas => operation.key.clone(),
            Function::Add => operation.asked.as_str().unwrap_or_default().to_owned(),
            _ => continue,
        };
        written.extend(operation.rev.map(|rev| (rev, key)));
    }
    for message in told.iter().filter(|message| message.upto > message.after) {
        for (index, key) in written.range(message.after + 1..=message.upto) {
            if !message.events.contains(&(*index, ("parameter", key, true))) {
                return Finding::Broken(format!(
                    "watch: {} told up to index {} without '{key}', which was acknowledged at index {index}",
                    message.node, message.upto
                ));
            }
        }
    }
    Finding::Holds
}

fn read(operation: &Operation) -> Option<Told<'_>> {
    let event = |event: &'_ Value| -> Option<(u64, bool)> { Some((event[0].as_u64()?, event[3].as_bool()?)) };
    let events = operation.answered.as_array()?.iter().map(|value| {
        let (index, present) = event(value)?;
        Some((index, (value[1].as_str()?, value[2].as_str()?, present)))
    });
    let events: Vec<_> = events.collect::<Option<_>>()?;
    let first = events.first().map(|(index, _)| index - 1);
    Some(Told {
        process: operation.process,
        node: &operation.node,
        // A restarted watch does not report its start index, so it covers nothing before its first event.
        after: operation.asked.as_u64().or(first).or(operation.rev)?,
        upto: operation.rev?,
        events,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn message(node: &str, after: Value, upto: u64, events: Value) -> Operation {
        operation(Function::Watch, node, after, events, upto)
    }

    fn operation(f: Function, node: &str, asked: Value, answered: Value, rev: u64) -> Operation {
        Operation {
            process: 1,
            f,
            key: "k".into(),
            asked,
            answered,
            outcome: Kind::Ok,
            start: 0,
            end: 1,
            node: node.into(),
            req: String::new(),
            rev: Some(rev),
            error: String::new(),
        }
    }

    fn parameter(index: u64, key: &str) -> Value {
        json!([index, "parameter", key, true])
    }

    #[test]
    fn streams_that_agree_hold() {
        let write = operation(Function::Write, "a", json!("v1"), json!("v1"), 7);
        let history = [
            message("a", Value::Null, 5, json!([])),
            message("a", Value::Null, 8, json!([parameter(7, "k")])),
            message("a", json!(5), 9, json!([parameter(7, "k"), parameter(9, "x")])),
            message("b", json!(6), 8, json!([parameter(7, "k")])),
            write,
        ];
        assert_eq!(check(&history), Finding::Holds);
    }

    #[test]
    fn what_is_missing_twice_or_out_of_order_is_broken() {
        let whole = message("a", json!(5), 9, json!([parameter(7, "k"), parameter(9, "x")]));
        let write = operation(Function::Write, "a", json!("v1"), json!("v1"), 7);
        for bad in [
            message("b", json!(6), 8, json!([])),
            message("b", json!(5), 9, json!([parameter(9, "x"), parameter(7, "k")])),
            message("b", json!(5), 9, json!([parameter(7, "k"), parameter(7, "k"), parameter(9, "x")])),
            message("b", json!(7), 9, json!([parameter(7, "k"), parameter(9, "x")])),
            message("b", json!(5), 8, json!([parameter(7, "k"), parameter(9, "x")])),
            message("b", json!(5), 9, json!([parameter(7, "k"), parameter(8, "y"), parameter(9, "x")])),
        ] {
            let told = bad.answered.clone();
            assert!(matches!(check(&[whole.clone(), bad]), Finding::Broken(_)), "{told}");
        }
        // Every stream omitted the write, although it was acknowledged to a client.
        let all = [message("a", json!(5), 9, json!([parameter(9, "x")])), write];
        assert!(matches!(check(&all), Finding::Broken(_)));
    }

    #[test]
    fn without_a_message_nothing_is_decided() {
        assert!(matches!(check(&[]), Finding::Undecided(_)));
    }
}
