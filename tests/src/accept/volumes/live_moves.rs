//! Moves the disks of a real guest between its host and Ceph while it counts.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use testkit::{
    cloud::{CHANGE, rows, until},
    counter::Counter,
    storage_cloud::{HOSTS, POOL, StorageCloud},
};

use super::{Measured, Site, median};
use crate::demo::quorum;

const NAME: &str = "mover";
/// The image's partitions, without what a guest writes there. An overlay has these bytes only in its image.
const FIND_DB: &str = "db=/dev/$(grep -lx db /sys/block/vd*/serial | cut -d/ -f4)";
const DIGEST: &str =
    "dd if=/dev/vda bs=1M count=1 iflag=direct 2>/dev/null | md5sum; dd if=$db bs=1M iflag=direct 2>/dev/null | md5sum";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Cancel,
    TargetFills,
    Leader,
    Agent(End),
    Libvirtd(End),
    Qemu(End),
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum End {
    Source,
    Destination,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    Begun,
    Copying,
    /// The source has reported that the guest has left, or the move has ended already.
    Left,
}

struct Mover<'a> {
    storage: &'a StorageCloud,
    counter: Counter,
    digest: String,
}

pub(super) fn both_ways(site: &mut Site) -> Measured {
    let mut mover = Mover::create(&site.storage)?;
    let (boot, mut pauses) = (mover.run("cat /proc/sys/kernel/random/boot_id")?, [Vec::new(), Vec::new()]);
    for pool in [POOL, "local", POOL, "local"] {
        for (line, pauses) in
            [format!("vm move-disk {NAME} {pool}"), format!("vm migrate {NAME}")].iter().zip(&mut pauses)
        {
            pauses.push(mover.pause_of(&format!("{line} --wait"))?);
            ensure!(mover.is_whole()? == pool, "it is not in {pool} after '{line}'");
        }
    }
    ensure!(mover.run("cat /proc/sys/kernel/random/boot_id")? == boot, "the guest was started again");
    let began = Instant::now();
    mover.storage.run(&format!("vm move-disk {NAME} {POOL} --rate 4MiB --wait"))?;
    let limited = began.elapsed();
    ensure!(limited >= Duration::from_secs(6), "over 32 MiB were copied within {limited:.1?}");
    mover.storage.has_moved(NAME)?;
    mover
        .storage
        .run(&format!("backup create {NAME} --wait; vm stop {NAME} --grace 0 --wait; vm start {NAME} --wait"))?;
    mover.is_whole()?;
    mover.delete()?;
    let [moved, migrated] = pauses.map(median);
    let ratio = moved.as_secs_f64() / migrated.as_secs_f64();
    Ok((
        ratio <= 1.2,
        format!(
            "equal bytes; {ratio:.2} times: {moved:.2?} beside {migrated:.2?}, medians of 4; {limited:.0?} at 4 MiB/s"
        ),
    ))
}

pub(super) fn interrupted(site: &mut Site) -> Measured {
    use {End::*, Fault::*};
    let mut mover = Mover::create(&site.storage)?;
    let kills = [
        Leader,
        Agent(Source),
        Agent(Destination),
        Libvirtd(Source),
        Libvirtd(Destination),
        Qemu(Destination),
        Qemu(Source),
    ];
    let at_each_step =
        [Step::Begun, Step::Copying, Step::Left].into_iter().flat_map(|step| kills.map(|kill| (kill, step)));
    let (mut all, mut moved) = (0, 0);
    for (fault, step) in [(Cancel, Step::Copying), (TargetFills, Step::Copying)].into_iter().chain(at_each_step) {
        let has_moved = mover.interrupt(fault, step).with_context(|| format!("{fault:?} when it is {step:?}"))?;
        ensure!(!has_moved || fault != Cancel, "a cancelled move has ended");
        (all, moved) = (all + 1, moved + usize::from(has_moved));
    }
    mover.delete()?;
    Ok((
        true,
        format!(
            "{all} faults; {moved} moves ended and the others were given up; each time the guest had all its bytes"
        ),
    ))
}

impl<'a> Mover<'a> {
    fn create(storage: &'a StorageCloud) -> Result<Self> {
        // The disk is small, because an older QEMU counts its empty parts against the rate.
        let options = "--image guest --flavor it --disk 128M --storage-pool local --data-disk db=16M";
        let counter = Counter::create(storage, NAME, options)?;
        let mut mover = Self { storage, counter, digest: String::new() };
        mover.run("dd if=/dev/urandom of=$db bs=1M count=16 conv=fsync")?;
        mover.digest = mover.run(DIGEST)?;
        Ok(mover)
    }

    fn run(&self, script: &str) -> Result<String> {
        self.counter.guest.runs(&self.storage.cloud, &format!("{FIND_DB}; {script}"))
    }

    fn show(&self) -> Result<Value> {
        self.storage.ask(&format!("vm show {NAME}"))
    }

