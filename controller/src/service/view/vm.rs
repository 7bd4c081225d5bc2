//! Converts a machine to its API message.

use api::proto;
use model::{
    DeviceChange, ImageId, Migration, MigrationStage, Placement, Schedule, State, Telemetry, Vm, calendar,
    disks::{DiskForm, DiskRole, VmDisk},
    telemetry::VmStatus,
};

use super::{health, hypervisor, image_name, node_name, opens_ssh, rehearsed, tenant_name, volume};

/// Adds how people get into the machine, which lists leave out.
pub(crate) fn vm_with_access(state: &State, telemetry: &Telemetry, row: &Vm) -> proto::Vm {
    let shown = vm(state, telemetry, row);
    let access = proto::VmAccess {
        log_in: log_in(state, row, &shown),
        open: state.lets_in(row).iter().map(|rule| state.rule_text(rule)).collect(),
        opens_ssh: opens_ssh(state, row),
        ssh_keys: row.ssh_keys.len() as u32,
    };
    proto::Vm { access: Some(access), ..shown }
}

/// Names the best way in that the machine has. A director has none.
fn log_in(state: &State, vm: &Vm, shown: &proto::Vm) -> String {
    let (name, user) = (&vm.name, if shown.login_name.is_empty() { "USER" } else { &shown.login_name });
    let (console, first) = (format!("'trefoil vm console {name}'"), shown.nics.first().cloned().unwrap_or_default());
    let network = vm.nics.first().and_then(|nic| state.networks().get(&nic.network));
    match () {
        () if state.directed_by(vm.id).is_some() => String::new(),
        () if vm.copy_of.is_some() => format!("when its disks are copied; 'trefoil vm show {name}' then says how"),
        () if vm.image == ImageId::NONE || vm.hardware.kind != model::HardwareKind::Virtio => {
            format!("on its screen in the web console, or by {console} if its system has a serial console")
        }
        () if vm.ssh_keys.is_empty() && !vm.password_hash.is_empty() => format!("{console}, as root with its password"),
        () if vm.ssh_keys.is_empty() => format!("{console}, after 'trefoil vm set-password {name}'; it has no SSH key"),
        () if !shown.floating_ip.is_empty() => format!("ssh {user}@{}", shown.floating_ip),
        () if first.ip.is_empty() => {
            format!("ssh {user}@ADDRESS, with the address that network {} gives it", first.network)
        }
        () if network.is_some_and(|it| it.outside.bridge().is_some()) => format!("ssh {user}@{}", first.ip),
        () => format!(
            "ssh {user}@{} from network {}; from outside after 'trefoil floating-ip create --vm {name}'",
            first.ip, first.network
        ),
    }
}

/// Fills only the fields that a table of machines shows.
pub(crate) fn brief_vm(state: &State, telemetry: &Telemetry, vm: &Vm) -> proto::Vm {
    let nics = vm.nics.iter().map(|nic| proto::Nic { ip: address(state, nic), ..Default::default() }).collect();
    proto::Vm { nics, ..columns(state, telemetry, vm) }
}

fn columns(state: &State, telemetry: &Telemetry, vm: &Vm) -> proto::Vm {
    proto::Vm {
        id: vm.id.to_string(),
        tenant: tenant_name(state, vm.tenant),
        name: vm.name.clone(),
        status: if vm.deletion_waits { model::Status::Deleting } else { vm.status() }.to_string(),
        reason: health::reason_of(state, vm),
        reason_code: vm.reason.code().map(String::from).unwrap_or_default(),
        health: health(health::of_vm(state, vm)),
        last_end: vm.last_end.as_ref().map(|end| end.kind.to_string()).unwrap_or_default(),
        node: vm.placement.and_then(|it| state.nodes().get(&it.node)).map(|node| node.name.clone()).unwrap_or_default(),
        floating_ip: state.floating_ip_of(vm.id).map(|row| row.ip.to_string()).unwrap_or_default(),
        vcpus: vm.size.vcpus,
        memory_bytes: vm.size.memory_bytes,
        present_vcpus: vm.growing.map_or(0, |it| it.has.vcpus),
        present_memory_bytes: vm.growing.map_or(0, |it| it.has.memory_bytes),
        disk_bytes: state.root_bytes(vm),
        progress: vm_progress(state, telemetry, vm),
        labels: crate::service::tenants::label::view(state, vm),
        ..Default::default()
    }
}

