//! Counts the packets, system calls and wake-ups that an operation costs the members. Counts show a gain that the spread of rates hides.
//!
//! Packets are TCP segments with data, from `ss`. System calls come from `perf`. A wake-up follows each time that a thread has
//! gone to sleep. What idle members cause in the same time is subtracted.

use std::{
    collections::BTreeMap,
    io::{Read, Write},
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use serde::Serialize;

use super::{
    CONNECTIONS, MEMBERS,
    load::{Cell, Operation},
    profile::WRITERS,
    store::Store,
};

/// The member that the clients call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Place {
    Leader,
    Follower,
    All,
}

const CASES: [(Operation, usize, Place); 5] = [
    (Operation::Write, 1, Place::Leader),
    (Operation::Write, WRITERS, Place::Leader),
    (Operation::Read, 1, Place::Leader),
    (Operation::Read, 1, Place::Follower),
    (Operation::Read, WRITERS, Place::All),
];

/// The cost of one operation, summed over all members.
#[derive(Debug, Serialize)]
pub struct Counts {
    pub system: &'static str,
    pub operation: Operation,
    pub clients: usize,
    pub at: Place,
    pub per_second: f64,
    pub packets_between_members: f64,
    pub packets_to_clients: f64,
    pub wake_ups: f64,
    /// `None` where `perf` may not count them.
    pub system_calls: Option<f64>,
}

pub struct System {
    pub name: &'static str,
    pub pids: Vec<u32>,
    pub leader: usize,
    /// [`CONNECTIONS`] for each member, to all members in turn.
    pub stores: Vec<Store>,
}

/// Returns why packets cannot be counted here, if they cannot.
pub fn obstacle() -> Option<String> {
    sockets().err().map(|error| format!("{error:#}"))
}

/// # Errors
/// When most requests fail, or `ss` does.
pub async fn measure(system: &System, time: Duration) -> Result<Vec<Counts>> {
    let meter = Meter::start(&system.pids)?;
    tokio::time::sleep(time).await;
    let (idle, mut all) = (meter.stop()?, Vec::new());
    for (operation, clients, at) in CASES {
        let is_called = |member: usize| match at {
            Place::Leader => member == system.leader,
            Place::Follower => member == (system.leader + 1) % MEMBERS,
            Place::All => true,
        };
        let called = system.stores.iter().enumerate().filter(|(number, _)| is_called(number % MEMBERS));
        let stores: Vec<Store> = called.map(|(_, store)| store.clone()).take(CONNECTIONS).collect();
        // Handshakes must not count.
        super::failover::connect(&stores).await?;
        let (mut cell, meter) = (Cell::new(system.name, operation, clients), Meter::start(&system.pids)?);
        cell.measure(&stores, time, || Duration::ZERO).await?;
        let busy = meter.stop()?;
        let each = |count: f64, at_rest: f64| {
            (count - at_rest * busy.seconds / idle.seconds).max(0.0) / cell.operations as f64
        };
        all.push(Counts {
            system: system.name,
            operation,
            clients,
            at,
            per_second: cell.throughput(),
            packets_between_members: each(busy.packets[0], idle.packets[0]),
            packets_to_clients: each(busy.packets[1], idle.packets[1]),
            wake_ups: each(busy.wake_ups, idle.wake_ups),
            system_calls: busy.system_calls.zip(idle.system_calls).map(|(count, at_rest)| each(count, at_rest)),
        });
    }
    Ok(all)
}

/// The process of each socket and the packets that it has sent, by its own address and its peer's.
type Sockets = BTreeMap<(String, String), (u32, u64)>;

struct Meter<'a> {
    members: &'a [u32],
    before: Sockets,
    sleeps: u64,
    began: Instant,
    perf: Option<Child>,
}

struct Reading {
    seconds: f64,
    /// To members, and to others.
    packets: [f64; 2],
    wake_ups: f64,
    system_calls: Option<f64>,
}

