//! The options that `vm create`, `launch-template` and `lb scale` share.

use api::proto::MachineOptions;
use clap::Args;

use super::{Hardware, POLICIES, hardware};

#[derive(Debug, Args)]
pub struct OptionFlags {
    #[arg(long, default_value = "", hide_default_value = true, help = format!("{POLICIES}\n[default: restart-in-place; with --disposable, or with all disks in Ceph: available]"))]
    recovery: String,
    /// Priority among the tenant's machines when capacity is short, 0 to 255; the highest is placed first [default: 0]
    #[arg(long)]
    priority: Option<u8>,
    /// Never share a node with the tenant's other machines of this group; any name makes a group
    #[arg(long, value_name = "NAME")]
    anti_affinity_group: Option<String>,
    /// Share a node with the tenant's other machines of this group; when one is migrated, the others follow
    #[arg(long, value_name = "NAME")]
    affinity_group: Option<String>,
    /// Run only on nodes that an operator gave this label
    #[arg(long, value_name = "LABEL")]
    node_label: Option<String>,
    #[command(flatten)]
    hardware: hardware::HardwareFlags,
    #[command(flatten)]
    limit: hardware::LimitFlags,
    #[command(flatten)]
    metadata: super::metadata::MetadataFlags,
}

impl OptionFlags {
    /// Returns `None` if none is set, so that an older controller takes the request.
    pub fn message(&self) -> Option<MachineOptions> {
        let text = |given: &Option<String>| given.clone().unwrap_or_default();
        let options = MachineOptions {
            anti_affinity_group: text(&self.anti_affinity_group),
            affinity_group: text(&self.affinity_group),
            node_label: text(&self.node_label),
            hardware: self.hardware.hardware.map_or("", Hardware::name).into(),
            firmware: self.hardware.firmware.map(|firmware| firmware.to_string()).unwrap_or_default(),
            cpu_model: text(&self.hardware.cpu_model),
            machine_type: text(&self.hardware.machine_type),
            devices: self.hardware.device.clone(),
            cards: text(&self.hardware.cards),
            secure_boot: text(&self.hardware.secure_boot),
            time_zone: text(&self.hardware.time_zone),
            disk_iops: self.limit.disk_iops.unwrap_or(0),
            disk_bandwidth_bytes: self.limit.disk_bandwidth.unwrap_or(0),
            metadata: self.metadata.options(),
            recovery: self.recovery.clone(),
            priority: self.priority.unwrap_or(0).into(),
        };
        (options != MachineOptions::default()).then_some(options)
    }

    /// Names the options that are given an empty value, which in a message would mean that they were left out.
    pub fn emptied(&self) -> Vec<String> {
        let is_empty = |given: &Option<String>| given.as_deref() == Some("");
        let all = [
            ("priority", self.priority == Some(0)),
            ("affinity-group", is_empty(&self.affinity_group)),
            ("anti-affinity-group", is_empty(&self.anti_affinity_group)),
            ("node-label", is_empty(&self.node_label)),
            ("cpu-model", is_empty(&self.hardware.cpu_model)),
            ("machine-type", is_empty(&self.hardware.machine_type)),
            ("disk-iops", self.limit.disk_iops == Some(0)),
            ("disk-bandwidth", self.limit.disk_bandwidth == Some(0)),
            ("metadata", self.metadata.asks_for_tokens()),
        ];
        all.into_iter().filter(|(_, is_emptied)| *is_emptied).map(|(word, _)| word.into()).collect()
    }
}
