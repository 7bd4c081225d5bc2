//! Keeps a host's replicas in an S3-compatible bucket. The host's disk is then a cache (ADR 0070).
//!
//! ```text
//!   file ── note: begun ── put ── read back ── note: verified ── the file may be evicted
//!   not kept any more ── note: begun ── delete ── no note
//! ```
//! Objects are named `CLOUD/NODE/DIGEST/NUMBER`. The notes in `DATA/bucket/` record which exist, even while the server is down.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    pin::pin,
    sync::{Arc, Mutex},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use api::error::ApiError;
use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use model::{Assignment, Digest, ImageWish, NodeId, Timestamp};
use serde::{Deserialize, Serialize};
use storage::images::{ImageError, ImageStore};
use tokio::{io::AsyncReadExt, sync::watch, task::spawn_blocking, time::sleep};
use tonic::Status;

use super::{
    CHUNK_BYTES, lock,
    s3::{OBJECT_BYTES, S3},
    upkeep::SCRUB_PERIOD,
};
use crate::{clock, durable};

/// Pause after a failure, so that an unreachable server is not tried once per image.
const RETRY: Duration = Duration::from_secs(10);

/// This host's folder in a bucket.
pub struct Bucket {
    s3: S3,
    cluster: String,
    node: NodeId,
    dir: PathBuf,
    notes: Mutex<BTreeMap<Digest, Note>>,
    assignment: watch::Sender<Option<Arc<Assignment>>>,
}

/// A local note about an image that may have objects in the bucket.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Note {
    size_bytes: u64,
    /// Time at which the whole image was last read back and verified. `None`: it does not count as a replica.
    verified_at: Option<Timestamp>,
}

impl Bucket {
    /// Reads the notes, without a request to the server.
    pub(crate) fn open(s3: S3, cluster: &str, node: NodeId, data: &Path) -> Result<Arc<Self>> {
        let (dir, mut notes) = (data.join("bucket"), BTreeMap::new());
        fs::create_dir_all(&dir)?;
        for entry in fs::read_dir(&dir)? {
            let path = entry?.path();
            if let Some(digest) = path.file_name().and_then(|name| name.to_str()?.parse().ok()) {
                let note = serde_json::from_slice(&fs::read(&path)?);
                notes.insert(digest, note.with_context(|| format!("{} is damaged", path.display()))?);
            }
        }
        // Refuses a changed bucket URL, because the notes would claim replicas that the new bucket lacks.
        let named = dir.join("url");
        if let Some(before) = durable::read(&named)?.filter(|_| !notes.is_empty()) {
            let (before, now, named) = (String::from_utf8_lossy(&before), &s3.url, named.display());
            ensure!(
                before == *now,
                "--image-bucket is {now}, but must be {before}, which has this host's images; if they were moved, delete {named}"
            );
        }
        durable::replace(&named, s3.url.as_bytes())?;
        let (notes, assignment) = (Mutex::new(notes), watch::Sender::new(None));
        Ok(Arc::new(Self { s3, cluster: cluster.into(), node, dir, notes, assignment }))
    }

    /// Puts the assignment in force, and returns the replicas that the bucket has now.
    pub(crate) fn obey(&self, assignment: Option<Arc<Assignment>>) -> BTreeSet<Digest> {
        self.assignment.send_replace(assignment);
        lock(&self.notes).iter().filter_map(|(digest, note)| note.verified_at.map(|_| *digest)).collect()
    }

    /// Returns the size of this host's replica, if the bucket has it.
    pub(crate) fn size_of(&self, digest: Digest) -> Option<u64> {
        self.note(digest).and_then(|note| note.verified_at.map(|_| note.size_bytes))
    }

    /// Lists the hosts that have a folder, whether or not they still exist.
    pub(super) async fn hosts(&self) -> Result<Vec<NodeId>> {
        Ok(self.s3.folders(&self.cluster).await?.iter().filter_map(|name| name.parse().ok()).collect())
    }

    /// Streams a host's replica from `offset` on, unverified. A missing or truncated object is `not-found`.
    pub(crate) fn read(
        &self,
        node: NodeId,
        digest: Digest,
        size_bytes: u64,
        offset: u64,
    ) -> impl Stream<Item = Result<Bytes, Status>> + Send + use<> {
        let (s3, folder) = (self.s3.clone(), self.folder(node, digest));
        let object = move |number: u64| {
            let (s3, key) = (s3.clone(), key(&folder, number));
            async move {
                let got = s3.get(&key).await.map_err(|error| ApiError::new("unavailable", format!("{error:#}")))?;
                // Rejects a truncated object, which would corrupt the partial file that the next source resumes.
                let got =
                    got.filter(|bytes| bytes.len() as u64 == OBJECT_BYTES.min(size_bytes - number * OBJECT_BYTES));
                let bytes = Bytes::from(got.ok_or_else(|| ApiError::not_found(format!("the bucket lacks {key}")))?);
                let starts = (offset.saturating_sub(number * OBJECT_BYTES) as usize..bytes.len()).step_by(CHUNK_BYTES);
                Ok::<_, Status>(stream::iter(
                    starts.map(move |at| Ok(bytes.slice(at..bytes.len().min(at + CHUNK_BYTES)))),
                ))
            }
        };
        stream::iter(offset / OBJECT_BYTES..size_bytes.div_ceil(OBJECT_BYTES)).then(object).try_flatten()
    }

