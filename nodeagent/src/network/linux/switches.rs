//! Sets the kernel's switches below `/proc/sys/net`, and reads them back. Both work in the calling thread's namespace.

use std::fs;

use super::{super::Result, failed};

/// The path and the value of each switch, in the order in which they are set.
pub type Switches = Vec<(String, &'static str)>;

pub fn of_device(device: &str, name: &str, value: &'static str) -> (String, &'static str) {
    (format!("ipv4/conf/{device}/{name}"), value)
}

fn is_set((path, value): &(String, &str)) -> bool {
    fs::read_to_string(format!("/proc/sys/net/{path}")).is_ok_and(|found| found.trim() == *value)
}

pub fn are_set(all: &Switches) -> bool {
    all.iter().all(is_set)
}

pub fn set(all: &Switches) -> Result<()> {
    all.iter().try_for_each(|(path, value)| {
        fs::write(format!("/proc/sys/net/{path}"), value).map_err(failed(format!("set {path}")))
    })
}