impl<'a> Meter<'a> {
    fn start(members: &'a [u32]) -> Result<Self> {
        Ok(Self {
            members,
            perf: start_perf(members),
            before: sockets()?,
            sleeps: sleeps(members)?,
            began: Instant::now(),
        })
    }

    fn stop(self) -> Result<Reading> {
        let (after, seconds) = (sockets()?, self.began.elapsed().as_secs_f64());
        let wake_ups = sleeps(self.members)?.saturating_sub(self.sleeps) as f64;
        let system_calls = self.perf.and_then(|perf| {
            let said = String::from_utf8(perf.wait_with_output().ok()?.stderr).ok()?;
            said.lines().find_map(|line| line.split(',').next()?.parse().ok())
        });
        Ok(Reading { seconds, packets: packets(&self.before, &after, self.members), wake_ups, system_calls })
    }
}

fn sleeps(members: &[u32]) -> Result<u64> {
    let mut sum = 0;
    for pid in members {
        let threads = testkit::cluster::process::inspect(*pid)?.tasks()?;
        sum += threads.filter_map(|thread| thread.ok()?.status().ok()?.voluntary_ctxt_switches).sum::<u64>();
    }
    Ok(sum)
}

/// Counts until the child's input is closed.
fn start_perf(members: &[u32]) -> Option<Child> {
    let pids: Vec<String> = members.iter().map(ToString::to_string).collect();
    let mut perf = Command::new("perf");
    perf.args(["stat", "-x,", "-e", "raw_syscalls:sys_enter", "-p", &pids.join(","), "--", "cat"]);
    let mut perf = perf.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().ok()?;
    // The echo shows that counting has begun. A failure shows in the output later.
    if perf.stdin.as_mut()?.write_all(b"\n").is_ok() {
        drop(perf.stdout.as_mut()?.read_exact(&mut [0]));
    }
    Some(perf)
}

fn sockets() -> Result<Sockets> {
    let output =
        Command::new("ss").args(["-tinpHO", "state", "established"]).output().context("ss (package iproute2)")?;
    ensure!(output.status.success(), "ss: {}", String::from_utf8_lossy(&output.stderr));
    Ok(parse(&String::from_utf8_lossy(&output.stdout)))
}

fn parse(text: &str) -> Sockets {
    let socket = |line: &str| {
        let number =
            |key: &str| line.split_once(key)?.1.split(|c: char| !c.is_ascii_digit()).next()?.parse::<u64>().ok();
        let mut addresses = line.split_whitespace().skip(2).map(str::to_owned);
        let pid = u32::try_from(number("pid=")?).ok()?;
        Some(((addresses.next()?, addresses.next()?), (pid, number("data_segs_out:").unwrap_or(0))))
    };
    text.lines().filter_map(socket).collect()
}

fn packets(before: &Sockets, after: &Sockets, members: &[u32]) -> [f64; 2] {
    let mut sums = [0.0; 2];
    for (addresses, (_, sent)) in after.iter().filter(|(_, (pid, _))| members.contains(pid)) {
        let other_end = after.get(&(addresses.1.clone(), addresses.0.clone()));
        let is_to_member = other_end.is_some_and(|(pid, _)| members.contains(pid));
        sums[usize::from(!is_to_member)] += sent.saturating_sub(before.get(addresses).map_or(0, |it| it.1)) as f64;
    }
    sums
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packets_are_told_apart_by_the_process_at_the_other_end() {
        let listing = |factor: u64| {
            let ends = [(70, 81, 1, 1), (81, 70, 2, 2), (70, 82, 1, 4), (82, 70, 9, 8)];
            let line = |(own, peer, pid, sent): (u16, u16, u32, u64)| {
                let sent = sent * factor;
                format!(
                    "0 0 127.0.0.1:{own} 127.0.0.1:{peer} users:((\"a b\",pid={pid},fd=3)) segs_out:99 data_segs_out:{sent}\n"
                )
            };
            parse(&ends.map(line).concat())
        };
        assert_eq!(packets(&listing(1), &listing(11), &[1, 2]), [30.0, 40.0]);
    }
}
