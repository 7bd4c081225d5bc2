//! What only a host with KVM shows. The kernel's KVM, libvirt and QEMU are real; the CPU under them is emulated.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use testkit::{ceph::Ceph, cloud::until};

use super::stock::{SECTOR, Stock, TIMEOUT};
use crate::accept::{Seen, figure};

const UNLOAD: &str = "
    systemctl stop trefoil-agent
    rmmod kvm_amd
    rm /var/lib/trefoil/agent/hypervisor.json
    systemctl start trefoil-agent";
/// Tells a guest that never got its key from one that KVM has stopped and the agent has left so.
const GUEST_DIAGNOSIS: &str = "
    for domain in $(virsh list --all --name); do
        virsh domstate --reason $domain
        virsh qemu-monitor-command --hmp $domain info registers | grep -E '^(EIP|CS)' || true
        grep KVM /var/log/libvirt/qemu/$domain.log || true
    done
    journalctl --unit trefoil-agent --lines 10 --output cat";
const AGENT_PID: &str = "systemctl show --property MainPID trefoil-agent";

pub(super) fn late_module(stock: &Stock) -> Result<Seen> {
    let has_problem = |wanted: bool| {
        let has = || Ok(stock.ask("node show rack1")?.to_string().contains("KVM does not work"));
        until("the host's problem is up to date", TIMEOUT, || has().map(|has| (has == wanted).then_some(())))
    };
    stock.on(1, UNLOAD)?;
    let emulates = stock
        .uses(1, "qemu")
        .and_then(|()| has_problem(true))
        .and_then(|()| shows(stock, "alert list", "takes no new VMs without KVM"));
    let agent = stock.on(1, &format!("modprobe kvm_amd; {AGENT_PID}"))?;
    let loaded = Instant::now();
    emulates.and(stock.uses(1, "kvm"))?;
    let seconds = loaded.elapsed().as_secs();
    has_problem(false)?;
    ensure!(stock.on(1, AGENT_PID)? == agent, "the agent has restarted");
    Ok(figure(seconds <= 60, format!("after {seconds} s, by the same agent")))
}

pub(super) fn internal_error(stock: &Stock) -> Result<String> {
    stock.create(1, "web", SECTOR)?;
    stock.says("web", "READY boots=1")?;
    stock.types("web", "x", "READY boots=2").with_context(|| format!("{:?}", stock.on(1, GUEST_DIAGNOSIS)))?;
    shows(stock, "vm history web", "KVM internal error")?;
    Ok(format!("booted again after {}", stock.ask("vm show web")?["last_end_cause"]))
}

pub(super) fn doctor(stock: &Stock) -> Result<String> {
    let said = stock.on(2, "trefoil doctor --guest --timeout 10m --output json 2>/tmp/doctor || cat /tmp/doctor")?;
    let checks: Vec<Value> = serde_json::from_str(&said).with_context(|| said.clone())?;
    let names: Vec<&str> = checks.iter().filter_map(|check| check["name"].as_str()).collect();
    ensure!(names.contains(&"guest-kvm") && checks.iter().all(|check| check["result"] == "good"), "{said}");
    Ok(names.join(", "))
}

pub(super) fn linux(stock: &Stock) -> Result<String> {
    stock.ask("floating-ip pool 192.0.2.100-192.0.2.110")?;
    stock.ask("security-group show closed").or_else(|_| stock.ask("security-group create closed --in tcp/80"))?;
    boot(stock, 1, "--memory 512M --security-group closed")?;
    let bits = &stock.ask("vm show linux")?["address_bits"];
    stock.types("linux", "grep sizes /proc/cpuinfo\n", &format!("{bits} bits physical"))?;

    let floating = stock.ask("floating-ip create --vm linux")?;
    let ip = floating["address"].as_str().context("no address")?;
    let ping = || stock.beside(&format!("ping -c 2 -W 5 {ip}"));
    until("port 80 answers", TIMEOUT, || stock.beside(&format!("curl -s -m 10 --noproxy * {ip}")).map(Some))?;
    ensure!(ping().is_err(), "a ping has passed the security group");
    stock.ask("security-group set closed --add icmp")?;
    until("a ping passes", TIMEOUT, || ping().map(Some))?;
    stock.each("linux", &format!("security-group set closed --remove icmp; floating-ip delete {ip}"))?;

    stock.each("linux", "volume create db 16M --wait; volume attach db linux --wait")?;
    stock.types(
        "linux",
        "until [ -b /dev/vdc ]; do sleep 1; done; echo $((6*7))db >/dev/vdc; head -n 1 /dev/vdc\n",
        "42db",
    )?;
    stock.each("linux", "volume detach db --wait; volume delete db; vm resize linux --cpus 2 --memory 768M")?;
    let has_grown = "[ $(nproc) = 2 ] && grep -q 'MemTotal: *[67]' /proc/meminfo";
    stock.types("linux", &format!("until {has_grown}; do sleep 3; done; echo $((6*7))grown\n"), "42grown")?;
    Ok(format!("all of it, with {bits} address bits"))
}

