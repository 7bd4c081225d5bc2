//! Guests whose disks are on a real NFS server, on hosts that have the kernel's client.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use testkit::{cloud::until, nfs::Ganesha};

use super::stock::{SECTOR, Stock, TIMEOUT};
use crate::accept::{Seen, median};

pub(super) mod imports;

const OUTAGE: Duration = Duration::from_secs(300);

/// A guest of `sector.s` named `box`, and the numbers in its memory and on its disk.
struct Guest<'a> {
    stock: &'a Stock,
    in_memory: u8,
    on_disk: u8,
}

impl<'a> Guest<'a> {
    fn create(stock: &'a Stock, options: &str) -> Result<Self> {
        stock.create(1, "box", &format!("{SECTOR} {options}"))?;
        let mut guest = Self { stock, in_memory: 0, on_disk: 0 };
        guest.has_booted().map(|()| guest)
    }

    fn has_booted(&mut self) -> Result<()> {
        (self.in_memory, self.on_disk) = (0, self.on_disk + 1);
        self.stock.says("box", &format!("READY boots={}", digit(self.on_disk)))
    }

    /// Runs commands, and checks that the guest has kept both numbers.
    fn survives(&mut self, lines: &str) -> Result<()> {
        self.stock.each("box", lines)?;
        (self.in_memory, self.on_disk) = (self.in_memory + 1, self.on_disk + 1);
        self.stock.types("box", "cw", &format!("disk={}", digit(self.on_disk)))?;
        self.stock.says("box", &format!("count={}", digit(self.in_memory)))
    }
}

fn digit(number: u8) -> char {
    char::from(b'0' + number)
}

/// Runs an attempt with the pool `nas`, and removes that afterwards.
fn with_pool(stock: &Stock, attempt: impl FnOnce(&Ganesha) -> Result<(bool, String)>) -> Result<Seen> {
    if let Some(why) = testkit::nfs::missing() {
        return Ok(Seen::Skipped(why));
    }
    let server = stock.nfs()?;
    let create = format!("storage-pool create nas --nfs 192.0.2.254:{} --wait", server.export().display());
    until("the pool is made", TIMEOUT / 5, || stock.ask(&create).map(Some))?;
    let seen = usable(stock, "nas").and_then(|()| attempt(&server));
    server.set_away(false)?;
    let cleared = until("the pool is gone", TIMEOUT, || {
        for (noun, rows) in [("vm", "vms"), ("volume snapshot", "volume_snapshots"), ("volume", "volumes")] {
            for row in stock.ask(&format!("{noun} list"))?[rows].as_array().into_iter().flatten() {
                stock.ask(&format!("{noun} delete {} --wait", row["id"].as_str().unwrap_or_default()))?;
            }
        }
        stock.ask("setting set image-pool local")?;
        stock.ask("storage-pool delete nas").map(Some)
    });
    let seen = seen?;
    cleared?;
    ensure!(stock.here(&format!("find '{}' -type f", server.files()))?.is_empty(), "files are left");
    until("nothing is mounted", TIMEOUT, || {
        Ok(stock.on(1, "grep nfs-pools /proc/mounts || true")?.is_empty().then_some(()))
    })?;
    Ok(seen.into())
}

fn usable(stock: &Stock, pool: &str) -> Result<()> {
    until("both hosts can use the pool", TIMEOUT, || {
        let shown = stock.ask(&format!("storage-pool show {pool}"))?;
        ensure!(shown["usable_nodes"] == 2, "{}", shown["access"]);
        Ok(Some(()))
    })
}

pub(super) fn everyday(stock: &Stock) -> Result<Seen> {
    with_pool(stock, |server| {
        let began = Instant::now();
        stock.ask("setting set image-pool nas")?;
        let mut guest = Guest::create(stock, "--storage-pool nas --data-disk db=16M")?;
        for host in [1, 2] {
            let journal =
                stock.on(host, &format!("journalctl -u trefoil-agent --since=-{}s", began.elapsed().as_secs()))?;
            ensure!(!journal.contains("Permission denied"), "the change of the pool has unmounted it: {journal}");
        }
        guest.survives(
            "volume create vol 16M --storage-pool nas --wait; volume grow vol 24M --wait; volume attach vol box --wait",
        )?;
        guest.survives(
            "vm grow-disk box root 128M --wait; volume snapshot create vol before --wait; backup create box --wait",
        )?;
        let increment = stock.ask("backup create box --wait")?["copy"].take();
        ensure!(increment["parent"].as_str().is_some_and(|it| !it.is_empty()), "it is no increment: {increment}");
        let (backed_up, digest) = (guest.on_disk, increment["digest"].as_str().unwrap_or_default());
        until("the backup is only in the pool", TIMEOUT, || {
            let on_disk =
                |host| stock.on(host, &format!("find /var/lib/trefoil* -path '*images*' -name '{digest}*' -size +0"));
            let shown = stock.ask(&format!("image show {}", increment["id"].as_str().unwrap_or_default()))?;
            Ok((shown["safety"] == "single" && on_disk(1)?.is_empty() && on_disk(2)?.is_empty()).then_some(()))
        })?;
        ensure!(!stock.here(&format!("find '{}' -name 00000000", server.files()))?.is_empty(), "no object");
        guest.survives("vm migrate box --live --wait")?;
        stock.each(
            "box",
            "vm stop box --grace 0 --wait; snapshot create box off --wait; vm migrate box --wait; vm start box --wait",
        )?;
        guest.has_booted()?;
        let restore = format!(
            "backup restore {} --in-place --discard-changes --wait",
            increment["id"].as_str().unwrap_or_default()
        );
        stock.each("box", &format!("vm stop box --grace 0 --wait; {restore}; vm start box --wait"))?;
        guest.on_disk = backed_up;
        guest.has_booted()?;
        let status = stock.ask("status")?.to_string();
        ensure!(
            status.contains("single point of failure") && stock.ask("bill show")?.to_string().contains("vol-"),
            "{status}"
        );
        Ok((true, "all of it".into()))
    })
}

