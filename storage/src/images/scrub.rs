//! Remembers when each blob was last hashed, so that a new process need not read the whole store.
//!
//! That time is the modification time of the empty file `DIR/images-hashed/DIGEST`. A lost note only brings a scrub forward.

use std::{
    fs::{self, File},
    io::{self, Read},
    os::unix::fs::DirBuilderExt,
    path::PathBuf,
    time::{Duration, SystemTime},
};

use model::Digest;

use super::{ImageStore, READ_BYTES, Result};

/// A file that is read with a pause after each read.
pub(super) struct Paced<'a>(pub &'a mut File, pub Duration);

impl Read for Paced<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).inspect(|_| std::thread::sleep(self.1))
    }
}

impl ImageStore {
    /// Hashes the blob only if there is a sign of damage: its file has changed, or could not be read.
    ///
    /// # Errors
    /// As `verified`.
    pub fn check_if_changed(&self, digest: Digest) -> Result<()> {
        let books = self.books();
        let is_known = books.verified.contains_key(&digest) || books.suspect.contains(&digest);
        drop(books);
        let is_newer = || self.hashed_at(digest).is_some_and(|at| modified(self.blob(digest)) > Some(at));
        if is_known || is_newer() { self.verified(digest).map(drop) } else { Ok(()) }
    }

    /// Hashes the blob from the disk again, even if its file looks unchanged.
    ///
    /// # Errors
    /// As `verified`.
    pub fn scrub(&self, digest: Digest) -> Result<()> {
        self.scrub_at(digest, u64::MAX)
    }

    /// Works like `scrub`, and reads at most so many bytes a second.
    ///
    /// # Errors
    /// As `verified`.
    pub fn scrub_at(&self, digest: Digest, rate_bytes: u64) -> Result<()> {
        self.verify(digest, Some(Duration::from_micros(READ_BYTES as u64 * 1_000_000 / rate_bytes))).map(drop)
    }

    /// Lists the blobs that were not hashed within `period`, the oldest first.
    pub fn due_for_scrub(&self, period: Duration) -> Vec<Digest> {
        let mut all: Vec<_> =
            self.list().unwrap_or_default().iter().map(|it| (self.hashed_at(it.digest), it.digest)).collect();
        all.retain(|(at, _)| at.and_then(|at| at.elapsed().ok()).is_none_or(|age| age >= period));
        all.sort_unstable();
        all.into_iter().map(|it| it.1).collect()
    }

    pub(super) fn note_hashed(&self, digest: Digest) {
        let folder = fs::DirBuilder::new().recursive(true).mode(0o700).create(self.notes());
        _ = folder.and_then(|()| File::create(self.notes().join(digest.to_string())));
    }

    pub(super) fn sweep_notes(&self) {
        let notes = fs::read_dir(self.notes()).into_iter().flatten().flatten();
        notes.filter(|it| !self.dir.join(it.file_name()).exists()).for_each(|it| _ = fs::remove_file(it.path()));
    }

    fn hashed_at(&self, digest: Digest) -> Option<SystemTime> {
        modified(self.notes().join(digest.to_string()))
    }

    fn notes(&self) -> PathBuf {
        self.dir.with_file_name("images-hashed")
    }
}

fn modified(path: PathBuf) -> Option<SystemTime> {
    fs::metadata(path).and_then(|it| it.modified()).ok()
}
