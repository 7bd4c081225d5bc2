//! A deadline is for the time without progress.

use model::telemetry::{Progress, VmStatus};

use super::*;

#[test]
fn a_creation_outlasts_ten_limits_while_it_advances_and_one_when_it_stands_still() {
    let (mut cloud, mut telemetry, vm) = (Cloud::new(), Telemetry::default(), VmId(2));
    let spec =
        MachineSpec { image: ImageId(1), flavor: "tiny".into(), nics: vec![NetworkId(1).into()], ..Default::default() };
    cloud.done(Command::Vm(spec.creation(TenantId(1), "large".into(), None)));
    cloud.done(Command::Vm(VmCommand::Place { vm, node: NodeId(2) }));
    let half = cloud.state.setting(setting::CREATE_DEADLINE) / 2;
    let expires = |step: &u8| {
        // From step 20 on it only goes back and forth.
        let progress = Some(Progress { step: "fetch image".into(), percent: (*step).min(20 - step % 2) });
        let (cpu_time_millis, memory_used_bytes, disk_used_bytes, rx_bytes, tx_bytes, director) = Default::default();
        let status = VmStatus {
            vm,
            epoch: 0,
            phase: Phase::Absent,
            progress,
            cpu_time_millis,
            memory_used_bytes,
            disk_used_bytes,
            rx_bytes,
            tx_bytes,
            director,
        };
        let millis = u64::from(*step) * half;
        telemetry.clock = millis * 1_000_000;
        telemetry.note_vms(NodeId(2), [(vm, status)].into());
        plan::plan(&cloud.state, &telemetry, cloud.state.now().plus_millis(millis))
            .contains(&Command::Vm(VmCommand::Expire { vm }))
    };
    assert_eq!((0..99).find(expires), Some(22));
}
