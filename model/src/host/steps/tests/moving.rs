//! Tests both ends of a migration.

use super::*;
use crate::{
    MoveEnd,
    command::{MoveOutcome, MoveReport},
};

const LEFT: &str = "report vm-1 has left for epoch 9";
const ARRIVED: &str = "report vm-1 has arrived for epoch 9";

fn end() -> Option<MoveEnd> {
    Some(MoveEnd {
        node: NodeId(2),
        address: "192.0.2.2:7480".into(),
        disks: Vec::new(),
        bytes_per_second: 0,
        token: None,
        epoch: 9,
    })
}

/// Returns the assignment of the source host.
fn going() -> Assignment {
    desired(vec![DesiredVm { moves: end(), ..vm(1, 7, Power::Running) }])
}

/// Returns the assignment of the destination host.
fn coming() -> Assignment {
    desired(vec![DesiredVm { moves: end(), ..vm(1, 9, Power::Arriving) }])
}

fn told(mut observed: Observed) -> Observed {
    let (phase, reason) = (Phase::Running, String::new());
    let report = VmReport { reason, ..VmReport::new(VmId(1), 7, phase) };
    answer(&mut observed, Power::Running, report);
    observed
}

fn tried(observed: Observed) -> Observed {
    remembering(observed, VmRecord { epoch: 7, ran: true, existed: true, leaving: Some(9), ..VmRecord::default() })
}

#[test]
fn it_goes_once_and_is_told_to_have_left_only_when_it_has() {
    let running = told(with(ready(), 7, ObservedPower::Running));
    check(&going(), &running, &["send vm-1 away, for epoch 9"]);
    let mut under_way = tried(running.clone());
    under_way.leaving.insert(VmId(1));
    check(&going(), &under_way, &[]);
    let moved = told(tried(with(ready(), 7, ObservedPower::Moved)));
    check(&going(), &moved, &[LEFT]);
    let report = MoveReport { vm: VmId(1), epoch: 9, outcome: MoveOutcome::Left };
    check(&going(), &having_told(moved, Report::Move(report)), &[]);
}

/// Returns the assignment of the source host for a VM that its owner has stopped.
fn stopped_goes() -> Assignment {
    desired(vec![DesiredVm { moves: end(), ..vm(1, 7, Power::Stopped) }])
}

fn told_off(mut observed: Observed) -> Observed {
    let (phase, reason, retry) = (Phase::Stopped, String::new(), true);
    let report = VmReport { reason, retry, ..VmReport::new(VmId(1), 7, phase) };
    answer(&mut observed, Power::Stopped, report);
    observed
}

#[test]
fn a_vm_that_should_stop_goes_when_it_is_off_and_not_before() {
    for power in [ObservedPower::OffByAgent, ObservedPower::OffByGuest, ObservedPower::Crashed] {
        check(&stopped_goes(), &told_off(with(ready(), 7, power)), &["send vm-1 away, for epoch 9"]);
    }
    check(&stopped_goes(), &told_off(with(ready(), 7, ObservedPower::Running)), &["press power vm-1"]);
    check(&stopped_goes(), &told_off(tried(with(ready(), 7, ObservedPower::Moved))), &[LEFT]);
    let failed = "report vm-1 has not moved for epoch 9: its agent began anew while it moved";
    check(&stopped_goes(), &told_off(tried(with(ready(), 7, ObservedPower::OffByAgent))), &[failed]);
}

/// The quorum does not know yet that the guest is off, and the owner may want it started again.
#[test]
fn what_switched_itself_off_is_told_and_not_sent() {
    let off = told(with(ready(), 7, ObservedPower::OffByGuest));
    check(&going(), &off, &["report vm-1 epoch 7 Stopped rebooted 0: the guest switched itself off"]);
}

#[test]
fn where_nothing_was_ever_made_there_is_nothing_that_could_leave() {
    let nothing = "report nothing is here of vm-1 that could leave for epoch 9";
    check(&stopped_goes(), &told_off(ready()), &[nothing]);
    // A first start may still be under way.
    let begun = VmRecord { epoch: 7, begun: true, existed: true, ..VmRecord::default() };
    check(&stopped_goes(), &told_off(remembering(ready(), begun)), &["remove vm-1"]);
    let removed = VmRecord { begun: false, removed: true, ..begun };
    check(&stopped_goes(), &told_off(remembering(ready(), removed)), &[nothing]);
    check(&stopped_goes(), &told_off(with(ready(), 6, ObservedPower::OffByAgent)), &["quarantine vm-1 epoch 6"]);
}

#[test]
fn migration_fails_if_a_vm_that_ran_has_lost_its_disk() {
    let ran = VmRecord { epoch: 7, ran: true, existed: true, ..VmRecord::default() };
    let lost = "report vm-1 has not moved for epoch 9: it has run, and nothing of it is found here";
    check(&stopped_goes(), &told_off(remembering(ready(), ran)), &[lost]);
}

#[test]
fn a_second_try_is_another_move() {
    let running = told(tried(with(ready(), 7, ObservedPower::Running)));
    let new = "report vm-1 has not moved for epoch 9: its agent began anew while it moved";
    check(&going(), &running, &[new]);
    let failed = Observed { moves_failed: [(VmId(1), (9, "no route".into()))].into(), ..running.clone() };
    check(&going(), &failed, &["report vm-1 has not moved for epoch 9: no route"]);
    let older = Observed { moves_failed: [(VmId(1), (8, "no route".into()))].into(), ..running };
    check(&going(), &older, &[new]);
}

