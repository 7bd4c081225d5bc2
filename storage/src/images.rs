//! Content-addressed blobs of a host: `DIR/images/<blake3 hex>`, written once and never changed.
//!
//! A blob gets its final name only after it is fully written, hashed and synced. A crash therefore leaves either the whole blob
//! or a `.partial` file. Each transfer writes its own file, and the first complete and correct file gets the name. So nobody can
//! block a blob by knowing its digest. An interrupted fetch by this host resumes where it stopped, and so does a resumable
//! upload. Any other interrupted transfer is deleted at once. This process opens only blobs that it has hashed, and hashes a blob
//! again if its file has changed since.
//!
//! All calls are blocking. Deliberately not here: which blobs are wanted (`model::steps`) and how they are transferred
//! (`nodeagent`).

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, Read, Seek, SeekFrom},
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant, SystemTime},
};

use model::Digest;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};

/// Bytes read at a time when a blob is hashed: large enough that the system call costs nothing beside the hash.
const READ_BYTES: usize = 256 << 10;
/// Mode of a blob: the hypervisor's own user reads it, and nobody writes it.
const BLOB_MODE: u32 = 0o444;
const PARTIAL: &str = ".partial";

mod incoming;
mod resumable;
mod scrub;

use incoming::Claim;
pub use incoming::Incoming;

#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    #[error("image {0} is not in this store")]
    Missing(Digest),
    #[error("image {wanted} was damaged: its bytes hash to {found}; the file was removed")]
    Damaged { wanted: Digest, found: Digest },
    #[error("image {digest} should have {wanted} bytes, but {found} came")]
    Length { digest: Digest, wanted: u64, found: u64 },
    #[error("image {0} is being fetched already")]
    Busy(Digest),
    #[error("the upload cannot continue at byte {offset}: {kept} bytes are here")]
    Gap { offset: u64, kept: u64 },
    #[error("no room for {needed} bytes: {available} are free and {reserve} are kept in reserve")]
    NoRoom { needed: u64, available: u64, reserve: u64 },
    #[error("{what} {}: {source}", path.display())]
    Io { what: &'static str, path: PathBuf, source: io::Error },
}

pub type Result<T> = std::result::Result<T, ImageError>;

/// An image store in one directory. Only one process may use it, with any number of threads.
#[derive(Clone)]
pub struct ImageStore {
    dir: PathBuf,
    reserve_bytes: u64,
    books: Arc<Mutex<Books>>,
}

#[derive(Default)]
struct Books {
    /// Files that this process has hashed, with their stamps at that time.
    verified: BTreeMap<Digest, Stamp>,
    /// Blobs whose last check failed.
    suspect: BTreeSet<Digest>,
    used: BTreeMap<Digest, Instant>,
    /// Blobs that were marked as unneeded and not used since.
    let_go: BTreeSet<Digest>,
    /// Uploaded blobs, each with the first generation of the host's assignment that takes the blob into account.
    uploaded: BTreeMap<Digest, u64>,
    /// Keys of resumable uploads, each with the first generation of the host's assignment that knows of the upload.
    resumable: BTreeMap<Digest, u64>,
    /// Names of files that transfers are writing.
    writing: BTreeSet<String>,
    /// Number of transfers that wrote to a private temporary file. It makes the names of those files unique.
    transfers: u64,
}

impl Books {
    fn touch(&mut self, digest: Digest) {
        self.let_go.remove(&digest);
        self.used.insert(digest, Instant::now());
    }

    /// Returns the time since the blob was written or the time since this process used it, whichever is shorter.
    fn idle(&self, digest: Digest, file: &fs::Metadata) -> Duration {
        if self.let_go.contains(&digest) {
            return Duration::MAX;
        }
        let written = since_written(file);
        self.used.get(&digest).map_or(written, |at| at.elapsed().min(written))
    }
}

/// Identifies a version of a file. A hashed file counts as unchanged while all of these are equal. The time of the last
/// status change is not among them, because each hard link that is made for a guest changes it.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Stamp {
    inode: u64,
    size: u64,
    modified: (i64, i64),
}

impl Stamp {
    fn of(file: &fs::Metadata) -> Self {
        Self { inode: file.ino(), size: file.size(), modified: (file.mtime(), file.mtime_nsec()) }
    }
}

/// A blob in the store. Its bytes are verified only when it is opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Held {
    pub digest: Digest,
    pub size_bytes: u64,
    /// Time since the blob was written or used.
    pub idle: Duration,
}

