//! Copies single volumes of guests: snapshots under a freeze, and open local volumes. A VM's backup is in `whole`.

use std::{fs, path::Path};

use model::{Consistency, Digest, ImageParts, VmId, VolumeId};

use super::{
    super::{
        Backup, GuestPower, OffReason,
        confinement::make_folder,
        guest_dir::{failed, remove_file, remove_tree},
        job::Job,
        qcow2,
    },
    Outcome, Volumes, transient,
};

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

    /// Returns the guest's state, and refuses one that is moving.
    pub(super) fn power_at_rest(&self, vm: VmId) -> Outcome<Option<GuestPower>> {
        match self.hypervisor.power(vm)? {
            Some(GuestPower::Arriving | GuestPower::Arrived | GuestPower::Off(OffReason::Moved)) => {
                Err(transient(format!("{vm} is moving between hosts")))
            }
            power => Ok(power),
        }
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

/// Hands `moment` to a hypervisor's call, and returns the results of both.
pub(super) fn once<T, U>(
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
    Ok(Backup { file: file.into(), size_bytes, virtual_bytes, consistency, parent, parts, marks: None })
}
