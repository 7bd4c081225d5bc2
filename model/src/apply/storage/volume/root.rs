//! Root volumes: those of new machines, their replacement by `vm recover`, and `vm move-disk` (ADR 0096).

use super::{MIB, attach, check_size};
use crate::{
    Actor, AttachState, Capacity, Cause, DataDisks, Image, ImageId, MachineSpec, Noun, Phase, Reason, ReasonCode,
    Recovery, Rejection, Reply, Stage, State, Status, StoragePoolId, TenantId, Vm, VmId, Volume, VolumeAttachment,
    VolumeSource,
    apply::{Applied, EntryContext, storage::snapshot::must_not_be_copied},
    check, setting,
};

/// A root volume that is to be made.
#[derive(Clone, Copy)]
pub(in crate::apply) struct NewRoot {
    pool: StoragePoolId,
    bytes: u64,
    ends_with_vm: bool,
}

impl State {
    /// Checks the pool and the volumes of `count` new VMs of this size. Returns their root volume, if any, and their own size.
    pub(in crate::apply) fn check_storage(
        &self,
        m: EntryContext,
        (tenant, name): (TenantId, &str),
        extras: &MachineSpec,
        size: Capacity,
        count: u64,
    ) -> Result<(Option<NewRoot>, Capacity), Rejection> {
        let storage = &extras.storage;
        if count > 1 && !storage.volumes.is_empty() {
            return Err(check::invalid("count", count, "1 with volumes: a volume has one machine"));
        }
        if storage.volumes.len() > Volume::MAX_ATTACHED.into() {
            return Err(attach::too_many(name));
        }
        for (at, id) in storage.volumes.iter().enumerate() {
            let volume = self.free_volume(tenant, *id)?;
            if storage.volumes[..at].contains(id) || extras.disks.iter().any(|disk| disk.name == volume.name) {
                return Err(attach::disk_exists(&volume.name, name));
            }
        }
        let pool = storage.pool.unwrap_or(self.cluster().storage_pool);
        self.check_import(extras, pool, count)?;
        if pool.is_local() {
            let allowed = "false unless the root disk is in a Ceph pool";
            return if storage.keep_root { Err(check::invalid("keep_root", true, allowed)) } else { Ok((None, size)) };
        }
        let disk_bytes: u64 = extras.disks.iter().map(|disk| disk.bytes).sum();
        let bytes = (size.disk_bytes - disk_bytes).next_multiple_of(MIB);
        let root = NewRoot { pool, bytes, ends_with_vm: !storage.keep_root };
        self.has_room_for_roots(m, tenant, root, &extras.disks.iter().cloned().collect(), count)?;
        if let Some(import) = &storage.import {
            // Until the copy has ended, it counts beside the disks.
            let all = bytes.saturating_add(disk_bytes);
            self.within_disk_quota(m, tenant, all.saturating_mul(2))?;
            if import.target.is_shared() {
                let needed = if import.target == pool { all.saturating_mul(2) } else { all };
                self.has_room_in_pool(import.target, needed, true)?;
            }
        }
        Ok((Some(root), Capacity { disk_bytes, ..size }))
    }

    /// Checks that the tenant could have a second root volume like this VM's, and its data disks. Passes for a local root disk.
    pub(in crate::apply) fn has_room_for_root_like(&self, m: EntryContext, vm: &Vm) -> Result<(), Rejection> {
        let Some(old) = self.root_volume(vm.id) else { return Ok(()) };
        self.has_room_for_roots(m, vm.tenant, like(old, old.pool), &self.data_disks_of(vm), 1)
    }

    fn has_room_for_roots(
        &self,
        m: EntryContext,
        tenant: TenantId,
        root: NewRoot,
        disks: &DataDisks,
        count: u64,
    ) -> Result<(), Rejection> {
        check_size(root.bytes, 0, "")?;
        let (bytes, volumes) = match self.holds_data_disks(root.pool) {
            true => (root.bytes + disks.bytes(), 1 + disks.list.len() as u64),
            false => (root.bytes, 1),
        };
        self.has_room_for_volumes(m, tenant, root.pool, bytes.saturating_mul(count), volumes * count)
    }

