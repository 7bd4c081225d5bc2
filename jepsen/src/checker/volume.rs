//! Checks volumes against what the pool and the guests saw: one writer at a time, no flushed write lost, and no image without a
//! row.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::Finding;
use crate::{
    effect::{self, Effect},
    history::{Function, Kind, Operation},
};

/// Checks that no client writes to an image after another has. `pool` has the pool's writes in its order, as `image`, `client`,
/// `host` and `accepted`, and under `late` those that it accepted after a client that opened later had written.
pub fn one_writer(pool: Option<&Value>) -> Finding {
    let Some(pool) = pool.filter(|pool| accepted(pool).next().is_some()) else {
        return Finding::Undecided("volumes: the pool took no write".into());
    };
    let mut writers: BTreeMap<&str, Vec<&Value>> = BTreeMap::new();
    let mut late = rows(&pool["late"]).next();
    for write in accepted(pool) {
        let earlier = writers.entry(text(&write["image"])).or_default();
        if earlier.last() != Some(&&write["client"]) {
            late = late.or(earlier.contains(&&write["client"]).then_some(write));
            earlier.push(&write["client"]);
        }
    }
    late.map_or(Finding::Holds, |write| Finding::Broken(format!("volumes: a former owner still wrote: {write}")))
}

/// Checks that no number was acknowledged twice on one volume. A guest writes the number after the one that it reads, so the
/// second shows that the first was lost.
pub fn nothing_lost(effects: &[Effect]) -> Finding {
    let mut seen: BTreeMap<(&str, u64), &Effect> = BTreeMap::new();
    for write in effects.iter().filter(|effect| effect.kind == effect::Kind::Write) {
        if let Some(first) = seen.insert((&write.volume, write.number), write) {
            return Finding::Broken(format!(
                "volumes: {} flushed {} to {} at {} ns, and {} wrote it again at {} ns",
                first.host, write.number, write.volume, first.time, write.host, write.time
            ));
        }
    }
    if seen.is_empty() { Finding::Undecided("volumes: no guest ever wrote".into()) } else { Finding::Holds }
}

/// Checks the rows against the history and the pool. `at_rest` has each controller's volumes after the faults, with the pool's
/// images of that time; `empty` has the same after everything was deleted.
pub fn rows_and_images(operations: &[Operation], at_rest: &[(&str, &Value)], empty: &[(&str, &Value)]) -> Finding {
    if at_rest.is_empty() || empty.is_empty() {
        return Finding::Undecided("volumes: nobody listed them at the end".into());
    }
    let asked = |verbs: [&'static str; 2], outcomes: [Kind; 2]| {
        let is_it = |o: &&Operation| o.f == Function::Volume && verbs.contains(&text(&o.asked));
        operations.iter().filter(is_it).filter(|o| outcomes.contains(&o.outcome)).map(|o| o.key.as_str()).collect()
    };
    let made: BTreeSet<&str> = asked(["create", "clone"], [Kind::Ok; 2]);
    let deleted: BTreeSet<&str> = asked(["delete"; 2], [Kind::Ok; 2]);
    let perhaps_deleted: BTreeSet<&str> = asked(["delete"; 2], [Kind::Ok, Kind::Info]);
    let broken = |how: String| Finding::Broken(format!("volumes: {how}"));
    for (controller, said) in at_rest {
        let volumes = || rows(&said["volumes"]);
        let is_listed = |name: &str| volumes().any(|volume| volume["name"] == name);
        if let Some(name) = made.difference(&perhaps_deleted).find(|name| !is_listed(name)) {
            return broken(format!("{controller} does not list '{name}', which was acknowledged"));
        }
        if let Some(name) = deleted.iter().find(|name| is_listed(name)) {
            return broken(format!("{controller} still lists '{name}', which was deleted"));
        }
        if let Some(volume) = volumes().find(|volume| volume["settled"] != true || volume["status"] == "failed") {
            return broken(format!("after calm {controller} lists {volume}"));
        }
        let owned: BTreeSet<&str> = volumes().map(|volume| text(&volume["image"])).collect();
        // A base has a row that the API does not list. It must be gone with the last volume.
        let images: BTreeSet<&str> = rows(&said["images"]).map(text).filter(|it| !it.contains("-base-")).collect();
        if let Some(image) = images.symmetric_difference(&owned).next() {
            return broken(format!("only one of the pool and {controller} has {image}"));
        }
    }
    let is_left = |said: &Value| rows(&said["volumes"]).chain(rows(&said["images"])).next().is_some();
    let left = empty.iter().find(|(_, said)| is_left(said));
    left.map_or(Finding::Holds, |(controller, said)| broken(format!("all was deleted, and {controller} says {said}")))
}

