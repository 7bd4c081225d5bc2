//! Judges whether a pool goes on when any one of Ceph's hosts is lost.
//!
//! Hosts are those that the daemons report, so a CRUSH map that calls one server three hosts does not deceive.

use std::collections::{BTreeMap, BTreeSet};

use api::proto::CephHost;
use serde_json::Value;

/// The answers to `node ls`, `osd pool ls detail` and `osd crush rule dump`.
pub struct Layout<'a> {
    pub nodes: &'a Value,
    pub pools: &'a Value,
    pub rules: &'a Value,
}

impl Layout<'_> {
    /// Says why the data of these Ceph pools does not outlast the loss of a host.
    pub fn risk_of_data(&self, names: &[String]) -> Option<String> {
        let pools = self.pools.as_array()?.iter().filter(|it| names.iter().any(|name| it["pool_name"] == **name));
        pools.into_iter().find_map(|pool| {
            let why = self.risk_of_pool(pool)?;
            Some(if pool["pool_name"] == names[0] { why } else { format!("in its data pool, {why}") })
        })
    }

    pub fn risk_of_monitors(&self) -> Option<String> {
        let counts = self.daemons_by_host("mon");
        let (all, most) = (counts.iter().sum::<u64>(), counts.into_iter().max()?);
        (2 * (all - most) <= all).then(|| format!("one host has {most} of {all} monitors, so Ceph stops without it"))
    }

    /// Returns how many hosts with OSDs these Ceph pools can lose, and still take writes.
    pub fn spare_hosts(&self, names: &[String]) -> u32 {
        let pools = items(self.pools).filter(|it| names.iter().any(|name| it["pool_name"] == **name));
        let spare = |pool: &Value| {
            let (placed, on_one_host) = self.copies(pool)?;
            placed.saturating_sub(pool["min_size"].as_u64()?).checked_div(on_one_host)
        };
        pools.map(|pool| spare(pool).unwrap_or(0) as u32).min().unwrap_or(0)
    }

    /// Counts each host's daemons, by the answers to `status` and `osd dump`. A clean Ceph no longer needs an OSD that is down and out.
    pub fn hosts(&self, status: &Value, osd_map: &Value, is_clean: bool) -> Vec<CephHost> {
        let osds_with = |flag: &str| -> BTreeSet<_> {
            items(&osd_map["osds"]).filter(|it| it[flag] == 1).map(|it| it["osd"].as_u64()).collect()
        };
        let (up, in_use) = (osds_with("up"), osds_with("in"));
        let mut hosts: BTreeMap<&String, CephHost> = BTreeMap::new();
        for kind in ["mon", "osd"] {
            for (name, ids) in self.nodes[kind].as_object().into_iter().flatten() {
                let host = hosts.entry(name).or_insert_with(|| CephHost { name: name.clone(), ..Default::default() });
                for id in items(ids) {
                    if kind == "mon" {
                        host.monitors += 1;
                        host.monitors_up += u32::from(items(&status["quorum_names"]).any(|it| it == id));
                    } else {
                        let is_up = up.contains(&id.as_u64());
                        host.osds += u32::from(is_up || !is_clean || in_use.contains(&id.as_u64()));
                        host.osds_up += u32::from(is_up);
                    }
                }
            }
        }
        hosts.into_values().collect()
    }

    /// Returns how many copies the pool's rule finds a place for, and how many of them can be on one host.
    fn copies(&self, pool: &Value) -> Option<(u64, u64)> {
        let size = pool["size"].as_u64()?;
        let rule = self.rules.as_array()?.iter().find(|rule| rule["rule_id"] == pool["crush_rule"])?;
        let osds = self.daemons_by_host("osd");
        let on_one_host = most_on_one_host(rule).min(size).min(*osds.iter().max()?);
        Some((osds.iter().map(|count| on_one_host.min(*count)).sum::<u64>().min(size), on_one_host))
    }

    fn risk_of_pool(&self, pool: &Value) -> Option<String> {
        let (size, min_size) = (pool["size"].as_u64()?, pool["min_size"].as_u64()?);
        let (placed, on_one_host) = self.copies(pool)?;
        match placed - on_one_host {
            _ if size == 1 => Some("Ceph keeps one copy (size 1), so one dead disk loses data".into()),
            0 => Some("all copies can be on one host, so its loss loses data".into()),
            left if left < min_size => Some(format!(
                "the loss of a host can leave {left} of {size} copies, and Ceph stops below {min_size} (min_size)"
            )),
            _ => None,
        }
    }

    fn daemons_by_host(&self, kind: &str) -> Vec<u64> {
        let hosts = self.nodes[kind].as_object().into_iter().flatten();
        hosts.filter_map(|(_, ids)| Some(ids.as_array()?.len() as u64)).collect()
    }
}

