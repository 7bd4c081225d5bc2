//! What a copy of a machine inherits, be it a clone, a restored backup or an imported export, and what it lacks.

use std::{collections::BTreeMap, mem::take};

use crate::{
    Addressing, BackupOrigin, Capacity, Devices, DiskLimits, Flavor, Hardware, HardwareChoice, Holder, Image, ImageId,
    Inherited, Labels, Launch, Launched, MachineSpec, NewNic, NewVolume, NextHop, Offer, Owned, Recovery, Rejection,
    Schedule, Sizing, SpecNic, State, StoragePoolId, TenantId, Thing, Vm, VmStorage, Volume, check, setting,
};

impl Inherited {
    /// Empties one of [`MachineSpec::OPTIONAL`], and names it if it was set.
    pub fn leave_out(&mut self, word: &str, why: &str) {
        let before = self.spec.clone();
        assert!(self.spec.clear(word), "{word} is no optional setting");
        if self.spec != before {
            self.left_out.push(if why.is_empty() { word.into() } else { format!("{word} ({why})") });
        }
    }

    fn leave_groups_out(&mut self) {
        ["affinity-group", "anti-affinity-group"].iter().for_each(|word| self.leave_out(word, "the original is in it"));
    }
}

impl State {
    /// Decides for each field of a VM whether a copy inherits it. No pattern here has `..`, so a new field needs a decision.
    fn inherited(&self, vm: &Vm) -> Inherited {
        #[rustfmt::skip]
        let Vm {
            flavor, size, nics, groups, ssh_keys, recovery, disposable, priority, anti_affinity_group, affinity_group, node_label,
            disks: _, keeps_root, backups, derives_recovery,
            // The kind and the firmware go with the disk's image. The others follow from the size and the hosts.
            hardware: Hardware {
                cpu_model, machine_type, virtio_cards, e1000e_cards, secure_boot, time_zone, devices, kind: _, firmware: _, io_thread: _,
                queues: _, peripherals: _, cpu_flags: _, address_bits: _, is_cpu_open: _, units: _,
            },
            devices: Devices { cdroms, boot_order, revision: _, pending: _, problem: _ },
            disk_limits: DiskLimits { own, enforced, flavor: _ },
            // The key of the pair is among `ssh_keys`.
            launched: Launched { metadata, is_public, binary_data, key_pair: _, batch: _ },
            // User data and the password have done their work on the disk. They are secrets, and may do harm a second time.
            user_data, password_hash: _, protected,
            // Identity, prices, and what has happened to the VM.
            id, tenant: _, name: _, image: _, weight_milli: _, included_disk_bytes: _, wanted: _, loss: _, restored_from: _,
            stop_grace_millis: _, reboots: _, placement: _, migration: _, move_failure: _, phase: _, existed: _, rebooted: _,
            reason: _, attempts: _, tries: _, retry_at: _, deadline: _, request: _, ghost: _, created_at: _, changed_at: _,
            seed_revision: _, started_on: _, growing: _, set_aside: _, never_ran: _, disk_images: _, copy_of: _, last_end: _,
            pinned: _, moved_by_load: _, started_at: _, starts_on_resume: _, deletion_waits: _, is_replacement: _,
            fails_over_from: _, failed_on: _, disk_move: _,
        } = vm;
        let cards = nics.iter().filter(|nic| !vm.devices.is_leaving(nic.mac));
        let (subnet, has_address) = (self.subnet_of(vm), self.floating_ip_of(*id).is_some());
        let is_of_zone = subnet.and_then(|it| self.zone_label(it)).as_ref() == Some(node_label);
        let (flavor, size) = self.sized_like(flavor, Capacity { disk_bytes: self.root_bytes(vm), ..*size });
        let ends_with_vm = |volume: &Volume| volume.attachment.is_some_and(|it| it.ends_with_vm);
        let volume = |it: &Volume| NewVolume {
            name: it.disk_name().into(),
            ends_with_vm: ends_with_vm(it),
            labels: self.labels_to_copy(&Thing::of(it)),
            backups: it.backups.clone(),
            ..NewVolume::default()
        };
        let spec = MachineSpec {
            flavor,
            size,
            hardware: HardwareChoice {
                cpu_model: cpu_model.clone(),
                machine_type: machine_type.clone(),
                kind: None,
                firmware: None,
                virtio_cards: virtio_cards.then_some(true).or(e1000e_cards.then_some(false)),
                secure_boot: *secure_boot,
                time_zone: time_zone.clone(),
                devices: Some(devices.clone()).filter(|all| !all.is_empty()),
            },
            peripherals: false,
            cdroms: cdroms.iter().flatten().copied().collect(),
            boot_order: boot_order.clone(),
            image: ImageId::NONE,
            disks: self.data_disks_of(vm).iter().cloned().collect(),
            disk_images: Vec::new(),
            disk_limit: *own,
            storage: VmStorage {
                import: None,
                pool: Some(self.root_pool(vm)),
                keep_root: self.root_volume(*id).is_some_and(|root| !ends_with_vm(root)),
                volumes: Vec::new(),
            },
            nics: cards.clone().map(|nic| NewNic { rates: nic.rates, ..nic.network.into() }).collect(),
            subnets: cards.filter_map(|nic| Some(self.subnet_at(nic.network, nic.ip)?.id)).collect(),
            groups: groups.clone(),
            node_label: if is_of_zone { String::new() } else { node_label.clone() },
            affinity_group: affinity_group.clone(),
            anti_affinity_group: anti_affinity_group.clone(),
            recovery: Some(*recovery),
            disposable: *disposable,
            priority: *priority,
            ssh_keys: ssh_keys.clone(),
            user_data: String::new(),
            password_hash: String::new(),
            launch: Launch {
                // A subnet gives the copy a floating IP only if the original has one.
                floating_ip: (!(*is_public && has_address)).then_some(false),
                metadata: *metadata,
                volumes: self.data_volumes(*id).map(volume).collect(),
                subnet: None,
                key_pair: None,
                protected: false,
                user_data: Vec::new(),
                least: None,
            },
            labels: self.labels_to_copy(&Thing::of(vm)),
            schedule: Some(backups.schedule()).filter(|it| backups.exempt || *it != Schedule::default()),
            stopped: false,
            derives_recovery: *derives_recovery,
        };
        let is_target = self.target_groups_of(*id).next().is_some();
        let had = [
            ("user-data", !user_data.is_empty() || !binary_data.is_empty()),
            ("protected", *protected),
            ("floating-ip", has_address),
            ("load-balancers", self.balancers_of(*id).next().is_some() || (is_target && self.knows(crate::level::V5))),
            ("keep-root", *keeps_root),
            (ENFORCED, !enforced.is_none()),
        ];
        let had = had.into_iter().chain(self.addressing_of(vm).into_iter().filter(|_| self.knows(crate::level::V5)));
        let had = had.filter(|(_, has)| *has).map(|(word, _)| word.into());
        Inherited { spec, left_out: had.chain(nics.iter().flat_map(chosen_of)).collect() }
    }

