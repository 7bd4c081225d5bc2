//! Copies the volumes of guests: snapshots under a freeze, open local volumes, and the backup of a machine with a root volume.
//!
//! Such a backup is a snapshot of the root volume, exported, with the data disks and UEFI variables appended (ADR 0075). The
//! snapshot stays in the pool until the next backup, which holds only the difference (ADR 0032). A machine with data disks always
//! gets a full backup.

use std::{
    fs,
    path::Path,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use model::{Consistency, DataDisks, DesiredVolume, Digest, Extent, ImageParts, VmId, VolumeId};

use super::{
    super::{
        Backup, GuestPower, OffReason, Parent,
        archive::{self, VARIABLES},
        confinement::make_folder,
        guest_dir::{failed, remove_file, remove_tree, write_whole},
        job::Job,
        qcow2,
    },
    Outcome, Volumes,
    record::Root,
    transient,
};
use crate::pool::{Since, Snapshot};

/// Begins the names of the snapshots that backups are made of.
const SNAPSHOTS: &str = "backup-";
/// Time for deleting snapshots. Ceph frees their space later.
const TIDY_LIMIT: Duration = Duration::from_secs(60);

impl Volumes<'_> {
    /// Calls `moment` once. If the guest of `vm` has the volume open, its file systems are frozen meanwhile where possible.
    pub fn while_frozen<T>(
        &self,
        vm: Option<VmId>,
        volume: VolumeId,
        moment: impl FnOnce() -> Outcome<T>,
    ) -> Outcome<(T, Consistency)> {
        match vm {
            Some(vm) if self.is_open(vm, volume)? => {
                once(moment, |moment| Ok(self.hypervisor.while_frozen(vm, moment)?))
            }
            _ => Ok((moment()?, Consistency::Off)),
        }
    }

    /// Copies a local volume that the guest has open. Returns `None`, and does nothing, if it does not have it open.
    pub fn export(&self, vm: VmId, volume: VolumeId, job: &Job) -> Outcome<Option<Backup>> {
        if !self.is_open(vm, volume)? {
            return Ok(None);
        }
        self.in_scratch(&volume.to_string(), |file, _| {
            let consistency = self.hypervisor.copy_volume(vm, volume, file, job)?;
            Ok(Some(described(file, consistency, None, ImageParts::default())?))
        })
    }

    /// Copies a machine's root disk or root volume, and what else `extent` says. Other volumes are left out. A machine that has
    /// only a root volume needs no guest for it.
    pub fn back_up(
        &self,
        vm: VmId,
        root: Option<&DesiredVolume>,
        disks: &DataDisks,
        extent: Extent,
        parent: Option<&Parent>,
        job: &Job,
    ) -> Outcome<Backup> {
        match root.map(|root| Root { volume: root.volume, pool: root.pool }) {
            None => Ok(self.hypervisor.copy(vm, extent, parent, job)?),
            Some(root) => self.back_up_root(vm, root, !disks.list.is_empty(), extent, parent, job),
        }
    }

    /// Records the digest of the last backup, so that the next backup can be an increment of it.
    pub fn backed_up(&self, vm: VmId, digest: Digest) -> Outcome<()> {
        let record = self.dirs().volumes(vm)?;
        let Some(root) = record.root else { return Ok(self.hypervisor.backed_up(vm, digest)?) };
        let Some(snapshot) = record.begun else { return Ok(()) };
        self.dirs()
            .amend_volumes(vm, |record| (record.begun, record.since) = (None, Some((snapshot.clone(), digest))))?;
        self.tidy_after(vm, root, &snapshot);
        Ok(())
    }

    /// Returns the guest's state, and refuses one that is moving.
    pub(super) fn power_at_rest(&self, vm: VmId) -> Outcome<Option<GuestPower>> {
        match self.hypervisor.power(vm)? {
            Some(GuestPower::Arriving | GuestPower::Arrived | GuestPower::Off(OffReason::Moved)) => {
                Err(transient(format!("{vm} is moving between hosts")))
            }
            power => Ok(power),
        }
    }

    fn back_up_root(
        &self,
        vm: VmId,
        root: Root,
        has_data_disks: bool,
        extent: Extent,
        parent: Option<&Parent>,
        job: &Job,
    ) -> Outcome<Backup> {
        let power = self.power_at_rest(vm)?;
        if extent == Extent::DisksAndMemory {
            return Err(transient("the memory of a machine with volumes cannot be saved".into()));
        }
        self.dirs().amend_volumes(vm, |record| record.begun = None)?;
        self.tidy(vm, root, None)?;
        let name = snapshot_name();
        let (pool, image) = (self.pool(root.pool)?, self.image(root.volume, root.pool, 0));
        let snapshot = Snapshot { image: &image, name: &name };
        let has_chain = extent == Extent::Disks && !has_data_disks && self.dirs().volumes(vm)?.root.is_some();
        let since = self
            .dirs()
            .volumes(vm)?
            .since
            .filter(|(_, digest)| has_chain && parent == Some(&Parent { digest: *digest }));
        let made = self.in_scratch(&vm.to_string(), |file, folder| {
            let take = || Ok(pool.snapshot(snapshot)?);
            let ((), (consistency, disks)) = once(take, |moment| match power {
                _ if has_data_disks && extent == Extent::Disks => {
                    Ok(self.hypervisor.copy_data_disks(vm, folder, &[], moment, job)?)
                }
                Some(_) => Ok((self.hypervisor.while_frozen(vm, moment)?, Vec::new())),
                None => {
                    moment();
                    Ok((Consistency::Off, Vec::new()))
                }
            })?;
            let variables = if extent == Extent::Disks { self.variables(vm, root)? } else { None };
            variables.iter().try_for_each(|bytes| write_whole(&folder.join(VARIABLES), bytes))?;
            let since = since.as_ref().map(|(snapshot, parent)| Since { snapshot, parent: *parent });
            let exported = pool.export(snapshot, since, file, job)?;
            archive::append(file, folder, job)?;
            job.must_end().map_or(Ok(()), |why| Err(transient(why.into())))?;
            let parts = ImageParts { disks, uefi_variables: variables.is_some(), ..ImageParts::default() };
            described(file, consistency, exported.parent, parts)
        });
        if made.is_ok() && has_chain {
            self.dirs().amend_volumes(vm, |record| record.begun = Some(name.clone()))?;
        } else {
            self.tidy_after(vm, root, &name);
        }
        made
    }

    /// Tidies after the backup that has taken the snapshot `own`. A failure does not spoil that backup.
    pub(super) fn tidy_after(&self, vm: VmId, root: Root, own: &str) {
        if let Err(fault) = self.tidy(vm, root, Some(own)) {
            tracing::warn!(%vm, reason = fault.reason, "the snapshot of a backup stays until the next backup");
        }
    }

    /// Deletes the snapshots of backups up to `last`, but for the one that the next increment starts from. Later ones belong to a
    /// host that got the machine meanwhile, and so may all if `last` is gone.
    pub(super) fn tidy(&self, vm: VmId, root: Root, last: Option<&str>) -> Outcome<()> {
        let kept = self.dirs().volumes(vm)?.since.map(|(snapshot, _)| snapshot);
        let (pool, image) = (self.pool(root.pool)?, self.image(root.volume, root.pool, 0));
        let mut names = pool.info(&image)?.map(|info| info.snapshots).unwrap_or_default();
        if let Some(last) = last {
            names.truncate(names.iter().position(|name| name == last).map_or(0, |at| at + 1));
        }
        for name in names.iter().filter(|name| name.starts_with(SNAPSHOTS) && Some(*name) != kept.as_ref()) {
            pool.delete_snapshot(Snapshot { image: &image, name }, &Job::new(TIDY_LIMIT))?;
        }
        Ok(())
    }

    /// Gives `work` the path of a new file, and an empty folder for parts. Only the file of a success is left.
    pub(super) fn in_scratch<T>(&self, name: &str, work: impl FnOnce(&Path, &Path) -> Outcome<T>) -> Outcome<T> {
        let parts = self.dirs().exports().join(name);
        let file = parts.with_extension("qcow2");
        remove_tree(&parts).and(remove_file(&file))?;
        make_folder(&parts)?;
        let made = work(&file, &parts);
        remove_tree(&parts)?;
        if made.is_err() {
            remove_file(&file)?;
        }
        made
    }
}

/// A name never returns, so a snapshot that a record names always has the same content.
pub(super) fn snapshot_name() -> String {
    format!("{SNAPSHOTS}{}", SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |it| it.as_nanos()))
}

/// Hands `moment` to a hypervisor's call, and returns the results of both.
fn once<T, U>(
    moment: impl FnOnce() -> Outcome<T>,
    call: impl FnOnce(&mut dyn FnMut()) -> Outcome<U>,
) -> Outcome<(T, U)> {
    let (mut moment, mut result) = (Some(moment), None);
    let called = call(&mut || {
        if let Some(moment) = moment.take() {
            result = Some(moment());
        }
    })?;
    Ok((result.unwrap_or_else(|| Err(transient("the hypervisor made no copy".into())))?, called))
}

pub(super) fn described(
    file: &Path,
    consistency: Consistency,
    parent: Option<Digest>,
    parts: ImageParts,
) -> Outcome<Backup> {
    let size_bytes = fs::metadata(file).map_err(|e| failed("look at", file, e))?.len();
    let virtual_bytes = qcow2::virtual_bytes(file).map_err(|e| failed("read", file, e))?;
    Ok(Backup { file: file.into(), size_bytes, virtual_bytes, consistency, parent, parts })
}
