//! The heartbeats of all hosts at one controller.

use std::{
    collections::VecDeque,
    net::{SocketAddr, UdpSocket},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use api::beat::{self, Beat, MAX_DATAGRAM_BYTES, StatusPart};
use model::{
    Mac,
    telemetry::{CardUse, Metric, NodeStatus, SAMPLE_MILLIS, Sample, Unit, Values},
};

use super::{CALM, host::Host, permit::boottime_nanos};

/// Beats are sent in bursts this far apart; on a real network they come evenly, which costs more wake-ups.
const BURST: Duration = Duration::from_millis(2);
/// Only one in this many heartbeats carries the host's status.
const STATUS_EVERY: u64 = 10;
/// A host measures its machines once in this many heartbeats.
const SAMPLES_EVERY: u64 = 20;

/// At most this many hosts inspect their answers closely. They never beat less often than agents.
const INSPECTING: usize = 200;

pub fn inspects(place: usize, hosts: usize) -> bool {
    place.is_multiple_of(hosts.div_ceil(INSPECTING))
}

/// Gives turns to hosts, one after the other.
struct Turns {
    places: Vec<usize>,
    taken: usize,
    owed: f64,
}

impl Turns {
    /// Returns the hosts that are due after each has earned this many beats.
    fn due(&mut self, beats: f64) -> impl Iterator<Item = usize> {
        self.owed += beats * self.places.len() as f64;
        let first = self.taken;
        (self.taken, self.owed) = (first + self.owed as usize, self.owed.fract());
        (first..self.taken).map(|turn| self.places[turn % self.places.len()])
    }
}

/// Commands to the thread that sends heartbeats to one controller, and its results.
#[derive(Default)]
pub struct Ear {
    pub controller: usize,
    pub per_second: AtomicU64,
    pub answered: AtomicU64,
    /// Heartbeats of the inspecting hosts, and their answers that held a lease.
    pub inspected: AtomicU64,
    pub leased: AtomicU64,
    /// All hosts read their answers.
    pub keeps_permits: AtomicBool,
    pub sends_samples: AtomicBool,
    pub stop: AtomicBool,
}

/// Sends heartbeats of all hosts in turn to one controller, and reads its answers, until told to stop.
pub fn beat_at(target: SocketAddr, hosts: &[Arc<Host>], ear: &Ear, leader: &AtomicUsize) -> std::io::Result<()> {
    let socket = UdpSocket::bind("127.0.0.1:0")?;
    socket.connect(target)?;
    socket.set_nonblocking(true)?;
    let mut answer = [0; MAX_DATAGRAM_BYTES];
    let (mut seqs, mut nonce, mut last) = (vec![0_u64; hosts.len()], 0, Instant::now());
    let mut waiting = vec![VecDeque::new(); hosts.len()];
    let inspects = |place| inspects(place, hosts.len());
    let groups: [Vec<usize>; 2] = (0..hosts.len()).partition(|place| inspects(*place)).into();
    let [mut inspecting, mut others] = groups.map(|places| Turns { places, taken: 0, owed: 0.0 });
    while !ear.stop.load(Relaxed) {
        let before = std::mem::replace(&mut last, Instant::now());
        let (seconds, rate) = ((last - before).as_secs_f64(), ear.per_second.load(Relaxed) as f64 / hosts.len() as f64);
        for place in inspecting.due(seconds * rate.max(CALM as f64)).chain(others.due(seconds * rate)) {
            seqs[place] += 1;
            let seq = seqs[place];
            if ear.sends_samples.load(Relaxed) && (seq + place as u64).is_multiple_of(SAMPLES_EVERY) {
                waiting[place] = samples(&hosts[place], seq);
            }
            let datagram = next_beat(&hosts[place], seq, nonce, &mut waiting[place]);
            ear.inspected.fetch_add(inspects(place).into(), Relaxed);
            // A full socket loses datagrams, as a network does.
            let _ = socket.send(&datagram);
        }
        while let Ok(length) = socket.recv(&mut answer) {
            ear.answered.fetch_add(1, Relaxed);
            // A restarted controller has a new nonce, and believes no heartbeat that lacks it.
            if let Some((_, node)) = beat::decode_header(&answer[..length])
                && let Ok(place) = hosts.binary_search_by_key(&node, |host| host.node)
                && (nonce == 0 || inspects(place) || ear.keeps_permits.load(Relaxed) || !hosts[place].is_in_session())
                && let Ok(ack) = beat::decode_ack(&answer[..length], &hosts[place].key)
            {
                nonce = ack.nonce;
                ear.leased.fetch_add((ack.grant.is_some() && inspects(place)).into(), Relaxed);
                if let (Some(grant), Ok(mut permit)) = (ack.grant, hosts[place].permit.lock()) {
                    permit.granted(grant, ack.boottime_nanos);
                }
                if ack.leader {
                    leader.store(ear.controller, Relaxed);
                    hosts[place].may_wait.send_replace(Some(ack.may_wait));
                }
            }
        }
        std::thread::sleep(BURST);
    }
    Ok(())
}

/// Returns samples of the host and its machines, with every metric, in the sizes of a busy machine.
fn samples(host: &Host, seq: u64) -> VecDeque<Sample> {
    let value = |metric: Metric| match metric.unit() {
        Unit::Permille | Unit::Count => 40 + seq % 50,
        Unit::Bytes => (1 << 30) + seq,
        Unit::BytesPerSecond | Unit::MilliPerSecond | Unit::Micros => 20_000 + seq,
    };
    let values = Values::from_fn(|metric| Some(value(metric)));
    let cards = vec![CardUse { mac: Mac::default(), in_bytes: 1 << 20, out_bytes: 1 << 20 }];
    let sample = |vm| Sample { vm, span_millis: SAMPLE_MILLIS, values: values.clone(), cards: cards.clone() };
    let vms = host.vms.lock().expect("nothing panics while it holds the machines");
    vms.iter().copied().map(Some).chain([None]).map(sample).collect()
}

fn next_beat(host: &Host, seq: u64, nonce: u64, waiting: &mut VecDeque<Sample>) -> Vec<u8> {
    let idle = NodeStatus {
        cpu_permille: 50,
        memory_used_bytes: 1 << 30,
        memory_total_bytes: 64 << 30,
        disk_used_bytes: 1 << 30,
        disk_total_bytes: 1 << 40,
        watchdog: false,
        swept: 0,
        uplink_works: None,
        ..NodeStatus::default()
    };
    let status = (seq % STATUS_EVERY == 1 || seq < STATUS_EVERY).then(|| StatusPart {
        node: idle,
        part: 0,
        parts: 1,
        vms: Vec::new(),
    });
    let message = Beat {
        by_guard: false,
        node: host.node,
        incarnation: host.incarnation.load(Relaxed),
        seq,
        boottime_nanos: boottime_nanos(),
        nonce,
        unanswered_millis: 0,
        samples: if status.is_none() { beat::take_samples(waiting) } else { Vec::new() },
        vitals: Default::default(),
        status,
    };
    beat::encode(&message, &host.key).expect("a beat with one short status fits")
}