#[test]
fn what_left_in_an_earlier_move_is_brought_back_before_it_goes_again() {
    let earlier = VmRecord { epoch: 7, ran: true, existed: true, leaving: Some(8), ..VmRecord::default() };
    for power in [ObservedPower::Moved, ObservedPower::Running] {
        check(&going(), &told(remembering(with(ready(), 7, power), earlier)), &["keep vm-1 here"]);
    }
    // The agent has no record of the move in which the guest left.
    check(&going(), &told(with(ready(), 7, ObservedPower::Moved)), &["keep vm-1 here"]);
}

/// The host lost its power after the guest had left, and has forgotten why it is off.
#[test]
fn what_may_have_left_is_not_started_before_the_move_is_given_up() {
    let gone =
        VmRecord { epoch: 7, ran: true, existed: true, disk_made: true, leaving: Some(9), ..VmRecord::default() };
    let failed = "report vm-1 has not moved for epoch 9: its agent began anew while it moved";
    for power in [ObservedPower::Crashed, ObservedPower::OffByAgent] {
        let off = told(remembering(with(ready(), 7, power), gone));
        check(&going(), &off, &[failed]);
        check(&desired(vec![vm(1, 7, Power::Running)]), &off, &["keep vm-1 here"]);
    }
    check(&going(), &told(remembering(ready(), gone)), &[]);
}

#[test]
fn what_is_given_up_goes_on_or_boots_where_it_was() {
    let stays = desired(vec![vm(1, 7, Power::Running)]);
    for power in [ObservedPower::Moved, ObservedPower::Running, ObservedPower::Suspended] {
        check(&stays, &told(tried(with(ready(), 7, power))), &["keep vm-1 here"]);
    }
    let kept = VmRecord { epoch: 7, ran: true, existed: true, disk_made: true, ..VmRecord::default() };
    check(&stays, &told(remembering(with(ready(), 7, ObservedPower::OffByAgent), kept)), &["start vm-1"]);
}

#[test]
fn a_guest_is_let_in_when_all_that_it_needs_is_here() {
    let fetch = format!("fetch image {}", image(1).digest);
    check(&coming(), &Observed::default(), &["ensure network net-1 vni 100", &fetch]);
    check(&coming(), &ready(), &["prepare for vm-1 to come"]);
    check(&coming(), &Observed { expected: [(VmId(1), 8)].into(), ..ready() }, &["prepare for vm-1 to come"]);
    let expected = Observed { expected: [(VmId(1), 9)].into(), ..ready() };
    check(&coming(), &expected, &[]);
    check(&coming(), &with(expected.clone(), 9, ObservedPower::Arriving), &[]);
    check(&coming(), &with(expected.clone(), 9, ObservedPower::Arrived), &[ARRIVED]);
    check(&coming(), &with(expected.clone(), 7, ObservedPower::Crashed), &["quarantine vm-1 epoch 7"]);
    let down = "report vm-1 has not moved for epoch 9: what had come went down before it was handed over";
    check(&coming(), &with(expected, 9, ObservedPower::Crashed), &[down]);
    let failing = failing(ready(), Subject::Vm(VmId(1)), FAILURES_BEFORE_REPORT, false);
    check(&coming(), &failing, &["report vm-1 has not moved for epoch 9: no luck"]);
}

#[test]
fn what_has_arrived_goes_on_only_when_it_was_handed_over() {
    let arrived = with(ready(), 9, ObservedPower::Arrived);
    check(&desired(vec![vm(1, 9, Power::Running)]), &arrived, &["let vm-1 go on here"]);
    for power in [Power::Suspended, Power::Stopped] {
        let over = desired(vec![vm(1, 9, power)]);
        let lines: Vec<String> = steps(&over, &arrived).iter().map(ToString::to_string).collect();
        assert_eq!(lines, ["take vm-1 over as it is"]);
    }
    check(&desired(vec![vm(1, 9, Power::Absent)]), &arrived, &["remove vm-1"]);
    check(&answered(desired(vec![]), &arrived), &arrived, &["quarantine vm-1 epoch 9"]);
}

#[test]
fn an_import_has_left_only_if_its_old_file_was_seen_unchanged_after_the_copy() {
    let (mut assignment, mut moved) = (going(), told(tried(with(ready(), 7, ObservedPower::Moved))));
    let overlay = super::host::volume(1, crate::StoragePoolId(1), crate::AttachState::Attached);
    assignment.vms[0].volumes = vec![crate::DesiredVolume { is_overlay: true, ..overlay }];
    let told = |observed: &Observed| {
        let outcome = |step| if let Step::Report(Report::Move(report)) = step { Some(report.outcome) } else { None };
        steps(&assignment, observed).into_iter().find_map(outcome)
    };
    assert_eq!(told(&moved), None, "an agent that has just begun has not looked yet");
    moved.storage.sources_intact.insert(crate::VolumeId(1), false);
    assert!(matches!(told(&moved), Some(MoveOutcome::Failed(_))));
    moved.storage.sources_intact.insert(crate::VolumeId(1), true);
    assert_eq!(told(&moved), Some(MoveOutcome::Left));
    moved.leaving.insert(VmId(1));
    assert_eq!(told(&moved), None, "the last look is still to come");
}

#[test]
fn a_host_that_expects_a_guest_keeps_scanning() {
    let (assignment, mut ledger) = (coming().into(), Ledger::default());
    ledger.obey(&assignment).unwrap();
    let Observed { networks, images, .. } = ready();
    let scan = Scan { networks: Some(networks), images, expected: [(VmId(1), 9)].into(), ..Scan::default() };
    ledger.see(scan, Some(&assignment), 0);
    let turn = ledger.turn(false);
    assert!(turn.begin.is_empty() && !turn.calm, "{turn:?}");
}
