//! Converts rows of the state to API messages. Usage and progress come from this controller's telemetry.

use std::net::Ipv4Addr;

use api::proto;
use model::{
    Capacity, Flavor, FloatingIp, HypervisorKind, Image, ImageFormat, Migration, MigrationStage, Network, NodeId,
    Outside, Placement, Quota, Rehearsal, Rehearsed, SecurityGroup, Sender, State, Telemetry, Tenant, Traffic, Vm,
    health::{self, Health},
    placement::Failed,
    plan::Verdict,
    plan::moves::{Goes, Left, Suggestion},
};

pub(crate) use balancer::balancer;
pub(crate) use node::{node, node_with_offer};
pub(crate) use pool::{pool, pool_access, usable_nodes};
pub(crate) use volume::{volume, volume_left, volume_snapshot};

mod balancer;
mod node;
mod pool;
mod volume;

pub(crate) fn health(health: Health) -> Option<proto::Health> {
    Some(proto::Health { state: health.grade.word().into(), reason: health.reason, remedy: health.remedy })
}

pub(crate) fn vm(state: &State, telemetry: &Telemetry, vm: &Vm) -> proto::Vm {
    let node = vm.placement.and_then(|placement| state.nodes().get(&placement.node));
    // The last figures of a lost host say nothing about the present.
    let heard = vm.placement.filter(|_| health::lost_host(state, vm).is_none()).and_then(|placement| {
        let status = telemetry.nodes.get(&placement.node)?.vms.get(&vm.id)?;
        (status.epoch == placement.epoch).then_some(status)
    });
    let nic = |nic: &model::Nic| {
        let (network, rates) = (state.networks().get(&nic.network), state.rates_of(nic));
        proto::Nic {
            network: network.map_or_else(|| nic.network.to_string(), |network| network.name.clone()),
            mac: nic.mac.to_string(),
            ip: if state.knows_addresses(nic.network) { nic.ip.to_string() } else { String::new() },
            ip6: network.and_then(|network| Some(network.range6?.address(nic.ip).to_string())).unwrap_or_default(),
            rate_in_mbit: rates.in_mbit,
            rate_out_mbit: rates.out_mbit,
        }
    };
    let disk_limit = state.disk_limit_of(vm);
    let progress = heard.and_then(|heard| heard.progress.as_ref()).filter(|_| vm.in_transition());
    let progress = progress.map(|p| proto::Progress { step: p.step.clone(), percent: p.percent.into() });
    let root = state.root_volume(vm.id);
    let unmade_root = root.filter(|root| root.stage == model::Stage::Creating);
    let storage_pool = state.root_pool(vm);
    let moves_to = state.moves_disk(vm).then(|| vm.backups.moves_to.unwrap_or(storage_pool));
    proto::Vm {
        id: vm.id.to_string(),
        tenant: tenant_name(state, vm.tenant),
        name: vm.name.clone(),
        status: vm.status().to_string(),
        reason: health::reason_of(state, vm),
        health: health(health::of_vm(state, vm)),
        flavor: vm.flavor.clone(),
        #[allow(deprecated)]
        template: vm.flavor.clone(),
        image: image_name(state, vm.image, vm.tenant),
        node: node.map(|node| node.name.clone()).unwrap_or_default(),
        floating_ip: state.floating_ip_of(vm.id).map(|row| row.ip.to_string()).unwrap_or_default(),
        epoch: vm.placement.map(|placement| placement.epoch).unwrap_or_default(),
        vcpus: vm.size.vcpus,
        memory_bytes: vm.size.memory_bytes,
        disk_bytes: state.root_bytes(vm),
        storage_pool: state.pool_name(storage_pool),
        volumes: state.volumes_of(vm.id).map(|row| volume::of_vm(state, row)).collect(),
        loses_nothing: state.loses_nothing(vm),
        moves_disk_to: moves_to.map(|pool| state.pool_name(pool)).unwrap_or_default(),
        data_disks: vm.disks.iter().map(Into::into).collect(),
        nics: vm.nics.iter().map(nic).collect(),
        progress: unmade_root.and_then(|root| volume::progress(state, telemetry, root.id)).or(progress),
        created_at_millis: vm.created_at.0,
        changed_at_millis: vm.changed_at.0,
        recovery: vm.recovery.to_string(),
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
        usage: heard.map(|heard| proto::VmUsage {
            cpu_time_millis: heard.cpu_time_millis,
            memory_used_bytes: heard.memory_used_bytes,
            disk_used_bytes: heard.disk_used_bytes,
            rx_bytes: heard.rx_bytes,
            tx_bytes: heard.tx_bytes,
        }),
        read_at: None,
        login: None,
        warnings: Vec::new(),
        login_name: state.needs_of(vm).login,
        protected: vm.protected,
        made_by: state.maker_of(vm.id).map(|row| row.name.clone()).unwrap_or_default(),
        set_aside: crate::service::quarantine::former_disks(state, vm),
        anti_affinity_group: vm.anti_affinity_group.clone(),
        affinity_group: vm.affinity_group.clone(),
        node_label: vm.node_label.clone(),
        migration: vm.migration.map(|migration| self::migration(state, migration)),
        move_failure: vm.move_failure.as_ref().map(|failure| failure.reason.clone()).unwrap_or_default(),
        security_groups: state.groups_of(vm).map(|group| group.name.clone()).collect(),
        move_failures: vm.move_failure.as_ref().map_or(0, |failure| failure.count),
        cpu_model: vm.hardware.cpu_model.clone(),
        machine_type: vm.hardware.machine_type.clone(),
        io_thread: vm.hardware.io_thread,
        nic_queues: vm.hardware.queues.max(1),
        disk_iops: disk_limit.operations,
        disk_bandwidth_bytes: disk_limit.bytes,
    }
}

