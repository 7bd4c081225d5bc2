//! Owners' commands for VMs: create, power, reboot, delete.

use super::{Applied, EntryContext, check};
use crate::{
    Backups, Balancer, Capacity, DiskLimits, ImageId, NewNic, Nic, NodeState, Noun, Phase, Recovery, Rejection, Reply,
    SecurityGroupId, State, Status, Tenant, TenantId, Timestamp, Vm, VmExtras, VmId, Wanted, amount::size_text,
    setting,
};

pub(super) struct Order<'a> {
    pub name: &'a str,
    pub image: ImageId,
    pub flavor: &'a str,
    pub nics: &'a [NewNic],
    pub ssh_keys: &'a [String],
    pub user_data: &'a str,
    pub after_loss: AfterLoss,
    pub groups: &'a [SecurityGroupId],
    pub password_hash: &'a str,
    pub anti_affinity_group: &'a str,
    pub extras: &'a VmExtras,
}

impl Order<'_> {
    fn names(&self, count: Option<u32>) -> Result<Vec<String>, Rejection> {
        let Some(count) = count else { return Ok(vec![self.name.into()]) };
        let bytes = self.user_data.len() + self.ssh_keys.iter().map(String::len).sum::<usize>();
        check::between("count", count.into(), 1, MOST_AT_ONCE)?;
        let most = MOST_BYTES_AT_ONCE / bytes.max(1);
        if count as usize > most {
            return Err(check::invalid(
                "count",
                count,
                format!("at most {most} with {bytes} bytes of keys and user data"),
            ));
        }
        Ok((1..=count).map(|number| format!("{}-{number}", self.name)).collect())
    }
}

/// The policy for a VM whose host is lost.
#[derive(Clone, Copy)]
pub(super) struct AfterLoss {
    pub recovery: Recovery,
    pub disposable: bool,
    pub priority: u8,
}

impl AfterLoss {
    fn check(self) -> Result<(), Rejection> {
        if self.disposable && !self.recovery.moves() {
            let allowed = "exclusive or available: a disposable machine waits for no host";
            return Err(check::invalid("recovery", self.recovery, allowed));
        }
        Ok(())
    }
}

/// Longest time that a guest may be given to shut down.
const MOST_GRACE_MILLIS: u64 = 60 * 60 * 1000;
/// Limit the VMs that one entry creates, and the total bytes of their keys and user data. No other entry is applied meanwhile.
pub(crate) const MOST_AT_ONCE: u64 = 1000;
const MOST_BYTES_AT_ONCE: usize = 8 << 20;

impl Vm {
    pub(super) fn must_not_be_protected(&self) -> Result<(), Rejection> {
        if self.protected {
            let by = format!("it is protected from deletion; 'vm set {} --protected false' ends that", self.name);
            return Err(check::in_use(Noun::Vm, &self.name, by));
        }
        Ok(())
    }
}

impl State {
    /// Creates VMs of a load balancer. They hold no data, so their disks are local whatever the default pool is.
    pub(super) fn create_local_vms(
        &mut self,
        m: EntryContext,
        tenant: TenantId,
        order: Order,
        count: Option<u32>,
    ) -> Applied {
        let mut extras = order.extras.clone();
        extras.storage.pool = Some(crate::StoragePoolId::LOCAL);
        self.create_vms(m, tenant, Order { extras: &extras, ..order }, count)
    }

    /// Creates the VMs, after all checks have passed for all of them. Replies with the first VM.
    pub(super) fn create_vms(
        &mut self,
        m: EntryContext,
        tenant: TenantId,
        order: Order,
        count: Option<u32>,
    ) -> Applied {
        let names = order.names(count)?;
        check::seed(order.ssh_keys, order.user_data)?;
        check::anti_affinity_group(order.anti_affinity_group)?;
        order.after_loss.check()?;
        let owner = self.visible_tenant(m, tenant)?;
        for name in &names {
            self.may_name_vm(tenant, name)?;
        }
        let (size, weight_milli, extras) = self.check_template(m, tenant, &order)?;
        let extras = &extras;
        self.within_quota(owner, names.len() as u64, names.iter().fold(Capacity::default(), |sum, _| sum.plus(size)))?;
        let (root, size) = self.check_storage(m, (tenant, order.name), extras, size, names.len() as u64)?;
        let addresses = self.addresses_for(tenant, order.nics, names.len())?;
        let first = VmId(self.cluster().last_vm + 1);
        for (number, name) in names.iter().enumerate() {
            let nics = order.nics.iter().zip(&addresses).map(|(nic, ips)| self.make_nic(nic, ips[number])).collect();
            self.add_vm(m, tenant, Order { name, extras, ..order }, size, weight_milli, nics);
            self.give_storage(m, VmId(first.0 + number as u64), root, extras);
        }
        Ok(Reply::Vm(first))
    }

