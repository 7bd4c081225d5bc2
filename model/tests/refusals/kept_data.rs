//! Tests what retention spares, and how hosts that shut down and the reserve treat VMs (ADR 0149).

use model::{downtime::Voter, forecast::Forecaster};

use super::*;

const DAY: u64 = 24 * 3600;

impl Cloud {
    fn schedule(&mut self, every_millis: u64) {
        let schedule = Some(Schedule { every_millis, keep: 1, ..Schedule::default() });
        self.done(Command::Vm(VmCommand::SetSchedule { vm: VM, schedule }));
    }

    fn back_up_safely(&mut self) {
        let image = self.back_up(true, true).unwrap();
        self.done(Command::Image(ImageCommand::AddReplica { image, node: NodeId(2) }));
        self.says(NodeId(2), image, true);
    }

    fn urgent(&self) -> Vec<Command> {
        plan::press(&self.state, &Telemetry::default(), Timestamp(self.index * 1000))
    }

    fn overview(&self) -> forecast::Overview {
        let (state, voters) =
            (&self.state, &[1, 2, 3].map(|id| Voter { id: ControllerId(id), up_millis: None, is_caught_up: true }));
        Forecaster { state, telemetry: &Telemetry::default(), voters, index: 1 << 40, now: state.now() }.overview()
    }

    fn keep_disk(&mut self) {
        let (recovery, disposable) = (Recovery::RestartInPlace, false);
        self.done(Command::Vm(VmCommand::SetRecovery { vm: VM, recovery, disposable, priority: 0, derive: true }));
    }
}

#[test]
fn a_schedule_spares_backups_made_by_hand_for_a_week_and_records_what_it_deletes() {
    let mut cloud = Cloud::new();
    (0..3).for_each(|_| cloud.back_up_safely());
    cloud.schedule(DAY * 1000);
    cloud.index += 6 * DAY;
    cloud.schedule(DAY * 1000);
    assert_eq!(cloud.state.kept_backups(cloud.vm()).into_values().collect::<Vec<_>>(), ["manual"; 3]);
    let records = cloud.state.trail(TenantId(1)).end;
    cloud.index += DAY;
    cloud.schedule(DAY * 1000);
    assert_eq!(cloud.state.backups_of(VM).count(), 1);
    assert_eq!(cloud.state.trail(TenantId(1)).end, records + 3, "the command, and two deletions");
}

#[test]
fn backups_from_before_the_upgrade_count_as_made_by_hand_where_no_schedule_made_them() {
    let mut cloud = Cloud::founded_at(level::V4);
    (0..3).for_each(|_| cloud.back_up_safely());
    assert!(cloud.state.upgrade_notes(level::V5).iter().all(|it| !it.contains("acme/web")));
    let (recovery, disposable) = (Recovery::Available, false);
    cloud.done(Command::Vm(VmCommand::SetRecovery { vm: VM, recovery, disposable, priority: 0, derive: false }));
    assert!(cloud.state.upgrade_notes(level::V5).last().unwrap().contains("acme/web"));
    cloud.upgrade();
    cloud.schedule(DAY * 1000);
    assert_eq!(cloud.state.backups_of(VM).count(), 3);
    assert!(!cloud.vm().derives_recovery && cloud.state.upgrade_notes(level::V5).is_empty());
}

#[test]
fn a_tenants_schedule_backs_a_detached_volume_up_once() {
    let mut cloud = references::wide_cloud();
    let (tenant, volume) = (TenantId(1), VolumeId(1));
    cloud.done(volumes::volume("db", StoragePoolId::LOCAL, VolumeSource::Image(ImageId(1))));
    cloud.do_jobs(NodeId(2));
    let schedule = Some(Schedule { every_millis: DAY * 1000, keep: 2, ..Schedule::default() });
    cloud.done(Command::Tenant(TenantCommand::SetSchedule { tenant, schedule }));
    for _ in 0..3 {
        cloud.index += DAY;
        cloud.done(Command::Volume(VolumeCommand::Expire { volume }));
        cloud.do_jobs(NodeId(2));
        assert_eq!(cloud.state.backups_of_volume(volume).count(), 1);
    }
    cloud.done(Command::Volume(VolumeCommand::Attach { volume, vm: VM }));
    assert_eq!(cloud.state.volumes().get(&volume).unwrap().backups.due_at, None);
}

#[test]
fn a_vm_that_goes_off_with_its_host_raises_no_alert() {
    let mut cloud = Cloud::new();
    let alerts = |cloud: &Cloud| health::of_vm(&cloud.state, cloud.vm()).alerts.len();
    for phase in [Phase::Running, Phase::Interrupted] {
        cloud.report(1, cloud.epoch(), phase).unwrap();
    }
    assert_eq!(alerts(&cloud), 1);
    let command = Command::Host(HostCommand::ShutDown { node: NODE, incarnation: 1, powers_off: true });
    let entry =
        Entry { at: cloud.state.now(), request: None, actor: Actor::Node(NODE), command, basis: Default::default() };
    cloud.state.apply(cloud.index + 1, &entry).unwrap();
    assert_eq!((cloud.vm().status(), alerts(&cloud)), (Status::Interrupted, 0));
}

