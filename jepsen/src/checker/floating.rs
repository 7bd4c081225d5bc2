//! Checks that a floating IP has one owner. If two hosts answer for it, the lower epoch yields, so epochs must order all owners.

use std::collections::BTreeMap;

use super::Finding;
use crate::{
    effect::{self, Effect},
    history::{Function, Kind, Operation},
};

/// Changes, each with its list, after which an address has surely moved: about every third one moves one.
const ENOUGH_CHANGES: usize = 150;

/// A claim on a floating IP: the address, the epoch and the host.
type Claim<'a> = (&'a str, u64, &'a str);

/// Compares the hosts' claims on floating IPs with each other, and with the owners that controllers have listed.
pub fn check(operations: &[Operation], effects: &[Effect]) -> Finding {
    let mut lists: Vec<_> =
        operations.iter().filter(|o| o.f == Function::FloatingIps && o.outcome == Kind::Ok).collect();
    lists.sort_by_key(|list| list.rev);
    let rows = lists.iter().filter_map(|list| list.answered.as_array()).flatten();
    let listed: Vec<_> = rows.filter_map(|row| Some((row[0].as_str()?, row[1].as_u64()?, row[2].as_str()?))).collect();
    let claims = effects.iter().filter(|effect| effect.kind == effect::Kind::Claim);
    judge(&listed, &claims.map(|claim| (&*claim.address, claim.epoch, &*claim.host)).collect::<Vec<_>>())
}

/// Returns whether the run was long enough for a floating IP to change its host, and none did.
pub fn never_moved(operations: &[Operation], effects: &[Effect]) -> bool {
    let changes = operations.iter().filter(|o| o.f == Function::FloatingIps && o.outcome == Kind::Ok).count();
    let claims: Vec<_> = effects.iter().filter(|effect| effect.kind == effect::Kind::Claim).collect();
    let mut first = BTreeMap::new();
    changes >= ENOUGH_CHANGES
        && claims.iter().all(|claim| *first.entry(&claim.address).or_insert(&claim.host) == &claim.host)
}

/// Checks that an address has one owner per epoch, and that listed epochs never decrease. `listed` must be in log order.
fn judge(listed: &[Claim], claimed: &[Claim]) -> Finding {
    let (mut hosts, mut epochs) = (BTreeMap::new(), BTreeMap::new());
    for (address, epoch, host) in listed.iter().chain(claimed) {
        if let Some(other) = hosts.insert((address, epoch), host).filter(|other| *other != host) {
            return Finding::Broken(format!("{other} and {host} both own {address} at epoch {epoch}"));
        }
    }
    for (address, epoch, host) in listed {
        if let Some(before) = epochs.insert(address, epoch).filter(|before| *before > epoch) {
            return Finding::Broken(format!("{host} got {address} at epoch {epoch}, after an owner of epoch {before}"));
        }
    }
    Finding::Holds
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::checker::trial;

    #[test]
    fn a_long_run_has_to_move_an_address() {
        let lists = vec![trial::operation(Function::FloatingIps, "k", json!(null), Kind::Ok, 1, 2); ENOUGH_CHANGES];
        let claim = |(address, host)| -> Effect {
            serde_json::from_value(json!({ "time_ns": 1, "effect": "claim", "address": address, "host": host }))
                .unwrap()
        };
        let claims = [("a", "one"), ("b", "two"), ("a", "two")].map(claim);
        assert!(never_moved(&lists, &claims[..2]));
        assert!(!never_moved(&lists, &claims) && !never_moved(&lists[1..], &claims[..2]));
    }

    #[test]
    fn owners_that_no_epoch_orders_are_found() {
        let (old, new) = (("a", 5, "one"), ("a", 9, "two"));
        assert_eq!(judge(&[old, new], &[new, old, ("b", 5, "two")]), Finding::Holds);
        assert_ne!(judge(&[new, old], &[]), Finding::Holds);
        assert_ne!(judge(&[old], &[("a", 5, "two")]), Finding::Holds);
    }
}
