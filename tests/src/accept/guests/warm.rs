//! Tests warm images on real hosts: how much sooner their machines answer, and that each machine has its own identity.

use std::{
    fs::{self, File},
    os::unix::fs::FileExt,
    thread,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

use anyhow::{Context, Result, ensure};
use testkit::{
    cloud::{CHANGE, Cloud, processes_in, until},
    cluster::process::{from_ticks, inspect},
    wait::Wait,
    warm::{HOST, Owner},
};

use super::{booted::judged_with_image, figure};
use crate::accept::{Seen, median};

const ROUNDS: usize = 10;
const SMALL: &str = "--image warm --flavor small --network blue";
/// Script that prints a guest's identity. The machine id is generated right after the wake, before the kernel could have reseeded
/// by itself.
const IDENTITY: &str = "cat /etc/machine-id /proc/sys/kernel/random/uuid /proc/sys/kernel/random/boot_id \
    /sys/class/net/eth0/address /run/who && head -c 16 /dev/urandom | md5sum && ! ls /sys/bus/*/drivers | grep vmgenid";

/// Times the start of warm and cold machines from identical images, alternately.
pub fn beside_cold() -> Seen {
    with_owner(|cloud, owner| {
        owner.ask(&format!("image import {} --name cold", cloud.dir().join("image").display()))?;
        owner.first("first", "tiny")?;
        owner.ask("vm suspend first --wait")?;
        let (network, host) = (owner.network()?, cloud.run(&["lab", "exec", HOST, "readlink", "/proc/self/ns/pid"])?);
        let mut runs = [Vec::new(), Vec::new()];
        for round in 0..ROUNDS {
            for (image, runs) in ["warm", "cold"].into_iter().zip(&mut runs) {
                // Use a new address each time, because neighbours cache the MAC address of its previous owner.
                let options = format!(
                    "--image {image} --flavor tiny --network blue,ip=10.0.0.{}",
                    100 + 2 * round + usize::from(image == "cold")
                );
                let (before, began) = (cpu_time(host.trim())?, Instant::now());
                let took = owner.timed(image, &options, Some(&network))?;
                let cpu = cpu_time(host.trim())?.saturating_sub(before);
                owner.booted(image)?;
                runs.push([took, cpu, began.elapsed()]);
                owner.ask(&format!("vm delete {image} --wait"))?;
            }
        }
        let [(time, answer), (cpu, used), (_, finished)] = [0, 1, 2].map(|figure| {
            let [warm, cold] = runs.each_ref().map(|runs| median(runs.iter().map(|run| run[figure]).collect()));
            let times = cold.div_duration_f64(warm);
            (times, format!("{warm:.2?} beside {cold:.2?}: 1/{times:.1}"))
        });
        Ok(figure(time >= 4.0 && cpu >= 5.0, format!("{answer}; CPU {used}; until the boot has finished {finished}")))
    })
}

/// Times ten warm machines that are created at once, and ten cold ones.
pub fn ten_at_once() -> Seen {
    with_owner(|cloud, owner| {
        owner.ask(&format!("image import {} --name cold", cloud.dir().join("image").display()))?;
        owner.ask("setting set overcommit-cpu-permille 64000")?;
        owner.first("first", "tiny")?;
        owner.ask("vm suspend first --wait")?;
        let network = &owner.network()?;
        let slowest = |image: &str, first: u8| -> Result<Duration> {
            let options = |last| format!("--image {image} --flavor tiny --network blue,ip=10.0.0.{last}");
            let one = |last: u8| owner.timed(&format!("m{last}"), &options(last), Some(network));
            let times: Result<Vec<_>> = thread::scope(|scope| {
                let all: Vec<_> = (first..first + 10).map(|last| scope.spawn(move || one(last))).collect();
                all.into_iter().map(|one| one.join().expect("it does not panic")).collect()
            });
            (first..first + 10).try_for_each(|last| owner.ask(&format!("vm delete m{last} --wait")).map(drop))?;
            Ok(times?.into_iter().max().unwrap_or_default())
        };
        let (warm, cold) = (slowest("warm", 100)?, slowest("cold", 110)?);
        Ok(figure(3 * warm <= cold, format!("{warm:.1?} beside {cold:.1?}: 1/{:.1}", cold.div_duration_f64(warm))))
    })
}

/// Checks the properties that the copies of one frozen machine must have.
pub fn copies() -> Seen {
    with_owner(|cloud, owner| {
        owner.first("first", "small")?;
        owner.ask("vm delete first --wait")?;
        twins(cloud, owner)?;
        let after_kill = killed_agent(cloud, owner)?;
        damaged(owner)?;
        like_any_other(owner, "twin-1")?;
        Ok(Seen::Reached(format!("all of it; {after_kill}")))
    })
}

fn twins(cloud: &Cloud, owner: &Owner) -> Result<()> {
    let script = cloud.dir().join("user-data");
    fs::write(&script, "#!/bin/sh\nhostname >>/data/ran\n")?;
    // Let the frozen machine's clock fall behind.
    thread::sleep(Duration::from_secs(3));
    let began = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    owner.ask(&format!("vm create twin --count 2 {SMALL} --user-data {} --wait-for boot", script.display()))?;
    let meanwhile = began - 1..=SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs() + 1;
    for name in ["twin-1", "twin-2"] {
        owner.must_be_warm(name)?;
        until("its user data has run once", CHANGE, || {
            Ok((owner.inside(name, "cat /data/ran")? == [name]).then_some(()))
        })?;
        let log = console(owner, name)?;
        let time = log.split_whitespace().find_map(|word| word.strip_prefix("time=")?.parse::<u64>().ok());
        ensure!(time.is_some_and(|time| meanwhile.contains(&time)), "it did not wake in {meanwhile:?}: {log}");
    }
    let (one, two) = (owner.inside("twin-1", IDENTITY)?, owner.inside("twin-2", IDENTITY)?);
    ensure!(one.len() == 6 && one.iter().all(|line| !two.contains(line)), "they share something: {one:?} {two:?}");
    owner.ask("vm delete twin-2 --wait").map(drop)
}

/// Kills the agent when QEMU has started, which is most often before the guest has its card.
fn killed_agent(cloud: &Cloud, owner: &Owner) -> Result<&'static str> {
    let vm = owner.ask(&format!("vm create orphan {SMALL}"))?;
    let log = owner.on_host(&format!("vms/{}/console.log", vm["id"].as_str().context("it has no id")?));
    Wait::new("its QEMU starts", CHANGE).every(Duration::from_millis(5)).block_until(|| log.exists())?;
    cloud.run(&["lab", "kill", HOST])?;
    cloud.run(&["lab", "start", HOST])?;
    owner.booted("orphan")?;
    ensure!(owner.inside("orphan", "hostname; cat /data/boots")? == ["orphan", "1"], "it is not itself");
    let woke = console(owner, "orphan")?.contains("TREFOIL-AWAKE");
    owner.ask("vm delete orphan --wait")?;
    Ok(if woke { "the killed agent's machine had woken" } else { "the killed agent's machine booted cold" })
}

