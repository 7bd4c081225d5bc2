//! Restores the parts of a backup other than the root disk: data disks and UEFI variables (ADR 0075).

use std::{
    iter,
    path::{Path, PathBuf},
};

use model::DataDisk;

use super::{
    super::{
        GuestSpec, HypervisorError, Result,
        archive::{VARIABLES, extract},
        confinement::User,
        domain_xml::uefi_variables,
        guest_dir::data_disk,
        qcow2,
    },
    data_disk::make,
    disk,
};

/// Names the part that holds a data disk.
pub fn name_of(disk: &DataDisk) -> String {
    format!("{}.qcow2", disk.name)
}

/// Restores the data disks and UEFI variables of a new guest, next to the path of its root disk.
pub fn restore(spec: &GuestSpec, root: &Path, user: User) -> Result<()> {
    let parents = spec.base_parents.iter().rev().map(|digest| spec.base.with_file_name(digest.to_string()));
    let chain: Vec<_> = parents.chain(iter::once(spec.base.clone())).collect();
    for (number, disk, filled) in spec.disks.filled_from(&spec.base_parts) {
        let file = data_disk(root, number);
        if filled { restore_disk(&chain, disk, &file, user)? } else { make(&file, disk.bytes, user)? }
    }
    // Those of a root volume come from its pool.
    if spec.base_parts.uefi_variables && spec.root_volume().is_none() {
        let part = uefi_variables(root).with_extension("part");
        extract(&spec.base, VARIABLES, &part)?;
        disk::put_in_place(&part, &uefi_variables(root))?;
    }
    Ok(())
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
            append(&backup, folder.path()).unwrap();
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
