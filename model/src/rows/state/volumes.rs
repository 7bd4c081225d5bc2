//! Stores volumes, snapshots, bases and jobs with their indexes, and tells the hosts that a change concerns.
//!
//! Every change marks what depends on it as unsettled. `apply` settles those rows before the entry ends (`apply/storage/volume/settle.rs`).

use std::collections::BTreeSet;

use imbl::{OrdMap, OrdSet};

use super::{Index, State, forget};
use crate::{
    Base, BaseId, ClientAddress, Image, ImageId, JobId, NodeId, Stage, StorageJob, StoragePoolId, TenantId, Timestamp,
    Vm, VmId, Volume, VolumeId, VolumeSnapshot, VolumeSnapshotId, VolumeSource,
};

/// The indexes of the storage tables.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StorageIndex {
    /// Each VM's volumes with their slots.
    pub by_vm: OrdMap<VmId, OrdSet<(u8, VolumeId)>>,
    pub by_pool: OrdMap<StoragePoolId, OrdSet<VolumeId>>,
    /// Volumes that have a file or a claim on each node.
    pub by_node: OrdMap<NodeId, OrdSet<VolumeId>>,
    pub by_base: OrdMap<BaseId, OrdSet<VolumeId>>,
    /// Volumes that are being created, by their source.
    pub from_image: OrdMap<ImageId, OrdSet<VolumeId>>,
    pub from_snapshot: OrdMap<VolumeSnapshotId, OrdSet<VolumeId>>,
    pub snapshots: OrdMap<VolumeId, OrdSet<VolumeSnapshotId>>,
    /// The snapshot that each clone is made from.
    pub of_clone: OrdMap<VolumeId, VolumeSnapshotId>,
    /// The volumes that stand on each snapshot.
    pub clones: OrdMap<VolumeSnapshotId, OrdSet<VolumeId>>,
    /// The volumes whose place each one has taken directly.
    pub predecessors: OrdMap<VolumeId, OrdSet<VolumeId>>,
    /// Each VM's snapshots that pools hold.
    pub pool_snapshots: OrdMap<VmId, OrdSet<ImageId>>,
    pub backups: OrdMap<VolumeId, OrdSet<ImageId>>,
    /// The backups of VMs that have each volume beside their own disks.
    pub in_backups: OrdMap<VolumeId, OrdSet<ImageId>>,
    /// The overlays on each file of another system.
    pub overlays: OrdMap<(StoragePoolId, String), OrdSet<VolumeId>>,
    pub waiting_deletions: OrdSet<VolumeId>,
    pub jobs_by_node: OrdMap<NodeId, OrdSet<JobId>>,
    /// Bytes of each pool's volumes and snapshots.
    pub promised: OrdMap<StoragePoolId, u64>,
    /// The part of `promised` that is of failed volumes.
    pub failed: OrdMap<StoragePoolId, u64>,
    /// Bytes of the local volumes on each node. One that is being copied counts on both.
    pub reserved: OrdMap<NodeId, u64>,
    pub due: OrdSet<(Timestamp, VolumeId)>,
}

fn list<K: Ord + Clone, V: Ord + Clone>(sets: &mut OrdMap<K, OrdSet<V>>, key: Option<K>, value: V, adds: bool) {
    match key {
        Some(key) if adds => drop(sets.entry(key).or_default().insert(value)),
        Some(key) => forget(sets, key, value),
        None => {}
    }
}

/// Saturates, because the rows of a file may have sizes that no command would let in.
fn changed(sum: u64, bytes: u64, adds: bool) -> u64 {
    if adds { sum.saturating_add(bytes) } else { sum.saturating_sub(bytes) }
}

fn count<K: Ord + Clone>(sums: &mut OrdMap<K, u64>, key: K, bytes: u64, adds: bool) {
    match changed(sums.get(&key).copied().unwrap_or(0), bytes, adds) {
        0 => sums.remove(&key),
        sum => sums.insert(key, sum),
    };
}

