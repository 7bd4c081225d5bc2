//! Sends commands for which libvirt has no call, to a guest's agent or its QEMU. libvirt then logs the domain as tainted.

use serde_json::{Value, json};
use virt::{domain::Domain, error::Error};

pub fn to_agent(domain: &Domain, command: &str, arguments: Value, seconds: i32) -> Result<Value, Error> {
    domain.qemu_agent_command(&request(command, arguments), seconds, 0).map(parse)
}

/// If QEMU refuses the command, the answer has the member `error`.
pub fn to_qemu(domain: &Domain, command: &str, arguments: Value) -> Result<Value, Error> {
    domain.qemu_monitor_command(&request(command, arguments), 0).map(parse)
}

fn request(command: &str, arguments: Value) -> String {
    json!({ "execute": command, "arguments": arguments }).to_string()
}

fn parse(answer: String) -> Value {
    serde_json::from_str(&answer).unwrap_or_default()
}