    /// Checks that image, flavor, groups and extras go together. Returns a VM's size, weight and extras.
    pub(super) fn check_template(
        &self,
        m: EntryContext,
        tenant: TenantId,
        order: &Order,
    ) -> Result<(Capacity, u64, VmExtras), Rejection> {
        let image = self.images.get(&order.image).filter(|image| {
            image.is_usable_by(tenant) || m.may_see(image.tenant) || self.cluster().director_image == Some(image.id)
        });
        let image = image.filter(|it| it.is_listed()).ok_or_else(|| check::missing(Noun::Image, order.image))?;
        let flavor = self.flavors.get(&order.flavor.to_owned());
        let flavor = flavor.ok_or_else(|| check::missing(Noun::Flavor, order.flavor))?;
        self.check_groups(tenant, order.groups)?;
        let size = Capacity { disk_bytes: flavor.size.disk_bytes.max(image.virtual_bytes), ..flavor.size };
        image.must_fit(&flavor.name, size)?;
        let extras = VmExtras { disks: [&image.parts.disks[..], &order.extras.disks].concat(), ..order.extras.clone() };
        check::extras(&extras)?;
        self.must_be_runnable(size)?;
        self.must_be_offered(&extras.hardware)?;
        let size =
            Capacity { disk_bytes: size.disk_bytes + extras.disks.iter().map(|disk| disk.bytes).sum::<u64>(), ..size };
        Ok((size, flavor.weight_milli, extras))
    }

    pub(super) fn may_name_vm(&self, tenant: TenantId, name: &str) -> Result<(), Rejection> {
        check::label("name", name)?;
        check::not_an_id::<VmId>("name", name)?;
        if self.quorum().level >= crate::level::REFERENCES {
            self.is_no_balancer(tenant, name)?;
        }
        self.named::<Vm>(tenant, name).map_or(Ok(()), |_| Err(check::exists(Noun::Vm, name)))
    }

    fn add_vm(
        &mut self,
        m: EntryContext,
        tenant: TenantId,
        order: Order,
        size: Capacity,
        weight_milli: u64,
        nics: Vec<Nic>,
    ) {
        let id = self.cluster_mut(|cluster| {
            cluster.last_vm += 1;
            VmId(cluster.last_vm)
        });
        let flavor = self.flavors.get(order.flavor).map(|flavor| flavor.disk_limit).unwrap_or_default();
        self.put_vm(Vm {
            id,
            tenant,
            name: order.name.into(),
            flavor: order.flavor.into(),
            image: order.image,
            size,
            weight_milli,
            nics,
            ssh_keys: order.ssh_keys.to_vec(),
            user_data: order.user_data.into(),
            wanted: Wanted::Running,
            recovery: order.after_loss.recovery,
            disposable: order.after_loss.disposable,
            priority: order.after_loss.priority,
            loss: None,
            backups: Backups::default(),
            restored_from: None,
            stop_grace_millis: 0,
            reboots: 0,
            placement: None,
            migration: None,
            move_failure: None,
            phase: None,
            existed: false,
            rebooted: 0,
            reason: "waiting for a node".into(),
            attempts: 0,
            tries: 0,
            retry_at: None,
            deadline: None,
            request: m.request,
            ghost: false,
            created_at: m.now,
            changed_at: m.now,
            groups: order.groups.to_vec(),
            password_hash: order.password_hash.into(),
            protected: false,
            anti_affinity_group: order.anti_affinity_group.into(),
            disks: order.extras.disks.iter().cloned().collect(),
            affinity_group: order.extras.affinity_group.clone(),
            node_label: order.extras.node_label.clone(),
            seed_revision: 0,
            hardware: self.new_hardware(&order.extras.hardware, size.vcpus),
            disk_limits: DiskLimits { flavor, own: order.extras.disk_limit, ..DiskLimits::default() },
            started_on: None,
            included_disk_bytes: self.disk_included_in(order.flavor, order.image),
            growing: None,
            set_aside: Vec::new(),
            never_ran: false,
        });
    }

