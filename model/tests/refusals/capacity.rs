//! Tests that a host raises an alert when it stays saturated, and only then.

use super::*;

#[test]
fn a_host_that_stays_saturated_raises_an_alert_until_it_has_room() {
    let (cloud, mut telemetry) = (Cloud::new(), Telemetry::default());
    // Sends statuses for some minutes, after some minutes of silence, and returns the alerts at the end.
    let mut after = |silent: u64, minutes: u64, cpu_permille, memory_used_bytes| {
        let status =
            telemetry::NodeStatus { cpu_permille, memory_used_bytes, memory_total_bytes: 100, ..Default::default() };
        telemetry.clock += silent * 60_000_000_000;
        for _ in 0..minutes * 12 {
            telemetry.clock += 5_000_000_000;
            telemetry.note_status(NODE, &status);
        }
        let node = cloud.state.nodes().get(&NODE).unwrap();
        let alerts = model::health::of_loaded_node(&cloud.state, &telemetry, node).alerts;
        assert!(alerts.iter().all(|alert| alert.kind == "node-saturated" && alert.remedy.contains("vm top")));
        alerts.iter().map(|alert| alert.what.split_once(" has had ").unwrap().1).collect::<String>()
    };
    assert_eq!(after(0, 9, 1000, 50), "");
    assert_eq!(after(0, 2, 850, 50), "no CPU time to spare for 10 minutes.");
    assert_eq!(after(0, 11, 700, 96), "no memory to spare for 10 minutes.");
    assert_eq!(after(5, 1, 700, 96), "", "nothing is known of the time in which it was silent");
}
