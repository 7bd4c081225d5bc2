//! Counts for the simulated guests that stay through a trial. A guest's disk is its folder on the host, and it counts there while
//! the effect log says that it runs.

use std::fs;

use anyhow::Result;
use testkit::cluster::{Cluster, servers::SERVERS};

use crate::effect;

#[derive(Clone, Debug, Default)]
pub struct Guest {
    pub id: String,
    /// The server and the epoch of its first placement.
    pub home: Option<(usize, u64)>,
    pub flushed: u64,
    pub runs: bool,
    pub was_interrupted: bool,
    pub setback: Option<Setback>,
}

/// How a guest came to run with less than it had flushed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setback {
    FromBackup,
    OlderDisk,
    BlankDisk,
}

pub fn count(cluster: &Cluster, guests: &mut [Guest]) -> Result<()> {
    // A line may be half written; the next call reads it.
    let Ok(effects) = effect::read(&cluster.effects(), 0) else { return Ok(()) };
    let spans = effect::spans(&effects);
    for guest in guests {
        let own = || spans.iter().filter(|span| span.vm == guest.id);
        let running = own().next_back().filter(|span| span.to == u64::MAX);
        let place =
            running.and_then(|span| Some(((0..SERVERS).find(|it| cluster.agent_name(*it) == span.host)?, span.epoch)));
        (guest.runs, guest.was_interrupted) = (place.is_some(), own().any(|span| span.to != u64::MAX));
        let Some(place) = place else { continue };
        let file = cluster.agent_data(place.0).join("vms").join(&guest.id).join("counter");
        let found: u64 = fs::read_to_string(&file).map_or(Ok(0), |text| text.parse())?;
        // The guest may have been set aside since the log was read.
        if fs::write(&file, (found + 1).to_string()).is_err() {
            continue;
        }
        let is_home = *guest.home.get_or_insert(place) == place;
        if found < guest.flushed {
            guest.setback.get_or_insert(match found {
                _ if !is_home => Setback::FromBackup,
                0 => Setback::BlankDisk,
                _ => Setback::OlderDisk,
            });
        }
        guest.flushed = found + 1;
    }
    Ok(())
}
