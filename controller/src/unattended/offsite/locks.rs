//! Keeps the files of restore points locked, and compares the record of their locks with the bucket.

use anyhow::Result;
use futures::{StreamExt, TryStreamExt, stream};
use model::{FileNews, State, Timestamp};
use offsite::{Damage, File};

use super::{Keeper, points::stored};
use crate::core::offsite::Opened;

/// Locks that are read at once.
const READS: usize = 8;

impl Keeper<'_> {
    /// Reads each file's lock, and lowers the records that promise more. Returns how many of those lack the lock that the newest
    /// point needs. A copy of a bucket, or another bucket at the same URL, has no locks.
    pub(super) async fn verify_locks(&self, opened: &Opened) -> Result<usize> {
        let lock = opened.config.lock_millis;
        let needed = self.row().point.map_or(0, |it| it.at.0.min(raft::wall_millis()) + lock);
        let verify = |file: File| async move {
            let digest = file.blake3.parse().unwrap_or_default();
            let recorded = self.read(|state| state.offsite_files().get(&digest).map_or(0, |it| it.locked_until.0));
            let actual = opened.store.lock_of(&file).await?;
            if actual < recorded {
                self.note_file(&file, FileNews::Locked(Timestamp(actual))).await;
            }
            anyhow::Ok(usize::from(actual < recorded.min(needed)))
        };
        let files = self.read(|state| stored(state, |_| lock > 0));
        let lacking: Vec<usize> = stream::iter(files).map(verify).buffer_unordered(READS).try_collect().await?;
        Ok(lacking.iter().sum())
    }

    /// Extends the locks that end too soon for a point of this time. Returns false if a file has turned out to be damaged.
    pub(super) async fn extend_locks(&self, opened: &Opened, state: &State, now: Timestamp) -> Result<bool> {
        let (lock, extended, mut is_whole) = (opened.config.lock_millis, opened.config.locked_until(now), true);
        for file in stored(state, |row| lock > 0 && row.locked_until < now.plus_millis(lock)) {
            match opened.store.extend_lock(&file, &file.open_key(&opened.keys)?, extended.0).await {
                Ok(()) => self.note_file(&file, FileNews::Locked(extended)).await,
                Err(error) => {
                    self.note_file(&file, error.downcast::<Damage>().map(|_| FileNews::Doubted)?).await;
                    is_whole = false;
                }
            }
        }
        Ok(is_whole)
    }
}
