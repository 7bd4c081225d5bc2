//! Replaces small files atomically. After `kill -9` or a power loss, a file has either its old or its new content, never a part.
//! Also keeps the sync of a large file short.

use std::{
    fs::{File, Permissions},
    io::{self, Write},
    num::NonZeroU64,
    os::unix::fs::PermissionsExt,
    path::Path,
};

use rustix::fs::{Advice, fadvise};

/// [`write_behind`] hands this much to the disk at a time.
const WRITE_BEHIND_BYTES: u64 = 8 << 20;

/// The mode of a file that only its owner may read.
pub const PRIVATE: u32 = 0o600;

/// Replaces the file, and gives it this mode whatever the umask is. When it returns, file and folder are synced.
///
/// A crash can leave a hidden file whose name ends in `.new` beside it.
///
/// # Errors
/// When the disk fails or is full. The file then has its old content, unless only the folder's sync has failed.
pub fn replace(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let mut file = tempfile::Builder::new().prefix(".").suffix(".new").tempfile_in(dir)?;
    // Some file systems refuse any change of permissions.
    if mode != PRIVATE {
        file.as_file().set_permissions(Permissions::from_mode(mode))?;
    }
    file.write_all(bytes)?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    File::open(dir)?.sync_all()
}

/// Has the kernel begin to write a large file while it is still received. Call it after each write of `length` bytes at `offset`.
///
/// Otherwise the disk begins only at the final sync, which also stalls other files' syncs for long. It does not replace that sync.
pub fn write_behind(file: &File, offset: u64, length: usize) {
    let [start, end] = [offset, offset + length as u64].map(|at| at - at % WRITE_BEHIND_BYTES);
    if let Some(length) = NonZeroU64::new(end - start) {
        // On dirty pages, this advice begins their writeback. The sync reports any error.
        let _ = fadvise(file, start, Some(length), Advice::DontNeed);
    }
}

// Rebuilds every crate when the shared build folder was last used by another clone: cargo compares only the times of files.
const _: Option<&str> = option_env!("TREFOIL_TREE");

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_file_gets_its_content_and_mode_and_nothing_is_left_beside_it() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("agent.toml");
        for (bytes, mode) in [(&b"a long first text"[..], 0o644), (b"short", PRIVATE)] {
            replace(&path, bytes, mode).unwrap();
            assert_eq!(fs::read(&path).unwrap(), bytes);
            assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, mode);
        }
        fs::create_dir(dir.path().join("folder")).unwrap();
        assert!(replace(&dir.path().join("folder"), b"text", PRIVATE).is_err());
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2);
    }
}