impl VolumeSnapshot {
    /// Returns the bytes that count against its tenant's quota and its pool's size.
    pub(crate) fn counted_bytes(&self) -> u64 {
        if self.clone.is_some() { 0 } else { self.bytes }
    }

    fn owner_job(&self) -> Option<JobId> {
        if let Some(crate::SnapshotOwner::Image(id)) = self.owner { Some(JobId::Snapshot(id)) } else { None }
    }
}

/// Each method enters a row into the indexes if `adds` is true, and takes it out otherwise.
impl Index {
    pub(super) fn note_storage(&mut self, state: &State) {
        state.volumes.values().for_each(|row| self.note_volume(row, true));
        state.volume_snapshots.values().for_each(|row| self.note_snapshot(row, true));
        state.storage_jobs.values().for_each(|row| self.note_job(row, true));
    }

    fn note_volume(&mut self, row: &Volume, adds: bool) {
        match adds && row.deletion_waits {
            true => self.storage.waiting_deletions.insert(row.id),
            false => self.storage.waiting_deletions.remove(&row.id),
        };
        if adds {
            self.add_name(row)
        } else {
            self.remove_name(row)
        }
        count(&mut self.storage.promised, row.pool, row.wanted_bytes, adds);
        self.note_quota(row.tenant, row.counted_bytes(), adds);
        let (index, id) = (&mut self.storage, row.id);
        if row.stage == Stage::Failed {
            count(&mut index.failed, row.pool, row.wanted_bytes, adds);
        }
        if let Some(attachment) = row.attachment {
            list(&mut index.by_vm, Some(attachment.vm), (attachment.slot, id), adds);
        }
        for at in row.attachment.and_then(|it| it.deadline).into_iter().chain(row.backups.due_at) {
            if adds {
                index.due.insert((at, id))
            } else {
                index.due.remove(&(at, id))
            };
        }
        list(&mut index.by_pool, Some(row.pool), id, adds);
        list(&mut index.by_base, row.base, id, adds);
        list(&mut index.overlays, row.overlay.as_ref().map(|it| (row.pool, it.file.path.clone())), id, adds);
        list(&mut index.clones, row.clone_of, id, adds);
        list(&mut index.predecessors, row.successor, id, adds);
        list(&mut index.by_node, row.claim.map(|claim| claim.placement.node), id, adds);
        for file in row.file.into_iter().chain(row.coming) {
            list(&mut index.by_node, Some(file.node), id, adds);
            count(&mut index.reserved, file.node, row.wanted_bytes, adds);
        }
        match (row.stage, row.source) {
            (Stage::Creating, VolumeSource::Image(image) | VolumeSource::Part(image, _)) => {
                list(&mut index.from_image, Some(image), id, adds)
            }
            (Stage::Creating, VolumeSource::Snapshot(from)) => list(&mut index.from_snapshot, Some(from), id, adds),
            _ => {}
        }
    }

    fn note_snapshot(&mut self, row: &VolumeSnapshot, adds: bool) {
        if adds {
            self.add_name(row)
        } else {
            self.remove_name(row)
        }
        count(&mut self.storage.promised, row.pool, row.counted_bytes(), adds);
        self.note_quota(row.tenant, row.counted_bytes(), adds);
        list(&mut self.storage.snapshots, Some(row.volume), row.id, adds);
        if let Some(clone) = row.clone {
            if adds {
                self.storage.of_clone.insert(clone, row.id)
            } else {
                self.storage.of_clone.remove(&clone)
            };
        }
    }

    pub(super) fn note_volume_backup(&mut self, row: &Image, adds: bool) {
        list(&mut self.storage.backups, row.of_volume.filter(|_| row.is_listed()).map(|of| of.volume), row.id, adds);
        list(&mut self.storage.pool_snapshots, row.in_pool.as_ref().and(row.backup).map(|of| of.vm), row.id, adds);
        for part in row.parts.volumes.iter().filter(|_| row.backup.is_some()) {
            list(&mut self.storage.in_backups, Some(part.volume), row.id, adds);
        }
    }