fn damaged(owner: &Owner) -> Result<()> {
    let memory = owner.frozen().context("the frozen machine is gone")?.join("memory");
    File::options().write(true).open(memory)?.write_all_at(b"damage", 20 << 20)?;
    owner.ask(&format!("vm create spare {SMALL} --wait"))?;
    let process = owner.booted("spare")?;
    ensure!(process["cold_reason"] == "the warm start failed" && owner.frozen().is_none(), "{process}");
    owner.ask("vm delete spare --wait").map(drop)
}

fn like_any_other(owner: &Owner, name: &str) -> Result<()> {
    const CARD: &str = "readlink /sys/class/net/eth* | cut -d/ -f5; cat /etc/machine-id";
    let card = owner.inside(name, CARD)?;
    owner.grows(name)?;
    let grown = owner.counts(name)?;
    owner.other_hosts("uncordon")?;
    for verb in ["vm suspend", "vm resume", "backup create", "vm migrate"] {
        owner.ask(&format!("{verb} {name} --wait"))?;
    }
    ensure!(owner.counts(name)? == grown, "it has changed on its way");
    owner.ask(&format!("vm reboot {name} --wait"))?;
    owner.booted(name)?;
    ensure!(matches!(owner.counts(name)?, [2, 640..768, 2]), "its second boot has another size");
    ensure!(owner.inside(name, CARD)? == card, "its card or its id has changed");
    Ok(())
}

fn console(owner: &Owner, name: &str) -> Result<String> {
    Ok(owner.ask(&format!("vm console {name} --log"))?["log"].as_str().unwrap_or_default().into())
}

fn with_owner(attempt: impl FnOnce(&Cloud, &Owner) -> Result<Seen>) -> Seen {
    judged_with_image(r#"mv "$small" image"#, |lab| {
        let owner = Owner::new(&lab.0, &lab.0.dir().join("image").to_string_lossy());
        owner.and_then(|owner| attempt(&lab.0, &owner)).unwrap_or_else(|error| Seen::Failed(format!("{error:#}")))
    })
}

/// Returns the CPU time of all processes of a host, with that of their children which have ended.
fn cpu_time(namespace: &str) -> Result<Duration> {
    let stats = processes_in(namespace)?.into_iter().flat_map(|pid| inspect(pid)?.stat());
    Ok(from_ticks(stats.map(|it| it.utime + it.stime + (it.cutime + it.cstime).unsigned_abs()).sum()))
}
