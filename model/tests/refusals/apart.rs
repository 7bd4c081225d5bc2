//! Anti-affinity groups: their machines never share a host, whoever proposes it.

use super::*;

fn create(name: &str, group: &str, count: u32) -> Command {
    Command::Vm(VmCommand::Create {
        groups: vec![],
        tenant: TenantId(1),
        name: name.into(),
        image: ImageId(1),
        flavor: "tiny".into(),
        nics: vec![NetworkId(1).into()],
        ssh_keys: Vec::new(),
        user_data: String::new(),
        recovery: Recovery::default(),
        disposable: false,
        priority: 0,
        password_hash: String::new(),
        anti_affinity_group: group.into(),
        count: Some(count),
    })
}

/// Applies one plan, none of which may be refused. Returns the hosts of the machines after the first.
fn planned(cloud: &mut Cloud) -> Vec<Option<u64>> {
    plan::work(&cloud.state, &Telemetry::default(), cloud.state.now()).into_iter().for_each(|it| cloud.done(it));
    cloud.state.vms().values().skip(1).map(|vm| Some(vm.placement?.node.0)).collect()
}

fn report(cloud: &mut Cloud, vm: VmId, phase: Phase) {
    let Placement { node, epoch } = cloud.state.vms().get(&vm).unwrap().placement.unwrap();
    let report = VmReport { vm, epoch, attempt: 0, phase, rebooted: 0, reason: String::new(), retry: false };
    cloud.done(Command::Host(HostCommand::Report { node, incarnation: 1, reports: vec![Report::Vm(report)] }));
}

fn is_kept_apart(applied: Applied) -> bool {
    matches!(applied, Err(Rejection::NoRoom { reason, .. }) if reason.contains("anti-affinity"))
}

#[test]
fn machines_of_a_group_get_a_host_each_and_the_rest_waits() {
    let mut cloud = Cloud::new();
    assert!(
        matches!(cloud.apply(create("db", "a b", 1)), Err(Rejection::Invalid { field, .. }) if field == "anti_affinity_group")
    );
    cloud.done(create("db", "db", 3));
    cloud.done(create("cache", "cache", 1));
    let hosts = planned(&mut cloud);
    assert_eq!((&hosts[..3], hosts[3].is_some()), (&[Some(2), Some(1), None][..], true), "another group does not wait");
    assert!(is_kept_apart(cloud.apply(Command::Vm(VmCommand::Place { vm: VmId(4), node: NODE }))));
    report(&mut cloud, VmId(2), Phase::Running);
    assert!(is_kept_apart(cloud.apply(Command::Vm(VmCommand::Migrate { vm: VmId(2), to: NODE }))));
    cloud.done(Command::Vm(VmCommand::Delete { vm: VmId(2), force: false }));
    report(&mut cloud, VmId(2), Phase::Absent);
    assert_eq!(planned(&mut cloud)[..2], [Some(1), Some(2)]);
}

#[test]
fn a_moving_machine_keeps_its_group_from_both_hosts() {
    let mut cloud = Cloud::new();
    cloud.done(create("db", "db", 1));
    planned(&mut cloud);
    report(&mut cloud, VmId(2), Phase::Running);
    cloud.done(Command::Vm(VmCommand::Migrate { vm: VmId(2), to: NODE }));
    cloud.done(create("late", "db", 1));
    assert_eq!(planned(&mut cloud), [Some(2), None]);
}
