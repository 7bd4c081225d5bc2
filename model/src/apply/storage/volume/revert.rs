//! `volume revert`: a new volume from a snapshot takes a volume's place, and that one is retired.
//!
//! No image is rolled back, so a job that runs late cannot destroy newer data (ADR 0096). Later snapshots stay usable.

use crate::{
    Cause, Reason, Rejection, Reply, Stage, State, Volume, VolumeId, VolumeSnapshotId, VolumeSource,
    apply::{Applied, EntryContext},
    check,
};

impl State {
    pub(super) fn revert_volume(
        &mut self,
        m: EntryContext,
        id: VolumeId,
        snapshot: VolumeSnapshotId,
        discard: bool,
    ) -> Applied {
        let mut old = self.visible::<Volume>(m, id)?.clone();
        let source = VolumeSource::Snapshot(snapshot);
        let (least, home) = self.check_source(m, old.tenant, source)?;
        let formers: Vec<Volume> = self.former_volumes(&old).cloned().collect();
        let is_own = |of: VolumeId| of == id || formers.iter().any(|it| it.id == of);
        if let Some(other) = self.volume_snapshots.get(&snapshot).filter(|it| !is_own(it.volume)) {
            let allowed = format!("a snapshot of {}; 'volume create --from-snapshot' takes any", old.name);
            return Err(check::invalid("snapshot", &other.name, allowed));
        }
        if let Some(home) = home.filter(|home| home.has_snapshots() && *home != old.pool) {
            let (name, home) = (&old.name, self.pool_name(home));
            return Err(
                Cause::Snapshot.refusal(format!("the snapshot is in storage pool {home}; move {name} back first"))
            );
        }
        let bytes = old.wanted_bytes.max(least);
        self.check_revert(&old)?;
        let image = self.volume_snapshots.get(&snapshot).and_then(|it| self.images.get(&it.image?));
        if image.is_some_and(|it| self.holders_of(it).next().is_none()) {
            return Err(Cause::Snapshot.refusal("no host that is up has a good copy of the snapshot".into()));
        }
        let disk = crate::safety::Disk::Volume(id);
        let is_kept = !self.holds_data(disk) || self.copy_without(disk, &[].into()).is_some_and(|it| it.is_current);
        if !discard && !is_kept && self.knows(crate::level::V5) {
            let why = "no snapshot has its present contents; 'volume snapshot create' keeps them, --discard-changes gives them up";
            return Err(check::in_use(crate::Noun::Volume, &old.name, why.into()));
        }
        self.has_room_for_successor(m, &old, old.pool, bytes)?;
        if let Some(vm) = old.vm().filter(|_| old.is_data_disk()) {
            self.vms.update(&vm, |vm| vm.backups.outdate());
        }
        // The former backups do not cover the new volume, so a scheduled one is due at once.
        old.backups.due_at = old.backups.due_at.map(|_| m.now);
        let new = self.new_volume(m, old.tenant, old.pool, bytes, source);
        let successor = new.id;
        self.pass_on_volume(m, Volume { stage: Stage::Deleting, reason: Reason::default(), ..old }, new);
        // The retired row goes at once if it has no snapshots, and the earlier ones must still lead here.
        formers.into_iter().for_each(|it| self.put_volume(Volume { successor: Some(successor), ..it }));
        Ok(Reply::Volume(successor))
    }

    /// No backup of its VM has a reverted volume, so the VM's scheduled one is due as soon as it can include it.
    pub(super) fn schedule_backup_after_revert(&mut self, m: EntryContext, row: &Volume) {
        let is_reverted = self.knows(crate::level::V4)
            && matches!(row.source, VolumeSource::Snapshot(_))
            && self.former_volumes(row).next().is_some();
        let vm = row.vm().filter(|_| is_reverted && !row.backups.excluded).and_then(|vm| self.vms.get(&vm));
        if let Some(mut vm) = vm.filter(|vm| vm.backups.due_at.is_some()).cloned() {
            vm.backups.due_at = Some(m.now);
            self.put_vm(vm);
        }
    }

    fn check_revert(&self, row: &Volume) -> Result<(), Rejection> {
        let (name, vm) = (&row.name, row.vm().and_then(|vm| self.vms.get(&vm)));
        if let Some(vm) = vm.filter(|_| row.is_root()) {
            let remedy = "'backup restore --in-place' takes it back to a backup or snapshot of its own";
            return Err(Cause::Volume.refusal(format!("volume {name} is the root disk of {}; {remedy}", vm.name)));
        }
        if let Some(vm) = vm.filter(|vm| vm.protected && row.is_data_disk()) {
            return Err(Cause::Volume.refusal(format!("volume {name} is a disk of {}, which is protected", vm.name)));
        }
        if matches!(row.stage, Stage::Creating | Stage::Deleting) {
            return Err(Cause::Volume.refusal(format!("volume {name} is {}; it has to be ready", row.stage)));
        }
        super::must_not_await_deletion(row)?;
        if self.may_be_written(row) {
            let why = format!("a guest may have volume {name} open; stop its machine or detach it, and wait for that");
            return Err(Cause::NotStopped.refusal(why));
        }
        if row.backs_up || self.awaited_job_of(row.id).is_some() || vm.is_some_and(|vm| vm.backups.pending().is_some())
        {
            return Err(Cause::Busy.refusal(format!("volume {name} is being changed or copied; revert it afterwards")));
        }
        self.rebuilding_is_open()
            .map_or(Ok(()), |why| Err(Rejection::Stale(format!("no volume is reverted now: {why}"))))
    }

    /// Iterates over the volumes whose place this one has taken, by moves and reverts, by name.
    pub fn former_volumes<'a>(&'a self, volume: &'a Volume) -> impl Iterator<Item = &'a Volume> {
        let (mut open, mut found) = (vec![volume.id], Vec::new());
        // A successor has a higher id, so this ends.
        while let Some(id) = open.pop() {
            for id in self.index.storage.predecessors.get(&id).into_iter().flatten() {
                found.extend(self.volumes.get(id));
                open.push(*id);
            }
        }
        found.retain(|it: &&Volume| it.tenant == volume.tenant && !it.hidden);
        found.sort_by(|a, b| a.name.cmp(&b.name));
        found.into_iter()
    }
}
