//! The options that machines, launch templates and load balancers share.

use crate::proto::{CreateVmRequest, MachineOptions};

macro_rules! shared {
    ($($field:ident),*) => {
        impl CreateVmRequest {
            pub fn options(&self) -> MachineOptions {
                MachineOptions { $($field: Clone::clone(&self.$field)),* }
            }

            /// Takes from `options` what the request leaves empty.
            #[must_use]
            pub fn or_options(self, options: MachineOptions) -> Self {
                let empty = MachineOptions::default();
                Self { $($field: if self.$field == empty.$field { options.$field } else { self.$field },)* ..self }
            }
        }
    };
}

shared!(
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
    devices
);

impl MachineOptions {
    /// Describes those that are set: `node label ssd, priority 9`.
    pub fn text(&self) -> String {
        let Self {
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
        } = self.clone();
        let number = |it: u64| if it == 0 { String::new() } else { it.to_string() };
        let metadata = metadata.unwrap_or_default();
        let all = [
            ("node label", node_label),
            ("affinity group", affinity_group),
            ("anti-affinity group", anti_affinity_group),
            ("recovery", recovery),
            ("priority", number(priority.into())),
            ("CPU model", cpu_model),
            ("machine type", machine_type),
            ("hardware", hardware),
            ("firmware", firmware),
            ("cards", cards),
            ("Secure Boot", secure_boot),
            ("time zone", time_zone),
            ("devices", devices.join(" ")),
            ("disk IOPS", number(disk_iops)),
            ("disk bytes a second", number(disk_bandwidth_bytes)),
            (
                "metadata",
                if metadata.off {
                    "off"
                } else if metadata.tokens_optional {
                    "open"
                } else {
                    ""
                }
                .into(),
            ),
            ("hop limit", number(metadata.hop_limit.into())),
        ];
        all.iter()
            .filter(|(_, value)| !value.is_empty())
            .map(|(name, value)| format!("{name} {value}"))
            .collect::<Vec<_>>()
            .join(", ")
    }
}
