//! Backups: requests by owners, reports by hosts, and removal of old ones. Chains of increments are in `chain.rs`.
//!
//! The schedule backs a stopped VM up once, and not again before it has run. Old backups are removed only while the VM runs:
//! an owner who stops a compromised VM keeps the good backups from before.

use std::collections::{BTreeMap, BTreeSet};

use super::{Applied, EntryContext, check, image::MOST_BYTES};
use crate::{
    Backups, Consistency, CopyKind, Extent, Image, ImageFormat, ImageId, NodeId, NodeState, Phase, Rejection,
    ReplicaState, Reply, Resource, State, Timestamp, Vm, VmId, Wanted,
    command::{BackupMade, BackupReport, Noun},
    noun::BackupOf,
    setting,
};

/// Shortest backup interval. More frequent backups would only wait for each other.
const LEAST_EVERY_MILLIS: u64 = 60_000;
const MOST_EVERY_MILLIS: u64 = 366 * 24 * 3_600_000;
/// Limits the backups kept of one VM. Backups are not meant as an archive.
const MOST_KEPT: u64 = 1_000;

pub(super) struct Schedule {
    pub every_millis: u64,
    pub keep: u32,
    pub full_every: u32,
}

impl State {
    pub(super) fn back_up_vm(&mut self, m: EntryContext, id: VmId, full: bool) -> Applied {
        let mut vm = self.owned_vm(m, id)?.clone();
        self.request_backup(&mut vm, full, None)?;
        vm.request = m.request;
        self.put_vm(vm);
        Ok(Reply::Vm(id))
    }

    pub(super) fn set_vm_backup(&mut self, m: EntryContext, id: VmId, schedule: Schedule) -> Applied {
        let Schedule { every_millis, keep, full_every } = schedule;
        if every_millis != 0 {
            check::lasts("every", every_millis, LEAST_EVERY_MILLIS, MOST_EVERY_MILLIS)?;
        }
        check::between("keep", keep.into(), 0, MOST_KEPT)?;
        check::between("full_every", full_every.into(), 0, setting::MOST_FULL_EVERY)?;
        let mut vm = self.owned_vm(m, id)?.clone();
        // A change that leaves the interval as it is does not put off the next backup.
        let stays = every_millis == vm.backups.every_millis && self.quorum().level >= crate::level::HARDWARE;
        let due_at =
            if stays { vm.backups.due_at } else { (every_millis > 0).then(|| m.now.plus_millis(every_millis)) };
        vm.backups = Backups { every_millis, keep, full_every, due_at, ..vm.backups };
        self.put_vm(vm);
        self.drop_superfluous_backups(m, id);
        Ok(Reply::Vm(id))
    }

    /// Requests the backup that is due by the VM's schedule. A refused backup is skipped, and the schedule stays unchanged.
    pub(super) fn back_up_due_vm(&mut self, m: EntryContext, id: VmId) -> Applied {
        let vm = self.vms.get(&id).ok_or_else(|| check::missing(Noun::Vm, id))?;
        if vm.backups.due_at.is_none_or(|at| at > m.now) {
            return Err(Rejection::Stale(format!("no backup of {id} is due")));
        }
        let mut vm = vm.clone();
        vm.backups.due_at = Some(m.now.plus_millis(vm.backups.every_millis));
        if vm.backups.pending_kind() == Some(CopyKind::Image) {
            vm.backups.due_at = Some(m.now.plus_millis(LEAST_EVERY_MILLIS));
        } else if self.is_backed_up(&vm) && !self.backups_of(id).next_back().is_some_and(Image::is_snapshot) {
            // A snapshot does not replace the backup, because no recovery uses a snapshot.
            vm.backups.reason.clear();
        } else if let Err(refusal) = self.request_backup(&mut vm, false, None) {
            vm.backups.reason = refusal.to_string();
        }
        self.put_vm(vm);
        Ok(Reply::Done)
    }

    /// Returns whether nothing was written to the disk since the newest backup.
    pub(super) fn is_backed_up(&self, vm: &Vm) -> bool {
        let there = |image: &Image| image.replicas.values().any(|replica| *replica == ReplicaState::Good);
        let newest = self.backups_of(vm.id).next_back().filter(|image| there(image));
        vm.backups.current && newest.and_then(|image| image.backup).is_some_and(|of| of.consistency == Consistency::Off)
    }

