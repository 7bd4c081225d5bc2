//! Keeps the UEFI variables of a guest with a root volume in the volume's pool, so that they outlast its host. QEMU works on a
//! file in the guest's folder.

use std::{
    fs, io,
    path::{Path, PathBuf},
    thread,
    time::{Duration, SystemTime},
};

use model::{Digest, Firmware, VmId, variables_name};

use super::{
    super::{
        GuestPower, GuestSpec, OffReason, Result,
        archive::{self, VARIABLES},
        domain_xml::uefi_variables,
        guest_dir::{GuestDirs, failed},
    },
    Outcome, Volumes,
    record::{Record, Root, Variables},
};
use crate::{durable, pool::MOST_SMALL_BYTES};

/// A file's time advances with the kernel's tick, which is 10 ms at most. A write after this wait changes it.
const TICK: Duration = Duration::from_millis(20);

/// Returns the UEFI variables in a backup whose parts include them.
///
/// # Errors
/// When it has none, or cannot be read.
pub fn variables_in(backup: &Path) -> Result<Vec<u8>> {
    archive::read(backup, VARIABLES, MOST_SMALL_BYTES)
}

pub(super) fn are_unsaved(dirs: &GuestDirs, vm: VmId, record: &Record) -> bool {
    let saved = record.variables.map(|saved| saved.modified);
    record.root.is_some() && modified(&file(dirs, vm)).is_ok_and(|modified| Some(modified) != saved)
}

impl Volumes<'_> {
    /// Writes a guest's variables to the pool if they have changed. Does nothing for a guest that arrives or has moved.
    pub fn save_variables(&self, vm: VmId, epoch: u64) -> Outcome<()> {
        let (record, file) = (self.dirs().volumes(vm)?, file(self.dirs(), vm));
        let is_own = self.hypervisor.power(vm)?.is_some_and(|power| {
            !matches!(power, GuestPower::Arriving | GuestPower::Arrived | GuestPower::Off(OffReason::Moved))
        });
        let Some(root) = record.root.filter(|_| is_own && file.exists()) else { return Ok(()) };
        let modified = modified(&file).map_err(|e| failed("look at", &file, e))?;
        thread::sleep(TICK);
        let bytes = read(&file)?;
        let digest = Digest::of(&bytes);
        if record.variables.is_none_or(|saved| saved.digest != digest) {
            self.pool(root.pool)?.write_small(&variables_name(self.cluster, root.volume), &bytes, epoch)?;
        }
        Ok(self.dirs().amend_volumes(vm, |record| record.variables = Some(Variables { digest, modified }))?)
    }

    /// Gives a guest without a file the pool's variables. If the pool has none either, libvirt copies the template.
    pub(super) fn load_variables(&self, spec: &GuestSpec, root: Root) -> Outcome<()> {
        let file = file(self.dirs(), spec.vm);
        if spec.firmware != Firmware::Uefi || file.exists() {
            return Ok(());
        }
        let Some(bytes) = self.variables(spec.vm, root)? else { return Ok(()) };
        let modified = durable::replace(&file, &bytes).and_then(|()| modified(&file));
        let loaded =
            Variables { digest: Digest::of(&bytes), modified: modified.map_err(|e| failed("write", &file, e))? };
        Ok(self.dirs().amend_volumes(spec.vm, |record| record.variables = Some(loaded))?)
    }

    /// Returns the newest variables: the guest's file, or else the pool's.
    pub(super) fn variables(&self, vm: VmId, root: Root) -> Outcome<Option<Vec<u8>>> {
        let file = file(self.dirs(), vm);
        if file.exists() {
            return Ok(Some(read(&file)?));
        }
        Ok(self.pool(root.pool)?.read_small(&variables_name(self.cluster, root.volume))?)
    }
}

fn file(dirs: &GuestDirs, vm: VmId) -> PathBuf {
    uefi_variables(&dirs.paths(vm).disk)
}

fn modified(file: &Path) -> io::Result<SystemTime> {
    fs::metadata(file)?.modified()
}

/// The guest's QEMU can make the file as long as it likes.
fn read(file: &Path) -> Result<Vec<u8>> {
    fs::File::open(file).and_then(|file| archive::at_most(file, MOST_SMALL_BYTES)).map_err(|e| failed("read", file, e))
}