    /// Runs a command that migrates the guest, and returns the longest time in which it printed nothing on any host.
    fn pause_of(&self, line: &str) -> Result<Duration> {
        let (cloud, id) = (&self.storage.cloud, &self.counter.guest.id);
        let logs = HOSTS.map(|host| cloud.dir().join(host).join("data/vms").join(id).join("console.log"));
        let lengths = || logs.each_ref().map(|log| std::fs::metadata(log).map_or(0, |it| it.len()));
        self.run("(while echo >/dev/console; do usleep 20000; done) >/dev/null 2>&1 & echo $! >/run/ticker")?;
        let longest = std::thread::scope(|scope| {
            let command = scope.spawn(|| self.storage.run(line));
            let (mut before, mut printed, mut longest) = (lengths(), Instant::now(), Duration::ZERO);
            while !command.is_finished() {
                std::thread::sleep(Duration::from_millis(5));
                longest = longest.max(printed.elapsed());
                if std::mem::replace(&mut before, lengths()).iter().zip(&before).any(|(old, new)| new > old) {
                    printed = Instant::now();
                }
            }
            command.join().expect("it does not panic").map(|()| longest)
        })?;
        self.storage.has_moved(NAME)?.runs(cloud, "kill $(cat /run/ticker)").map(|_| longest)
    }

    /// Returns whether the disks have moved in spite of the fault.
    fn interrupt(&mut self, fault: Fault, step: Step) -> Result<bool> {
        let (storage, cloud, from) = (self.storage, &self.storage.cloud, self.show()?);
        let to = if from["storage_pool"] == POOL { "local" } else { POOL };
        let (flushed, rate) = (self.counter.flushed(cloud)?, if step == Step::Copying { "8MiB" } else { "1GiB" });
        let asked = storage.ask(&format!("vm move-disk {NAME} {to} --rate {rate} --no-wait"))?;
        let node = |end| {
            if end == End::Source { &from["node"] } else { &asked["migration"]["node"] }.as_str().unwrap_or_default()
        };
        until(&format!("it is {step:?}"), CHANGE, || {
            let vm = self.show()?;
            let is_over = vm["migration"]["stage"] != "moving" || vm["migration"]["left"] == true;
            Ok((is_over
                || step == Step::Begun
                || (step == Step::Copying && vm["progress"]["percent"].as_u64() > Some(0)))
            .then_some(()))
        })?;
        let kill = |end, files: &str| {
            let script = format!("for file in {files}; do [ ! -e $file ] || kill -KILL $(cat $file) || true; done");
            cloud.run(&["lab", "exec", node(end), "sh", "-c", &script]).map(drop)
        };
        let restart =
            |member: &str| ["kill", "start"].iter().try_for_each(|verb| cloud.run(&["lab", verb, member]).map(drop));
        match fault {
            Fault::Cancel => storage.run(&format!("vm move-disk {NAME} --cancel"))?,
            Fault::TargetFills => {
                storage.ceph.set_full(true)?;
                self.counter.counts(cloud).context("the guest must not wait for its target")?;
                storage.ceph.set_full(false)?;
            }
            Fault::Leader => restart(&quorum::whole(cloud)?.leader_name()?)?,
            Fault::Agent(end) => restart(node(end))?,
            Fault::Libvirtd(end) => {
                kill(end, "/run/libvirtd.pid").and_then(|()| cloud.run(&["lab", "start", node(end)]).map(drop))?
            }
            Fault::Qemu(end) => kill(end, &format!("/run/libvirt/qemu/*{}.pid", self.counter.guest.id))?,
        }
        let pool = self.is_whole()?;
        let numbers = self.run("sh /run/numbers | wc -l")?.trim().parse::<u64>()?;
        ensure!(numbers >= flushed, "it had flushed {flushed}, and its disk has {numbers}");
        Ok(pool == to)
    }

    /// Waits until the guest counts and nothing of a move is left, and checks its bytes. Returns its pool.
    fn is_whole(&mut self) -> Result<String> {
        let storage = self.storage;
        let vm = until("it runs, and no move is left", 2 * CHANGE, || {
            let vm = self.show()?;
            ensure!(
                vm["status"] == "running" && vm["migration"].is_null(),
                "{} {} {}",
                vm["status"],
                vm["migration"],
                vm["reason"]
            );
            Ok(Some(vm))
        })?;
        self.counter.has_booted(storage)?;
        // On a busy machine, one request is too short for an emulated guest to read its disks.
        let digest = until("it reads its disks", 2 * CHANGE, || self.run(DIGEST).map(Some))?;
        ensure!(digest == self.digest && self.counter.late_writes(&storage.cloud)? == 0, "its bytes have changed");
        let pool = vm["storage_pool"].as_str().unwrap_or_default().to_owned();
        until("only the disks that count are left", CHANGE, || {
            let (volumes, images) = (rows(storage.ask("volume list")?, "volumes")?, storage.ceph.images()?);
            let has_folder =
                |host: &&&str| storage.cloud.dir().join(host).join("data/vms").join(&self.counter.guest.id).exists();
            let counts = (
                volumes.len(),
                images.iter().filter(|it| it.contains("-vol-")).count(),
                HOSTS.iter().filter(has_folder).count(),
            );
            // The cloud's other guest has one volume.
            let expected = if pool == POOL { 3 } else { 1 };
            ensure!(counts == (expected, expected, 1), "volumes, images and folders: {counts:?}");
            Ok(Some(pool.clone()))
        })
    }

    fn delete(self) -> Result<()> {
        self.storage.run(&format!("vm delete {NAME} --wait"))
    }
}