    pub(super) fn report_backup(&mut self, m: EntryContext, node: NodeId, report: &BackupReport) {
        let vm = self.vms.get(&report.vm);
        let vm = vm.filter(|vm| vm.placement.is_some_and(|p| p.node == node && p.epoch == report.epoch));
        let Some(mut vm) = vm.filter(|vm| vm.backups.pending() == Some(report.number)).cloned() else { return };
        let (room, kind) = (vm.backups.room(), vm.backups.pending_kind());
        vm.backups.answered = report.number;
        let moves_to = vm.backups.moves_to.take();
        if let Ok(made) = &report.outcome
            && !made.parts.memory
        {
            let last = if made.parent.is_none() { &mut vm.backups.full_bytes } else { &mut vm.backups.increment_bytes };
            // An image lacks the data disks, so a backup is at least as large.
            let partial = kind == Some(CopyKind::Image) && !vm.disks.list.is_empty();
            *last = if partial { made.size_bytes.max(*last) } else { made.size_bytes };
        }
        vm.backups.reason = match &report.outcome {
            Ok(made) => match self.keep_backup(m, &vm, node, made, room) {
                Ok(()) if kind == Some(CopyKind::Image) => String::new(),
                Ok(()) => {
                    vm.backups.current = vm.backups.off_since && made.consistency == Consistency::Off;
                    String::new()
                }
                Err(refusal) => refusal.to_string(),
            },
            Err(reason) => reason.clone(),
        };
        self.put_vm(vm);
        if let Some(pool) = moves_to {
            self.finish_move(m, report.vm, pool);
        }
    }

    /// Asks for one more backup unless one is under way. A full one replaces a pending one that may be an increment. The
    /// quota is checked before a byte is copied.
    pub(super) fn request_backup(
        &self,
        vm: &mut Vm,
        full: bool,
        named: Option<(CopyKind, String)>,
    ) -> Result<(), Rejection> {
        let there =
            matches!(vm.phase, Some(Phase::Running | Phase::Suspended | Phase::Stopped)) && vm.placement.is_some();
        if !there {
            return Err(Rejection::Stale(format!("{} is {}; there is nothing to back up", vm.name, vm.status())));
        }
        if vm.is_moving() {
            return Err(Rejection::Stale(format!("{} is {}; it can be backed up afterwards", vm.name, vm.status())));
        }
        if vm.backups.pending_kind() == Some(CopyKind::Image) {
            return Err(Rejection::Stale(format!(
                "an image of {} is being made; it can be backed up afterwards",
                vm.name
            )));
        }
        if vm.backups.pending().is_none() || (full && !vm.backups.full) {
            let room = vm.backups.room();
            let mut asked = vm.clone();
            asked.backups.asked += 1;
            asked.backups.full = full;
            asked.backups.named = named;
            asked.backups.moves_to = None;
            asked.backups.off_since = (vm.phase, vm.wanted) == (Some(Phase::Stopped), Wanted::Stopped);
            let increment = self.next_parent(&asked).is_some();
            let disks = if increment { vm.backups.increment_bytes } else { vm.backups.full_bytes };
            let bytes = match asked.backups.extent() {
                Extent::Disks => disks,
                Extent::RootDisk => disks.min(self.root_bytes(vm)),
                Extent::DisksAndMemory => disks.saturating_add(vm.size.memory_bytes),
            };
            self.has_room_for_backup(vm, bytes, room)?;
            asked.backups.room_bytes = bytes;
            *vm = asked;
        }
        Ok(())
    }

    /// Checks the tenant's quota. `room`: the bytes already reserved for this backup.
    fn has_room_for_backup(&self, vm: &Vm, asked: u64, room: u64) -> Result<(), Rejection> {
        let owner = self.tenants.get(&vm.tenant).ok_or_else(|| check::missing(Noun::Tenant, vm.tenant))?;
        let (limit, used) = (Self::limit(owner.quota.image_bytes), self.usage(vm.tenant).image_bytes - room);
        if used.saturating_add(asked.max(1)) <= limit {
            return Ok(());
        }
        let what = match vm.backups.keep {
            0 => "bytes of images".into(),
            keep => format!("bytes of images (to keep {keep} backups needs room for {})", keep + 1),
        };
        Err(Rejection::Quota { tenant: owner.name.clone(), what, limit, used, asked })
    }

