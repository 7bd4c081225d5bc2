//! Tracks which servers are healthy, and which get new connections.
//!
//! ```text
//!   joining ── one pass ──► in ── `fall` failures in a row ──► out
//!                            ▲────── `rise` passes in a row ────┘
//! ```

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddrV4},
    sync::{Arc, Mutex, Weak, mpsc::SyncSender},
    thread,
    time::{Duration, Instant},
};

use crate::{
    desired::{Check, DesiredState},
    lvs::Connections,
    probe::probe,
};

/// Longest interval between the checks of a server that has never passed one.
const JOINING_INTERVAL: Duration = Duration::from_secs(1);
const STACK_BYTES: usize = 64 << 10;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Joining,
    In,
    Out,
}

#[derive(Clone, Debug, Default)]
pub struct Health {
    state: State,
    /// Number of consecutive check results that contradict the current state.
    against: u8,
    /// The reason of the last failure.
    reason: String,
}

impl Health {
    /// Counts a result; returns whether the state has changed.
    fn note(&mut self, result: Result<(), String>, check: &Check) -> bool {
        let (against, needed, next) = match self.state {
            State::Joining => (result.is_ok(), 1, State::In),
            State::In => (result.is_err(), check.fall, State::Out),
            State::Out => (result.is_ok(), check.rise, State::In),
        };
        if let Err(reason) = result {
            self.reason = reason;
        }
        self.against = if against { self.against + 1 } else { 0 };
        let changes = self.against >= needed;
        if changes {
            (self.state, self.against) = (next, 0);
        }
        changes
    }

    pub fn is_in(&self) -> bool {
        self.state == State::In
    }

    /// Returns the state and the reason, as a report has them.
    pub fn told(&self) -> (&'static str, &str) {
        match self.state {
            State::Joining => ("joining", &self.reason),
            State::In => ("in", ""),
            State::Out => ("out", &self.reason),
        }
    }
}

pub type Servers = BTreeMap<Ipv4Addr, Health>;
type Checked = Mutex<(Check, Health)>;

/// Runs health checks on one thread per server, so that a silent server delays no other.
pub struct Checks<K> {
    servers: BTreeMap<K, Arc<Checked>>,
    wake: SyncSender<()>,
}

impl<K: Ord + Copy> Checks<K> {
    pub fn new(wake: SyncSender<()>) -> Self {
        Self { servers: BTreeMap::new(), wake }
    }

    /// Checks these servers from now on, each at the address and in the way that `how` gives, and returns their health. A server keeps its state when the check's settings
    /// change.
    pub fn follow(&mut self, servers: &BTreeMap<K, u16>, how: impl Fn(&K) -> (Ipv4Addr, Check)) -> BTreeMap<K, Health> {
        self.servers.retain(|key, _| servers.contains_key(key));
        let health = |key: &K| {
            let (ip, desired) = how(key);
            let server = self.servers.entry(*key).or_insert_with(|| {
                let server = Arc::new(Mutex::new((desired.clone(), Health::default())));
                let (checked, wake) = (Arc::downgrade(&server), self.wake.clone());
                let thread = thread::Builder::new().stack_size(STACK_BYTES);
                thread.spawn(move || keep_checking(ip, &checked, &wake)).expect("there is memory for 250 threads");
                server
            });
            let (check, health) = &mut *server.lock().expect("a panic ends the program");
            *check = desired;
            (*key, health.clone())
        };
        servers.keys().map(health).collect()
    }
}

fn keep_checking(ip: Ipv4Addr, server: &Weak<Checked>, wake: &SyncSender<()>) {
    while let Some(server) = server.upgrade() {
        let locked = || server.lock().expect("a panic ends the program");
        let (began, check) = (Instant::now(), locked().0.clone());
        let result = probe(ip, &check);
        if locked().1.note(result, &check) {
            let _ = wake.try_send(());
        }
        let joins = locked().1.state == State::Joining;
        let interval = if joins { check.interval.min(JOINING_INTERVAL) } else { check.interval };
        thread::sleep(interval.saturating_sub(began.elapsed()));
    }
}