/// Result of `begin` and `resume`.
pub enum Begun {
    /// The verified blob is there already.
    Held(PathBuf),
    Writing(Incoming),
}

impl ImageStore {
    /// Opens the image store in `dir/images`, creating the directory if needed.
    ///
    /// # Errors
    /// When `dir/images` cannot be made.
    pub fn open(dir: &Path, reserve_bytes: u64) -> Result<Self> {
        let dir = dir.join("images");
        fs::create_dir_all(&dir).map_err(io_error("make", &dir))?;
        Ok(Self { dir, reserve_bytes, books: Arc::default() })
    }

    /// Verifies the blob and returns its file.
    ///
    /// # Errors
    /// `Missing`; `Damaged`, and then the file is gone; `Io`.
    pub fn verified(&self, digest: Digest) -> Result<PathBuf> {
        self.verify(digest, None)
    }

    /// With `again`, a file that looks unchanged is hashed too, with that pause after each read.
    fn verify(&self, digest: Digest, again: Option<Duration>) -> Result<PathBuf> {
        let (outcome, mut books) = (self.hash(digest, again), self.books());
        if matches!(outcome, Err(ImageError::Io { .. })) {
            books.verified.remove(&digest);
            books.suspect.insert(digest);
        } else {
            books.suspect.remove(&digest);
        }
        outcome
    }

