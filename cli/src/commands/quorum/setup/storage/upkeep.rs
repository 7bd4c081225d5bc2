//! Brings the settings, the rights and the weights of an existing Ceph up to date. Each step changes only what differs.

use std::path::Path;

use anyhow::Result;
use nodeagent::pool::managed::{Marker, REPAIR_OPTION, REPAIRS_HELD, WEIGHT_BYTES};
use procfs::{Current, Meminfo};
use serde::Deserialize;
use serde_json::Value;

use super::{
    super::{report::Report, units},
    ceph::{Ceph, run},
    cluster::Cluster,
    files::{self, MAINTENANCE_USER, POOL_USER},
    pool::CEPH_POOL,
};

/// Each is set unless it has a value already: its section, name and value, and the first Ceph release that knows it.
const SETTINGS: [(&str, &str, &str, u32); 8] = [
    ("mon", REPAIR_OPTION, REPAIRS_HELD, 0),
    // By default an OSD waits up to 5 s to report a dead one, and monitors wait 1 s before each map of the failover.
    ("osd", "osd_mon_report_interval", "0", 0),
    ("mon", "paxos_propose_interval", "0.1", 0),
    // By default a client whose request went to a dead OSD asks for a newer map only after 10 to 15 s.
    ("client", "objecter_timeout", "1", 0),
    ("client", "objecter_tick_interval", "0.5", 0),
    // By default a small disk may get a quarter more than its share, and the fullest disk stops the pool.
    ("mgr", "mgr/balancer/upmap_max_deviation", "1", 0),
    // By default one slow operation is a warning for a day.
    ("osd", "bluestore_slow_ops_warn_threshold", "10", 18),
    ("osd", "bluestore_slow_ops_warn_lifetime", "600", 18),
];
const MEMORY_TARGET: &str = "osd_memory_target";
const CRASH_KEYRING: &str = "/etc/ceph/ceph.client.crash.keyring";
/// A weight is rounded, and a disk has a little less than its size.
const WEIGHT_TOLERANCE_PERCENT: u64 = 3;

#[derive(Deserialize)]
struct Setting {
    section: String,
    name: String,
    value: String,
}