fn address(state: &State, nic: &model::Nic) -> String {
    if state.knows_addresses(nic.network) { nic.ip.to_string() } else { String::new() }
}

fn disk(state: &State, vm: &Vm, disk: &VmDisk) -> proto::VmDisk {
    let row = if let DiskForm::Volume(id) = disk.form { state.volumes().get(&id) } else { None };
    let path = match (disk.role, vm.hardware.kind == model::HardwareKind::Virtio) {
        (DiskRole::Root, true) => "/dev/vda".into(),
        (DiskRole::Root, false) => "/dev/sda".into(),
        (DiskRole::Data, false) if vm.hardware.kind.is_vmware() => {
            format!("/dev/disk/by-id/scsi-0QEMU_QEMU_HARDDISK_{}", disk.name)
        }
        (DiskRole::Data, false) => format!("/dev/disk/by-id/ata-QEMU_HARDDISK_{}", disk.name),
        (DiskRole::Data, true) | (DiskRole::Volume, _) => format!("/dev/disk/by-id/virtio-{}", disk.name),
    };
    proto::VmDisk {
        name: disk.name.into(),
        role: disk.role.to_string(),
        size_bytes: disk.bytes,
        storage_pool: state.pool_name(disk.pool),
        path,
        ends_with_vm: row.is_none_or(|row| volume::ends_with_vm(state, row)),
        volume_id: row.map(|row| row.id.to_string()).unwrap_or_default(),
        volume: row.map(|row| row.name.clone()).unwrap_or_default(),
        change: disk.change.map(|it| it.to_string()).unwrap_or_default(),
        safe_at_millis: state.disk_safe_at(vm, disk).unwrap_or_default().0,
        imported_from: row.and_then(|row| row.overlay.as_ref()).map(|it| it.file.path.clone()).unwrap_or_default(),
    }
}

pub(crate) fn vm(state: &State, telemetry: &Telemetry, vm: &Vm) -> proto::Vm {
    let node = vm.placement.and_then(|placement| state.nodes().get(&placement.node));
    let root = state.root_volume(vm.id);
    let (storage_pool, storage_risk) = (state.root_pool(vm), state.storage_risk(vm));
    let moves_to = state
        .moves_disk(vm)
        .then(|| vm.disk_move.as_ref().map(|it| it.pool).or(vm.backups.moves_to).unwrap_or(storage_pool));
    proto::Vm {
        revision: state.revision(vm),
        started_at_millis: vm.started_at.unwrap_or_default().0,
        last_end_at_millis: vm.last_end.as_ref().map_or(0, |end| end.at.0),
        flavor: vm.flavor_text().into(),
        image: image_name(state, vm.image, vm.tenant),
        epoch: vm.placement.map(|placement| placement.epoch).unwrap_or_default(),
        storage_pool: state.pool_name(storage_pool),
        volumes: state.volumes_of(vm.id).filter(|it| !it.is_data_disk()).map(|it| volume::of_vm(state, it)).collect(),
        loses_nothing: state.loses_nothing(vm) && storage_risk.is_none(),
        storage_risk: storage_risk.unwrap_or_default(),
        data_disks_in_pool: state.data_disk_volumes(vm.id).next().is_some(),
        moves_disk_to: moves_to.map(|pool| state.pool_name(pool)).unwrap_or_default(),
        disks: state.disks_of(vm).iter().map(|it| disk(state, vm, it)).collect(),
        data_disks: state.data_disks_of(vm).iter().map(Into::into).collect(),
        nics: vm.nics.iter().map(|card| nic(state, vm, card)).collect(),
        created_at_millis: vm.created_at.0,
        changed_at_millis: vm.changed_at.0,
        recovery: vm.recovery.to_string(),
        recovery_is_derived: vm.derives_recovery,
        disposable: vm.disposable,
        backups: Some(backups(state, vm)),
        priority: vm.priority.into(),
        loss: vm.loss.map(|loss| proto::Loss {
            node: loss.node.map(|id| node_name(state, id)).unwrap_or_default(),
            at_millis: loss.at.0,
            data_from_millis: loss.data_from.unwrap_or_default().0,
            root_kept: root.is_some_and(|root| root.created_at < loss.at),
        }),
        attempts: vm.attempts.into(),
        retry_at_millis: vm.retry_at.unwrap_or_default().0,
        hypervisor: node.map(|node| hypervisor(node.hypervisor).to_owned()).unwrap_or_default(),
        usage: heard(state, telemetry, vm).map(|heard| proto::VmUsage {
            cpu_time_millis: heard.cpu_time_millis,
            memory_used_bytes: heard.memory_used_bytes,
            disk_used_bytes: heard.disk_used_bytes,
            rx_bytes: heard.rx_bytes,
            tx_bytes: heard.tx_bytes,
        }),
        login_name: state.needs_of(vm).login,
        protected: vm.protected,
        made_by: state.maker_of(vm.id).map(|row| row.name.clone()).unwrap_or_default(),
        set_aside: crate::service::machines::quarantine::former_disks(state, vm),
        anti_affinity_group: vm.anti_affinity_group.clone(),
        affinity_group: vm.affinity_group.clone(),
        node_label: vm.node_label.clone(),
        migration: vm.migration.map(|migration| self::migration(state, migration)),
        move_failure: vm.move_failure.as_ref().map(|failure| failure.reason.to_string()).unwrap_or_default(),
        security_groups: state.groups_of(vm).map(|group| group.name.clone()).collect(),
        move_failures: vm.move_failure.as_ref().map_or(0, |failure| failure.count),
        cloned_from: vm.copy_of.and_then(|id| state.vms().get(&id)).map(|it| it.name.clone()).unwrap_or_default(),
        details: Some(super::details::details(state, vm)),
        ..hardware(state, vm, columns(state, telemetry, vm))
    }
}