    /// Checks that the tenant and the pool have room for `asked` new volumes, which have `bytes` together.
    pub(super) fn has_room_for_volumes(
        &self,
        m: EntryContext,
        tenant: TenantId,
        pool: StoragePoolId,
        bytes: u64,
        asked: u64,
    ) -> Result<(), Rejection> {
        self.has_room_for_volume(m, tenant, pool, bytes, true)?;
        let (limit, used) =
            (self.setting(setting::TENANT_VOLUMES), self.owned_count(crate::Noun::Volume, tenant) as u64);
        if used + asked <= limit {
            return Ok(());
        }
        Err(Rejection::Quota {
            tenant: self.visible_tenant(m, tenant)?.name.clone(),
            what: "volumes".into(),
            limit,
            used,
            asked,
        })
    }

    /// Gives a new VM the volumes that [`Self::check_storage`] has checked.
    pub(in crate::apply) fn give_storage(
        &mut self,
        m: EntryContext,
        id: VmId,
        root: Option<NewRoot>,
        extras: &MachineSpec,
    ) {
        if let Some((root, vm)) = root.and_then(|root| Some((root, self.vms.get(&id)?))) {
            self.add_root(m, (vm.tenant, id), root, vm.image);
            self.pool_data_disks_of_new_vm(m, id);
            self.give_import(id, extras);
        }
        for (slot, volume) in (1..).zip(&extras.storage.volumes) {
            if let Some(row) = self.volumes.get(volume).cloned() {
                let attachment = Some(VolumeAttachment::settled(m, id, slot));
                self.put_volume(Volume { attachment, reason: Reason::default(), ..row });
            }
        }
    }

    /// Makes a root volume of a clone's root disk, whose size has been counted as the clone's own so far.
    pub(in crate::apply) fn move_root_of_clone(
        &mut self,
        m: EntryContext,
        clone: Vm,
        pool: StoragePoolId,
    ) -> Result<(), Rejection> {
        let root = NewRoot { pool, bytes: clone.root_size().disk_bytes.next_multiple_of(MIB), ends_with_vm: true };
        // Free that size first, or the quota would have to hold it twice.
        let with_disks = |disks: DataDisks| Vm {
            size: Capacity { disk_bytes: disks.bytes(), ..clone.size },
            disks,
            ..clone.clone()
        };
        self.put_vm(with_disks(if self.holds_data_disks(pool) { DataDisks::default() } else { clone.disks.clone() }));
        let unlimited = EntryContext { actor: &Actor::System, ..m };
        let room = self.has_room_for_roots(unlimited, clone.tenant, root, &clone.disks, 1);
        match room {
            Ok(()) => {
                self.put_vm(with_disks(clone.disks.clone()));
                self.add_root(m, (clone.tenant, clone.id), root, clone.image);
                self.pool_data_disks_of_new_vm(m, clone.id);
            }
            Err(_) => self.put_vm(clone),
        }
        room
    }

    fn add_root(&mut self, m: EntryContext, (tenant, vm): (TenantId, VmId), root: NewRoot, image: ImageId) {
        let source = if image == ImageId::NONE { VolumeSource::Empty } else { VolumeSource::Image(image) };
        let row = self.new_volume(m, tenant, root.pool, root.bytes, source);
        let settled = VolumeAttachment::settled(m, vm, VolumeAttachment::ROOT);
        let attachment = Some(VolumeAttachment { ends_with_vm: root.ends_with_vm, ..settled });
        self.put_volume(Volume { name: format!("{}{}", check::ROOT_PREFIX, row.id.0), attachment, ..row });
    }