#[test]
fn a_vm_that_loses_nothing_waits_for_a_reboot_only_for_some_minutes() {
    let mut cloud = Cloud::new();
    let command = Command::Host(HostCommand::ShutDown { node: NODE, incarnation: 1, powers_off: false });
    cloud.index += 1;
    let entry =
        Entry { at: cloud.state.now(), request: None, actor: Actor::Node(NODE), command, basis: Default::default() };
    cloud.state.apply(cloud.index, &entry).unwrap();
    cloud.lose(1).unwrap();
    cloud.recover(cloud.epoch()).unwrap();
    cloud.index += 290;
    assert!(cloud.urgent().is_empty() && cloud.vm().status() == Status::Lost);
    cloud.index += 10;
    for _ in 0..2 {
        cloud.urgent().into_iter().for_each(|command| cloud.done(command));
    }
    assert_eq!(cloud.vm().status(), Status::Pending);
    assert_eq!(cloud.state.outage_text(None).unwrap(), "1 VM is down: alpha is away.");
}

#[test]
fn a_disk_without_a_backup_is_an_alert_once_a_night_has_passed() {
    let mut cloud = Cloud::new();
    assert_eq!(cloud.overview().only_copies().count(), 0, "it is disposable");
    cloud.keep_disk();
    let kinds = |cloud: &Cloud, days| {
        let alerts = cloud.overview().alerts(cloud.state.now().plus_millis(days * DAY * 1000));
        alerts.into_iter().map(|it| it.kind).collect::<Vec<_>>()
    };
    assert!(cloud.overview().is_at_risk() && kinds(&cloud, 0).is_empty());
    assert_eq!(kinds(&cloud, 2), ["only-copy"]);
    // A backup on the VM's own host is lost with it.
    cloud.back_up(true, true);
    assert_eq!(kinds(&cloud, 2), ["only-copy"]);
    cloud.back_up_safely();
    assert!(!cloud.overview().is_at_risk() && kinds(&cloud, 2).is_empty());
}

#[test]
fn the_forecast_warns_of_a_spare_that_starts_no_guests_and_of_a_loss_that_would_pause_recovery() {
    let obstacle =
        |cloud: &Cloud| cloud.overview().servers[0].stranded().next().and_then(|it| it.obstacle).map(|it| it.word());
    let mut cloud = Cloud::new();
    cloud.done(Command::Image(ImageCommand::AddReplica { image: ImageId(1), node: NodeId(2) }));
    cloud.says(NodeId(2), ImageId(1), true);
    assert_eq!(obstacle(&cloud), None);
    let unapplied = vec![Unapplied { item: Item::Guests, why: "libvirt is down".into() }];
    cloud.done(Command::Host(HostCommand::Describe {
        node: NodeId(2),
        survey: Survey { unapplied, ..Default::default() },
    }));
    assert_eq!(obstacle(&cloud), Some("broken-host"));
    for (name, value) in [(setting::PAUSE_COUNT, 1), (setting::PAUSE_SHARE, 100)] {
        cloud.done(Command::Cloud(CloudCommand::SetSetting { name: name.into(), value }));
    }
    assert_eq!(obstacle(&cloud), Some("would-pause"));
}

#[test]
fn the_reserve_does_not_hold_back_the_restore_of_a_deleted_vm_while_a_host_is_lost() {
    let mut cloud = Cloud::new();
    cloud.keep_disk();
    cloud.back_up_safely();
    cloud.done(Command::Cloud(CloudCommand::SetSetting { name: setting::RESERVE_FAILOVER_CAPACITY.into(), value: 1 }));
    cloud.lose(1).unwrap();
    cloud.done(Command::Vm(VmCommand::Delete { vm: VM, force: true }));
    for name in ["again", "twice"] {
        let spec = MachineSpec {
            image: ImageId(2),
            flavor: "tiny".into(),
            nics: vec![NetworkId(1).into()],
            ..Default::default()
        };
        cloud.done(Command::Vm(spec.creation(TenantId(1), name.into(), None)));
    }
    let mut planned = plan::work(&cloud.state, &Telemetry::default(), cloud.state.now());
    planned.retain(|it| matches!(it, Command::Vm(_)));
    assert_eq!(planned, [Command::Vm(VmCommand::Place { vm: VmId(2), node: NodeId(2) })]);
}

#[test]
fn a_copy_names_the_parts_that_its_original_plays_in_a_network() {
    let mut cloud = Cloud::new();
    let range: IpRange = "192.168.0.0/16".parse().unwrap();
    for change in [
        AddressingChange::ChangeForwarding { vm: VM, add: vec![range], remove: Vec::new() },
        AddressingChange::SetRoute { range, via: Some(NextHop::Vm(VM)) },
        AddressingChange::CreateVirtualIp { name: "api".into(), ip: None, holders: vec![Holder::Vm(VM)] },
    ] {
        cloud.done(Command::Network(NetworkCommand::ChangeAddressing { network: NetworkId(1), change }));
    }
    assert_eq!(cloud.state.origin_of(cloud.vm()).rest.unwrap().left_out, ["forwarding", "routes", "virtual-ips"]);
}
