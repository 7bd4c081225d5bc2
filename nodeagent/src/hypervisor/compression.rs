//! Compresses the disks of a full backup, after the guest's part in it has ended. They stay qcow2, so guests still run on them.

use std::{fs, path::Path};

use model::ImageParts;

use super::archive;
use crate::{job::Job, pool::local::Local};

/// Replaces a backup by its compressed form. It stays as it is if that fails, is cancelled, finds no room, or saves less than a tenth.
pub fn compress(backup: &Path, parts: &ImageParts, local: &Local, job: &Job) {
    if local.can_compress()
        && let Err(error) = replace(backup, parts, local, job)
    {
        tracing::warn!(backup = %backup.display(), %error, "a backup stays uncompressed");
    }
}

fn replace(backup: &Path, parts: &ImageParts, local: &Local, job: &Job) -> anyhow::Result<()> {
    let (workplace, before) = (local.workplace()?, fs::metadata(backup)?.len());
    let (root, folder) = (workplace.folder.join("root"), workplace.folder.join("parts"));
    fs::create_dir(&folder)?;
    // Without parts, the end of the file is the guest's data, which may look like an archive.
    let parts = if *parts == ImageParts::default() { Vec::new() } else { archive::parts(backup)? };
    local.compress(backup, 0..parts.first().map_or(before, |(_, bytes)| bytes.start), &root, job)?;
    for (name, bytes) in parts {
        let to = folder.join(&name);
        // QEMU's windows end at a sector, and a disk without data may not.
        if name.ends_with(".qcow2") && (bytes.end - bytes.start).is_multiple_of(512) {
            local.compress(backup, bytes, &to, job)?;
        } else {
            archive::extract(backup, &name, &to)?;
        }
    }
    archive::append(&root, &folder, job)?;
    if fs::metadata(&root)?.len() < before / 10 * 9 {
        fs::rename(root, backup)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::{process::Command, time::Duration};

    use storage::images::ImageStore;

    use super::*;

    fn qemu_img(arguments: &[&str], files: [&Path; 2]) {
        assert!(Command::new("qemu-img").args(arguments).args(files).status().unwrap().success());
    }

    #[test]
    fn each_disk_of_a_backup_shrinks_and_keeps_its_content_unless_its_job_ends() {
        let data = tempfile::tempdir().unwrap();
        let [raw, backup, folder, taken] = ["raw", "backup", "parts", "taken"].map(|name| data.path().join(name));
        fs::write(&raw, (0..200_000).map(|line| format!("line {line:010}\n")).collect::<String>()).unwrap();
        fs::create_dir(&folder).unwrap();
        for disk in [&backup, &folder.join("db.qcow2")] {
            qemu_img(&["convert", "-f", "raw", "-O", "qcow2"], [&raw, disk]);
        }
        fs::write(folder.join(archive::VARIABLES), "variables").unwrap();
        let job = || Job::new(Duration::from_secs(600));
        archive::append(&backup, &folder, &job()).unwrap();
        let (parts, local) =
            (ImageParts { uefi_variables: true, ..Default::default() }, Local::open(data.path()).unwrap());
        let (before, full) = (fs::read(&backup).unwrap(), job());
        full.keep_reserve(&ImageStore::open(&data.path().join("images"), u64::MAX / 2).unwrap(), "node-1").unwrap_err();
        let cancelled = job();
        cancelled.cancel();
        for ended in [full, cancelled] {
            compress(&backup, &parts, &local, &ended);
            assert!(fs::read(&backup).unwrap() == before);
        }

        compress(&backup, &parts, &local, &job());
        assert!(fs::metadata(&backup).unwrap().len() < before.len() as u64 / 4);
        archive::extract(&backup, "db.qcow2", &taken).unwrap();
        for disk in [&backup, &taken] {
            qemu_img(&["compare", "-q", "-f", "raw", "-F", "qcow2"], [&raw, disk]);
        }
        assert_eq!(archive::read(&backup, archive::VARIABLES, 100).unwrap(), b"variables");
    }
}