    /// Schedules an early verification of this host's replica, because a transfer of it failed.
    pub(super) fn doubt(&self, digest: Digest) {
        lock(&self.notes).entry(digest).and_modify(|note| note.verified_at = note.verified_at.and(Some(Timestamp(0))));
    }

    /// Makes the folder follow the assignment, one image at a time, for as long as it is polled.
    pub(super) async fn keep(&self, store: &ImageStore) {
        let mut assignments = self.assignment.subscribe();
        while assignments.changed().await.is_ok() {
            let Some(assignment) = assignments.borrow_and_update().clone() else { continue };
            let kept: BTreeSet<_> = assignment.images.iter().flat_map(ImageWish::digests).collect();
            let noted: BTreeSet<_> = lock(&self.notes).keys().copied().collect();
            for digest in kept.union(&noted).copied() {
                let done = match self.note(digest) {
                    Some(note) if !kept.contains(&digest) => self.delete(digest, note.size_bytes).await,
                    Some(Note { size_bytes, verified_at: Some(at) }) => {
                        let is_due = Duration::from_millis(clock::wall().millis_since(at)) > SCRUB_PERIOD;
                        if is_due { self.verify(digest, size_bytes).await } else { Ok(()) }
                    }
                    _ => self.put(store, digest, assignment.generation).await,
                };
                if let Err(error) = done {
                    tracing::error!(%digest, error = format!("{error:#}"), "the bucket of images cannot be used");
                    sleep(RETRY).await;
                }
            }
        }
    }

    async fn put(&self, store: &ImageStore, digest: Digest, generation: u64) -> Result<()> {
        let reader = store.clone();
        let (file, size_bytes) = match spawn_blocking(move || reader.read(digest)).await? {
            // The executor has yet to fetch it.
            Err(ImageError::Missing(_)) => return Ok(()),
            other => other?,
        };
        self.write_note(digest, Note { size_bytes, verified_at: None }).await?;
        let mut file = tokio::fs::File::from_std(file);
        for number in 0..size_bytes.div_ceil(OBJECT_BYTES) {
            let mut bytes = vec![0; OBJECT_BYTES.min(size_bytes - number * OBJECT_BYTES) as usize];
            file.read_exact(&mut bytes).await?;
            self.s3.put(&key(&self.folder(self.node, digest), number), &bytes).await?;
        }
        self.verify(digest, size_bytes).await?;
        store.let_go(digest, generation);
        Ok(())
    }

    /// Reads the replica back, and notes the result. A server that does not answer changes nothing.
    async fn verify(&self, digest: Digest, size_bytes: u64) -> Result<()> {
        let (mut chunks, mut hasher) = (pin!(self.read(self.node, digest, size_bytes, 0)), blake3::Hasher::new());
        while let Some(chunk) = chunks.next().await {
            match chunk.map_err(ApiError::from) {
                Err(error) if error.code == "not-found" => break,
                chunk => hasher.update(&chunk?),
            };
        }
        let is_good = hasher.finalize() == digest.0;
        self.write_note(digest, Note { size_bytes, verified_at: is_good.then(clock::wall) }).await?;
        ensure!(is_good, "its objects are missing or damaged");
        Ok(())
    }

    async fn delete(&self, digest: Digest, size_bytes: u64) -> Result<()> {
        // Ask the newest assignment: earlier images of this round may have taken hours.
        let wants = |it: &Assignment| {
            it.rebuilding
                || it.awaited.contains(&digest)
                || it.images.iter().flat_map(ImageWish::digests).any(|kept| kept == digest)
        };
        if self.assignment.borrow().as_deref().is_none_or(wants) {
            return Ok(());
        }
        self.write_note(digest, Note { size_bytes, verified_at: None }).await?;
        for number in 0..size_bytes.div_ceil(OBJECT_BYTES) {
            self.s3.delete(&key(&self.folder(self.node, digest), number)).await?;
        }
        lock(&self.notes).remove(&digest);
        Ok(tokio::fs::remove_file(self.dir.join(digest.to_string())).await?)
    }

    fn note(&self, digest: Digest) -> Option<Note> {
        lock(&self.notes).get(&digest).copied()
    }

    async fn write_note(&self, digest: Digest, note: Note) -> Result<()> {
        let (path, json) = (self.dir.join(digest.to_string()), serde_json::to_vec(&note)?);
        spawn_blocking(move || durable::replace(&path, &json)).await??;
        lock(&self.notes).insert(digest, note);
        Ok(())
    }

    fn folder(&self, node: NodeId, digest: Digest) -> String {
        format!("{}/{node}/{digest}", self.cluster)
    }
}

fn key(folder: &str, number: u64) -> String {
    format!("{folder}/{number:08}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_host_with_replicas_in_one_bucket_refuses_another() {
        let (data, keys) = (tempfile::tempdir().unwrap(), tempfile::NamedTempFile::new().unwrap());
        let open = |url| Bucket::open(S3::new(url, "here".into(), keys.path().into())?, "c", NodeId(1), data.path());
        open("http://localhost/mistyped").unwrap();
        let note = Note { size_bytes: 1, verified_at: None };
        open("http://localhost/one").unwrap().write_note(Digest([1; 32]), note).await.unwrap();
        let refused = open("http://localhost/two").err().unwrap().to_string();
        assert!(refused.contains("must be http://localhost/one"), "{refused}");
        open("http://localhost/one").unwrap();
    }
}
