//! Deletes old points, and the folders that no kept point needs.
//!
//! Within an epoch, a folder that has left the state never returns to a point. So the oldest kept point of each epoch names every
//! older folder that any later one needs, and no other catalogue has to be read.

use std::collections::BTreeSet;

use anyhow::Result;
use futures::{StreamExt, TryStreamExt, stream};

use crate::{Damage, REQUESTS, Reader, Store, point, s3::Version};

impl Store {
    /// Keeps the points since `from`, and the one that was the newest then. Of `unknown`, the folders that the state does not
    /// have, deletes those that none of them needs.
    pub async fn sweep(&self, reader: &Reader, unknown: Vec<String>, from: u64, now: u64) -> Result<()> {
        let mut points = point::list(&self.s3, &self.prefix("points")).await?;
        points.sort_by_key(|it| it.made_at);
        let mut first = None;
        for listed in
            points.iter().rev().filter(|it| it.made_at <= from && it.version.bytes > 0).cloned().collect::<Vec<_>>()
        {
            if self.needs(reader, &listed).await?.is_some() {
                first = Some(listed.made_at);
                break;
            }
        }
        let Some(first) = first else { return Ok(()) };
        let (mut needed, mut epochs, mut before) = (BTreeSet::new(), BTreeSet::new(), u64::MAX);
        let (mut unreadable, reclaim) = (BTreeSet::new(), self.newest_reclaim(&reader.ca_pem).await?);
        for listed in &points {
            let is_gone = listed.made_at < first
                && epochs.is_empty()
                && self.delete(&listed.version.key, &listed.version.id, now).await?;
            if is_gone || listed.version.bytes == 0 || epochs.contains(&listed.epoch) {
                continue;
            }
            match self.needs(reader, listed).await? {
                Some((as_of, folders)) => {
                    epochs.insert(listed.epoch);
                    needed.extend(folders);
                    before = before.min(as_of).min(listed.made_at);
                }
                None if reclaim.gives_up(listed.epoch, listed.made_at) => {}
                None => drop(unreadable.insert(listed.epoch)),
            }
        }
        // An epoch with keys that this cloud lacks may still be readable with a recovery key, and may need any folder.
        if let Some(epoch) = unreadable.difference(&epochs).next() {
            anyhow::bail!("no point of epoch {epoch} can be read, so nothing is deleted while they are there");
        }
        anyhow::ensure!(!epochs.is_empty(), "the points have changed meanwhile");
        for folder in unknown {
            let made_at = folder.split('-').next().and_then(|time| time.parse::<u64>().ok());
            if needed.contains(&folder) || made_at.is_none_or(|at| at >= before) {
                continue;
            }
            let versions = self.s3.versions(&format!("{}{folder}/", self.prefix("data"))).await?;
            let delete = |it: Version| async move { self.delete(&it.key, &it.id, now).await };
            // Its objects are locked for about the same time, so the first refusal ends the attempt.
            stream::iter(versions).map(delete).buffered(REQUESTS).try_all(std::future::ready).await?;
        }
        Ok(())
    }

    /// Returns the time of a point's state, and its folders; `None` if it is damaged or forged.
    async fn needs(&self, reader: &Reader, listed: &point::Listed) -> Result<Option<(u64, BTreeSet<String>)>> {
        let read = async {
            let point = reader.open(&self.s3, listed).await?;
            anyhow::Ok(Some((point.as_of, self.catalogue(&point).await?.folders)))
        };
        read.await.or_else(|error| error.downcast::<Damage>().map(|_| None))
    }
}