/// Fills the fields of the machine's virtual hardware.
fn hardware(state: &State, vm: &Vm, rest: proto::Vm) -> proto::Vm {
    let disk_limit = state.disk_limit_of(vm);
    let cdrom = |(drive, image): (u32, Option<ImageId>)| proto::Cdrom {
        drive,
        image: image.map(|id| image_name(state, id, vm.tenant)).unwrap_or_default(),
    };
    proto::Vm {
        cpu_model: vm.hardware.cpu_model.clone(),
        machine_type: vm.hardware.machine_type.clone(),
        cards: vm.hardware.card_model().into(),
        secure_boot: vm.hardware.secure_boot.map(|it| it.to_string()).unwrap_or_default(),
        pinned: vm.pinned,
        time_zone: vm.hardware.time_zone.clone(),
        devices: vm.hardware.devices.iter().map(ToString::to_string).collect(),
        cpu_flags: vm.hardware.cpu_flags.names().map(Into::into).collect(),
        address_bits: vm.hardware.address_bits.into(),
        last_end_cause: vm.last_end.as_ref().map(|end| end.cause.clone()).unwrap_or_default(),
        io_thread: vm.hardware.io_thread,
        nic_queues: vm.hardware.queues.max(1),
        disk_iops: disk_limit.operations,
        disk_bandwidth_bytes: disk_limit.bytes,
        hardware: vm.hardware.kind.to_string(),
        firmware: state.firmware_of(vm).to_string(),
        cdroms: (1..).zip(vm.devices.cdroms).filter(|_| vm.hardware.peripherals).map(cdrom).collect(),
        boot_order: vm.devices.boots_from().map(|device| device.to_string()).into(),
        devices_pending: !vm.devices.pending.is_empty(),
        devices_problem: vm.devices.problem.clone(),
        ..rest
    }
}

fn nic(state: &State, vm: &Vm, nic: &model::Nic) -> proto::Nic {
    let (network, rates) = (state.networks().get(&nic.network), state.rates_of(nic));
    let is_coming = vm.devices.pending.contains(&DeviceChange::AddCard(nic.mac));
    proto::Nic {
        network: network
            .map_or_else(|| nic.network.to_string(), |network| super::network_name(state, network, vm.tenant)),
        mac: nic.mac.to_string(),
        virtual_ips: state.virtual_ips_at(vm, nic).map(|row| row.ip.to_string()).collect(),
        forwards: state.forwards_at(vm, nic).iter().map(ToString::to_string).collect(),
        ip: address(state, nic),
        ip6: network
            .and_then(|network| Some(nic.ip6.unwrap_or(network.range6?.address(nic.ip)).to_string()))
            .unwrap_or_default(),
        rate_in_mbit: rates.in_mbit,
        rate_out_mbit: rates.out_mbit,
        state: match (vm.devices.is_leaving(nic.mac), is_coming) {
            (true, _) => "removing",
            (false, true) => "adding",
            (false, false) if vm.devices.reconnects(nic.mac) => "changing",
            (false, false) => "",
        }
        .into(),
    }
}

