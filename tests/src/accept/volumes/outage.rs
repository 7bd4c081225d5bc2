//! Ceph is cut off from the hosts under a guest that writes.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::Value;
use testkit::{
    cloud::{CHANGE, rows, until},
    shop::only_on,
    storage_cloud::StorageCloud,
};

use super::{Measured, Site};

const AWAY: Duration = Duration::from_secs(120);
/// Time between two looks at the hosts. A host that was lost in between shows by its next incarnation.
const LOOK_AGAIN: Duration = Duration::from_secs(2);

pub(super) fn away(site: &mut Site) -> Measured {
    let Site { storage, web, .. } = site;
    let (cloud, found, before) = (&storage.cloud, web.has_booted(storage)?, hosts(storage)?);
    storage.set_ceph_away(true)?;
    let began = Instant::now();
    let reason = until("the machine says why it waits, and an alert is raised", CHANGE, || {
        let (vm, alerts) = (web.guest.show(cloud)?, cloud.run(&["alert", "list"])?);
        ensure!(vm["status"] == "interrupted", "it is {}", vm["status"]);
        Ok(alerts.contains("storage-pool-unreachable").then(|| vm["reason"].to_string()))
    })?;
    let (told, stood_at) = (began.elapsed(), web.flushed(cloud)?);
    // The local machine starts on the host whose libvirt has the waiting guest.
    only_on(cloud, &web.guest.node)?;
    storage.run("vm create plain --image guest --flavor it --network blue --storage-pool local --wait")?;
    only_on(cloud, "h1 h2 h3")?;
    storage.guest("plain")?.booted(cloud)?;
    storage.run("vm delete plain --wait")?;
    while began.elapsed() < AWAY && hosts(storage)? == before {
        std::thread::sleep(LOOK_AGAIN);
    }
    ensure!(web.flushed(cloud)? == stood_at, "the guest wrote while Ceph was away");
    let away = began.elapsed();
    storage.set_ceph_away(false)?;
    web.counts(cloud)?;
    let back = began.elapsed() - away;
    storage.is_whole()?;
    until("it counts as running", CHANGE, || Ok((web.guest.show(cloud)?["status"] == "running").then_some(())))?;
    let after = hosts(storage)?;
    ensure!(after == before, "the hosts were {before:?}, and are {after:?}");
    ensure!(web.has_booted(storage)? == found, "the guest was started again");
    let errors: u32 = web.guest.runs(cloud, "dmesg | grep -ci 'i/o error'; true")?.trim().parse()?;
    let seen =
        format!("{errors} errors in {away:.0?}; after {told:.0?} it said {reason}; it wrote {back:.1?} after the end");
    Ok((errors == 0 && web.late_writes(cloud)? == 0, seen))
}

/// Returns each host's incarnation, and whether it is lost.
fn hosts(storage: &StorageCloud) -> Result<Vec<(Value, bool)>> {
    let nodes = rows(storage.cloud.ask(&["node", "list"])?, "nodes")?;
    Ok(nodes.iter().map(|node| (node["incarnation"].clone(), node["state"] == "lost")).collect())
}
