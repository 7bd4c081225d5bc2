//! Makes an increment of a whole copy, by comparing it with the backups that it is to stand on (ADR 0140).
//!
//! No bitmap tracks a local volume for its own backups: it may be detached, or pass from guest to guest.

use std::{
    fs::{self, File},
    io::Write,
    iter,
    os::unix::fs::{FileExt, OpenOptionsExt},
    path::Path,
};

use anyhow::{Context, Result};
use diskfiles::{
    device::{Blocks, Device},
    flatten::Export,
};
use model::Digest;
use storage::images::ImageStore;

use crate::{job::Job, qcow2};

struct Opened(File, u64);

impl Blocks for Opened {
    fn size(&self) -> u64 {
        self.1
    }

    fn fill(&self, offset: u64, buffer: &mut [u8]) -> diskfiles::Result<()> {
        Ok(self.0.read_exact_at(buffer, offset)?)
    }
}

/// Replaces `copy` by an increment of the backup `parent`.
///
/// # Errors
/// When the store lacks a good file of the chain, the sizes differ, or the job must end. The copy then stays as it is.
pub fn reduce(copy: &Path, parent: Digest, store: &ImageStore, job: &Job) -> Result<()> {
    let mut chain = Vec::new();
    let newest = store.verified(parent)?;
    for file in iter::once(newest.clone()).chain(qcow2::files_under(&newest)) {
        let digest = file.file_name().and_then(|name| name.to_str()?.parse().ok());
        let (file, bytes) = store.read(digest.context("a backup names a file that is no backup")?)?;
        chain.push(Device::new(Opened(file, bytes)));
    }
    let go_on = || job.must_end().map_or(Ok(()), |why| Err(diskfiles::Error::Invalid(why.into())));
    let (whole, total) = (Opened(File::open(copy)?, fs::metadata(copy)?.len()), qcow2::virtual_bytes(copy)?);
    let export = Export::increment(Device::new(whole), chain, &parent.to_string(), &mut |done| {
        job.note(done, total);
        go_on()
    })?;
    let to = copy.with_extension("increment");
    let mut file = File::options().write(true).create(true).truncate(true).mode(0o600).open(&to)?;
    let written = export.write(&mut |bytes| go_on().and_then(|()| Ok(file.write_all(bytes)?)));
    written.inspect_err(|_| drop(fs::remove_file(&to)))?;
    Ok(fs::rename(to, copy)?)
}

#[cfg(test)]
mod tests {
    use std::{process::Command, time::Duration};

    use super::*;

    #[test]
    fn an_increment_has_the_changed_clusters_and_no_bytes_for_zeros() {
        let folder = tempfile::tempdir().unwrap();
        let (store, job) = (ImageStore::open(folder.path(), 0).unwrap(), Job::new(Duration::from_secs(600)));
        let sh = |line: &str| {
            let done = Command::new("sh").args(["-ec", line]).current_dir(folder.path()).output().unwrap();
            assert!(done.status.success(), "{line}: {done:?}");
        };
        let copy = folder.path().join("copy");
        sh("qemu-img create -q -f qcow2 disk 8200M; qemu-io -c 'write -P 1 0 40M' -c 'write -P 2 8199M 1M' disk
            qemu-img convert -c -O qcow2 -o compression_type=zstd disk copy");
        let mut parent = store.adopt(&copy).unwrap().digest;
        for (commands, changed_mib) in [
            ("-c 'write -P 3 1M 2M' -c 'write -P 1 4M 8M' -c 'write -P 4 5G 1M'", 3),
            ("-c 'write -P 0 0 10M' -c 'discard 20M 20M' -c 'write -P 5 8199M 512'", 0),
            ("-c 'write -P 1 0 1M'", 1),
            ("-c flush", 0),
        ] {
            sh(&format!("qemu-io -d unmap {commands} disk; qemu-img convert -O qcow2 disk copy"));
            reduce(&copy, parent, &store, &job).unwrap();
            qcow2::stands_on(&copy, Some(parent)).unwrap();
            let made = store.adopt(&copy).unwrap();
            assert_eq!(made.size_bytes >> 20, changed_mib, "{commands}");
            parent = made.digest;
            sh(&format!("qemu-img check -q images/{parent}; qemu-img compare -q disk images/{parent}"));
        }
        sh("qemu-img resize -q disk +1M; qemu-img convert -O qcow2 disk copy");
        assert!(reduce(&copy, parent, &store, &job).is_err());
        qcow2::stands_on(&copy, None).unwrap();
    }
}