    pub(super) fn set_vm(
        &mut self,
        m: EntryContext,
        id: VmId,
        name: Option<&str>,
        protected: Option<bool>,
        disk_bytes: Option<u64>,
    ) -> Applied {
        let mut vm = self.owned_vm(m, id)?.clone();
        let made_it =
            |row: &&Balancer| row.is_directed_by(id) || row.servers.get(&id).is_some_and(|server| server.made);
        if let Some(balancer) = self.balancers_of(id).find(made_it) {
            return Err(check::in_use(Noun::Vm, &vm.name, format!("load balancer '{}' manages it", balancer.name)));
        }
        if let Some(name) = name.filter(|name| *name != vm.name) {
            self.may_name_vm(vm.tenant, name)?;
            vm.name = name.into();
        }
        let present = vm.root_size().disk_bytes;
        if let Some((bytes, root)) = disk_bytes.zip(self.root_volume(id)) {
            self.grow_volume(m, root.id, bytes)?;
            vm.backups.outdate();
        } else if let Some(disk_bytes) = disk_bytes.filter(|bytes| *bytes != present) {
            if disk_bytes < present || !disk_bytes.is_multiple_of(1 << 20) {
                let allowed = format!("whole MiB, and more than the present {}", size_text(present));
                return Err(check::invalid("disk", size_text(disk_bytes), allowed));
            }
            let size = Capacity { disk_bytes: disk_bytes.saturating_add(vm.disks.bytes()), ..vm.size };
            check::size(size, 0)?;
            self.may_resize(m, self.owned_vm(m, id)?, size)?;
            vm.size = size;
            self.meter_disks(m.now, &vm);
        }
        (vm.protected, vm.request) = (protected.unwrap_or(vm.protected), m.request);
        self.put_vm(vm);
        Ok(Reply::Vm(id))
    }

    pub(super) fn note_password(&self, m: EntryContext, id: VmId, failure: Option<&str>) -> Applied {
        self.visible_vm(m, id)?;
        failure.map_or(Ok(Reply::Done), |why| Err(Rejection::Stale(why.into())))
    }

    pub(super) fn set_seed(
        &mut self,
        m: EntryContext,
        id: VmId,
        keys: Option<&[String]>,
        data: Option<&str>,
    ) -> Applied {
        let vm = self.owned_vm(m, id)?;
        self.directs_nothing(vm)?;
        let (keys, data) = (keys.unwrap_or(&vm.ssh_keys), data.unwrap_or(&vm.user_data));
        check::seed(keys, data)?;
        if keys != vm.ssh_keys || data != vm.user_data {
            let mut vm = Vm { ssh_keys: keys.into(), user_data: data.into(), request: m.request, ..vm.clone() };
            vm.seed_revision += 1;
            if vm.existed {
                // Drop the initial password, or cloud-init would set it again.
                vm.password_hash.clear();
            }
            self.put_vm(vm);
        }
        Ok(Reply::Vm(id))
    }

    pub(super) fn set_vm_power(&mut self, m: EntryContext, id: VmId, wanted: Wanted, grace: u64) -> Applied {
        check::lasts("grace", grace, 0, MOST_GRACE_MILLIS)?;
        if wanted == Wanted::Deleted {
            return Err(check::invalid("wanted", "deleted", "running, suspended or stopped"));
        }
        let mut vm = self.owned_vm(m, id)?.clone();
        if vm.lacks_disk() {
            return Err(Rejection::Stale(format!(
                "{} has no disk any more: {}; 'vm recover' makes it anew",
                vm.name, vm.reason
            )));
        }
        self.may_be_held_up(&vm)?;
        if wanted == Wanted::Suspended && vm.phase == Some(Phase::Stopped) {
            return Err(Rejection::Stale(format!("{} is stopped; only a running machine can be suspended", vm.name)));
        }
        // A reboot under way keeps its own grace period.
        if wanted != Wanted::Running || vm.status() != Status::Rebooting {
            vm.stop_grace_millis = grace;
        }
        vm.wanted = wanted;
        if wanted != Wanted::Stopped {
            vm.backups.outdate();
        }
        self.asked_anew(m, vm);
        Ok(Reply::Vm(id))
    }

