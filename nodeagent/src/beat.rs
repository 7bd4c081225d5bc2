//! Sends heartbeats: a small datagram to every controller each half second. A heartbeat includes the host's status every few
//! seconds, and more often while a machine is being created. The heartbeats in between carry the samples of `stats`.
//!
//! Every controller gets them, so that a new leader is up to date at once. A controller answers with a nonce that only the next
//! heartbeat can echo. The leader's answer may carry a grant, which renews the host's lease from the time that heartbeat was
//! *sent* (`model::lease::BeatTracker`). While the agent is silent, its guard sends the heartbeats (`sender.rs`).
//! Deliberately not here: the consequences of missing heartbeats; the quorum decides them.

use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    time::Duration,
};

use api::beat::{Ack, Beat, BeatKey, MAX_DATAGRAM_BYTES, decode_ack, encode};
use model::{
    NodeId,
    lease::{Answer, BEAT_NANOS, BeatTracker, Sent},
};
use tokio::{
    net::{UdpSocket, lookup_host},
    sync::watch,
    time::{MissedTickBehavior, interval, timeout},
};

use crate::clock;
use sender::Content;
pub use sender::{AgentSender, BeatSender, GuardSender};

mod sender;

const PERIOD: Duration = Duration::from_nanos(BEAT_NANOS);
const NANOS_PER_MILLI: u64 = 1_000_000;
/// Timeout for a DNS lookup, so that a hung name server does not delay heartbeats. Most addresses are numeric and need no lookup.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(300);
/// Quorums have at most seven members; more targets than this are a mistake, and would be a flood.
const MOST_TARGETS: usize = 16;

pub struct Beats {
    pub node: NodeId,
    pub key: watch::Receiver<BeatKey>,
    pub sender: BeatSender,
    pub targets: watch::Receiver<Vec<String>>,
}

struct Target {
    /// Name or address as the quorum lists it.
    name: String,
    /// Last address that the name resolved to.
    address: SocketAddr,
    tracker: BeatTracker,
}

struct Sockets {
    v4: UdpSocket,
    /// `None` on hosts without IPv6.
    v6: Option<UdpSocket>,
}

impl Beats {
    /// Sends heartbeats for as long as it is polled.
    ///
    /// # Errors
    /// When no socket can be had.
    pub async fn run(mut self) -> io::Result<()> {
        let sockets = Sockets::open().await?;
        let (mut targets, mut names) = (Vec::new(), Vec::new());
        let mut tick = interval(PERIOD);
        tick.set_missed_tick_behavior(MissedTickBehavior::Skip);
        // A guard may restart within an incarnation. Starting from the clock keeps its sequence numbers increasing.
        let mut seq = if self.sender.by_guard() { clock::boottime_nanos() } else { 0 };
        let mut buffer = [0; MAX_DATAGRAM_BYTES + 1];
        let mut attached = self.sender.attached();
        loop {
            tokio::select! {
                // A lease of the new incarnation begins with the first beat that carries it.
                Ok(()) = attached.changed() => tick.reset_immediately(),
                _ = tick.tick() => {
                    // Cloned so that no lock is held while names are looked up.
                    let wanted = self.targets.borrow_and_update().clone();
                    if wanted != names || targets.len() < names.len() {
                        targets = resolve(&wanted, targets).await;
                        names = wanted;
                    }
                    for content in self.sender.contents(!targets.is_empty()) {
                        seq += 1;
                        self.send(&sockets, &mut targets, seq, &content).await;
                    }
                }
                (length, from) = sockets.receive(&mut buffer) => self.hear(&buffer[..length], from, &mut targets),
            }
        }
    }

    async fn send(&mut self, sockets: &Sockets, targets: &mut [Target], seq: u64, content: &Content) {
        let key = self.key.borrow().clone();
        for target in targets {
            let sent = Sent { seq, at: clock::boottime_nanos(), incarnation: self.sender.incarnation() };
            let (nonce, unanswered) = target.tracker.send(sent);
            let beat = Beat {
                node: self.node,
                by_guard: self.sender.by_guard(),
                incarnation: sent.incarnation,
                seq: sent.seq,
                boottime_nanos: sent.at,
                nonce,
                unanswered_millis: unanswered / NANOS_PER_MILLI,
                status: content.status.clone(),
                samples: content.samples.clone(),
            };
            let sent = match encode(&beat, &key) {
                Ok(datagram) => sockets.send(&datagram, target.address).await.map_err(|error| error.to_string()),
                Err(error) => Err(error.to_string()),
            };
            if let Err(error) = sent {
                tracing::debug!(controller = %target.address, error, "a heartbeat was not sent");
            }
        }
    }