/// Lists the two users of the pool, each with pairs of a daemon and what it may do there.
pub fn users() -> [(&'static str, [String; 4]); 2] {
    let may = |command: &str, with: &str| format!(r#"allow command "{command}" with {with}"#);
    let reads = may("config get", &format!("key={REPAIR_OPTION}"));
    let of_pool = format!(r#"profile rbd, allow command "osd blocklist", {reads}"#);
    let changes = [
        may("osd set-group", "flags=noout"),
        may("osd unset-group", "flags=noout"),
        may("config set", &format!("name={REPAIR_OPTION}")),
    ];
    let of_manager = r#"allow command "osd ok-to-stop", allow command "osd df""#;
    [
        (POOL_USER, ["mon".into(), of_pool, "osd".into(), format!("profile rbd pool={CEPH_POOL}")]),
        (MAINTENANCE_USER, ["mon".into(), format!("allow r, {}", changes.join(", ")), "mgr".into(), of_manager.into()]),
    ]
}

/// Does what concerns the whole Ceph.
pub fn of_cluster(ceph: &Ceph, cluster: &Cluster, report: &mut Report) -> Result<()> {
    let of_users = users().map(|(user, _)| format!("auth get {user}"));
    let (settings, map, versions, first, second): (Vec<Setting>, Value, Value, Value, Value) =
        ceph.ask(&["config dump", "osd dump", "versions", &of_users[0], &of_users[1]])?;
    for ((user, caps), present) in users().iter().zip([first, second]) {
        if !present[0]["caps"]["mon"].as_str().is_some_and(|it| it.contains(REPAIR_OPTION)) {
            ceph.run(&[&["auth", "caps", user][..], &caps.each_ref().map(String::as_str)].concat())?;
            report.did(format!("let {user} guard Ceph's repairs"));
        }
    }
    let oldest: u32 = cluster.versions.iter().filter_map(|it| it.parse().ok()).min().unwrap_or(0);
    for (section, name, value, release) in SETTINGS {
        if oldest >= release && settings.iter().all(|it| it.name != name) {
            ceph.run(&["config", "set", section, name, value, "--force"])?;
            report.did(format!("set Ceph's {name} to {value}"));
        }
    }
    let is_whole = cluster.osds.values().all(|it| it.is_up) && cluster.monitors.iter().all(|it| it.is_in_quorum);
    if let Some(release) = common_release(&versions).filter(|it| is_whole && map["require_osd_release"] != *it) {
        ceph.run(&["osd", "require-osd-release", release, "--yes-i-really-mean-it"])?;
        report.did(format!("finished Ceph's upgrade to {release}"));
    }
    // A disk that replaces another inherits its weight. One with the weight 0 is being emptied.
    for (id, osd) in cluster.osds.iter().filter(|(_, it)| it.is_up && it.weight_bytes > 0 && it.bytes > 0) {
        if osd.weight_bytes.abs_diff(osd.bytes) > osd.bytes / 100 * WEIGHT_TOLERANCE_PERCENT {
            let weight = format!("{:.5}", osd.bytes as f64 / WEIGHT_BYTES);
            ceph.run(&["osd", "crush", "reweight", &format!("osd.{id}"), &weight])?;
            report.did(format!("gave osd.{id} the share of a disk of {}", api::size_text(osd.bytes)));
        }
    }
    Ok(())
}

/// Returns such as `reef`, if there are OSDs and all daemons that run have that release.
fn common_release(versions: &Value) -> Option<&str> {
    let mut names = versions["overall"].as_object()?.keys().map(|it| it.rsplit(' ').nth(1));
    let first = names.next()??;
    (names.all(|it| it == Some(first)) && versions["osd"].as_object().is_some_and(|it| !it.is_empty())).then_some(first)
}

/// Limits the memory of this server's OSDs, and returns the marker that says so. A limit that an operator has set stays.
pub fn limit_memory(ceph: &Ceph, osds: &[u32], new: Marker, old: &Marker, report: &mut Report) -> Result<Marker> {
    let (settings,): (Vec<Setting>,) = ceph.ask(&["config dump"])?;
    let (names, memory_bytes) =
        (Vec::from_iter(osds.iter().map(|id| format!("osd.{id}"))), Meminfo::current()?.mem_total);
    let target_of = |section: &str| {
        let found = settings.iter().filter(|it| it.name == MEMORY_TARGET && it.section == section);
        found.filter_map(|it| it.value.parse::<u64>().ok()).max()
    };
    let mut new = new.within(memory_bytes);
    let is_chosen = |it: &u64| ![old.osd_target_bytes, new.osd_target_bytes].contains(&Some(*it));
    let of_own = names.iter().filter_map(|it| target_of(it)).filter(is_chosen);
    if let Some(chosen) = of_own.chain(["global", "osd"].into_iter().filter_map(target_of)).max() {
        new.osd_target_bytes = Some(chosen);
    } else if let Some(target) = new.osd_target_bytes {
        for name in names.iter().filter(|it| target_of(it) != Some(target)) {
            ceph.run(&["config", "set", name, MEMORY_TARGET, &target.to_string()])?;
            report.did(format!("gave {name} {} of memory", api::size_text(target)));
        }
    }
    if new.memory_bytes() > memory_bytes / 2 {
        let [needs, has] = [new.memory_bytes(), memory_bytes].map(api::size_text);
        report
            .warnings
            .push(format!("Ceph needs {needs} of this server's {has} of memory, and guests get none of that."));
    }
    Ok(new)
}

/// Lets Debian's `ceph-crash` tell the monitors of a daemon that has crashed.
pub fn report_crashes(ceph: &Ceph, report: &mut Report) -> Result<()> {
    if !Path::new(CRASH_KEYRING).exists() {
        let keyring =
            ceph.run(&["auth", "get-or-create", "client.crash", "mon", "profile crash", "mgr", "profile crash"])?;
        files::write(Path::new(CRASH_KEYRING), &keyring, 0o600, report)?;
    }
    // Debian leaves the folder of posted crashes to root, and `ceph-crash` then gets no further than the first.
    run(&["chown", "--recursive", "ceph:ceph", CRASH_KEYRING, "/var/lib/ceph/crash"], ceph.timeout)?;
    if let Err(error) = units::start(&["ceph-crash"], report) {
        report.warnings.push(format!("Crashes of Ceph's daemons are not reported: {error:#}"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_upgrade_is_finished_only_when_all_daemons_have_one_release() {
        let [old, new, newer] = ["16.2.15 (a) pacific", "18.2.4 (b) reef", "18.2.7 (c) reef"]
            .map(|it| format!("ceph version {it} (stable)"));
        let of = |a: &str, b: &str| json!({ "osd": { a: 1 }, "overall": { a: 1, b: 2 } });
        assert_eq!((common_release(&of(&new, &newer)), common_release(&of(&new, &old))), (Some("reef"), None));
        assert_eq!(common_release(&json!({ "osd": {}, "overall": { new: 1 } })), None);
    }
}