    /// Gives a VM with a root volume a new one from its base image, and new data disks. Nothing is rolled back in place: a former
    /// volume that holds data stays, detached. Does nothing to another VM.
    pub(in crate::apply) fn replace_root(&mut self, m: EntryContext, vm: &mut Vm) -> Result<(), Rejection> {
        let Some(old) = self.root_volume(vm.id).cloned() else { return Ok(()) };
        let (root, image) = (like(&old, old.pool), vm.base());
        self.has_room_for_root_like(m, vm)?;
        let has_data =
            |state: &Self, it: &Volume| it.stage == Stage::Ready || state.snapshots_of(it.id).next().is_some();
        let is_kept = has_data(self, &old);
        self.retire_root(old, vm, is_kept);
        self.add_root(m, (vm.tenant, vm.id), root, image);
        self.unpool_data_disks(vm, has_data);
        self.pool_data_disks(m, vm, root.pool, image);
        Ok(())
    }

    pub(super) fn retire_root(&mut self, old: Volume, vm: &Vm, is_kept: bool) {
        let stage = if is_kept { old.stage } else { Stage::Deleting };
        let reason = if stage == Stage::Ready {
            self.reason(ReasonCode::Detached, format!("it was the root volume of {}", vm.name))
        } else {
            old.reason.clone()
        };
        self.put_volume(Volume { attachment: None, stage, reason, ..old });
    }

    /// Returns why the VM's volumes keep it from moving now.
    pub(in crate::apply) fn volumes_hold_back(&self, vm: &Vm) -> Option<String> {
        self.volumes_of(vm.id).find_map(|volume| {
            let is_attached = volume.attachment.is_some_and(|it| it.state == AttachState::Attached);
            let why = match self.awaited_job_of(volume.id) {
                _ if !is_attached => volume.status().to_string(),
                // The volumes of a stopped machine follow it whatever their state.
                _ if vm.phase == Some(Phase::Stopped) => return None,
                Some(job) => format!("being {}", job.work),
                None if volume.stage == Stage::Ready => return None,
                None => volume.stage.to_string(),
            };
            Some(format!("volume {} of {} is {why}; the machine can be moved afterwards", volume.name, vm.name))
        })
    }

    pub(in crate::apply) fn move_disk(&mut self, m: EntryContext, id: VmId, pool: StoragePoolId) -> Applied {
        let mut vm = self.owned_vm(m, id)?.clone();
        self.directs_nothing(&vm)?;
        self.check_move(m, &vm, pool)?;
        must_not_be_copied(&vm)?;
        vm.request = m.request;
        if self.equal_backup(&vm).is_some() {
            self.switch_root(m, vm, pool)?;
        } else {
            self.request_backup(&mut vm, true, None)?;
            vm.backups.moves_to = Some(pool);
            self.put_vm(vm);
        }
        Ok(Reply::Vm(id))
    }

    /// Ends `vm move-disk`, after its backup has been answered. A failure leaves the disks as they are.
    pub(in crate::apply) fn finish_move(&mut self, m: EntryContext, id: VmId, pool: StoragePoolId) {
        let Some(vm) = self.vms.get(&id).filter(|vm| vm.backups.reason.is_empty()).cloned() else { return };
        if let Err(refusal) = self.switch_root(EntryContext { actor: &Actor::System, ..m }, vm, pool) {
            let reason = self.reason(ReasonCode::MoveFailed, format!("its disk was not moved: {refusal}"));
            self.vms.update(&id, |vm| vm.backups.reason = reason);
        }
    }