    fn hear(&mut self, datagram: &[u8], from: SocketAddr, targets: &mut [Target]) {
        let Ok(ack) = decode_ack(datagram, &self.key.borrow()) else { return };
        let Some(target) = targets.iter_mut().find(|target| same_host(target.address, from)) else { return };
        if ack.node != self.node {
            return;
        }
        let Ack { seq, nonce, boottime_nanos: sent_at, leader, grant, .. } = ack;
        let answer = Answer { seq, sent_at, nonce, grant };
        let incarnation = self.sender.incarnation();
        if let Some(until) = target.tracker.granted(&answer, incarnation) {
            self.sender.granted(incarnation, until);
        }
        if target.tracker.heard(&answer) {
            self.sender.heard(leader.then_some(target.address));
        }
    }
}

impl Sockets {
    async fn open() -> io::Result<Self> {
        let v4 = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?;
        Ok(Self { v4, v6: UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).await.ok() })
    }

    async fn send(&self, datagram: &[u8], to: SocketAddr) -> io::Result<usize> {
        match (&self.v6, to.is_ipv6()) {
            (Some(v6), true) => v6.send_to(datagram, to).await,
            (None, true) => Err(io::ErrorKind::AddrNotAvailable.into()),
            (_, false) => self.v4.send_to(datagram, to).await,
        }
    }

    /// Returns the next datagram from any sender. Ignores errors caused by an earlier send to a port without a listener.
    async fn receive(&self, buffer: &mut [u8]) -> (usize, SocketAddr) {
        loop {
            let v6_readable = async {
                match &self.v6 {
                    Some(v6) => v6.readable().await,
                    None => std::future::pending().await,
                }
            };
            let socket = tokio::select! {
                _ = self.v4.readable() => &self.v4,
                _ = v6_readable => self.v6.as_ref().unwrap_or(&self.v4),
            };
            if let Ok(received) = socket.try_recv_from(buffer) {
                return received;
            }
        }
    }
}

/// Resolves names to addresses. A controller that is still listed keeps its heartbeat state (`BeatTracker`). A name that cannot be
/// resolved now keeps its last address, because a DNS outage must not end the lease.
async fn resolve(names: &[String], mut known: Vec<Target>) -> Vec<Target> {
    let mut targets: Vec<Target> = Vec::new();
    for name in names.iter().filter(|name| !name.starts_with("unix:")).take(MOST_TARGETS) {
        let address = match name.parse() {
            Ok(address) => Some(address),
            Err(_) => match timeout(LOOKUP_TIMEOUT, lookup_host(name.as_str())).await {
                Ok(Ok(mut found)) => found.next(),
                _ => None,
            },
        };
        let last_known = || known.iter().find(|target| target.name == *name).map(|target| target.address);
        let Some(address) = address.or_else(last_known) else {
            tracing::debug!(controller = name, "the controller's name is not known just now");
            continue;
        };
        if targets.iter().all(|target| target.address != address) {
            let old = known.iter().position(|target| target.address == address);
            let tracker = old.map(|old| known.swap_remove(old).tracker).unwrap_or_default();
            targets.push(Target { name: name.clone(), address, tracker });
        }
    }
    targets
}

fn same_host(a: SocketAddr, b: SocketAddr) -> bool {
    a.port() == b.port() && a.ip().to_canonical() == b.ip().to_canonical()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_controller_whose_name_is_not_known_just_now_is_beaten_to_where_it_was() {
        let address = SocketAddr::from(([192, 0, 2, 1], 7470));
        // RFC 6761 reserves `.invalid`: the name never resolves.
        let name = "controller.invalid:7470".to_owned();
        let mut tracker = BeatTracker::default();
        tracker.send(Sent { seq: 1, at: 1, incarnation: 1 });
        assert!(tracker.heard(&Answer { seq: 1, sent_at: 1, nonce: 9, grant: None }));
        let other = "192.0.2.2:7470".to_owned();
        let mut targets = resolve(&[other, name.clone()], vec![Target { name: name.clone(), address, tracker }]).await;
        let mut known = |target: usize| {
            let (nonce, _) = targets[target].tracker.send(Sent { seq: 2, at: 2, incarnation: 1 });
            (targets[target].address.ip().to_string(), nonce)
        };
        assert_eq!([known(0), known(1)], [("192.0.2.2".into(), 0), ("192.0.2.1".into(), 9)]);
        assert!(resolve(&[name], vec![]).await.is_empty(), "one that was never known");
    }
}