    pub(super) fn set_vm_recovery(&mut self, m: EntryContext, id: VmId, after_loss: AfterLoss) -> Applied {
        after_loss.check()?;
        let AfterLoss { recovery, disposable, priority } = after_loss;
        let mut vm = self.owned_vm(m, id)?.clone();
        self.directs_nothing(&vm)?;
        let becomes_exclusive = recovery == Recovery::Exclusive && vm.recovery != recovery;
        // A host that misses this change would let the guest run beyond its lease, while a second copy runs elsewhere.
        if becomes_exclusive && vm.placement.is_some() && vm.status() != Status::Stopped {
            return Err(Rejection::Stale(format!(
                "{} is {}; a machine can be made exclusive only while it is stopped or has no host",
                vm.name,
                vm.status()
            )));
        }
        if becomes_exclusive {
            self.may_be_exclusive(&vm)?;
        }
        (vm.recovery, vm.disposable, vm.priority, vm.request) = (recovery, disposable, priority, m.request);
        self.put_vm(vm);
        Ok(Reply::Vm(id))
    }

    /// Refuses to make a VM exclusive while an old copy may still run, without a lease, on a lost host. Also refuses while the
    /// clock of the VM's host drifts, because a lease cannot be timed there.
    fn may_be_exclusive(&self, vm: &Vm) -> Result<(), Rejection> {
        let fenced = self.fences.iter().filter(|(_, fence)| fence.vm == vm.id).map(|((node, _), _)| *node);
        let former = vm.loss.and_then(|loss| loss.node).into_iter().chain(fenced);
        let lost = former.filter_map(|node| self.nodes.get(&node)).find(|node| node.state == NodeState::Lost);
        if let Some(node) = lost {
            return Err(Rejection::Stale(format!(
                "{} may still run on {}, which is lost; it can be made exclusive when that node is back, or removed",
                vm.name, node.name
            )));
        }
        let host = vm.placement.and_then(|placement| self.nodes.get(&placement.node));
        if let Some(node) = host.filter(|node| node.clock_drifts) {
            return Err(Rejection::Stale(format!(
                "{} is on {}, whose clock drifts; a lease cannot be counted there, so it cannot be made exclusive",
                vm.name, node.name
            )));
        }
        Ok(())
    }

    pub(super) fn reboot_vm(&mut self, m: EntryContext, id: VmId, grace: u64) -> Applied {
        check::lasts("grace", grace, 0, MOST_GRACE_MILLIS)?;
        let mut vm = self.owned_vm(m, id)?.clone();
        if vm.status() != Status::Running {
            return Err(Rejection::Stale(format!(
                "{} is {}; only a running machine can be rebooted",
                vm.name,
                vm.status()
            )));
        }
        self.may_be_held_up(&vm)?;
        vm.reboots += 1;
        vm.stop_grace_millis = grace;
        self.asked_anew(m, vm);
        Ok(Reply::Vm(id))
    }

    pub(super) fn delete_vm(&mut self, m: EntryContext, id: VmId, force: bool) -> Applied {
        let mut vm = self.visible_vm(m, id)?.clone();
        self.directs_nothing(&vm)?;
        vm.must_not_be_protected()?;
        self.leave_all_balancers(m.now, id);
        self.stop_meter(m.now, crate::Resource::Disks(id));
        self.stop_meter(m.now, crate::Resource::Vm(id));
        if vm.placement.is_none() {
            self.remove_vm(id);
            return Ok(Reply::Done);
        }
        if vm.wanted != Wanted::Deleted {
            vm.wanted = Wanted::Deleted;
            self.settle_move(m.now, &mut vm);
            vm.deadline = Some(m.now.plus_millis(self.setting(setting::DELETE_DEADLINE)));
            vm.changed_at = m.now;
        }
        vm.request = m.request;
        vm.retry_at = None;
        if force {
            vm.ghost = true;
            vm.deadline = None;
        }
        self.put_vm(vm);
        Ok(Reply::Done)
    }