    fn note_job(&mut self, row: &StorageJob, adds: bool) {
        list(&mut self.storage.jobs_by_node, row.placement.map(|placement| placement.node), row.id, adds);
    }

    fn note_quota(&mut self, tenant: TenantId, bytes: u64, adds: bool) {
        let size = &mut self.usage.entry(tenant).or_default().size;
        size.disk_bytes = changed(size.disk_bytes, bytes, adds);
        self.settle_usage(tenant);
    }
}

impl State {
    /// Stores a volume, unless nothing of it has changed.
    pub(crate) fn put_volume(&mut self, row: Volume) {
        if self.volumes.get(&row.id) == Some(&row) {
            return;
        }
        let row = Volume { changed_at: self.now(), ..row };
        let old = self.volumes.put(row.id, row.clone());
        old.iter().for_each(|old| self.index.note_volume(old, false));
        self.index.note_volume(&row, true);
        self.note_changed_volume(old.iter().chain([&row]));
    }

    pub(crate) fn remove_volume(&mut self, id: VolumeId) {
        self.put_job(JobId::Volume(id), None);
        if let Some(row) = self.volumes.remove(&id, &mut self.hash) {
            self.index.note_volume(&row, false);
            self.note_changed_volume([&row].into_iter());
        }
    }

    fn note_changed_volume<'a>(&mut self, versions: impl Iterator<Item = &'a Volume>) {
        let mut nodes = BTreeSet::new();
        for row in versions {
            self.unsettled_policies.extend(row.vm());
            nodes.extend(row.user().and_then(|vm| self.vms.get(&vm)).into_iter().flat_map(Vm::hosts));
            let job = self.job_of(row.id).and_then(|job| job.placement);
            let import = row.base.and_then(|base| self.storage_jobs.get(&JobId::Base(base))?.placement);
            let others = [job, import, row.claim.map(|claim| claim.placement), row.parcel.and(row.file)];
            nodes.extend(others.into_iter().flatten().map(|placement| placement.node));
            let parent = row.clone_of.and_then(|id| self.volume_snapshots.get(&id));
            let original = parent.or_else(|| self.source_snapshot(row)).map(|snapshot| snapshot.volume);
            self.unsettled.extend(original.into_iter().chain([row.id]).map(JobId::Volume));
            self.unsettled.extend(row.base.map(JobId::Base));
            let owners: Vec<_> = self.snapshots_of(row.id).filter_map(VolumeSnapshot::owner_job).collect();
            self.unsettled.extend(owners);
            row.vm().into_iter().for_each(|vm| self.unsettle_pool_snapshots_of(vm));
            if let Some(image) = row.source.image() {
                self.release_image(image);
            }
        }
        nodes.into_iter().for_each(|node| self.renumber_node(node));
    }

    /// Replaces a snapshot, or removes it.
    pub(crate) fn put_snapshot(&mut self, id: VolumeSnapshotId, row: Option<VolumeSnapshot>) {
        let old = self.volume_snapshots.remove(&id, &mut self.hash);
        old.iter().for_each(|old| self.index.note_snapshot(old, false));
        let concerned = old.iter().chain(&row).flat_map(|row| row.clone.into_iter().chain([row.volume]));
        let clones = self.index.storage.clones.get(&id).into_iter().flatten().copied();
        self.unsettled.extend(concerned.chain(clones).map(JobId::Volume));
        self.unsettled.extend(old.iter().chain(&row).filter_map(VolumeSnapshot::owner_job));
        if let Some(row) = row {
            self.index.note_snapshot(&row, true);
            self.volume_snapshots.put(id, row);
        }
    }

    pub(crate) fn put_base(&mut self, row: Base) {
        let clones = self.index.storage.by_base.get(&row.id).into_iter().flatten();
        self.unsettled.extend(clones.copied().map(JobId::Volume).chain([JobId::Base(row.id)]));
        self.bases.put(row.id, row);
    }

    pub(crate) fn remove_base(&mut self, id: BaseId) {
        self.put_job(JobId::Base(id), None);
        self.bases.remove(&id, &mut self.hash);
    }

    /// Replaces a job, or removes it.
    pub(crate) fn put_job(&mut self, id: JobId, row: Option<StorageJob>) {
        if self.storage_jobs.get(&id) == row.as_ref() {
            return;
        }
        let old = self.storage_jobs.remove(&id, &mut self.hash);
        old.iter().for_each(|old| self.index.note_job(old, false));
        let hosts = old.iter().chain(&row).filter_map(|job| job.placement);
        hosts.for_each(|placement| self.renumber_node(placement.node));
        self.unsettled.insert(id);
        if let Some(row) = row {
            self.index.note_job(&row, true);
            self.storage_jobs.put(id, row);
        }
    }

    pub(crate) fn remove_fence(&mut self, node: NodeId, client: ClientAddress) {
        if self.fences.remove(&(node, client), &mut self.hash).is_some() {
            self.renumber_node(node);
        }
    }

    pub(crate) fn remove_pool(&mut self, id: StoragePoolId) {
        self.storage_pools.remove(&id, &mut self.hash);
    }

    pub(crate) fn remove_access(&mut self, node: NodeId, pool: StoragePoolId) {
        self.pool_accesses.remove(&(node, pool), &mut self.hash);
    }

    /// Marks the volumes of a VM whose row has changed.
    pub(super) fn unsettle_volumes_of(&mut self, vm: VmId) {
        if let Some(volumes) = self.index.storage.by_vm.get(&vm) {
            self.unsettled.extend(volumes.iter().map(|(_, id)| JobId::Volume(*id)));
        }
        let moving = self.vms.get(&vm).and_then(|it| it.disk_move.as_ref());
        self.unsettled.extend(moving.into_iter().flat_map(|it| it.targets()).map(JobId::Volume));
        self.unsettle_pool_snapshots_of(vm);
    }

    fn unsettle_pool_snapshots_of(&mut self, vm: VmId) {
        self.unsettled
            .extend(self.index.storage.pool_snapshots.get(&vm).into_iter().flatten().copied().map(JobId::Snapshot));
    }

    /// Marks a snapshot that pools hold, and the volumes that it is of.
    pub(super) fn unsettle_members_of(&mut self, id: ImageId) {
        let Some(image) = self.images.get(&id).filter(|it| it.in_pool.is_some()) else { return };
        let volumes = image.members().filter_map(|member| Some(self.volume_snapshots.get(&member)?.volume));
        self.unsettled.extend(volumes.map(JobId::Volume).chain([JobId::Snapshot(id)]));
    }

    pub(crate) fn unsettle_volumes_on(&mut self, node: NodeId) {
        self.unsettled.extend(self.index.storage.by_node.get(&node).into_iter().flatten().copied().map(JobId::Volume));
    }

    pub(crate) fn unsettle_volumes_of_guests_on(&mut self, node: NodeId) {
        for vm in self.vms_on_node(node).map(|vm| vm.id).collect::<Vec<_>>() {
            self.unsettle_volumes_of(vm);
        }
    }

    pub(crate) fn unsettle_all_volumes(&mut self) {
        self.unsettled.extend(self.volumes.iter().map(|(id, _)| JobId::Volume(*id)));
    }

    pub fn job_of(&self, volume: VolumeId) -> Option<&StorageJob> {
        self.storage_jobs.get(&JobId::Volume(volume))
    }

    /// Returns the snapshot that a volume is made from, which for a clone is one of its own.
    pub(crate) fn source_snapshot(&self, volume: &Volume) -> Option<&VolumeSnapshot> {
        match &volume.source {
            VolumeSource::Snapshot(id) => self.volume_snapshots.get(id),
            VolumeSource::Volume(_) => self.volume_snapshots.get(self.index.storage.of_clone.get(&volume.id)?),
            VolumeSource::Empty | VolumeSource::Image(_) | VolumeSource::Part(..) => None,
        }
    }
}
