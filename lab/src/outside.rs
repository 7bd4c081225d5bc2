//! Connects the cloud to this machine's network, for `trefoil up --internet`: one cable, a route, and address translation for
//! what leaves.

use std::{fs, path::Path};

use anyhow::{Context, Result, ensure};
use nix::ifaddrs::getifaddrs;

use super::{
    cloud::{Cloud, namespace_prefix},
    place::Place,
    process::{ProcessId, run},
    switch,
};

/// Address of this machine in the hosts' network, a /16.
pub const MACHINE: &str = "10.77.255.254";
const RANGE: &str = "10.77.0.0/16";
const DEVICE: &str = "tflab";
const FORWARD: &str = "/proc/sys/net/ipv4/ip_forward";
/// Exists while this cloud has made the machine a router, which it was not before.
const ROUTER: &str = "made-router";
/// Exists while the cloud is connected.
const JOINED: &str = "joined";
/// File with the name servers that `/etc/resolv.conf` hides behind a server on the machine itself.
const RESOLVERS: &str = "/run/systemd/resolve/resolv.conf";

/// Checks that no local interface has an address in the range that `--internet` needs.
///
/// # Errors
/// When the machine is in a network of the same range, as with another such cloud.
pub fn check() -> Result<()> {
    for link in getifaddrs()? {
        let address = link.address.and_then(|address| address.as_sockaddr_in().map(|address| address.ip()));
        let taken = address.is_some_and(|ip| ip.octets()[..2] == [10, 77]);
        ensure!(!taken, "--internet needs the range {RANGE}, and {} has an address of it", link.interface_name);
    }
    Ok(())
}

/// Connects the cloud to the outside through this machine, with IP forwarding and NAT.
///
/// # Errors
/// When the kernel refuses.
pub async fn join(cloud: &Cloud) -> Result<()> {
    switch::plug_machine(cloud, DEVICE).await?;
    let here = |words: &'static [&'static str]| run(&cloud.dir, &Place::Here, words);
    here(&["ip", "address", "add", "10.77.255.254/16", "dev", DEVICE]).await?;
    here(&["ip", "link", "set", DEVICE, "up"]).await?;
    if fs::read_to_string(FORWARD)?.trim() == "0" {
        fs::write(cloud.dir.join(ROUTER), "")?;
        fs::write(FORWARD, "1").with_context(|| format!("cannot write {FORWARD}"))?;
    }
    let table = table(&cloud.dir);
    let rules = format!(
        "add table ip {table}; add chain ip {table} out {{ type nat hook postrouting priority srcnat; }}; \
         add rule ip {table} out ip saddr {RANGE} oifname != \"{DEVICE}\" masquerade"
    );
    run(&cloud.dir, &Place::Here, &["nft", &rules]).await?;
    fs::write(cloud.dir.join(JOINED), "")?;
    for boot in cloud.hosts.iter().filter_map(|host| host.boot) {
        lead_out(cloud, boot.init).await?;
    }
    Ok(())
}

/// Gives a booted host a default route and name servers; does nothing when the cloud is not connected.
///
/// # Errors
/// When the kernel refuses.
pub async fn lead_out(cloud: &Cloud, init: ProcessId) -> Result<()> {
    if !cloud.dir.join(JOINED).exists() {
        return Ok(());
    }
    let place = Place::Host(init);
    run(&cloud.dir, &place, &["ip", "route", "replace", "default", "via", MACHINE]).await?;
    // The host has a /run of its own.
    let resolvers = fs::read_to_string(RESOLVERS).unwrap_or_default();
    let copy = format!("mkdir -p /run/systemd/resolve && cat >{RESOLVERS} <<'END'\n{resolvers}\nEND");
    run(&cloud.dir, &place, &["sh", "-c", &copy]).await.map(|_| ())
}

/// Disconnects the cloud; does nothing when it was never connected.
///
/// # Errors
/// When the rules stay.
pub async fn leave(dir: &Path) -> Result<()> {
    if fs::remove_file(dir.join(ROUTER)).is_ok() {
        fs::write(FORWARD, "0")?;
    }
    if dir.join(JOINED).exists() {
        // The device may be gone with the switch.
        drop(run(dir, &Place::Here, &["ip", "link", "delete", DEVICE]).await);
    }
    let table = table(dir);
    let is_there = run(dir, &Place::Here, &["nft", "list", "table", "ip", &table]).await.is_ok();
    if is_there {
        run(dir, &Place::Here, &["nft", "delete", "table", "ip", &table]).await?;
    }
    Ok(())
}

fn table(dir: &Path) -> String {
    namespace_prefix(dir).replace('-', "_") + "out"
}