    /// Says which parts a VM plays in its networks.
    fn addressing_of(&self, vm: &Vm) -> [(&'static str, bool); 4] {
        let mut has = [("forwarding", false), ("routes", false), ("virtual-ips", false), ("pinned", vm.pinned)];
        for network in vm.nics.iter().filter_map(|nic| self.networks.get(&nic.network)) {
            has.iter_mut().zip(network.addressing.parts_of(vm.id)).for_each(|(all, here)| all.1 |= here.1);
        }
        has
    }

    /// Leaves out the labels that tell how the original was made.
    fn labels_to_copy(&self, thing: &Thing) -> BTreeMap<String, String> {
        let all = self.labels_of(thing).into_iter().flat_map(Labels::visible);
        all.filter(|(key, _)| !key.starts_with("aws:")).map(|(key, value)| (key.clone(), value.clone())).collect()
    }

    /// Returns the base of a clone. That is a second machine, which has its own part to play.
    pub fn base_of_clone(&self, vm: &Vm) -> Inherited {
        let mut base = self.inherited(vm);
        base.left_out.retain(|word| word != ENFORCED);
        base.leave_groups_out();
        ["labels", "schedule", "keep-root", "volumes", "devices"].iter().for_each(|word| base.leave_out(word, ""));
        base
    }

    /// Describes the VM as a backup remembers it.
    pub fn origin_of(&self, vm: &Vm) -> BackupOrigin {
        let nic = |nic: &crate::Nic| {
            Some(SpecNic { network: self.networks.get(&nic.network)?.name(), ip: nic.ip, rates: nic.rates })
        };
        BackupOrigin {
            name: vm.name.clone(),
            flavor: vm.flavor.clone(),
            size: Capacity { disk_bytes: self.root_bytes(vm), ..vm.size },
            nics: vm.nics.iter().filter_map(nic).collect(),
            groups: vm.groups.iter().filter_map(|id| Some(self.security_groups.get(id)?.name.clone())).collect(),
            node_label: vm.node_label.clone(),
            recovery: vm.recovery,
            rest: Some(self.inherited(vm)),
            last_name: String::new(),
        }
    }

    /// Returns what the VM of a backup was like. What an older backup lacks is taken from the VM as it is now, if it exists.
    pub fn origin_for(&self, image: &Image) -> Option<BackupOrigin> {
        let vm = || self.vms.get(&image.backup?.vm);
        let Some(mut origin) = image.spec.as_deref().cloned() else { return vm().map(|vm| self.origin_of(vm)) };
        origin.rest = origin.rest.or_else(|| {
            let mut rest = self.inherited(vm()?);
            rest.spec.node_label.clone_from(&origin.node_label);
            Some(rest)
        });
        Some(origin)
    }

    /// Returns the base of a machine that is made from `image` and was like `origin`, as far as the cloud can have it now.
    /// It lacks cards and security groups, which `origin` has by name.
    pub fn base_of_restore(&self, tenant: TenantId, origin: &BackupOrigin, image: &Image) -> Inherited {
        let mut base = origin.rest.clone().unwrap_or_else(|| Inherited {
            spec: MachineSpec { node_label: origin.node_label.clone(), ..MachineSpec::default() },
            left_out: vec![
                "other settings (this backup has only size, networks, security groups, node label and recovery)".into(),
            ],
        });
        let spec = &mut base.spec;
        (spec.flavor, spec.size) = self.sized_like(&origin.flavor, origin.size);
        spec.size = Sizing { disk_bytes: spec.size.disk_bytes.map(|it| it.max(image.virtual_bytes)), ..spec.size };
        (spec.recovery, spec.disposable) = (Some(origin.recovery), spec.disposable && origin.recovery.moves());
        // Where a VM lost nothing by `available`, its owner has not agreed that a copy elsewhere goes back to a backup.
        let was_shared = spec.storage.pool.is_some_and(|pool| pool.is_shared());
        let usual = if was_shared || spec.disposable { Recovery::Available } else { Recovery::RestartInPlace };
        spec.derives_recovery |= origin.rest.is_some() && origin.recovery == usual;
        (spec.nics, spec.subnets, spec.groups, spec.disks) = Default::default();
        if image.needs.hardware != crate::HardwareKind::Windows {
            (spec.hardware.secure_boot, spec.hardware.time_zone) = Default::default();
        }
        let had = take(&mut spec.launch.volumes);
        spec.launch.volumes = image.restored_volumes();
        let lacking = had.iter().filter(|it| image.parts.volumes.iter().all(|part| part.disk.name != it.name));
        base.left_out.extend(lacking.map(|it| format!("volume {} (it is not in this copy)", it.name)));
        self.leave_out_what_is_gone(tenant, &mut base);
        if self.named::<Vm>(tenant, &origin.name).is_some()
            || image.backup.and_then(|of| self.vms.get(&of.vm)).is_some_and(Owned::is_there)
        {
            base.leave_groups_out();
        }
        base
    }

    fn leave_out_what_is_gone(&self, tenant: TenantId, base: &mut Inherited) {
        let HardwareChoice { cpu_model, machine_type, .. } = base.spec.hardware.clone();
        let choices = [
            ("cpu-model", HardwareChoice { cpu_model, ..Default::default() }),
            ("machine-type", HardwareChoice { machine_type, ..Default::default() }),
        ];
        for (word, _) in choices.iter().filter(|(_, choice)| self.must_be_offered(choice).is_err()) {
            base.leave_out(word, "no node offers it");
        }
        if !base
            .spec
            .cdroms
            .iter()
            .all(|id| self.images.get(id).is_some_and(|iso| !iso.hidden && iso.is_usable_by(tenant)))
        {
            base.leave_out("cdroms", "an ISO is gone");
        }
        if base.spec.hardware.devices.iter().flatten().any(|it| !self.device_classes.contains(&it.class)) {
            base.leave_out("devices", "a class is gone");
        }
        let mut pools = base.spec.launch.volumes.iter().filter_map(|volume| volume.pool).chain(base.spec.storage.pool);
        if pools.any(|pool: StoragePoolId| self.pool(pool).is_none_or(|it| it.closed)) {
            base.leave_out("storage-pool", "it is gone or closed");
        }
    }

    /// Refuses a name that no host offers, which is most likely mistyped. A cloud without hosts takes any name.
    pub(crate) fn must_be_offered(&self, choice: &HardwareChoice) -> Result<(), Rejection> {
        check::hardware(choice)?;
        for one in [Hardware::new(&choice.cpu_model, "", 1), Hardware::new("", &choice.machine_type, 1)] {
            let mut lacks = self.surveys.values().map(|survey| lacking(Some(&survey.offer), &one));
            if let Some((field, name)) = lacks.next().flatten().filter(|_| lacks.all(|lack| lack.is_some())) {
                return Err(check::invalid(
                    field,
                    name,
                    "auto, or one that a node offers; 'trefoil node show' lists them",
                ));
            }
        }
        Ok(())
    }

    /// Returns the flavor and the sizing that give a new VM the size of an earlier one, on today's terms.
    pub fn sized_like(&self, flavor: &str, size: Capacity) -> (String, Sizing) {
        let is_alike = |it: &&Flavor| Capacity { disk_bytes: size.disk_bytes, ..it.size } == size;
        let others = self.flavors.values().filter(|_| self.setting(setting::FREE_SIZES) == 0);
        let found = self
            .flavors
            .get(flavor)
            .filter(is_alike)
            .or_else(|| others.filter(is_alike).min_by_key(|it| it.weight_milli));
        let disk = Sizing { disk_bytes: Some(size.disk_bytes), ..Sizing::default() };
        match found {
            Some(flavor) => (flavor.name.clone(), disk),
            None => (String::new(), Sizing { vcpus: Some(size.vcpus), memory_bytes: Some(size.memory_bytes), ..disk }),
        }
    }
}

/// Only a clone inherits the disk limit that an operator has set.
const ENFORCED: &str = "enforced-disk-limit";

/// Returns the field and the name of a part of `hardware` that the offer lacks.
pub(crate) fn lacking<'a>(offer: Option<&Offer>, hardware: &'a Hardware) -> Option<(&'static str, &'a str)> {
    let cpu = hardware.named_cpu().filter(|name| !offer.is_some_and(|offer| offer.has_cpu(name)));
    let kind = hardware.named_type().filter(|name| !offer.is_some_and(|offer| offer.has_type(name)));
    cpu.map(|name| ("cpu_model", name)).or(kind.map(|name| ("machine_type", name)))
}

impl Addressing {
    /// Says which parts a VM plays in this network. The pattern has no `..`, so that no new part is forgotten.
    pub(crate) fn parts_of(&self, vm: crate::VmId) -> [(&'static str, bool); 3] {
        let Self { forwards, routes, virtual_ips } = self;
        [
            ("forwarding", forwards.contains_key(&vm)),
            ("routes", routes.values().any(|via| *via == NextHop::Vm(vm))),
            ("virtual-ips", virtual_ips.iter().any(|it| it.holders.contains(&Holder::Vm(vm)))),
        ]
    }
}

/// Names what somebody has chosen for a NIC, as `--network` takes it. A restored guest may have these in its own settings.
fn chosen_of(nic: &crate::Nic) -> impl Iterator<Item = String> {
    let mac = nic.is_mac_chosen.then(|| format!("mac={}", nic.mac));
    let ip = (nic.probe == crate::Probe::Refuse).then(|| format!("ip={}", nic.ip));
    [mac, ip, nic.ip6.map(|ip6| format!("ip6={ip6}"))].into_iter().flatten()
}