pub(super) fn linux_warm_and_guarded(stock: &Stock) -> Result<String> {
    if stock.ask("image show warm").is_err() {
        stock.here(r#""$tree/image/build.sh" "$PWD/warm""#)?;
        stock.ask("image import warm --name warm --warm")?;
    }
    let options = "--image warm --network it --cpus 1 --memory 128M --disk 1G --recovery exclusive --timeout 15m";
    stock.create(2, "cold", options)?;
    // The host has one CPU, which the machine that it freezes needs.
    stock.ask("vm stop cold --grace 0 --wait")?;
    let frozen = "sleep 10; find /var/lib/trefoil/agent/warm -name frozen.json ! -path '*/boot/*'";
    until("rack2 has a frozen machine", 3 * TIMEOUT, || Ok(stock.on(2, frozen)?.lines().next().map(drop)))?;
    stock.create(2, "linux", options)?;
    is_ready(stock)?;
    ensure!(stock.log("linux")?.contains("TREFOIL-AWAKE"), "it has booted");
    stock.types("linux", "word=$((6*7))kept; echo $word\n", "42kept")?;
    super::confinement::is_paused_while_cut_off(stock, "linux")?;
    stock.types("linux", "echo $word\n", "42kept")?;
    Ok("it woke from saved memory, was stopped, and went on".into())
}

pub(super) fn ceph(stock: &Stock) -> Result<String> {
    let ceph = stock.ceph()?;
    stock.ask(&format!("storage-pool create fast --fsid {} --ceph-pool trefoil --size 99G", ceph.fsid()))?;
    // An emulated host's first probe may run out of time.
    until("both hosts can use the pool", TIMEOUT, || {
        Ok((stock.ask("storage-pool show fast")?["usable_nodes"] == 2).then_some(()))
    })?;
    let seen = recovers_in_ceph(stock, &ceph).and_then(|()| fills_up(stock, &ceph));
    let cleared = stock.ask("vm delete linux --wait");
    until("the pool is gone", TIMEOUT, || stock.ask("storage-pool delete fast --force").map(Some))?;
    seen.and(cleared)?;
    Ok(ceph.ceph(&["version"])?.split(" (").next().unwrap_or_default().into())
}

fn recovers_in_ceph(stock: &Stock, ceph: &Ceph) -> Result<()> {
    boot(stock, 1, "--memory 128M --storage-pool fast")?;
    ceph.kill("mon.a")?;
    stock.types("linux", "echo $((6*7))kept >/word; sync; cat /word\n", "42kept")?;
    stock.here("kill -STOP $(cat 1.pid)")?;
    let has_moved =
        || stock.ask("vm show linux").map(|vm| (vm["node"] == "rack2" && vm["status"] == "running").then_some(()));
    let moved = until("it runs on rack2", 2 * TIMEOUT, has_moved);
    stock.here("kill -CONT $(cat 1.pid)")?;
    moved.and_then(|()| is_ready(stock))?;
    stock.types("linux", "cat /word\n", "42kept")?;
    stock.node_is("rack1", "up")
}

fn fills_up(stock: &Stock, ceph: &Ceph) -> Result<()> {
    let counts: Value = serde_json::from_str(&ceph.ceph(&["df", "--format=json"])?)?;
    let stored = counts["pools"][0]["stats"]["stored"].as_u64().context("no count")?;
    ceph.ceph(&["osd", "pool", "set-quota", Ceph::POOL, "max_bytes", &(stored * 10 / 9).to_string()])?;
    shows(stock, "alert list", "storage-pool-filling")?;
    is_refused(stock, "volume create more 16M --storage-pool fast", "full")
}

pub(super) fn passthrough(stock: &Stock) -> Result<String> {
    stock.ask("device-class show nvme").or_else(|_| stock.ask("device-class create nvme"))?;
    for (used, cause) in [("block/vda", "its disk vda"), ("class/net/eth0", "its interface eth0")] {
        let address = stock.on(2, &format!("basename $(realpath /sys/{used}/device/..)"))?;
        is_refused(stock, &format!("device-class add nvme --node rack2 {address}"), cause)?;
    }
    stock.ask("device-class add nvme --node rack2 01:00")?;
    stock.ask("device-class quota nvme 2")?;
    boot(stock, 2, "--memory 128M --device nvme")?;
    super::confinement::is_confined(stock, "linux")?;
    stock.types("linux", "echo $((6*7))word >/dev/nvme0n1; sync; echo $((6*7))written\n", "42written")?;
    stock.here("grep -q 42word nvme.raw").context("the word is not on the disk")?;
    stock.ask(&format!("vm create second {SECTOR} --device nvme --no-wait"))?;
    shows(stock, "vm show second", "too few free devices")?;
    is_refused(stock, "vm migrate linux", "stop it to move it")?;
    stock.ask("vm delete linux")?;
    stock.says("second", "READY boots=1")?;

    stock.ask("vm stop second --grace 0 --wait")?;
    let id = "/sys/bus/pci/devices/0000:01:00.0/device";
    stock.on(2, &format!("echo 0xbeef >/run/other; mount --bind /run/other {id}"))?;
    let refused = stock.ask("vm start second --no-wait").and_then(|_| {
        ["vm show second", "alert list"].iter().try_for_each(|line| shows(stock, line, "another device is at"))
    });
    stock.on(2, &format!("umount {id}"))?;
    refused.map(|()| "all of it".into())
}

fn boot(stock: &Stock, host: usize, options: &str) -> Result<()> {
    stock.create(
        host,
        "linux",
        &format!("--image trefoil/small --network it --cpus 1 --disk 1G --timeout 15m {options}"),
    )?;
    is_ready(stock)
}

pub(super) fn is_ready(stock: &Stock) -> Result<()> {
    until("Linux has booted", 3 * TIMEOUT, || Ok(stock.log("linux")?.contains("TREFOIL-READY").then_some(())))
}

fn shows(stock: &Stock, line: &str, text: &str) -> Result<()> {
    until(&format!("{line} says {text}"), TIMEOUT, || Ok(stock.ask(line)?.to_string().contains(text).then_some(())))
}

fn is_refused(stock: &Stock, line: &str, cause: &str) -> Result<()> {
    let said = stock.ask(line).map_err(|error| format!("{error:#}"));
    ensure!(said.as_ref().is_err_and(|error| error.contains(cause)), "{line}: {said:?}");
    Ok(())
}
