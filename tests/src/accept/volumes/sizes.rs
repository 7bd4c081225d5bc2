//! What must not take longer for a larger volume.

use std::time::Duration;

use anyhow::{Context, Result};
use testkit::storage_cloud::{POOL, image_of};

use super::{Site, median};
use crate::accept::{Seen, figure};

/// The order of the two sizes. A drift of the machine's speed then hits both alike.
const TURNS: [usize; 12] = [0, 1, 1, 0, 0, 1, 1, 0, 0, 1, 1, 0];

/// The image is in the pool already, for the root volume of `web`. The times are those of the log, which no polling blurs.
pub(super) fn creation(site: &mut Site) -> Result<Seen> {
    let storage = &site.storage;
    let (reached, seen) = compare(1.5, |turn| {
        let size = ["1GiB", "1TiB"][turn];
        let made =
            storage.ask(&format!("volume create copy {size} --from-image guest --storage-pool {POOL} --wait"))?;
        storage.ask("volume delete copy --wait")?;
        let time = |field: &str| made[field].as_u64().with_context(|| format!("no {field} in {made}"));
        Ok(Duration::from_millis(time("changed_at_millis")? - time("created_at_millis")?))
    })?;
    Ok(figure(reached, seen))
}

/// Both volumes have data only in their first twenty-fifth, because the test's Ceph keeps its data in memory.
pub(super) fn migration(site: &mut Site) -> Result<Seen> {
    const VOLUMES: [(&str, &str, &str); 2] = [("small", "100MiB", "4M"), ("large", "10GiB", "400M")];
    let Site { storage, web, .. } = site;
    for (name, size, data) in VOLUMES {
        let image = image_of(&storage.ask(&format!("volume create {name} {size} --storage-pool {POOL} --wait"))?)?;
        storage.ceph.rbd(&[
            "bench",
            "--io-type=write",
            "--io-size=4M",
            "--io-threads=2",
            "--io-total",
            data,
            &image,
        ])?;
    }
    let (reached, seen) = compare(1.2, |turn| {
        let name = VOLUMES[turn].0;
        storage.ask(&format!("volume attach {name} web --wait"))?;
        let took = web.migrate(storage)?;
        storage.ask(&format!("volume detach {name} --wait")).map(|_| took)
    })?;
    storage.run("volume delete small --wait; volume delete large --wait")?;
    Ok(figure(reached, format!("{seen}; they held 400 MiB and 4 MiB")))
}

/// Times the small case (0) and the large one (1) in turn, and judges the ratio of their medians.
pub(super) fn compare(most: f64, mut time: impl FnMut(usize) -> Result<Duration>) -> Result<(bool, String)> {
    let mut times = [Vec::new(), Vec::new()];
    for turn in TURNS {
        times[turn].push(time(turn)?);
    }
    let [small, large] = times.map(median);
    let ratio = large.div_duration_f64(small);
    Ok((ratio <= most, format!("{ratio:.2} times: {large:.2?} beside {small:.2?}, medians of {}", TURNS.len() / 2)))
}
