//! A real guest loses its host, again and again.

use std::time::Duration;

use anyhow::Result;
use testkit::{
    cloud::{CHANGE, until},
    counter::{Counter, Loss, Takeover},
    storage_cloud::add_pool,
};

use super::{Measured, Site, median};

const POWER_LOSSES: usize = 5;

pub(super) fn power(site: &mut Site) -> Measured {
    have(site, Loss::Power, POWER_LOSSES)?;
    let times: Vec<Duration> = site.takeovers.iter().filter(|it| it.loss == Loss::Power).map(|it| it.took).collect();
    let middle = median(times.clone());
    Ok((middle <= Duration::from_secs(12), format!("{middle:.1?}, of {times:.1?}")))
}

pub(super) fn ten(site: &mut Site) -> Measured {
    for (loss, count) in [(Loss::Frozen, 2), (Loss::CutOff, 3), (Loss::Power, POWER_LOSSES)] {
        have(site, loss, count)?;
    }
    let all = &site.takeovers;
    let (lost, late) = (all.iter().map(Takeover::lost).sum::<u64>(), all.iter().map(|it| it.late).max().unwrap_or(0));
    let flushed = site.web.flushed(&site.storage.cloud)?;
    Ok((lost == 0 && late == 0, format!("{lost} lost and {late} late of {flushed} writes, in {} takeovers", all.len())))
}

/// Loses the host in this way until that has happened `count` times.
fn have(site: &mut Site, loss: Loss, count: usize) -> Result<()> {
    while site.takeovers.iter().filter(|it| it.loss == loss).count() < count {
        site.takeovers.push(site.web.lose_host(&site.storage, loss)?);
    }
    Ok(())
}

pub(super) fn with_an_osd(site: &mut Site) -> Measured {
    let storage = &site.storage;
    let ceph = add_pool(&storage.cloud, "three", 3)?;
    let mut db = beside_web(site, "db", "--image guest --flavor it --storage-pool three")?;
    let takeover = db.lose_host_and(storage, Loss::Power, || ceph.kill_osd(0))?;
    storage.run("vm delete db --wait")?;
    until("the pool is empty", CHANGE, || storage.ask("storage-pool delete three").map(Some))?;
    Ok((takeover.is_clean(), takeover.to_string()))
}

/// Creates a counter on another host than that of `web`, so that the loss of its host costs only one boot.
pub(super) fn beside_web(site: &Site, name: &str, words: &str) -> Result<Counter> {
    site.storage.ask(&format!("node cordon {}", site.web.guest.node))?;
    let counter = Counter::create(&site.storage, name, words)?;
    site.storage.ask(&format!("node uncordon {}", site.web.guest.node))?;
    Ok(counter)
}
