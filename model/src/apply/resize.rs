//! Gives a VM another size. A running one is billed for the new size as far as its host says that the guest has it.

use super::{Applied, EntryContext, check};
use crate::{
    Capacity, DiskLimits, Growing, NodeId, Noun, Placement, Rejection, Reply, State, Status, Vm, VmId,
    amount::size_text, command::SizeReport, level,
};

impl State {
    pub(super) fn resize_vm(&mut self, m: EntryContext, id: VmId, flavor: &str) -> Applied {
        let vm = self.owned_vm(m, id)?;
        let flavor = self.flavors.get(&flavor.to_owned()).ok_or_else(|| check::missing(Noun::Flavor, flavor))?;
        let size = Capacity { disk_bytes: vm.size.disk_bytes, ..flavor.size };
        let whole = Capacity { disk_bytes: self.root_bytes(vm) + vm.disks.bytes(), ..size };
        self.images.get(&vm.base()).map_or(Ok(()), |image| image.must_fit(&flavor.name, whole))?;
        self.must_be_runnable(size)?;
        self.may_resize(m, vm, size)?;
        let disk_limits = DiskLimits { flavor: flavor.disk_limit, ..vm.disk_limits };
        let included_disk_bytes = self.disk_included_in(&flavor.name, vm.image);
        let before = (vm.status() == Status::Running && self.quorum().level >= level::BILLING).then(|| {
            let has = Capacity { disk_bytes: 0, ..vm.size };
            vm.growing.unwrap_or(Growing {
                has,
                weight_milli: vm.weight_milli,
                included_disk_bytes: self.included_disk(vm),
            })
        });
        let (flavor, weight_milli) = (flavor.name.clone(), flavor.weight_milli);
        let mut vm =
            Vm { flavor, size, weight_milli, included_disk_bytes, disk_limits, request: m.request, ..vm.clone() };
        vm.growing = before.and_then(|before| before.at(&vm, before.has));
        self.meter_vm(m.now, &vm);
        self.put_vm(vm);
        Ok(Reply::Vm(id))
    }

    /// Checks that the VM is at rest or only grows, and that its tenant and its host have room for this size.
    pub(super) fn may_resize(&self, m: EntryContext, vm: &Vm, size: Capacity) -> Result<(), Rejection> {
        let at_rest = vm.status() == Status::Stopped || (vm.placement.is_none() && !vm.lacks_disk());
        let grows = vm.status() == Status::Running && vm.size.fits_in(size) && size.disk_bytes == vm.size.disk_bytes;
        if !at_rest && !grows {
            let allowed = "a running machine can get more vCPUs and memory, but only a stopped machine any other size";
            return Err(Rejection::Stale(format!("{} is {}; {allowed}", vm.name, vm.status())));
        }
        // The other host of a move reserves the VM's size until it has cleaned up.
        if grows && vm.migration.is_some() {
            return Err(Rejection::Stale(format!("{} can grow when its last move is cleared away", vm.name)));
        }
        self.has_room_to_resize(m, vm, size)
    }

    /// Checks the tenant's quota, and the room on the VM's host.
    pub(super) fn has_room_to_resize(&self, m: EntryContext, vm: &Vm, size: Capacity) -> Result<(), Rejection> {
        let more = size.minus(vm.size);
        self.within_quota(self.visible_tenant(m, vm.tenant)?, 0, more)?;
        let host = vm.placement.and_then(|placement| self.nodes.get(&placement.node));
        if let Some(node) = host.filter(|node| !more.fits_in(self.free(node))) {
            let reason = match more.disk_bytes {
                0 => format!("{} needs {} vCPUs and {} bytes of memory more", vm.name, more.vcpus, more.memory_bytes),
                bytes => format!("{} needs {} of disk more", vm.name, size_text(bytes)),
            };
            return Err(Rejection::NoRoom { node: node.name.clone(), reason });
        }
        Ok(())
    }

    pub(super) fn report_size(&mut self, m: EntryContext, node: NodeId, report: &SizeReport) {
        let here = Some(Placement { node, epoch: report.epoch });
        let Some(vm) = self.vms.get(&report.vm).filter(|vm| vm.placement == here) else { return };
        let growing = vm.growing.and_then(|growing| growing.at(vm, report.has));
        if growing != vm.growing {
            let vm = Vm { growing, ..vm.clone() };
            self.meter_vm(m.now, &vm);
            self.put_vm(vm);
        }
    }
}
