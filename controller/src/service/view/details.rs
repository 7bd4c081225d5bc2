//! Converts the ids and options of a machine, and its tombstone, to API messages.

use api::proto;
use model::{DeletedVm, ImageId, Launched, Nic, State, TenantId, Thing, Vm, VmId, Volume, Wanted};

use super::{image_name, tenant_name};
use crate::service::tenants::label;

pub(super) fn details(state: &State, vm: &Vm) -> proto::VmDetails {
    let (subnet, floating) = (state.subnet_of(vm), state.floating_ip_of(vm.id));
    let group = |row: &model::SecurityGroup| {
        let title = state.title_of(row);
        proto::VmGroup { id: row.id.to_string(), name: if title.is_empty() { row.name.clone() } else { title.into() } }
    };
    let wanted = match vm.wanted {
        Wanted::Running => "running",
        Wanted::Suspended => "suspended",
        Wanted::Stopped => "stopped",
        Wanted::Deleted => "deleted",
    };
    proto::VmDetails {
        zone: subnet.map(|row| row.zone.clone()).unwrap_or_default(),
        subnet: subnet.map(|row| row.name.clone()).unwrap_or_default(),
        groups: state.groups_of(vm).map(group).collect(),
        cards: vm.nics.iter().enumerate().map(|(at, nic)| card(state, vm, at, nic)).collect(),
        volumes: state.volumes_of(vm.id).map(|row| device(state, row)).collect(),
        floating_ip_id: floating.map(|row| row.id.to_string()).unwrap_or_default(),
        automatic_address: floating.is_some_and(|row| row.automatic),
        director: state.is_or_was_director(vm),
        wanted: wanted.into(),
        ..launched(vm.id, vm.image, &vm.launched)
    }
}

pub(crate) fn deleted_vm(state: &State, tenant: TenantId, row: &DeletedVm) -> proto::Vm {
    let (zone, wanted) = (row.zone.clone(), "deleted".into());
    proto::Vm {
        id: row.id.to_string(),
        tenant: tenant_name(state, tenant),
        name: row.name.clone(),
        status: "deleted".into(),
        flavor: row.flavor.clone(),
        image: image_name(state, row.image, tenant),
        vcpus: row.size.vcpus,
        memory_bytes: row.size.memory_bytes,
        disk_bytes: row.size.disk_bytes,
        created_at_millis: row.created_at.0,
        changed_at_millis: row.deleted_at.0,
        details: Some(proto::VmDetails { zone, wanted, ..launched(row.id, row.image, &row.launched) }),
        labels: label::message([("", &row.labels)].into_iter().filter(|(_, labels)| !labels.is_empty())),
        ..Default::default()
    }
}

fn launched(id: VmId, image: ImageId, launched: &Launched) -> proto::VmDetails {
    let model::MetadataOptions { off, tokens_optional, hop_limit } = launched.metadata;
    proto::VmDetails {
        image_id: if image == ImageId::NONE { String::new() } else { image.to_string() },
        key_pair: launched.key_pair.clone(),
        metadata: Some(proto::MetadataOptions { off, tokens_optional, hop_limit: hop_limit.into() }),
        batch: launched.batch.map(|first| first.to_string()).unwrap_or_default(),
        batch_index: launched.batch.map_or(0, |first| (id.0 - first.0) as u32),
        ..Default::default()
    }
}

fn card(state: &State, vm: &Vm, at: usize, nic: &Nic) -> proto::VmCard {
    proto::VmCard {
        network_id: nic.network.to_string(),
        subnet_id: state.subnet_at(nic.network, nic.ip).map(|row| row.id.to_string()).unwrap_or_default(),
        slot: if nic.slot == 0 { at as u32 } else { nic.slot.into() },
        dns_name: state.dns_name(vm, nic),
    }
}

fn device(state: &State, row: &Volume) -> proto::VmDevice {
    proto::VmDevice {
        id: row.id.to_string(),
        device: state.hidden_label(&Thing::of(row), "device").unwrap_or_default().into(),
        slot: row.attachment.map_or(0, |it| it.slot.into()),
    }
}
