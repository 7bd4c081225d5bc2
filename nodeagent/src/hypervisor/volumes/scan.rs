//! Tells which volumes the guests have. Waits neither for a pool nor for a guest.

use std::collections::{BTreeMap, BTreeSet};

use model::{
    ClientAddress, HeldVolume, VolumeId,
    steps::{Plugged, ScannedStorage},
};

use super::{
    super::{Guest, GuestPower, Hypervisor, OffReason, Result},
    variables,
};

/// Lists the guests, and their volumes. `pools` is left empty.
///
/// # Errors
/// As `Hypervisor::guests`.
pub fn scan(hypervisor: &dyn Hypervisor) -> Result<(Vec<Guest>, ScannedStorage)> {
    let dirs = hypervisor.dirs();
    // A guest is marked before its start and unmarked after its release. So a look before and one after cover the whole pause.
    let mut marked = BTreeSet::new();
    for vm in dirs.vms()? {
        marked.extend(dirs.is_held(vm)?.then_some(vm));
    }
    let (mut guests, mut found) = (hypervisor.guests()?, ScannedStorage::default());
    for vm in dirs.vms()? {
        let record = dirs.volumes(vm)?;
        if let Ok(at) = guests.binary_search_by_key(&vm, |guest| guest.vm) {
            let power = &mut guests[at].power;
            if power.is_on() && (record.held || marked.contains(&vm)) {
                found.held.insert(vm);
                *power = GuestPower::Suspended;
            }
            let is_own =
                !matches!(power, GuestPower::Arriving | GuestPower::Arrived | GuestPower::Off(OffReason::Moved));
            if is_own && variables::are_unsaved(dirs, vm, &record) {
                found.unsaved_variables.insert(vm);
            }
        }
        if record.entries.is_empty() {
            continue;
        }
        let (open, mut plugged) = (hypervisor.open_volumes(vm)?, BTreeMap::new());
        for entry in record.entries {
            let is_open = open.contains(&entry.volume);
            if is_open || entry.client.is_some() || !(entry.awaited || entry.closed) {
                plugged.insert(entry.volume, Plugged { pool: entry.pool, is_open, client: entry.client });
            }
        }
        if !plugged.is_empty() {
            found.plugged.insert(vm, plugged);
        }
    }
    Ok((guests, found))
}

/// Returns whether a guest has a volume open as this client, or that cannot be told.
pub fn may_be_guest(hypervisor: &dyn Hypervisor, client: ClientAddress) -> bool {
    let has_it = |vm| -> Result<bool> {
        let entry = hypervisor.dirs().volumes(vm)?.entries.into_iter().find(|entry| entry.client == Some(client));
        entry.map_or(Ok(false), |entry| Ok(hypervisor.open_volumes(vm)?.contains(&entry.volume)))
    };
    hypervisor.dirs().vms().map_or(true, |vms| vms.into_iter().any(|vm| has_it(vm).unwrap_or(true)))
}

/// Lists the open volumes of those `guests` that are on, for a quorum that was rebuilt.
///
/// # Errors
/// When the hypervisor does not answer.
pub fn stock(hypervisor: &dyn Hypervisor, guests: &[Guest]) -> Result<Vec<HeldVolume>> {
    let mut held = Vec::new();
    for &Guest { vm, epoch, .. } in guests.iter().filter(|guest| guest.power.is_on()) {
        let entries = hypervisor.dirs().volumes(vm)?.entries;
        let open = if entries.is_empty() { BTreeSet::new() } else { hypervisor.open_volumes(vm)? };
        held.extend(entries.into_iter().filter(|entry| open.contains(&entry.volume)).map(|entry| HeldVolume {
            volume: entry.volume,
            vm,
            epoch,
            pool: entry.pool,
            name: entry.name,
            slot: entry.slot,
            bytes: entry.bytes,
            client: entry.client,
            file_epoch: entry.file_epoch,
        }));
    }
    Ok(held)
}

/// Lists the files of local volumes that a live migration has filled for guests that have not been taken over.
///
/// # Errors
/// When a guest's record cannot be read.
pub fn arrived(hypervisor: &dyn Hypervisor, guests: &[Guest]) -> Result<Vec<(VolumeId, u64)>> {
    let mut files = Vec::new();
    for guest in guests.iter().filter(|guest| guest.power == GuestPower::Arrived) {
        let entries = hypervisor.dirs().volumes(guest.vm)?.entries;
        files.extend(entries.iter().filter(|it| it.awaited && it.pool.is_local()).map(|it| (it.volume, it.file_epoch)));
    }
    Ok(files)
}
