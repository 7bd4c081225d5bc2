//! The options that machines, launch templates and load balancers share, as parts of a spec.

use api::{error::ApiError, proto};
use model::{DiskLimit, Launch, MachineSpec, MetadataOptions};

use super::{hardware, launch, vm};

pub(in crate::service) fn spec(options: proto::MachineOptions) -> Result<MachineSpec, ApiError> {
    let proto::MachineOptions {
        node_label,
        affinity_group,
        anti_affinity_group,
        recovery,
        priority,
        cpu_model,
        machine_type,
        hardware,
        firmware,
        disk_iops,
        disk_bandwidth_bytes,
        metadata,
        cards,
        secure_boot,
        time_zone,
        devices,
    } = options;
    Ok(MachineSpec {
        node_label,
        affinity_group,
        anti_affinity_group,
        recovery: hardware::word("recovery", &recovery)?,
        priority: vm::priority(priority)?,
        hardware: hardware::choice(&proto::SetVmHardwareRequest {
            cpu_model,
            machine_type,
            hardware,
            firmware,
            cards,
            secure_boot,
            time_zone,
            devices,
            ..Default::default()
        })?,
        disk_limit: DiskLimit { operations: disk_iops, bytes: disk_bandwidth_bytes },
        launch: Launch { metadata: launch::metadata(metadata.unwrap_or_default())?, ..Launch::default() },
        ..MachineSpec::default()
    })
}

/// A row without options needs no feature level for them.
pub(in crate::service) fn stored(spec: MachineSpec) -> Option<Box<MachineSpec>> {
    (spec != MachineSpec::default()).then(|| Box::new(spec))
}

pub(in crate::service) fn shown(spec: &MachineSpec) -> proto::MachineOptions {
    let MetadataOptions { off, tokens_optional, hop_limit } = spec.launch.metadata;
    proto::MachineOptions {
        node_label: spec.node_label.clone(),
        affinity_group: spec.affinity_group.clone(),
        anti_affinity_group: spec.anti_affinity_group.clone(),
        recovery: spec.recovery.map(|it| it.to_string()).unwrap_or_default(),
        priority: spec.priority.into(),
        cpu_model: spec.hardware.cpu_model.clone(),
        machine_type: spec.hardware.machine_type.clone(),
        hardware: spec.hardware.kind.map(|it| it.to_string()).unwrap_or_default(),
        firmware: spec.hardware.firmware.map(|it| it.to_string()).unwrap_or_default(),
        cards: spec.hardware.virtio_cards.map(hardware::cards_text).unwrap_or_default(),
        secure_boot: spec.hardware.secure_boot.map(|it| it.to_string()).unwrap_or_default(),
        time_zone: spec.hardware.time_zone.clone(),
        devices: spec.hardware.devices.iter().flatten().map(ToString::to_string).collect(),
        disk_iops: spec.disk_limit.operations,
        disk_bandwidth_bytes: spec.disk_limit.bytes,
        metadata: Some(proto::MetadataOptions { off, tokens_optional, hop_limit: hop_limit.into() })
            .filter(|it| *it != Default::default()),
    }
}

/// Empties the settings of a base that a request leaves out.
pub(in crate::service) fn clear(base: &mut MachineSpec, without: &[String]) -> Result<(), ApiError> {
    let Some(word) = without.iter().find(|word| !base.clear(word)) else { return Ok(()) };
    Err(ApiError::must_be("without", word, format!("one of {}", MachineSpec::OPTIONAL.map(|it| it.0).join(", "))))
}
