//! Texts about devices that the command line and the console share.

use crate::proto::{DeviceClass, HostDevice};

impl DeviceClass {
    pub fn quotas_text(&self) -> String {
        let all: Vec<_> =
            self.quotas.iter().map(|it| format!("{} uses {} of {}", it.tenant, it.used, it.units)).collect();
        if all.is_empty() { "none".into() } else { all.join(", ") }
    }
}

impl HostDevice {
    /// Returns its fields in their order.
    pub fn cells(&self) -> Vec<String> {
        let Self { address, ids, kind, driver, group, device_class, fault } = self.clone();
        vec![address, ids, kind, driver, group.map(|it| it.to_string()).unwrap_or_default(), device_class, fault]
    }
}