    /// Records a finished backup as an image. Its only copy is on the VM's own host; more follow as for any image.
    fn keep_backup(
        &mut self,
        m: EntryContext,
        vm: &Vm,
        node: NodeId,
        made: &BackupMade,
        room: u64,
    ) -> Result<(), Rejection> {
        check::between("size_bytes", made.size_bytes, 1, MOST_BYTES)?;
        check::between("virtual_bytes", made.virtual_bytes, 1, MOST_BYTES)?;
        check::data_disks(&made.parts.disks)?;
        self.has_room_for_backup(vm, made.size_bytes, room)?;
        let parent = made.parent.map(|digest| self.parent_of(vm, digest, made.virtual_bytes)).transpose()?;
        let parent = parent.map(|image| image.id);
        let (kind, name) = vm.backups.named.clone().unzip();
        if kind.is_some() && parent.is_some() {
            return Err(Rejection::Stale("its host made an increment instead of a full copy".into()));
        }
        let snapshot = matches!(kind, Some(CopyKind::Snapshot | CopyKind::MemorySnapshot));
        let id = self.cluster_mut(|cluster| {
            cluster.last_image += 1;
            ImageId(cluster.last_image)
        });
        let taken_at = Timestamp(m.now.0.saturating_sub(made.age_millis));
        let (consistency, disks_revision) = (made.consistency, vm.disks.revision);
        let of = BackupOf { vm: vm.id, taken_at, consistency, parent, snapshot, disks_revision };
        let image = Image {
            id,
            tenant: vm.tenant,
            // Ids are never given twice, so the name is free unless somebody took it on purpose.
            name: name.unwrap_or_else(|| format!("backup-{}-{}", vm.id, id.0)),
            format: ImageFormat::Qcow2,
            size_bytes: made.size_bytes,
            virtual_bytes: made.virtual_bytes,
            digest: made.digest,
            wanted_replicas: u32::try_from(self.setting(setting::IMAGE_REPLICAS)).unwrap_or(1),
            replicas: BTreeMap::from([(node, ReplicaState::Good)]),
            backup: (kind != Some(CopyKind::Image)).then_some(of),
            rehearsal: None,
            rehearsed: None,
            created_at: m.now,
            needs: self.needs_of(vm),
            sharing: Default::default(),
            parts: made.parts.clone(),
            of_volume: None,
        };
        if self.named::<Image>(vm.tenant, &image.name).is_some() {
            return Err(check::exists(Noun::Image, &image.name));
        }
        self.meter_image(m.now, &image);
        self.put_image(image);
        self.renumber_node(node);
        Ok(())
    }

    /// Removes the backups beyond the number that the VM keeps.
    pub(super) fn drop_superfluous_backups(&mut self, m: EntryContext, vm: VmId) {
        for image in self.superfluous_backups(vm) {
            let nodes: Vec<_> = self.images.get(&image).into_iter().flat_map(Image::keepers).collect();
            self.stop_meter(m.now, Resource::Image(image));
            self.remove_image(image);
            nodes.into_iter().for_each(|node| self.renumber_node(node));
        }
    }

    /// Returns the oldest safe backups beyond the number that the VM keeps. Skips backups in use: as the base of a VM, in a
    /// rehearsal, or as the parent of a backup that stays. The result is empty unless the VM runs or is suspended.
    fn superfluous_backups(&self, id: VmId) -> BTreeSet<ImageId> {
        let runs = |vm: &&Vm| matches!(vm.phase, Some(Phase::Running | Phase::Suspended));
        let Some(vm) = self.vms.get(&id).filter(|vm| vm.backups.keep > 0).filter(runs) else { return BTreeSet::new() };
        let safe: Vec<ImageId> = self
            .backups_of(id)
            .filter(|image| !image.is_snapshot() && self.is_safe(image, vm))
            .map(|image| image.id)
            .collect();
        let beyond = safe.len().saturating_sub(vm.backups.keep as usize);
        self.dispensable(&safe[..beyond])
    }

    /// Iterates over the VM's backups, oldest first.
    pub fn backups_of(&self, vm: VmId) -> impl DoubleEndedIterator<Item = &Image> {
        self.index.backups_by_vm.get(&vm).into_iter().flatten().filter_map(|id| self.images.get(id))
    }

    /// The newest backup from which the machine could be made again if its host were lost now.
    pub fn safe_backup(&self, vm: &Vm) -> Option<&Image> {
        // A recovery must not undo a revert, nor revert to a snapshot unasked. So only the snapshot of the last revert counts.
        let counts = |image: &Image| match vm.backups.reverted {
            Some(reverted) if image.id <= reverted.last_image => image.id == reverted.snapshot,
            _ => !image.is_snapshot(),
        };
        self.backups_of(vm.id).rev().find(|image| counts(image) && self.is_safe(image, vm))
    }

    /// Returns whether a good copy of the backup, and of each parent, is on a host that is neither lost nor the VM's own.
    fn is_safe(&self, image: &Image, vm: &Vm) -> bool {
        let own = vm.placement.map(|placement| placement.node);
        let there = |node: NodeId| self.nodes.get(&node).is_some_and(|node| node.state != NodeState::Lost);
        let elsewhere = |(node, replica): (&NodeId, &ReplicaState)| {
            *replica == ReplicaState::Good && Some(*node) != own && there(*node)
        };
        self.chain(image).all(|link| link.replicas.iter().any(elsewhere))
    }
}
