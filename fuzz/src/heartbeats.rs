//! Heartbeats and their acknowledgements, from a sender that has the key: an input is a datagram without its MAC.

use api::beat::{self, Ack, Beat, BeatKey, ReplayGuard, Verdict};
use model::{
    NodeId, Phase, VmId,
    lease::Grant,
    telemetry::{NodeStatus, Progress, VmStatus},
};

const KEY: BeatKey = BeatKey([7; 32]);
const NONCE: u64 = 9;

pub fn run(input: &[u8]) -> bool {
    let _ = (beat::decode(input, &KEY), beat::decode_ack(input, &KEY));
    let datagram = [input, blake3::keyed_hash(&KEY.0, input).as_bytes()].concat();
    if let Ok(ack) = beat::decode_ack(&datagram, &KEY) {
        assert_eq!(beat::encode_ack(&ack, &KEY).and_then(|again| beat::decode_ack(&again, &KEY)), Ok(ack));
        return true;
    }
    let Ok(beat) = beat::decode(&datagram, &KEY) else { return false };
    // A sender may leave out zeros that the writer keeps, so its beat need not fit a datagram again.
    if let Ok(again) = beat::encode(&beat, &KEY) {
        assert_eq!(beat::decode(&again, &KEY).as_ref(), Ok(&beat));
    }
    is_believed_once(&beat);
    for part in beat.status.iter().flat_map(|status| beat::split_status(&status.node, &status.vms)) {
        beat::encode(&Beat { status: Some(part), ..beat.clone() }, &KEY).expect("each part fits a datagram");
    }
    true
}

/// Sends the beat twice, between others whose sequence numbers the input chooses too.
fn is_believed_once(beat: &Beat) {
    let mut guard = ReplayGuard::new(NONCE);
    let mut check = |seq| guard.check(&Beat { seq, status: None, samples: Vec::new(), ..*beat });
    for seq in [beat.boottime_nanos, beat.seq, beat.unanswered_millis] {
        check(seq);
    }
    assert_ne!(check(beat.seq), Verdict::Fresh, "a replay is believed");
}

pub fn seeds() -> Vec<Vec<u8>> {
    let vm = |id: u64| VmStatus {
        vm: VmId(id),
        epoch: id,
        phase: Phase::Running,
        cpu_time_millis: 1000,
        memory_used_bytes: 1 << 30,
        disk_used_bytes: 1 << 33,
        rx_bytes: 1,
        tx_bytes: 2,
        progress: (id == 1).then(|| Progress { step: "fetch image".into(), percent: 50 }),
        director: None,
    };
    let (node, seq, boottime_nanos, nonce) = (NodeId(3), 70, 20, NONCE);
    let beat = |status| Beat {
        node,
        by_guard: false,
        incarnation: 2,
        seq,
        boottime_nanos,
        nonce,
        unanswered_millis: 80,
        status,
        samples: Vec::new(),
        vitals: Default::default(),
    };
    let parts = beat::split_status(&NodeStatus::default(), &(1..50).map(vm).collect::<Vec<_>>());
    let beats = parts.into_iter().map(Some).chain([None]).map(|status| beat::encode(&beat(status), &KEY));
    let ack = Ack {
        node,
        seq,
        nonce,
        boottime_nanos,
        leader: true,
        grant: Some(Grant { age_nanos: 5 }),
        term: 2,
        generation: 3,
        may_wait: false,
    };
    let without_mac = |datagram: Vec<u8>| datagram[..datagram.len() - blake3::OUT_LEN].to_vec();
    beats.chain([beat::encode_ack(&ack, &KEY)]).map(|datagram| without_mac(datagram.expect("it fits"))).collect()
}
