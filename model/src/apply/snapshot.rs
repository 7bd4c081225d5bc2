//! Makes named copies of a VM's disk, and reverts a VM to a snapshot. Hosts make the copies as full backups (ADR 0068).

use super::{Applied, EntryContext, check};
use crate::{
    CopyKind, DiskSource, Image, ImageId, NodeState, Noun, Rejection, ReplicaState, Reply, Reverted, State, Status, Vm,
    VmId,
};

impl State {
    pub(super) fn copy_disk(&mut self, m: EntryContext, id: VmId, kind: CopyKind, name: &str) -> Applied {
        check::dotted("name", name)?;
        check::not_an_id::<ImageId>("name", name)?;
        let mut vm = self.owned_vm(m, id)?.clone();
        if self.named::<Image>(vm.tenant, name).is_some() {
            return Err(check::exists(Noun::Image, name));
        }
        if kind == CopyKind::MemorySnapshot && !matches!(vm.status(), Status::Running | Status::Suspended) {
            return Err(Rejection::Stale(format!(
                "{} is {}; only a running or suspended machine has memory to keep",
                vm.name,
                vm.status()
            )));
        }
        if kind == CopyKind::MemorySnapshot && self.volumes_of(id).next().is_some() {
            return Err(Rejection::Stale(format!(
                "{} has volumes, which saved memory would not match; make the snapshot without memory",
                vm.name
            )));
        }
        // A copy that is in progress would hold the disk's contents from before this request.
        must_not_be_copied(&vm)?;
        self.request_backup(&mut vm, true, Some((kind, name.into())))?;
        vm.request = m.request;
        self.put_vm(vm);
        Ok(Reply::Vm(id))
    }

    pub(super) fn revert_vm(&mut self, m: EntryContext, id: VmId, snapshot: ImageId, discard: bool) -> Applied {
        let (vm, image) = (self.owned_vm(m, id)?, self.visible::<Image>(m, snapshot)?);
        if !image.backup.is_some_and(|of| of.snapshot && of.vm == id) {
            return Err(check::invalid("snapshot", &image.name, format!("a snapshot of machine '{}'", vm.name)));
        }
        if self.root_volume(id).is_some() {
            return Err(Rejection::Stale(format!(
                "{} boots from a volume, which is never rolled back; 'vm recover' makes a new one from the snapshot",
                vm.name
            )));
        }
        if !matches!(vm.status(), Status::Stopped | Status::Failed | Status::Lost) {
            return Err(Rejection::Stale(format!("{} is {}; stop it before it is reverted", vm.name, vm.status())));
        }
        if vm.status() != Status::Lost {
            must_not_be_copied(vm)?;
        }
        let is_up = |node| self.nodes.get(node).is_some_and(|node| node.state == NodeState::Up);
        if !image.replicas.iter().any(|(node, replica)| *replica == ReplicaState::Good && is_up(node)) {
            return Err(Rejection::Stale(format!("no node that is up has a copy of {}", image.name)));
        }
        if !discard && !self.is_backed_up(vm) {
            let why = "no snapshot has its present disk; 'snapshot create' keeps it, --discard-changes gives it up";
            return Err(check::in_use(Noun::Vm, &vm.name, why.into()));
        }
        if let Err(full) = self.has_room_to_set_aside(m, vm) {
            // More quota would not help if the disks do not fit the snapshot.
            super::disk::must_have_disks_of(vm, image)?;
            super::disk::must_hold_disks_of(image, vm)?;
            return Err(full);
        }
        self.replace_disk(m, id, DiskSource::Image(snapshot))?;
        let reverted = Reverted { snapshot, last_image: ImageId(self.cluster().last_image) };
        self.vms.update(&id, |vm| vm.backups.reverted = Some(reverted));
        Ok(Reply::Vm(id))
    }
}

pub(super) fn must_not_be_copied(vm: &Vm) -> Result<(), Rejection> {
    match vm.backups.pending() {
        Some(_) => Err(Rejection::Stale(format!("the disk of {} is being copied; ask again afterwards", vm.name))),
        None => Ok(()),
    }
}