/// Returns what the machine's host last said of it. The last figures of a lost host say nothing about the present.
fn heard<'a>(state: &State, telemetry: &'a Telemetry, vm: &Vm) -> Option<&'a VmStatus> {
    let placement = vm.placement.filter(|_| health::lost_host(state, vm).is_none())?;
    telemetry.nodes.get(&placement.node)?.vms.get(&vm.id).filter(|status| status.epoch == placement.epoch)
}

/// Returns how far the machine's present work has come. A clone waits for the copy that its source's host makes.
pub(crate) fn vm_progress(state: &State, telemetry: &Telemetry, vm: &Vm) -> Option<proto::Progress> {
    let unmade_root = state.root_volume(vm.id).filter(|root| root.stage == model::Stage::Creating);
    unmade_root.and_then(|root| volume::progress(state, telemetry, root.id)).or_else(|| {
        let vm = vm.copy_of.and_then(|source| state.vms().get(&source)).unwrap_or(vm);
        let told = heard(state, telemetry, vm)?.progress.as_ref()?;
        // The last heartbeat may still tell of work that has ended.
        let is_due = if told.step == "back up" { vm.backups.pending().is_some() } else { vm.in_transition() };
        is_due.then(|| proto::Progress { step: told.step.clone(), percent: told.percent.into() })
    })
}

fn migration(state: &State, migration: Migration) -> proto::Migration {
    let Placement { node, epoch } = migration.other;
    proto::Migration {
        stage: match migration.stage {
            MigrationStage::Moving => "moving",
            MigrationStage::GivenUp => "given-up",
            MigrationStage::HandedOver => "handed-over",
        }
        .into(),
        node: node_name(state, node),
        epoch,
        left: migration.left,
        arrived: migration.arrived,
    }
}

fn backups(state: &State, vm: &Vm) -> proto::VmBackups {
    let (safe, in_force) = (state.safe_backup(vm), state.schedule_of(vm));
    let tried = state.backups_of(vm.id).filter_map(|image| Some((image.rehearsed.as_ref()?, image)));
    let tried = tried.max_by_key(|(rehearsed, _)| rehearsed.at);
    let name = |id: model::ImageId| state.images().get(&id).map_or_else(|| id.to_string(), |image| image.name.clone());
    proto::VmBackups {
        every_millis: in_force.every_millis,
        keep: in_force.keep,
        full_every: in_force.full_every,
        schedule: Some(schedule(&in_force, state.follows_tenant(vm))),
        is_in_pool: matches!(vm.backups.named, Some((model::CopyKind::PoolSnapshot { .. }, _))),
        newest_image: state.backups_of(vm.id).next_back().map(|image| image.id.to_string()).unwrap_or_default(),
        asked: vm.backups.asked,
        answered: vm.backups.answered,
        reason: vm.backups.reason.to_string(),
        due_at_millis: vm.backups.due_at.unwrap_or_default().0,
        safe_at_millis: state.safe_at(vm).unwrap_or_default().0,
        unsafe_disks: state.unsafe_disks(vm),
        safe_image_at_millis: safe.and_then(|image| image.backup).map_or(0, |of| of.taken_at.0),
        safe_image: safe.map(|image| image.name.clone()).unwrap_or_default(),
        restored_from: vm.restored_from.map(name).unwrap_or_default(),
        rehearsed_image: tried.map(|(_, image)| image.name.clone()).unwrap_or_default(),
        rehearsed: tried.map(|(last, _)| rehearsed(last)),
    }
}

pub(crate) fn schedule(schedule: &Schedule, of_tenant: bool) -> proto::BackupSchedule {
    let at = schedule.at.as_ref();
    proto::BackupSchedule {
        time_of_day: at.map(|at| calendar::minute_text(at.minute)).unwrap_or_default(),
        zone: at.map(|at| at.zone.name.clone()).unwrap_or_default(),
        weekdays: at.map(|at| calendar::weekdays_text(at.weekdays)).unwrap_or_default(),
        every_millis: schedule.every_millis,
        keep: schedule.keep,
        full_every: schedule.full_every,
        keep_daily: schedule.retention.daily,
        keep_weekly: schedule.retention.weekly,
        keep_monthly: schedule.retention.monthly,
        of_tenant,
        text: schedule.to_string(),
        revision: String::new(),
    }
}