pub(super) fn away(stock: &Stock) -> Result<Seen> {
    with_pool(stock, |server| {
        let mut guest = Guest::create(stock, "--storage-pool nas")?;
        let (began, nodes) = (Instant::now(), || stock.ask("node list"));
        server.set_away(true)?;
        stock.presses("box", "w")?;
        until("an alert", TIMEOUT, || {
            Ok(stock.ask("alert list")?.to_string().contains("storage-pool-unreachable").then_some(()))
        })?;
        let alerted = began.elapsed();
        // libvirtd looks at each guest again when it starts.
        stock.on(1, "systemctl restart libvirtd trefoil-agent")?;
        stock.node_is("rack1", "up")?;
        stock.create(1, "local", &format!("{SECTOR} --storage-pool local"))?;
        stock.says("local", "READY boots=1")?;
        stock.ask("vm stop local --grace 0 --wait")?;
        let waits = format!("journalctl -u libvirtd --since=-{}s | grep GetXMLDesc || true", began.elapsed().as_secs());
        let waits = stock.on(1, &waits)?;
        ensure!(waits.is_empty(), "a scan has waited for the guest that hangs: {waits}");
        until("the outage is over", 2 * OUTAGE, || {
            ensure!(!nodes()?.to_string().contains("\"lost\""), "a host is lost");
            Ok((began.elapsed() >= OUTAGE).then_some(()))
        })?;
        server.set_away(false)?;
        guest.on_disk += 1;
        stock.says("box", &format!("disk={}", digit(guest.on_disk)))?;
        until("it runs", TIMEOUT, || Ok((stock.ask("vm show box")?["status"] == "running").then_some(())))?;
        guest.survives("vm show box")?;
        Ok((
            alerted <= Duration::from_secs(60),
            format!("an alert after {alerted:.0?}; the rest as promised, with a restart of libvirtd"),
        ))
    })
}

/// Freezes a host until `box` runs on the other one, and returns how long that took.
fn lose(stock: &Stock, host: usize) -> Result<Duration> {
    let (began, name) = (Instant::now(), format!("rack{host}"));
    stock.here(&format!("kill -STOP $(cat {host}.pid)"))?;
    let has_moved =
        || stock.ask("vm show box").map(|vm| (vm["node"] != name && vm["status"] == "running").then_some(()));
    let moved = until("it runs elsewhere", 2 * TIMEOUT, has_moved).map(|()| began.elapsed());
    stock.here(&format!("kill -CONT $(cat {host}.pid)"))?;
    let took = moved?;
    stock.node_is(&name, "up")?;
    until("the old guest is gone", TIMEOUT, || Ok(stock.on(host, "virsh list --name")?.is_empty().then_some(took)))
}

pub(super) fn takeover(stock: &Stock) -> Result<Seen> {
    with_pool(stock, |_| {
        let mut guest = Guest::create(stock, "--storage-pool nas")?;
        guest.survives("vm show box")?;
        let took = lose(stock, 1)?;
        guest.has_booted()?;
        guest.survives("vm show box")?;
        Ok((true, format!("it ran elsewhere after {took:.0?}, with its last write")))
    })
}

/// Runs an attempt with the pools `nas` and `fast`. The second is in Ceph, and no host has a daemon of it.
fn with_both_pools(stock: &Stock, attempt: impl FnOnce() -> Result<(bool, String)>) -> Result<Seen> {
    with_pool(stock, |_| {
        let ceph = stock.ceph()?;
        let create =
            format!("storage-pool create fast --fsid {} --ceph-pool trefoil --size 99G --no-wait", ceph.fsid());
        stock.ask(&create)?;
        let seen = usable(stock, "fast").and_then(|()| attempt());
        let cleared = stock.ask("vm delete box --wait");
        until("Ceph's pool is gone", TIMEOUT, || stock.ask("storage-pool delete fast --force").map(Some))?;
        seen.and_then(|seen| cleared.map(|_| seen))
    })
}

pub(super) fn failover(stock: &Stock) -> Result<Seen> {
    with_both_pools(stock, || {
        let losses = |pool| {
            let mut guest = Guest::create(stock, &format!("--storage-pool {pool}"))?;
            let times = [1, 2, 1].map(|host| lose(stock, host).and_then(|took| guest.has_booted().map(|()| took)));
            times.into_iter().collect::<Result<Vec<_>>>()
        };
        let on_nfs = losses("nas")?;
        stock.ask("vm delete box --wait")?;
        let in_ceph = losses("fast")?;
        let ratio = median(on_nfs.clone()).div_duration_f64(median(in_ceph.clone()));
        Ok((ratio <= 1.3, format!("{ratio:.2}: {on_nfs:.1?} beside {in_ceph:.1?}")))
    })
}

pub(super) fn moves(stock: &Stock) -> Result<Seen> {
    with_both_pools(stock, || {
        let mut guest = Guest::create(stock, "--storage-pool local --data-disk db=16M")?;
        for pool in ["nas", "fast", "local", "fast", "nas", "local"] {
            guest.survives(&format!("vm move-disk box {pool} --wait"))?;
        }
        stock.ask("volume create vol 16M --storage-pool local --wait")?;
        guest.survives("volume attach vol box --wait; volume move vol nas --wait; vm migrate box --wait")?;
        // The boot sector was in the overlay's image only.
        stock.each("box", "vm stop box --grace 0 --wait; vm start box --wait")?;
        guest.has_booted()?;
        Ok((true, "each way, and a volume alone".into()))
    })
}