    fn hash(&self, digest: Digest, again: Option<Duration>) -> Result<PathBuf> {
        let path = self.blob(digest);
        let mut file = match File::open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(ImageError::Missing(digest)),
            other => other.map_err(io_error("open", &path))?,
        };
        let stamp = Stamp::of(&file.metadata().map_err(io_error("look at", &path))?);
        if again.is_some() {
            // Drop the page cache, which would hide a corrupt block. Ignore the error if the file system does not support this.
            let _ = posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
        } else if self.books().verified.get(&digest) == Some(&stamp) {
            return Ok(path);
        }
        let mut hasher = blake3::Hasher::new();
        hash_into(&mut hasher, &mut scrub::Paced(&mut file, again.unwrap_or_default()))
            .map_err(io_error("read", &path))?;
        let found = Digest(*hasher.finalize().as_bytes());
        if found != digest {
            let mut books = self.books();
            // Another thread may have found the same damage meanwhile, and put a good file in its place.
            if fs::metadata(&path).is_ok_and(|file| Stamp::of(&file).inode == stamp.inode) {
                books.verified.remove(&digest);
                fs::remove_file(&path).map_err(io_error("remove", &path))?;
            }
            return Err(ImageError::Damaged { wanted: digest, found });
        }
        self.books().verified.insert(digest, stamp);
        self.note_hashed(digest);
        Ok(path)
    }

    /// Opens the verified blob for reading. Returns the file and its size in bytes.
    ///
    /// # Errors
    /// As `verified`.
    pub fn read(&self, digest: Digest) -> Result<(File, u64)> {
        let path = self.verified(digest)?;
        self.touch(digest);
        let file = File::open(&path).map_err(io_error("open", &path))?;
        let size = file.metadata().map_err(io_error("look at", &path))?.size();
        Ok((file, size))
    }

    /// Opens the file of a fetch, which may still grow. Its bytes are not verified.
    ///
    /// # Errors
    /// When the fetch has left no file.
    pub fn read_fetched(&self, digest: Digest) -> io::Result<File> {
        File::open(self.dir.join(partial_name(digest))).or_else(|_| File::open(self.blob(digest)))
    }

    /// Marks the blob as used just now.
    pub fn touch(&self, digest: Digest) {
        self.books().touch(digest);
    }

    /// Records an upload. The assignment of this generation, and each later one, tells whether the blob is wanted.
    pub fn uploaded(&self, digest: Digest, generation: u64) {
        let mut books = self.books();
        books.touch(digest);
        books.uploaded.insert(digest, generation);
    }

    /// Marks a blob as unneeded, according to the assignment of this generation. It counts as idle beyond any timeout, until it is
    /// used again.
    pub fn let_go(&self, digest: Digest, generation: u64) {
        let mut books = self.books();
        if books.uploaded.get(&digest).is_none_or(|since| *since <= generation) {
            books.let_go.insert(digest);
        }
    }

    /// Marks uploaded blobs as unneeded if they did not become an image. `awaited` holds the blobs that may still become one.
    pub fn settle_uploads(&self, generation: u64, images: &BTreeSet<Digest>, awaited: &BTreeSet<Digest>) {
        self.drop_unawaited(generation, awaited);
        let mut books = self.books();
        let Books { uploaded, let_go, .. } = &mut *books;
        uploaded.retain(|digest, since| {
            let open = *since > generation || awaited.contains(digest);
            if !open && !images.contains(digest) {
                let_go.insert(*digest);
            }
            open
        });
    }

    /// Returns every stored blob, sorted by digest.
    ///
    /// # Errors
    /// When the directory cannot be read.
    pub fn list(&self) -> Result<Vec<Held>> {
        let mut held = Vec::new();
        for entry in fs::read_dir(&self.dir).map_err(io_error("list", &self.dir))? {
            let entry = entry.map_err(io_error("list", &self.dir))?;
            let Some(digest) = entry.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
            // The file was deleted between the two calls, so it is not held.
            let Ok(file) = entry.metadata() else { continue };
            held.push(Held { digest, size_bytes: file.size(), idle: self.books().idle(digest, &file) });
        }
        held.sort_by_key(|blob| blob.digest);
        Ok(held)
    }

    /// Starts to fetch a blob of `size_bytes`, or continues an earlier fetch. The source must be trusted, because the received
    /// bytes are kept for the next attempt.
    ///
    /// # Errors
    /// `Busy` while it is fetched already; `NoRoom`; `Io`.
    pub fn resume(&self, digest: Digest, size_bytes: u64) -> Result<Begun> {
        self.write(digest, size_bytes, || Claim::shared(self, digest, digest))
    }

    /// Starts to write a blob of `size_bytes` in a file of its own, even while others write the same blob.
    ///
    /// # Errors
    /// `NoRoom`; `Io`.
    pub fn begin(&self, digest: Digest, size_bytes: u64) -> Result<Begun> {
        self.write(digest, size_bytes, || Ok(Claim::own(self, digest)))
    }

    fn write(&self, digest: Digest, size_bytes: u64, claim: impl FnOnce() -> Result<Claim>) -> Result<Begun> {
        match self.verified(digest) {
            Ok(path) => {
                self.touch(digest);
                return Ok(Begun::Held(path));
            }
            Err(ImageError::Missing(_)) => {}
            Err(ImageError::Damaged { found, .. }) => {
                tracing::error!(%digest, %found, "a stored image was damaged and is written anew")
            }
            Err(other) => return Err(other),
        }
        let claim = claim()?;
        let path = claim.path();
        let mut file = claim.open()?;
        if file.metadata().map_err(io_error("look at", &path))?.size() > size_bytes {
            file.set_len(0).map_err(io_error("cut", &path))?;
        }
        let mut hasher = Box::new(blake3::Hasher::new());
        let offset = hash_into(&mut hasher, &mut file).map_err(io_error("read", &path))?;
        file.seek(SeekFrom::Start(offset)).map_err(io_error("seek in", &path))?;
        self.check_room(size_bytes - offset)?;
        Ok(Begun::Writing(Incoming { file, path, hasher, offset, size_bytes, claim }))
    }

    /// Moves a local file into the store as a blob, after hashing and syncing it. The original is gone afterwards. If it is on
    /// another file system, it is deleted only after it was copied.
    ///
    /// # Errors
    /// `NoRoom`, when it must be copied; `Io`.
    pub fn adopt(&self, file: &Path) -> Result<Held> {
        let mut source = File::open(file).map_err(io_error("open", file))?;
        let mut claim = Claim::own(self, Digest::of(&[]));
        let path = claim.path();
        let is_moved = match fs::rename(file, &path) {
            Err(error) if error.kind() == io::ErrorKind::CrossesDevices => false,
            other => other.map(|()| true).map_err(io_error("rename", file))?,
        };
        // The file belongs to its writer, perhaps a guest's process. From now on nobody may write it.
        source.set_permissions(fs::Permissions::from_mode(BLOB_MODE)).map_err(io_error("protect", file))?;
        let mut hasher = Box::new(blake3::Hasher::new());
        let size_bytes = hash_into(&mut hasher, &mut source).map_err(io_error("read", file))?;
        let digest = Digest(*hasher.finalize().as_bytes());
        claim.digest = digest;
        match self.verified(digest) {
            _ if !is_moved => self.copy_in(file, source, digest, size_bytes)?,
            Ok(_) => {}
            // The rename to the blob's name comes last, after the sync, so a crash leaves the blob complete or absent.
            Err(ImageError::Missing(_) | ImageError::Damaged { .. }) => {
                Incoming { file: source, path, hasher, offset: size_bytes, size_bytes, claim }.finish()?;
            }
            Err(other) => return Err(other),
        }
        self.touch(digest);
        Ok(Held { digest, size_bytes, idle: Duration::ZERO })
    }

    fn copy_in(&self, file: &Path, mut source: File, digest: Digest, size_bytes: u64) -> Result<()> {
        if let Begun::Writing(mut incoming) = self.begin(digest, size_bytes)? {
            source.rewind().map_err(io_error("seek in", file))?;
            let mut buffer = vec![0; READ_BYTES];
            loop {
                match source.read(&mut buffer).map_err(io_error("read", file))? {
                    0 => break,
                    n => incoming.write(&buffer[..n])?,
                }
            }
            incoming.finish()?;
        }
        fs::remove_file(file).map_err(io_error("remove", file))
    }

    /// Deletes a blob if it has been idle for at least `idle`. Returns whether it is gone.
    ///
    /// # Errors
    /// When the file cannot be deleted.
    pub fn remove(&self, digest: Digest, idle: Duration) -> Result<bool> {
        let path = self.blob(digest);
        // Hold the lock until the file is gone, so that nobody begins to rely on it in between.
        let mut books = self.books();
        let Ok(file) = fs::metadata(&path) else { return Ok(true) };
        if books.idle(digest, &file) < idle {
            return Ok(false);
        }
        fs::remove_file(&path).map_err(io_error("remove", &path))?;
        books.verified.remove(&digest);
        books.used.remove(&digest);
        books.let_go.remove(&digest);
        Ok(true)
    }

    /// Deletes partial files: fetches that nobody has continued for `idle`, and uploads that an earlier process left behind.
    ///
    /// # Errors
    /// When the directory cannot be read or a file not be deleted.
    pub fn sweep(&self, idle: Duration) -> Result<()> {
        self.sweep_notes();
        for entry in fs::read_dir(&self.dir).map_err(io_error("list", &self.dir))? {
            let entry = entry.map_err(io_error("list", &self.dir))?;
            let Ok(name) = entry.file_name().into_string() else { continue };
            let Some(of) = name.strip_suffix(PARTIAL) else { continue };
            let may_go_on = of.parse::<Digest>().is_ok();
            let Ok(file) = entry.metadata() else { continue };
            let books = self.books();
            if !books.writing.contains(&name) && (!may_go_on || since_written(&file) >= idle) {
                fs::remove_file(entry.path()).map_err(io_error("remove", &entry.path()))?;
            }
        }
        Ok(())
    }

    /// Checks that so many more bytes leave the reserve free.
    ///
    /// # Errors
    /// `NoRoom`; `Io`.
    pub fn check_room(&self, needed: u64) -> Result<()> {
        let found = nix::sys::statvfs::statvfs(&self.dir)
            .map_err(|error| io_error("measure", &self.dir)(io::Error::from_raw_os_error(error as i32)))?;
        let available = found.blocks_available() * found.fragment_size();
        if available.saturating_sub(needed) < self.reserve_bytes {
            return Err(ImageError::NoRoom { needed, available, reserve: self.reserve_bytes });
        }
        Ok(())
    }

    fn blob(&self, digest: Digest) -> PathBuf {
        self.dir.join(digest.to_string())
    }

    fn books(&self) -> MutexGuard<'_, Books> {
        // Ignore poisoning: the records stay consistent after a panic, because every change to them is one call.
        self.books.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn partial_name(key: Digest) -> String {
    format!("{key}{PARTIAL}")
}

/// Hashes the file to its end; returns the number of bytes.
fn hash_into(hasher: &mut blake3::Hasher, file: &mut impl Read) -> io::Result<u64> {
    let mut buffer = vec![0; READ_BYTES];
    let mut total = 0;
    loop {
        match file.read(&mut buffer) {
            Ok(0) => return Ok(total),
            Ok(n) => {
                hasher.update(&buffer[..n]);
                total += n as u64;
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

/// Returns the time since the file was written. A clock that was set back makes a file look young, never old.
fn since_written(file: &fs::Metadata) -> Duration {
    file.modified().ok().and_then(|at| SystemTime::now().duration_since(at).ok()).unwrap_or_default()
}

fn io_error<'a>(what: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> ImageError + 'a {
    move |source| ImageError::Io { what, path: path.to_owned(), source }
}

#[cfg(test)]
mod tests;
