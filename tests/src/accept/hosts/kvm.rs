//! What only a host with KVM shows. The kernel's KVM, libvirt and QEMU are real; the CPU under them is emulated.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use testkit::cloud::until;

use super::stock::{PATIENCE, SECTOR, Stock};

const UNLOAD: &str = "
    systemctl stop trefoil-agent
    rmmod kvm_amd
    rm /var/lib/trefoil/agent/hypervisor.json
    systemctl start trefoil-agent";
const AGENT_PID: &str = "systemctl show --property MainPID trefoil-agent";

pub(super) fn late_module(stock: &Stock) -> Result<String> {
    let has_problem = |wanted: bool| {
        let has = || Ok(stock.ask("node show rack1")?.to_string().contains("KVM does not work"));
        until("the host's problem is up to date", PATIENCE, || has().map(|has| (has == wanted).then_some(())))
    };
    stock.on(1, UNLOAD)?;
    let emulates = stock.uses(1, "qemu").and_then(|()| has_problem(true));
    let agent = stock.on(1, &format!("modprobe kvm_amd; {AGENT_PID}"))?;
    let loaded = Instant::now();
    emulates.and(stock.uses(1, "kvm"))?;
    let seconds = loaded.elapsed().as_secs();
    has_problem(false)?;
    ensure!(stock.on(1, AGENT_PID)? == agent, "the agent has restarted");
    ensure!(seconds <= 60, "after {seconds} s");
    Ok(format!("after {seconds} s, by the same agent"))
}

pub(super) fn internal_error(stock: &Stock) -> Result<String> {
    let vm = stock.create(1, "web", SECTOR)?;
    stock.says("web", "READY boots=1")?;
    stock.types("web", "x", "READY boots=2")?;
    let id = vm["id"].as_str().context("no id")?;
    let error = stock.on(1, &format!("grep -m 1 'KVM internal error' /var/log/libvirt/qemu/*-{id}.log"))?;
    Ok(format!("booted again after '{error}'"))
}

pub(super) fn doctor(stock: &Stock) -> Result<String> {
    let said = stock.on(2, "trefoil doctor --guest --timeout 10m --output json 2>/tmp/doctor || cat /tmp/doctor")?;
    let checks: Vec<Value> = serde_json::from_str(&said).with_context(|| said.clone())?;
    let names: Vec<&str> = checks.iter().filter_map(|check| check["name"].as_str()).collect();
    ensure!(names.contains(&"guest-kvm") && checks.iter().all(|check| check["result"] == "good"), "{said}");
    Ok(names.join(", "))
}