    /// Checks that the root disk can go to this pool. Returns the new root volume; `None` for `local`.
    fn check_move(&self, m: EntryContext, vm: &Vm, pool: StoragePoolId) -> Result<Option<NewRoot>, Rejection> {
        let name = self.known_pool(pool)?.name;
        let stale = |why: String| Err(Rejection::Stale(format!("{} {why}", vm.name)));
        let Some(host) = vm.placement.filter(|_| vm.status() == Status::Stopped && vm.migration.is_none()) else {
            let why = format!("{} is {}; its disk can be moved while it is stopped on a node", vm.name, vm.status());
            return Err(Cause::NotStopped.unless_lost(vm.status(), why));
        };
        let has_disks_to_pool = self.holds_data_disks(pool) && !vm.disks.list.is_empty();
        if self.is_wholly_in(vm, pool) && !has_disks_to_pool {
            return stale(format!("has its disk in storage pool {name} already"));
        }
        let old = self.root_volume(vm.id);
        if let Some(old) = old.filter(|old| old.stage != Stage::Ready || self.awaited_job_of(old.id).is_some()) {
            return stale(format!("boots from volume {}, which is not ready; ask again when it is", old.name));
        }
        let mut former = old.into_iter().chain(self.data_disk_volumes(vm.id));
        if let Some((old, snapshot)) =
            former.find_map(|old| Some((old, self.snapshots_of(old.id).find(|it| it.owner.is_none())?)))
        {
            return Err(check::in_use(Noun::Volume, &old.name, format!("it has the snapshot '{}'", snapshot.name)));
        }
        let (bytes, disks) = (self.root_bytes(vm), self.data_disks_of(vm));
        // The data disks are made anew from the backup, and the present ones are set aside.
        self.within_disk_quota(m, vm.tenant, bytes.saturating_add(disks.bytes()))?;
        if pool.is_local() {
            return self.has_room_on(host.node, bytes + disks.bytes() - vm.disks.bytes()).map(|()| None);
        }
        self.must_reach(host.node, pool)?;
        let fresh = NewRoot { pool, bytes: bytes.next_multiple_of(MIB), ends_with_vm: !vm.keeps_root };
        let root = old.map_or(fresh, |old| like(old, pool));
        self.has_room_for_roots(m, vm.tenant, root, &disks, 1).map(|()| Some(root))
    }

    /// Returns the newest backup if it has all of the VM's disks as they are now.
    fn equal_backup(&self, vm: &Vm) -> Option<&Image> {
        let is_whole =
            |image: &&Image| image.has_file() && self.data_disks_of(vm).iter().all(|disk| image.parts.fills(disk));
        self.backups_of(vm.id).next_back().filter(|_| self.is_backed_up(vm)).filter(is_whole)
    }

    /// Makes the VM's disks anew from the backup that equals them, in this pool.
    fn switch_root(&mut self, m: EntryContext, mut vm: Vm, pool: StoragePoolId) -> Result<(), Rejection> {
        let root = self.check_move(m, &vm, pool)?;
        let backup = self.equal_backup(&vm).map(|image| image.id);
        let backup = backup.ok_or_else(|| Rejection::Stale(format!("{} was started or changed meanwhile", vm.name)))?;
        vm.set_aside = self.set_aside_after_replacing(m, &vm);
        vm.size.disk_bytes = vm.disks.bytes() + if root.is_some() { 0 } else { self.root_bytes(&vm) };
        vm.keeps_root = false;
        if let Some(old) = self.root_volume(vm.id).cloned() {
            let is_kept = old.attachment.is_some_and(|it| !it.ends_with_vm);
            vm.keeps_root = is_kept && root.is_none();
            self.retire_root(old, &vm, is_kept);
        }
        if let Some(root) = root {
            self.add_root(m, (vm.tenant, vm.id), root, backup);
        }
        (vm.restored_from, vm.existed, vm.disks.first_added) = (Some(backup), false, None);
        self.unpool_data_disks(&mut vm, |_, old| !old.ends_with_vm());
        self.pool_data_disks(m, &mut vm, pool, backup);
        // On a local disk `available` would give data up, also if its owner has chosen it in the pool (ADR 0038).
        let before = vm.recovery;
        vm.recovery = match vm.recovery {
            Recovery::Available if root.is_none() && !vm.disposable => Recovery::RestartInPlace,
            Recovery::RestartInPlace if self.loses_nothing(&vm) && !self.knows(crate::level::V5) => Recovery::Available,
            chosen => chosen,
        };
        vm.derives_recovery |= vm.recovery != before && self.knows(crate::level::V5);
        vm.backups.reason.clear();
        self.begin_anew(m, vm, true);
        Ok(())
    }
}

/// Returns a root volume in this pool that takes the place of another.
fn like(old: &Volume, pool: StoragePoolId) -> NewRoot {
    NewRoot { pool, bytes: old.wanted_bytes, ends_with_vm: old.attachment.is_some_and(|it| it.ends_with_vm) }
}