/// Returns true if some volume was written from two hosts: without that, the other checks prove little.
pub fn changed_host(effects: &[Effect]) -> bool {
    let mut first: BTreeMap<&str, &str> = BTreeMap::new();
    let mut writes = effects.iter().filter(|effect| effect.kind == effect::Kind::Write);
    writes.any(|write| *first.entry(&write.volume).or_insert(&write.host) != write.host)
}

fn accepted(pool: &Value) -> impl Iterator<Item = &Value> {
    rows(&pool["writes"]).filter(|write| write["accepted"] == true)
}

fn rows(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::checker::trial::operation;

    fn is_broken(finding: Finding) -> bool {
        matches!(finding, Finding::Broken(_))
    }

    #[test]
    fn a_writer_that_returns_is_broken_unless_it_is_refused() {
        let of = |writes: &[(&str, &str, bool)]| {
            let write = |(image, client, accepted): &_| json!({"image": image, "client": client, "accepted": accepted});
            one_writer(Some(&json!({"writes": writes.iter().map(write).collect::<Vec<_>>()})))
        };
        assert_eq!(of(&[("x", "a", true), ("x", "b", true), ("x", "a", false), ("y", "a", true)]), Finding::Holds);
        assert!(is_broken(of(&[("x", "a", true), ("x", "b", true), ("x", "a", true)])));
        assert!(matches!(of(&[("x", "a", false)]), Finding::Undecided(_)));
        let idle = json!({"image": "x", "client": "a", "accepted": true});
        assert!(is_broken(one_writer(Some(&json!({"writes": [idle], "late": [idle]})))));
    }

    #[test]
    fn a_number_that_is_flushed_twice_is_broken() {
        let write = |volume: &str, number: u64| -> Effect {
            let line = json!({"time_ns": 1, "host": "a", "effect": "write", "volume": volume, "number": number});
            serde_json::from_value(line).unwrap()
        };
        assert_eq!(nothing_lost(&[write("vol-1", 1), write("vol-1", 3), write("vol-2", 1)]), Finding::Holds);
        assert!(is_broken(nothing_lost(&[write("vol-1", 1), write("vol-1", 2), write("vol-1", 2)])));
        assert!(matches!(nothing_lost(&[]), Finding::Undecided(_)));
    }

    #[test]
    fn rows_and_images_must_match_each_other_and_the_history() {
        let did = |verb: &str, outcome| operation(Function::Volume, "db", json!(verb), outcome, 0, 1);
        let (made, nothing) = ([did("create", Kind::Ok)], json!({"volumes": [], "images": []}));
        let db = |settled: bool, images: &[&str]| json!({"volumes": [{"name": "db", "image": "t-vol-1", "settled": settled}], "images": images});
        let check = |history: &[Operation], at_rest: &Value, empty: &Value| {
            rows_and_images(history, &[("c", at_rest)], &[("c", empty)])
        };
        let whole = db(true, &["t-vol-1", "t-base-9"]);
        assert_eq!(check(&made, &whole, &nothing), Finding::Holds);
        assert_eq!(check(&[did("create", Kind::Ok), did("delete", Kind::Info)], &nothing, &nothing), Finding::Holds);
        for at_rest in [db(false, &["t-vol-1"]), db(true, &[]), db(true, &["t-vol-1", "t-vol-2"]), nothing.clone()] {
            assert!(is_broken(check(&made, &at_rest, &nothing)), "{at_rest}");
        }
        assert!(is_broken(check(&[did("delete", Kind::Ok)], &whole, &nothing)));
        assert!(is_broken(check(&made, &whole, &json!({"volumes": [], "images": ["t-base-9"]}))));
    }
}
