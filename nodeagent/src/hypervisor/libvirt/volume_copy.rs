//! Copies some of a guest's disks, whole: one local volume, or the data disks with others. These copies make no
//! checkpoint, so the machine's own increments go on.

use std::{
    fs,
    path::{Path, PathBuf},
};

use model::{Consistency, DataDisk, VmId, VolumeId};

use super::{
    super::{
        HypervisorError, Result,
        confinement::{User, give, make_subfolder},
        domain_xml::{DISKS, copy_xml},
        guest_dir::{data_disk, failed, remove_tree},
        job::Job,
        volumes::DiskCopy,
    },
    Libvirt, backup, domain_job, fs_freeze,
    handle::Handle,
    parts, volumes,
};

pub fn volume(h: &Libvirt, vm: VmId, volume: VolumeId, to: &Path, job: &Job) -> Result<Consistency> {
    backup::clear(h, vm)?;
    let (domain, _) = h.running(vm)?;
    let target = volumes::target_of(&domain, volume)?;
    drafted(h, vm, &[to.into()], job, |copies, _| push(h, vm, &domain, &[&target], copies, &mut || (), job))
}

pub fn data_disks(
    h: &Libvirt,
    vm: VmId,
    to: &Path,
    more: &[DiskCopy],
    moment: &mut dyn FnMut(),
    job: &Job,
) -> Result<(Consistency, Vec<DataDisk>)> {
    backup::clear(h, vm)?;
    let domain = h.domain(vm)?.ok_or_else(|| HypervisorError::Transient(format!("{vm} is not on this host")))?;
    let (disks, root) = (backup::recorded_disks(&h.dirs.dir(vm))?, h.dirs.paths(vm).disk);
    let files: Vec<_> =
        disks.iter().map(|disk| to.join(parts::name_of(disk))).chain(more.iter().map(|it| it.to.clone())).collect();
    let consistency = drafted(h, vm, &files, job, |copies, user| {
        if domain.seen()?.is_on() {
            let target = |it: &DiskCopy| it.volume.map_or(Ok(DISKS[0].into()), |id| volumes::target_of(&domain, id));
            let others = more.iter().map(target).collect::<Result<Vec<String>>>()?;
            let targets: Vec<_> =
                DISKS[1..=disks.list.len()].iter().copied().chain(others.iter().map(String::as_str)).collect();
            return push(h, vm, &domain, &targets, copies, moment, job);
        }
        if more.iter().any(|it| it.volume.is_some()) {
            return Err(HypervisorError::Transient("the guest went off".into()));
        }
        moment();
        let sources =
            disks.list.iter().map(|(number, _)| data_disk(&root, *number)).chain(more.iter().map(|_| root.clone()));
        sources.zip(copies).try_for_each(|(disk, copy)| backup::convert(&disk, copy, user, job))?;
        Ok(Consistency::Off)
    })?;
    Ok((consistency, disks.iter().cloned().collect()))
}

/// Has `copy` write one file for each of `files`, where the guest's user can. Checks them, and moves them to their places.
fn drafted(
    h: &Libvirt,
    vm: VmId,
    files: &[PathBuf],
    job: &Job,
    copy: impl FnOnce(&[PathBuf], User) -> Result<Consistency>,
) -> Result<Consistency> {
    let (user, folder) = (h.tool_user(&h.dirs.dir(vm))?, h.dirs.dir(vm).join(backup::PARTS));
    make_subfolder(&folder)?;
    let copies: Vec<_> = (0..files.len()).map(|number| folder.join(number.to_string())).collect();
    let made = copy(&copies, user).and_then(|consistency| {
        job.must_end().map_or(Ok(()), |why| Err(HypervisorError::Transient(why.into())))?;
        for (copy, file) in copies.iter().zip(files) {
            backup::check(copy, None, user)?;
            give(copy, User::of_this_process())?;
            fs::rename(copy, file).map_err(|e| failed("move", copy, e))?;
        }
        Ok(consistency)
    });
    remove_tree(&folder).and(made)
}

fn push(
    h: &Libvirt,
    vm: VmId,
    domain: &Handle,
    targets: &[&str],
    copies: &[PathBuf],
    moment: &mut dyn FnMut(),
    job: &Job,
) -> Result<Consistency> {
    // Drops the result of an earlier job, so that it is not taken for this one's.
    domain_job::ended(domain)?;
    let xml = copy_xml(targets, copies, None);
    let (begun, consistency) = fs_freeze::around(h, vm, domain, || {
        // The data disks of a running guest may be none yet: a change takes effect at its next start.
        let begun = if copies.is_empty() {
            Ok(())
        } else {
            domain.call("copying", |d| domain_job::begin_backup(d, &xml, None))
        };
        begun.map(|()| moment())
    })?;
    begun?;
    let copied = if copies.is_empty() { Ok(()) } else { backup::watch(domain, job) };
    copied.map(|()| consistency)
}
