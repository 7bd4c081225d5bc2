//! The lease that a host takes from a controller's answer.

use model::lease::{Answer, BeatTracker, Grant, LEASE_NANOS, Sent};

#[test]
fn a_late_answer_grants_from_its_own_heartbeat_and_not_from_a_newer_one() {
    let beats = [1, 2, 3, 4].map(|seq| Sent { seq, at: seq * LEASE_NANOS / 10, incarnation: 1 });
    let mut tracker = BeatTracker::default();
    for beat in beats {
        tracker.send(beat);
    }
    for Sent { seq, at, .. } in beats {
        let answer = Answer { seq, sent_at: at, nonce: 9, grant: Some(Grant { age_nanos: 0 }) };
        assert_eq!(tracker.granted(&answer, 1), Some(at + LEASE_NANOS), "heartbeat {seq}");
    }
}