    /// Refuses a request that would abort a move off a draining host, if an earlier move has failed already. In all other cases the
    /// owner's request aborts the move.
    fn may_be_held_up(&self, vm: &Vm) -> Result<(), Rejection> {
        let from = vm.placement.and_then(|placement| self.nodes.get(&placement.node));
        match from.filter(|node| node.draining && vm.is_moving() && vm.move_failure.is_some()) {
            Some(node) => Err(Rejection::Stale(format!(
                "{} is being moved off {}, which is emptied: ask again when it has arrived",
                vm.name, node.name
            ))),
            None => Ok(()),
        }
    }

    /// Records a new request of the owner: forgets earlier failures and gives the transition its deadline.
    pub(super) fn asked_anew(&mut self, m: EntryContext, mut vm: Vm) {
        vm.attempts = 0;
        if matches!(vm.phase, Some(Phase::Stopped | Phase::Suspended)) && vm.wanted == Wanted::Running {
            // A higher number tells the host that this is a new request, made after the guest had stopped or gone to sleep.
            vm.tries += 1;
        }
        if vm.phase != Some(Phase::Interrupted) {
            vm.reason.clear();
        }
        vm.retry_at = None;
        vm.changed_at = m.now;
        vm.request = m.request;
        self.restart_transition(m.now, vm);
    }

    /// Stores the VM, with a deadline if it is in transition.
    pub(super) fn restart_transition(&mut self, now: Timestamp, mut vm: Vm) {
        if vm.phase == Some(Phase::Failed) {
            // Only the host knows the VM's present state.
            vm.phase = None;
            vm.tries += 1;
        }
        self.settle_move(now, &mut vm);
        if vm.is_moving() {
            return self.put_vm(vm);
        }
        vm.deadline = match vm.status() {
            Status::Creating => Some(self.setting(setting::CREATE_DEADLINE)),
            // The first start after a revert makes the disks.
            Status::Starting if vm.restored_from.is_some() => Some(self.setting(setting::CREATE_DEADLINE)),
            _ if vm.in_transition() && vm.placement.is_some() => {
                Some(self.setting(setting::CHANGE_DEADLINE) + vm.stop_grace_millis)
            }
            _ => None,
        }
        .map(|millis| now.plus_millis(millis));
        self.meter_vm(now, &vm);
        self.put_vm(vm);
    }

    pub(super) fn visible_vm(&self, m: EntryContext, id: VmId) -> Result<&Vm, Rejection> {
        self.vms.get(&id).filter(|vm| m.may_see(vm.tenant) && !vm.ghost).ok_or_else(|| check::missing(Noun::Vm, id))
    }

    /// Returns a visible VM that is not being deleted.
    pub(super) fn owned_vm(&self, m: EntryContext, id: VmId) -> Result<&Vm, Rejection> {
        let vm = self.visible_vm(m, id)?;
        if vm.wanted == Wanted::Deleted {
            return Err(Rejection::Stale(format!("{} is being deleted", vm.name)));
        }
        Ok(vm)
    }

    /// Checks that the tenant's quota allows `vms` more VMs and `asked` more capacity.
    pub(super) fn within_quota(&self, tenant: &Tenant, vms: u64, asked: Capacity) -> Result<(), Rejection> {
        let (used, quota) = (self.usage(tenant.id), tenant.quota);
        let rows = [
            ("machines", quota.vms, used.vms, vms),
            ("vCPUs", quota.size.vcpus, used.size.vcpus, asked.vcpus),
            ("bytes of memory", quota.size.memory_bytes, used.size.memory_bytes, asked.memory_bytes),
            ("bytes of disk", quota.size.disk_bytes, used.size.disk_bytes, asked.disk_bytes),
        ];
        for (what, limit, used, asked) in rows {
            let limit = Self::limit(limit);
            if used.saturating_add(asked) > limit {
                return Err(Rejection::Quota { tenant: tenant.name.clone(), what: what.into(), limit, used, asked });
            }
        }
        Ok(())
    }
}
