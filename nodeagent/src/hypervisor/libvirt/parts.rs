//! Restores the parts of a backup other than the root disk: data disks, UEFI variables and TPM state (ADR 0075).
//! Also fills a new machine's data disks from images.

use std::{
    iter,
    path::{Path, PathBuf},
};

use model::{DataDisk, Digest, ImageFormat, StoragePoolId, VolumePart};

use super::{
    super::{
        GuestSpec, HypervisorError, Result,
        archive::extract,
        confinement::{User, give_empty, link_into},
        firmware_state,
        guest_dir::{data_disk, failed, remove_tree},
        local_xml::{find_firmware, format_name},
        qcow2, secure_boot, tpm,
        volumes::{GuestVolume, variables_in},
    },
    data_disk::make,
    disk,
};
use crate::pool::Access;

/// Names the part that holds a data disk.
pub fn name_of(disk: &DataDisk) -> String {
    format!("{}.qcow2", disk.name)
}

/// Restores the data disks and UEFI variables of a new guest, next to the path of its root disk.
pub fn restore(spec: &GuestSpec, root: &Path, user: User) -> Result<()> {
    let chain = chain_of(spec);
    for (number, disk, filled) in spec.disks.filled_from(&spec.base_parts) {
        let file = data_disk(root, number);
        match spec.media.disk_images.iter().find(|(of, ..)| *of == number) {
            _ if filled => restore_disk(&chain, disk, &file, user)?,
            Some((_, image, format, parents)) => copy_image(image, *format, parents, &file, user)?,
            None => make(&file, disk.bytes, user)?,
        }
    }
    // Those of a root volume come from its pool.
    if spec.base_parts.uefi_variables && spec.root_volume().is_none() {
        firmware_state::write(root, &variables_in(&spec.base)?)?;
    }
    Ok(())
}

/// Restores the volumes in a guest's backup as files next to its root disk, for a rehearsal.
pub fn restore_volumes(spec: &GuestSpec, root: &Path, user: User) -> Result<Vec<GuestVolume>> {
    let restore = |(slot, part): (u8, &VolumePart)| {
        let path = root.with_file_name(format!("{}.qcow2", part.volume));
        restore_disk(&chain_of(spec), &part.disk, &path, user)?;
        let (name, access) = (part.disk.name.clone(), Access::File { path, format: ImageFormat::Qcow2 });
        Ok(GuestVolume { volume: part.volume, pool: StoragePoolId::LOCAL, name, slot, access })
    };
    (1..).zip(&spec.base_parts.volumes).map(restore).collect()
}

/// Lists the guest's image and its parents, oldest first.
fn chain_of(spec: &GuestSpec) -> Vec<PathBuf> {
    let parents = spec.base_parents.iter().rev().map(|digest| spec.base.with_file_name(digest.to_string()));
    parents.chain(iter::once(spec.base.clone())).collect()
}

/// Drops the UEFI variables of a guest that gets a TPM for the first time. They have no keys, so Secure Boot would stay off.
pub fn fit_variables(spec: &GuestSpec, root: &Path) -> Result<()> {
    let Some((_, template)) = find_firmware(true).filter(|_| spec.has_tpm()) else { return Ok(()) };
    let own = if tpm::read_state(root)?.is_some() { firmware_state::variables(root)? } else { None };
    let mut is_changed = own.is_none();
    let mut bytes =
        own.map_or_else(|| std::fs::read(template), Ok).map_err(|e| failed("read", Path::new(template), e))?;
    for choice in is_changed.then_some(model::SecureBoot::Renew).into_iter().chain(spec.hardware.secure_boot) {
        is_changed |= secure_boot::apply(&mut bytes, choice).map_err(|why| HypervisorError::Permanent(why.into()))?;
    }
    if is_changed { firmware_state::write(root, &bytes) } else { Ok(()) }
}

/// Makes a data disk of an image's content. The guest's start grows it to its size.
fn copy_image(image: &Path, format: ImageFormat, parents: &[Digest], file: &Path, user: User) -> Result<()> {
    if format == ImageFormat::Qcow2 {
        qcow2::chain_is(image, parents)
            .map_err(|why| HypervisorError::Permanent(format!("a data disk's image {why}")))?;
    }
    let (links, part) = (file.with_extension("image"), file.with_extension("part"));
    let below = parents.iter().map(|digest| image.with_file_name(digest.to_string()));
    let source = link_into(&links, &iter::once(image.into()).chain(below).collect::<Vec<_>>())?;
    give_empty(&part, user)?;
    let convert = ["convert", "-q", "-f", format_name(format), "-O", "qcow2"];
    let copied = disk::qemu_img(user, &convert, &[source[0].as_os_str(), part.as_os_str()]);
    remove_tree(&links).and(copied)?;
    disk::put_in_place(&part, file)
}

/// Puts a data disk together from a full backup and its increments, oldest first.
fn restore_disk(chain: &[PathBuf], disk: &DataDisk, file: &Path, user: User) -> Result<()> {
    let (name, whole, increment) = (name_of(disk), file.with_extension("part"), file.with_extension("increment"));
    let unfit = |why| HypervisorError::Permanent(format!("the copy of data disk '{}' {why}", disk.name));
    extract(&chain[0], &name, &whole)?;
    qcow2::stands_on(&whole, None).map_err(unfit)?;
    for backup in &chain[1..] {
        extract(backup, &name, &increment)?;
        qcow2::backing(&increment).map_err(unfit)?;
        disk::merge(&increment, &whole, user)?;
    }
    disk::put_in_place(&whole, file)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::{super::super::archive::append, *};

    fn qemu_io(file: &Path, commands: &[&str]) {
        let done = Command::new("qemu-io").args(commands.iter().flat_map(|it| ["-c", it])).arg(file).output().unwrap();
        assert!(done.status.success(), "{done:?}");
    }

    #[test]
    fn a_data_disk_comes_back_from_a_chain_whose_root_disks_stay_sound() {
        let (store, folder) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let disk = DataDisk { name: "db".into(), bytes: 1 << 30 };
        let user = User::of_this_process();
        let back_up = |write: &str| {
            let (backup, part) = (store.path().join(write), folder.path().join(name_of(&disk)));
            [&backup, &part].into_iter().for_each(|file| make(file, disk.bytes, user).unwrap());
            qemu_io(&part, &[write]);
            append(&backup, folder.path(), &crate::job::Job::new(std::time::Duration::from_secs(600))).unwrap();
            disk::qemu_img(user, &["check"], &[backup.as_os_str()]).unwrap();
            backup
        };
        let (chain, file) =
            (["write -P 1 0 3M", "write -P 2 1M 2M", "write -z 2M 1M"].map(back_up), store.path().join("d"));
        restore_disk(&chain, &disk, &file, user).unwrap();
        qemu_io(&file, &["read -P 1 0 1M", "read -P 2 1M 1M", "read -P 0 2M 2M"]);
        assert!(restore_disk(&chain, &DataDisk { name: "other".into(), ..disk }, &file, user).is_err());
    }
}