/// Returns the node's name, or its id when it was removed.
fn node_name(state: &State, id: NodeId) -> String {
    state.nodes().get(&id).map_or_else(|| id.to_string(), |node| node.name.clone())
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

pub(crate) fn left(state: &State, telemetry: &Telemetry, left: &Left) -> proto::Left {
    let shown = vm(state, telemetry, left.vm);
    let (goes, why) = goes(&left.goes);
    let proto::Vm { id, tenant, name, status, progress, .. } = shown;
    proto::Left { id, tenant, name, status, goes, why, progress }
}

/// Returns when a thing leaves a draining node, and why not now.
fn goes(goes: &Goes) -> (String, String) {
    match goes {
        Goes::Now => ("now".into(), String::new()),
        Goes::Later(why) => ("later".into(), why.clone()),
        Goes::Never(why) => ("never".into(), why.clone()),
    }
}

pub(crate) fn suggestion(state: &State, next: &Suggestion) -> proto::Suggestion {
    let vm = state.vms().get(&next.vm);
    let node = |id| state.nodes().get(&id).map(|node| node.name.clone()).unwrap_or_default();
    proto::Suggestion {
        id: next.vm.to_string(),
        tenant: vm.map(|vm| tenant_name(state, vm.tenant)).unwrap_or_default(),
        name: vm.map(|vm| vm.name.clone()).unwrap_or_default(),
        from: node(next.from),
        to: node(next.to),
        gain_permille: next.gain_permille,
    }
}

pub(crate) fn verdict(verdict: Verdict<'_>) -> proto::NodeVerdict {
    let failed = |Failed { check, reason, remedy }| proto::FailedCheck { check: check.into(), reason, remedy };
    proto::NodeVerdict {
        node: verdict.node.name.clone(),
        is_here: verdict.is_here,
        is_best: verdict.is_best,
        load_permille: verdict.load_permille,
        failed: verdict.failed.into_iter().map(failed).collect(),
        free_vcpus: verdict.free.vcpus,
        free_memory_bytes: verdict.free.memory_bytes,
        free_disk_bytes: verdict.free.disk_bytes,
    }
}

pub(crate) fn floating_ip(state: &State, telemetry: &Telemetry, row: &FloatingIp) -> proto::FloatingIp {
    let vm = row.vm.and_then(|vm| state.vms().get(&vm));
    let owner = state.owner_of(row);
    let node = health::answering(state, owner);
    proto::FloatingIp {
        id: row.id.to_string(),
        tenant: tenant_name(state, row.tenant),
        address: row.ip.to_string(),
        vm: vm.map(|vm| vm.name.clone()).unwrap_or_default(),
        open: vm.map(|vm| open_to_outside(state, vm)).unwrap_or_default(),
        node: node.map(|node| node.name.clone()).unwrap_or_default(),
        opens_ssh: vm.map(|vm| opens_ssh(state, vm)).unwrap_or_default(),
        network: row.network.and_then(|id| state.networks().get(&id)).map(|row| row.name.clone()).unwrap_or_default(),
        epoch: owner.map_or(0, |owner| owner.epoch),
        health: health(health::of_floating_ip(state, telemetry, row)),
    }
}

fn open_to_outside(state: &State, vm: &Vm) -> Vec<String> {
    let rules = state.lets_in(vm);
    let rules = rules.iter().filter(|rule| !matches!(rule.from, Sender::Group(_)));
    rules.map(|rule| state.rule_text(rule)).collect()
}

/// Returns the command that opens the SSH port. It is empty for a load balancer, which has no SSH.
fn opens_ssh(state: &State, vm: &Vm) -> String {
    if state.directed_by(vm.id).is_some() {
        return String::new();
    }
    let ssh = Traffic::Tcp { first: 22, last: 22 };
    state.explain_traffic(model::traffic::Caller::Outside(Ipv4Addr::UNSPECIFIED), vm, ssh).remedy
}

pub(crate) fn security_group(state: &State, group: &SecurityGroup) -> proto::SecurityGroup {
    proto::SecurityGroup {
        id: group.id.to_string(),
        tenant: tenant_name(state, group.tenant),
        name: group.name.clone(),
        rules: group.rules.iter().map(|rule| state.rule_text(rule)).collect(),
    }
}

pub(crate) fn network(state: &State, network: &Network) -> proto::Network {
    let (first, last) = network.addresses();
    proto::Network {
        id: network.id.to_string(),
        tenant: tenant_name(state, network.tenant),
        name: network.name.clone(),
        range: network.range.to_string(),
        vni: network.vni,
        range6: network.range6.map(|range| range.to_string()).unwrap_or_default(),
        mtu: network.mtu,
        health: health(health::of_network(state, network)),
        addresses_used: u32::try_from(state.addresses_used(network.id)).unwrap_or(u32::MAX),
        addresses_total: u32::from(last) - u32::from(first) + 1,
        isolated: network.outside == Outside::Isolated,
        bridge: network.outside.bridge().map(|bridge| proto::HostBridge {
            device: bridge.device.clone(),
            router: bridge.router.map(|router| router.to_string()).unwrap_or_default(),
            pool: if bridge.external_dhcp { String::new() } else { format!("{}-{}", bridge.pool.0, bridge.pool.1) },
            physical: bridge.attachment != model::Attachment::Bridge,
            vlan: bridge.vlan().map(u32::from),
            external_dhcp: bridge.external_dhcp,
        }),
    }
}

/// Returns the name by which a tenant can ask for an image: `OWNER/NAME` for one that is shared with it.
fn image_name(state: &State, id: model::ImageId, tenant: model::TenantId) -> String {
    match state.images().get(&id) {
        Some(image) if image.tenant == tenant => image.name.clone(),
        Some(image) => format!("{}/{}", tenant_name(state, image.tenant), image.name),
        None => id.to_string(),
    }
}

pub(crate) fn image(state: &State, image: &Image) -> proto::Image {
    let (there, lost) = health::copies(state, image);
    let chain: Vec<&Image> = state.chain(image).filter(|_| image.backup.is_some()).collect();
    let machine = image.backup.and_then(|of| state.vms().get(&of.vm)).filter(|vm| model::Owned::is_there(*vm));
    let safety = state.safety(image);
    let volume = image.of_volume.and_then(|of| state.volumes().get(&of.volume));
    let of_volume = image.of_volume.map(|of| (image.created_at, of.consistency));
    let taken = image.backup.map(|of| (of.taken_at, of.consistency)).or(of_volume);
    proto::Image {
        safety: safety.word().into(),
        safety_reason: safety.reason().into(),
        id: image.id.to_string(),
        tenant: tenant_name(state, image.tenant),
        name: image.name.clone(),
        format: format(image.format).into(),
        size_bytes: image.size_bytes,
        virtual_bytes: image.virtual_bytes,
        digest: image.digest.to_string(),
        wanted_replicas: image.wanted_replicas,
        replicas: there.iter().map(|node| node.name.clone()).collect(),
        lost_replicas: lost.iter().map(|node| node.name.clone()).collect(),
        health: health(health::of_image(state, image)),
        created_at_millis: image.created_at.0,
        backup_of: image.backup.map(|of| of.vm.to_string()).unwrap_or_default(),
        backup_of_name: machine.map(|vm| vm.name.clone()).unwrap_or_default(),
        backup_of_volume: image.of_volume.map(|of| of.volume.to_string()).unwrap_or_default(),
        backup_of_volume_name: volume.map(|volume| volume.name.clone()).unwrap_or_default(),
        taken_at_millis: taken.map_or(0, |(at, _)| at.0),
        consistency: taken.map(|(_, consistency)| consistency.to_string()).unwrap_or_default(),
        rehearsal: image.rehearsal.as_ref().map(|rehearsal| rehearsal_of(state, rehearsal)),
        rehearsed: image.rehearsed.as_ref().map(rehearsed),
        parent: chain.get(1).map(|parent| parent.name.clone()).unwrap_or_default(),
        snapshot: image.is_snapshot(),
        data_disks: image.parts.disks.iter().map(Into::into).collect(),
        has_memory: image.parts.memory,
        shared_with: image
            .sharing
            .tenants
            .iter()
            .filter_map(|id| Some(state.tenants().get(id)?.name.clone()))
            .collect(),
        shared_with_all: image.sharing.all,
        chain_length: u32::try_from(chain.len()).unwrap_or(u32::MAX),
        chain_bytes: chain.iter().map(|link| link.size_bytes).sum(),
        needs: Some(proto::ImageNeeds {
            memory_bytes: image.needs.memory_bytes,
            disk_bytes: image.needs.disk_bytes,
            firmware: image.needs.firmware.to_string(),
            warm: image.needs.warm,
            login: image.needs.login.clone(),
        }),
    }
}

fn rehearsal_of(state: &State, rehearsal: &Rehearsal) -> proto::Rehearsal {
    let node = rehearsal.placement.and_then(|placement| state.nodes().get(&placement.node));
    proto::Rehearsal {
        node: node.map(|node| node.name.clone()).unwrap_or_default(),
        deadline_millis: rehearsal.deadline.0,
        limit_millis: rehearsal.limit_millis,
        expect: rehearsal.expect.clone(),
    }
}

fn rehearsed(rehearsed: &Rehearsed) -> proto::Rehearsed {
    proto::Rehearsed {
        verdict: rehearsed.verdict.to_string(),
        at_millis: rehearsed.at.0,
        took_millis: rehearsed.took_millis,
        reason: rehearsed.reason.clone(),
    }
}

fn backups(state: &State, vm: &Vm) -> proto::VmBackups {
    let safe = state.safe_backup(vm);
    let tried = state.backups_of(vm.id).filter_map(|image| Some((image.rehearsed.as_ref()?, image)));
    let tried = tried.max_by_key(|(rehearsed, _)| rehearsed.at);
    let name = |id: model::ImageId| state.images().get(&id).map_or_else(|| id.to_string(), |image| image.name.clone());
    proto::VmBackups {
        every_millis: vm.backups.every_millis,
        keep: vm.backups.keep,
        full_every: vm.backups.full_every,
        newest_image: state.backups_of(vm.id).next_back().map(|image| image.id.to_string()).unwrap_or_default(),
        asked: vm.backups.asked,
        answered: vm.backups.answered,
        reason: vm.backups.reason.clone(),
        due_at_millis: vm.backups.due_at.unwrap_or_default().0,
        safe_at_millis: safe.and_then(|image| image.backup).map_or(0, |of| of.taken_at.0),
        safe_image: safe.map(|image| image.name.clone()).unwrap_or_default(),
        restored_from: vm.restored_from.map(name).unwrap_or_default(),
        rehearsed_image: tried.map(|(_, image)| image.name.clone()).unwrap_or_default(),
        rehearsed: tried.map(|(last, _)| rehearsed(last)),
    }
}

pub(crate) fn tenant(state: &State, tenant: &Tenant) -> proto::Tenant {
    let usage = state.usage(tenant.id);
    let used = Quota { vms: usage.vms, size: usage.size, networks: usage.networks, image_bytes: usage.image_bytes };
    proto::Tenant {
        id: tenant.id.to_string(),
        name: tenant.name.clone(),
        quota: Some(quota(tenant.quota)),
        used: Some(quota(used)),
        health: health(health::of_tenant(state, tenant)),
    }
}

pub(crate) fn quota(quota: Quota) -> proto::Quota {
    proto::Quota {
        vms: quota.vms,
        vcpus: quota.size.vcpus,
        memory_bytes: quota.size.memory_bytes,
        disk_bytes: quota.size.disk_bytes,
        networks: quota.networks,
        image_bytes: quota.image_bytes,
    }
}

/// Converts a quota: 0 allows none, and the highest number means no limit.
pub(crate) fn quota_from(wire: proto::Quota) -> Quota {
    let size = Capacity { vcpus: wire.vcpus, memory_bytes: wire.memory_bytes, disk_bytes: wire.disk_bytes };
    Quota { vms: wire.vms, size, networks: wire.networks, image_bytes: wire.image_bytes }
}

pub(crate) fn flavor(state: &State, flavor: &Flavor, now: model::Timestamp) -> proto::Flavor {
    proto::Flavor {
        nano_per_hour: model::bill::running_price(state, flavor.weight_milli, now),
        name: flavor.name.clone(),
        vcpus: flavor.size.vcpus,
        memory_bytes: flavor.size.memory_bytes,
        disk_bytes: flavor.size.disk_bytes,
        weight_milli: flavor.weight_milli,
        disk_iops: flavor.disk_limit.operations,
        disk_bandwidth_bytes: flavor.disk_limit.bytes,
    }
}

pub(crate) fn tenant_name(state: &State, id: model::TenantId) -> String {
    state.tenants().get(&id).map_or_else(|| id.to_string(), |tenant| tenant.name.clone())
}

pub(crate) fn hypervisor(kind: HypervisorKind) -> &'static str {
    match kind {
        HypervisorKind::Kvm => "kvm",
        HypervisorKind::Qemu => "qemu",
        HypervisorKind::Simulated => "simulated",
    }
}

pub(crate) fn format(format: ImageFormat) -> &'static str {
    match format {
        ImageFormat::Qcow2 => "qcow2",
        ImageFormat::Raw => "raw",
    }
}