/// Counts the servers in this state, except those that are draining.
fn count<K: Ord>(weights: &BTreeMap<K, u16>, servers: &BTreeMap<K, Health>, state: State) -> usize {
    servers.iter().filter(|(key, health)| weights[*key] > 0 && health.state == state).count()
}

/// Returns each server's share of new connections.
///
/// When too few are healthy, the check may be wrong or all may be busy: those that are out are used too. Those that never passed
/// may still boot, and are used only when there are no others.
pub fn shares<K: Ord + Copy>(
    weights: &BTreeMap<K, u16>,
    min_healthy: usize,
    servers: &BTreeMap<K, Health>,
) -> BTreeMap<K, u16> {
    let (healthy, out) = (count(weights, servers, State::In), count(weights, servers, State::Out));
    let is_used = |health: &Health| match health.state {
        State::In => true,
        State::Out => healthy < min_healthy,
        State::Joining => healthy < min_healthy && healthy + out == 0,
    };
    servers.iter().map(|(key, health)| (*key, if is_used(health) { weights[key] } else { 0 })).collect()
}

/// Returns the shares of the load balancer's own servers.
pub fn weights(desired: &DesiredState, servers: &Servers) -> BTreeMap<Ipv4Addr, u16> {
    shares(&desired.servers, desired.min_healthy, servers)
}

pub fn status<K: Ord>(weights: &BTreeMap<K, u16>, min_healthy: usize, servers: &BTreeMap<K, Health>) -> &'static str {
    match count(weights, servers, State::Out) + count(weights, servers, State::Joining) {
        0 => "active",
        _ if count(weights, servers, State::In) < min_healthy => "fail-open",
        _ => "degraded",
    }
}

/// Writes the status of the load balancer, then a line for each server: address, state, open connections, reason.
pub fn report(desired: &DesiredState, servers: &Servers, connections: &Connections) -> String {
    let status = status(&desired.servers, desired.min_healthy, servers);
    let line = |(ip, health): (&Ipv4Addr, &Health)| {
        let (state, reason) = health.told();
        let ports = connections.range(SocketAddrV4::new(*ip, 0)..=SocketAddrV4::new(*ip, u16::MAX));
        format!("{ip} {state} {} {reason}\n", ports.map(|(_, open)| open).sum::<u64>())
    };
    format!("{status}\n{}", servers.iter().map(line).collect::<String>())
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use crate::desired::tests::example;

    /// Returns the health after these passes and failures.
    pub fn after(results: &str) -> Health {
        let (mut health, check) = (Health::default(), Check { rise: 3, fall: 2, ..Check::default() });
        for result in results.chars() {
            health.note(if result == '+' { Ok(()) } else { Err("refused".into()) }, &check);
        }
        health
    }

    #[test]
    fn one_pass_is_enough_for_a_new_server_and_later_only_results_in_a_row_count() {
        let states = ["---", "--+", "+-+-", "+--", "+--++-++", "+--+++"].map(|results| after(results).state);
        assert_eq!(states, [State::Joining, State::In, State::In, State::Out, State::Out, State::In]);
    }

    #[test]
    fn all_are_used_when_too_few_are_healthy_but_never_one_that_leaves() {
        let ips = [1, 2, 3].map(|last| Ipv4Addr::new(10, 0, 0, last));
        for (results, min_healthy, used, told) in [
            (["+", "+", "+--"], 1, [5, 1, 0], "active\n10.0.0.1 in 0 \n"),
            (["+--", "+", "+"], 1, [0, 1, 0], "degraded\n10.0.0.1 out 0 refused\n"),
            (["+--", "+", "+"], 2, [5, 1, 0], "fail-open"),
            (["+--", "-", "+"], 1, [5, 0, 0], "fail-open"),
            (["-", "-", "+"], 1, [5, 1, 0], "fail-open"),
            (["+--", "+--", "+"], 0, [0, 0, 0], "degraded"),
        ] {
            let desired = DesiredState { servers: ips.into_iter().zip([5, 1, 0]).collect(), min_healthy, ..example() };
            let servers = ips.into_iter().zip(results.map(after)).collect();
            assert_eq!(weights(&desired, &servers).into_values().collect::<Vec<_>>(), used, "{results:?}");
            assert!(report(&desired, &servers, &BTreeMap::new()).starts_with(told), "{results:?}");
        }
    }
}
