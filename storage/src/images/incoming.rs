//! A blob that is being received, and the file that it is written to until it is complete.

use std::{
    fs::{self, File, OpenOptions},
    io::Write,
    os::unix::fs::{FileExt, OpenOptionsExt, PermissionsExt},
    path::PathBuf,
};

use model::Digest;

use super::{BLOB_MODE, ImageError, ImageStore, PARTIAL, READ_BYTES, Result, Stamp, io_error, partial_name};

/// The right to write one file.
pub(super) struct Claim {
    store: ImageStore,
    pub(super) digest: Digest,
    name: String,
    /// True if the file is kept, so that the next writer can resume it.
    shared: bool,
}

impl Claim {
    pub(super) fn shared(store: &ImageStore, key: Digest, digest: Digest) -> Result<Self> {
        let name = partial_name(key);
        if !store.books().writing.insert(name.clone()) {
            return Err(ImageError::Busy(digest));
        }
        Ok(Self { store: store.clone(), digest, name, shared: true })
    }

    pub(super) fn own(store: &ImageStore, digest: Digest) -> Self {
        let mut books = store.books();
        books.transfers += 1;
        let name = format!("{digest}.{}{PARTIAL}", books.transfers);
        books.writing.insert(name.clone());
        Self { store: store.clone(), digest, name, shared: false }
    }

    pub(super) fn open(&self) -> Result<File> {
        let path = self.path();
        OpenOptions::new()
            .create(true)
            .truncate(false)
            .read(true)
            .write(true)
            .mode(0o600)
            .open(&path)
            .map_err(io_error("open", &path))
    }

    pub(super) fn path(&self) -> PathBuf {
        self.store.dir.join(&self.name)
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        if !self.shared {
            // The file was renamed to its blob's name by now, or is useless. If it cannot be deleted, `sweep` removes it later.
            let _ = fs::remove_file(self.path());
        }
        self.store.books().writing.remove(&self.name);
    }
}

/// A blob that is being written to the store.
pub struct Incoming {
    pub(super) file: File,
    pub(super) path: PathBuf,
    /// Boxed because the hasher takes 2 KB.
    pub(super) hasher: Box<blake3::Hasher>,
    pub(super) offset: u64,
    pub(super) size_bytes: u64,
    pub(super) claim: Claim,
}

impl Incoming {
    /// Returns the number of bytes written, which is the offset of the next one.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    pub fn is_complete(&self) -> bool {
        self.offset == self.size_bytes
    }

    /// Appends `bytes` to the incoming image and updates its hash.
    ///
    /// # Errors
    /// `Length` when more bytes come than were announced; `Io`.
    pub fn write(&mut self, bytes: &[u8]) -> Result<()> {
        let end = self.offset + bytes.len() as u64;
        if end > self.size_bytes {
            return Err(ImageError::Length { digest: self.claim.digest, wanted: self.size_bytes, found: end });
        }
        self.file.write_all(bytes).map_err(io_error("write", &self.path))?;
        durable::write_behind(&self.file, self.offset, bytes.len());
        let (behind, to_come) = (self.offset - self.hasher.count(), self.size_bytes - self.offset);
        self.offset = end;
        if behind == 0 {
            self.hasher.update(bytes);
            return Ok(());
        }
        // A resumed upload's earlier bytes are not hashed yet. Hash a share of them with each write, so that the sender never
        // waits long.
        self.catch_up((behind.div_ceil(to_come.max(1)) + 1).saturating_mul(bytes.len() as u64))
    }

    /// Returns the file to a caller who fills all of it, in any order. `finish` then hashes it from its start.
    ///
    /// # Errors
    /// `Io`.
    pub fn in_any_order(&mut self) -> Result<File> {
        self.hasher.reset();
        self.offset = self.size_bytes;
        self.file.try_clone().map_err(io_error("open", &self.path))
    }

    /// Hashes up to `most` of the bytes that are in the file but not hashed yet.
    fn catch_up(&mut self, most: u64) -> Result<()> {
        let (until, mut buffer) = (self.hasher.count().saturating_add(most).min(self.offset), vec![0; READ_BYTES]);
        while let left @ 1.. = until - self.hasher.count() {
            let part = &mut buffer[..left.min(READ_BYTES as u64) as usize];
            self.file.read_exact_at(part, self.hasher.count()).map_err(io_error("read", &self.path))?;
            self.hasher.update(part);
        }
        Ok(())
    }

    /// Verifies and syncs the file, and renames it to the blob's name. After any error other than `Length` the bytes are discarded.
    /// A file whose sync failed must not be synced again, and a file with the wrong hash is useless.
    ///
    /// # Errors
    /// `Length` when bytes are missing; `Damaged`; `Io`.
    pub fn finish(mut self) -> Result<PathBuf> {
        let digest = self.claim.digest;
        if !self.is_complete() {
            return Err(ImageError::Length { digest, wanted: self.size_bytes, found: self.offset });
        }
        self.catch_up(u64::MAX)?;
        let found = Digest(*self.hasher.finalize().as_bytes());
        let stored = if found == digest { self.publish() } else { Err(ImageError::Damaged { wanted: digest, found }) };
        if stored.is_err() {
            // The file may be half renamed or gone already; a leftover is swept later.
            let _ = fs::remove_file(&self.path);
        }
        stored
    }

    fn publish(&self) -> Result<PathBuf> {
        let (store, digest) = (&self.claim.store, self.claim.digest);
        let blob = store.blob(digest);
        self.file.set_permissions(fs::Permissions::from_mode(BLOB_MODE)).map_err(io_error("protect", &self.path))?;
        self.file.sync_all().map_err(io_error("sync", &self.path))?;
        {
            // Hold the lock until the file is renamed, because another writer may be finishing the same blob.
            let mut books = store.books();
            let there = fs::metadata(&blob).ok().map(|file| Stamp::of(&file));
            if there.is_none() || books.verified.get(&digest) != there.as_ref() {
                fs::rename(&self.path, &blob).map_err(io_error("rename", &self.path))?;
                let stamp = Stamp::of(&self.file.metadata().map_err(io_error("look at", &blob))?);
                books.verified.insert(digest, stamp);
                store.note_hashed(digest);
            } else {
                // The file is of no use any more. If it cannot be deleted, it is swept later.
                let _ = fs::remove_file(&self.path);
            }
            books.touch(digest);
        }
        File::open(&store.dir).and_then(|dir| dir.sync_all()).map_err(io_error("sync", &store.dir))?;
        Ok(blob)
    }
}