pub(super) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Returns how many copies a CRUSH rule may put on one host. Each pass of the rule chooses without regard to the others.
fn most_on_one_host(rule: &Value) -> u64 {
    let (mut all, mut of_pass, mut is_in_host) = (0u64, u64::MAX, false);
    for step in rule["steps"].as_array().into_iter().flatten() {
        match (step["op"].as_str().unwrap_or_default(), step["type"].as_str()) {
            ("take", _) => (of_pass, is_in_host) = (u64::MAX, false),
            ("emit", _) => all = all.saturating_add(of_pass),
            // A count of 0 or less stands for the pool's size.
            (_, Some("osd")) => {
                let count = step["num"].as_u64().filter(|count| *count > 0).unwrap_or(u64::MAX);
                of_pass = if is_in_host { count } else { of_pass.min(count) };
            }
            // Every other type of bucket is a host, or has whole hosts.
            (_, Some(_)) => (of_pass, is_in_host) = (1, true),
            (_, None) => {}
        }
    }
    all.max(1)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// `steps`: `TYPE:COUNT` for each choice, and `|` between passes.
    fn risk(osds: &[usize], (size, min_size): (u64, u64), steps: &str) -> String {
        let step = |word: &str| {
            let (kind, count) = word.split_once(':').unwrap();
            json!({ "op": "choose_firstn", "type": kind, "num": count.parse::<i64>().unwrap() })
        };
        let pass = |pass: &str| {
            [vec![json!({ "op": "take" })], pass.split(' ').map(step).collect(), vec![json!({ "op": "emit" })]].concat()
        };
        let rules = json!([{ "rule_id": 7, "steps": steps.split('|').flat_map(pass).collect::<Value>() }]);
        let hosts: serde_json::Map<_, _> =
            (0..).zip(osds).map(|(at, n)| (format!("h{at}"), json!(vec![0; *n]))).collect();
        let pools = json!([{ "pool_name": "rbd", "size": size, "min_size": min_size, "crush_rule": 7 }]);
        let layout = Layout { nodes: &json!({ "osd": hosts }), pools: &pools, rules: &rules };
        let risk = layout.risk_of_data(&["rbd".into()]).unwrap_or_default();
        assert_eq!(layout.spare_hosts(&["rbd".into()]) > 0, risk.is_empty(), "{risk}");
        risk
    }

    #[test]
    fn a_pool_outlasts_a_host_only_if_enough_copies_are_elsewhere() {
        let (three, five): (&[usize], &[usize]) = (&[2, 2, 2], &[2; 5]);
        for (osds, sizes, steps, told) in [
            (three, (3, 2), "host:0", ""),
            (five, (3, 2), "rack:0", ""),
            (three, (3, 2), "host:0 osd:1", ""),
            (&[1, 1, 1], (3, 2), "osd:0", ""),
            (three, (2, 1), "host:0", ""),
            (five, (4, 2), "datacenter:2 host:2", ""),
            (three, (1, 1), "host:0", "one copy"),
            (&[3], (3, 2), "osd:0", "all copies"),
            (&[3], (3, 2), "host:0", "all copies"),
            (&[2, 2], (3, 2), "host:0", "1 of 3"),
            (three, (2, 2), "host:0", "1 of 2"),
            (three, (3, 2), "osd:0", "1 of 3"),
            (three, (3, 2), "host:1|host:-1", "1 of 3"),
            (three, (6, 5), "host:3 osd:2", "4 of 6"),
        ] {
            let found = risk(osds, sizes, steps);
            assert!(found.contains(told) && found.is_empty() == told.is_empty(), "{osds:?} {sizes:?} {steps}: {found}");
        }
    }

    #[test]
    fn monitors_need_a_majority_without_any_one_host() {
        let outlasts = |mon: Value| {
            let nodes = json!({ "mon": mon });
            Layout { nodes: &nodes, pools: &Value::Null, rules: &Value::Null }.risk_of_monitors().is_none()
        };
        assert!(outlasts(json!({ "a": ["a"], "b": ["b"], "c": ["c"] })));
        assert!(!outlasts(json!({ "a": ["a", "b"], "c": ["c"] })) && !outlasts(json!({ "a": ["a"], "b": ["b"] })));
    }
}
