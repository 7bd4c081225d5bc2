//! Tests load balancers: their directors' desired state, which VMs may be servers, and what remains after deletion.

use std::collections::BTreeMap;

use super::*;
use model::{
    assignment::DesiredDirector,
    director::{DirectorReport, DirectorState, DirectorStatus},
    plan,
    telemetry::VmStatus,
};

const TENANT: TenantId = TenantId(1);
const LB: BalancerId = BalancerId(1);

fn create(name: &str, check: Check) -> Command {
    Command::Balancer(BalancerCommand::Create {
        tenant: TENANT,
        name: name.into(),
        network: NetworkId(if name == "pair" { 2 } else { 1 }),
        flavor: "tiny".into(),
        listener: Listener { ports: [(80, 8080)].into(), check, ..Listener::default() },
        pair: name == "pair",
    })
}

fn join(vm: VmId) -> Command {
    Command::Balancer(BalancerCommand::Join { balancer: LB, vms: vec![vm], weight: 3 })
}

fn leave(now: bool) -> Command {
    Command::Balancer(BalancerCommand::Leave { balancer: LB, vms: vec![VM], now, failed: false })
}

fn scale() -> Command {
    let scaling = Some(Scaling {
        options: None,
        min: 1,
        max: 3,
        target: Load::CpuPercent(60),
        image: ImageId(1),
        flavor: "tiny".into(),
        ssh_keys: vec![],
        user_data: String::new(),
        groups: vec![],
    });
    Command::Balancer(BalancerCommand::SetScaling { balancer: LB, scaling })
}

impl Cloud {
    fn with_balancer() -> (Self, VmId) {
        let mut cloud = Self::new();
        cloud.done(Command::Balancer(BalancerCommand::SetImage { image: ImageId(1) }));
        cloud.done(create("shop", Check::Tcp));
        let director = cloud.state.balancers().get(&LB).unwrap().director;
        cloud.done(Command::Vm(VmCommand::Place { vm: director, node: NodeId(2) }));
        (cloud, director)
    }

    fn directed(&self) -> DesiredDirector {
        let vms = self.state.assignment(NodeId(2)).unwrap().vms;
        vms.into_iter().find_map(|vm| vm.directs).expect("the director's host is told what it directs")
    }

    fn lets_in(&self, node: NodeId) -> Vec<String> {
        let nics = self.state.assignment(node).unwrap().networks.remove(0).nics;
        nics.iter().flat_map(|nic| &nic.lets_in).map(|rule| self.state.rule_text(rule)).collect()
    }
}

#[test]
fn a_director_is_told_its_servers_and_a_server_that_leaves_keeps_its_connections_for_a_time() {
    let (mut cloud, director) = Cloud::with_balancer();
    let weight = |cloud: &Cloud| cloud.state.meters().get(&Resource::Vm(director)).map(|meter| meter.weight_milli);
    let epoch = cloud.state.vms().get(&director).unwrap().placement.unwrap().epoch;
    let report = VmReport::new(director, epoch, Phase::Running);
    cloud.done(Command::Host(HostCommand::Report {
        node: NodeId(2),
        incarnation: 1,
        reports: vec![Report::Vm(report)],
    }));
    let alone = weight(&cloud).unwrap();
    assert_eq!(cloud.lets_in(NODE), [""; 0]);
    cloud.done(join(VM));
    let web = std::net::Ipv4Addr::from([10, 0, 0, 2]);
    assert_eq!(cloud.directed().servers, BTreeMap::from([(web, 3)]));
    assert_eq!(cloud.lets_in(NODE), ["tcp/8080@10.0.0.3"], "only the director reaches the server, without a group");
    assert_eq!(cloud.lets_in(NodeId(2)), ["tcp/80"]);
    assert_eq!(weight(&cloud), Some(alone * 11 / 10), "a server more is charged");

    cloud.done(leave(false));
    assert_eq!(cloud.directed().servers, BTreeMap::from([(web, 0)]), "no new connections");
    let now = cloud.state.now();
    assert_eq!(plan::press(&cloud.state, &Default::default(), now), []);
    let release = plan::press(&cloud.state, &Default::default(), now.plus_millis(60_000));
    assert_eq!(release, [Command::Balancer(BalancerCommand::Release { balancer: LB, vm: VM })]);
    assert!(is_stale(&cloud.apply(release[0].clone())), "its time is not over");
    cloud.index += 60;
    cloud.done(release[0].clone());
    assert!(cloud.directed().servers.is_empty() && cloud.lets_in(NODE).is_empty());
    cloud.done(join(VM));
    cloud.done(leave(true));
    assert!(cloud.directed().servers.is_empty(), "at once, when that is asked for");

    cloud.done(join(VM));
    cloud.done(Command::Vm(VmCommand::Delete { vm: VM, force: false }));
    assert!(cloud.directed().servers.is_empty(), "a machine that is deleted leaves");
    invariant::check(&cloud.state).unwrap();
}

#[test]
fn a_load_balancer_is_refused_what_cannot_work_and_leaves_its_servers_behind() {
    let mut cloud = Cloud::new();
    assert!(is_stale_with(&cloud.apply(create("shop", Check::Tcp)), "lb image"));
    let (mut cloud, director) = Cloud::with_balancer();
    assert!(matches!(cloud.apply(create("shop", Check::Tcp)), Err(Rejection::Exists { .. })));
    let odd = Check::Http("/ } evil {".into());
    assert!(matches!(cloud.apply(create("other", odd)), Err(Rejection::Invalid { field, .. }) if field == "check"));
    assert!(matches!(cloud.apply(join(director)), Err(Rejection::Invalid { .. })), "a director is no server");
    assert!(is_stale(&cloud.apply(leave(false))), "it is no server");
    let delete = |vm| Command::Vm(VmCommand::Delete { vm, force: true });
    assert!(matches!(cloud.apply(delete(director)), Err(Rejection::InUse { .. })));
    cloud.done(join(VM));
    cloud.done(Command::Balancer(BalancerCommand::Delete { balancer: LB }));
    assert_eq!(cloud.state.vms().get(&director).unwrap().wanted, Wanted::Deleted);
    assert_eq!(cloud.vm().status(), Status::Running, "the machine that was added stays");
    invariant::check(&cloud.state).unwrap();
}

#[test]
fn servers_that_a_load_balancer_created_go_with_it() {
    let (mut cloud, _) = Cloud::with_balancer();
    cloud.done(join(VM));
    let grow = |present, by| Command::Balancer(BalancerCommand::Grow { balancer: LB, present, by });
    assert!(is_stale(&cloud.apply(grow(1, 1))), "nobody has said what of");
    cloud.done(scale());
    assert!(matches!(cloud.apply(grow(1, 3)), Err(Rejection::Invalid { .. })), "more than it may have");
    let flavor = Command::Flavor(FlavorCommand::Delete { name: "tiny".into() });
    assert!(matches!(cloud.apply(flavor), Err(Rejection::InUse { by, .. }) if by.contains("'shop'")), "it needs that");
    cloud.done(grow(1, 2));
    assert!(is_stale(&cloud.apply(grow(1, 1))), "somebody else has asked before");
    let made = |cloud: &Cloud| {
        let servers = &cloud.state.balancers().get(&LB).unwrap().servers;
        servers.iter().filter(|(_, server)| server.made).map(|(vm, _)| *vm).collect::<Vec<VmId>>()
    };
    let [one, two] = made(&cloud)[..] else { panic!("two were created") };
    cloud.done(Command::Balancer(BalancerCommand::Leave { balancer: LB, vms: vec![one], now: true, failed: false }));
    assert!(cloud.state.vms().get(&one).is_none(), "it had no host yet");
    cloud.done(Command::Balancer(BalancerCommand::Delete { balancer: LB }));
    assert!(cloud.state.vms().get(&two).is_none() && cloud.vm().wanted == Wanted::Running);
    invariant::check(&cloud.state).unwrap();
}

#[test]
fn three_servers_in_a_row_that_never_came_up_halt_the_growth() {
    let (mut cloud, _) = Cloud::with_balancer();
    cloud.done(scale());
    let grow = |present| Command::Balancer(BalancerCommand::Grow { balancer: LB, present, by: 1 });
    for (present, failed) in [(0, true), (0, true), (0, false), (1, true), (1, true), (1, true)] {
        cloud.done(grow(present));
        if failed {
            let vms = vec![VmId(cloud.state.cluster().last_vm)];
            cloud.done(Command::Balancer(BalancerCommand::Leave { balancer: LB, vms, now: true, failed }));
        }
    }
    assert!(is_stale_with(&cloud.apply(grow(1)), "3 new servers in a row"));
    cloud.done(scale());
    cloud.done(grow(1));
}

#[test]
fn a_port_of_a_machine_serves_one_load_balancer() {
    let (mut cloud, _) = Cloud::with_balancer();
    cloud.done(join(VM));
    cloud.done(create("other", Check::Tcp));
    let balancer = BalancerId(2);
    let join = Command::Balancer(BalancerCommand::Join { balancer, vms: vec![VM], weight: 1 });
    let set = |port| {
        let listener = Listener { ports: [(80, port)].into(), ..Listener::default() };
        Command::Balancer(BalancerCommand::Set { balancer, listener })
    };
    assert!(matches!(cloud.apply(join.clone()), Err(Rejection::InUse { .. })));
    cloud.done(set(8081));
    cloud.done(join);
    assert!(matches!(cloud.apply(set(8080)), Err(Rejection::InUse { .. })));
}

#[test]
fn directors_are_placed_first_and_those_of_a_pair_apart() {
    let (mut cloud, _) = Cloud::with_balancer();
    cloud.done(scale());
    cloud.done(Command::Balancer(BalancerCommand::Grow { balancer: LB, present: 0, by: 1 }));
    let (vm, recovery) = (VmId(cloud.state.cluster().last_vm), Recovery::Available);
    cloud.done(Command::Vm(VmCommand::SetRecovery {
        vm,
        recovery,
        disposable: true,
        priority: u8::MAX,
        derive: false,
    }));
    let (name, range) = ("green".into(), "10.1.0.0/29".parse().unwrap());
    cloud.done(Command::Network(NetworkCommand::Create {
        tenant: TENANT,
        name,
        range,
        outside: Outside::Nat,
        range6: None,
    }));
    cloud.done(create("pair", Check::Tcp));
    let place =
        |command| if let Command::Vm(VmCommand::Place { vm, node }) = command { Some((vm, node)) } else { None };
    let planned = plan::work(&cloud.state, &Telemetry::default(), cloud.state.now());
    let (vms, nodes): (Vec<_>, Vec<_>) = planned.into_iter().filter_map(place).unzip();
    assert_eq!(vms, [VmId(vm.0 + 1), VmId(vm.0 + 2), vm]);
    assert_ne!(nodes[0], nodes[1]);
    invariant::check(&cloud.state).unwrap();
}

#[test]
fn a_dry_run_gives_the_refusal_that_a_growth_gets() {
    let (mut cloud, _) = Cloud::with_balancer();
    cloud.done(scale());
    let refusal = |cloud: &Cloud| cloud.state.growth_refusal(cloud.state.balancers().get(&LB).unwrap());
    let grow = |present| Command::Balancer(BalancerCommand::Grow { balancer: LB, present, by: 1 });
    let quota = cloud.state.tenants().get(&TENANT).unwrap().quota;
    cloud.done(Command::Tenant(TenantCommand::SetQuota { tenant: TENANT, quota: Quota { vms: 2, ..quota } }));
    assert!(matches!(refusal(&cloud), Some(Rejection::Quota { .. })));
    assert_eq!(refusal(&cloud), cloud.apply(grow(0)).err());
    cloud.done(Command::Tenant(TenantCommand::SetQuota { tenant: TENANT, quota }));
    for present in 0..2 {
        assert_eq!(refusal(&cloud), None);
        cloud.done(grow(present));
    }
    assert!(matches!(refusal(&cloud), Some(Rejection::NoAddress { .. })), "the network is a /29");
    assert_eq!(refusal(&cloud), cloud.apply(grow(2)).err());
}

/// A pair's directors, each on its own host.
const PAIR: [(VmId, NodeId); 2] = [(VmId(2), NodeId(1)), (VmId(3), NodeId(2))];
const SERVES: Option<DirectorReport> =
    Some(DirectorReport { failed: false, servers_in: 0, servers_out: 0, forwards_udp: false });

impl Cloud {
    /// A cloud with a pair on hosts that run real guests. The first director has a floating IP.
    fn with_pair() -> Self {
        let mut cloud = Self::new();
        for (_, node) in PAIR {
            let Node { address, capacity, .. } = cloud.state.nodes().get(&node).unwrap().clone();
            cloud.done(Command::Host(HostCommand::Attach {
                node,
                address,
                underlay: [192, 0, 2, 1].into(),
                hypervisor: HypervisorKind::Qemu,
                capacity,
                wiring: Default::default(),
                bridges: Default::default(),
                mtu: 1450,
                level: level::LATEST,
                succession: Default::default(),
            }));
        }
        cloud.done(Command::Balancer(BalancerCommand::SetImage { image: ImageId(1) }));
        let (name, flavor, listener) = ("shop".into(), "tiny".into(), Listener::default());
        let create =
            BalancerCommand::Create { tenant: TENANT, name, network: NetworkId(1), flavor, listener, pair: true };
        cloud.done(Command::Balancer(create));
        for (vm, node) in PAIR {
            cloud.done(Command::Vm(VmCommand::Place { vm, node }));
            cloud.director_runs(vm);
        }
        let address = [203, 0, 113, 10].into();
        cloud.done(Command::FloatingIp(FloatingIpCommand::SetPool { ranges: vec![(address, address)] }));
        cloud.done(Command::FloatingIp(FloatingIpCommand::Create { tenant: TENANT, vm: Some(PAIR[0].0) }));
        cloud
    }

    fn director_runs(&mut self, vm: VmId) {
        let row = self.state.vms().get(&vm).unwrap();
        let Placement { node, epoch } = row.placement.unwrap();
        let (phase, rebooted, reason) = (Phase::Running, row.reboots, String::new());
        let reports = vec![Report::Vm(VmReport { rebooted, reason, ..VmReport::new(vm, epoch, phase) })];
        let incarnation = self.state.nodes().get(&node).unwrap().incarnation;
        self.done(Command::Host(HostCommand::Report { node, incarnation, reports }));
    }

    /// Makes the telemetry of hosts that say this of each director: seconds since its boot, seconds of silence, and its report.
    fn hearing(&self, said: [(u64, u64, Option<DirectorReport>); 2]) -> Telemetry {
        let mut telemetry = Telemetry::default();
        for ((vm, node), (up, silent, report)) in PAIR.into_iter().zip(said) {
            let row = self.state.vms().get(&vm).unwrap();
            let status = VmStatus {
                vm,
                epoch: row.placement.unwrap().epoch,
                phase: Phase::Running,
                cpu_time_millis: 0,
                memory_used_bytes: 0,
                disk_used_bytes: 0,
                rx_bytes: 0,
                tx_bytes: 0,
                progress: None,
                director: Some(DirectorStatus {
                    reboots: row.reboots,
                    up_millis: up * 1000,
                    silent_millis: silent * 1000,
                    report,
                    serving_millis: up * 1000,
                }),
            };
            telemetry.nodes.entry(node).or_default().vms.insert(vm, status);
        }
        telemetry
    }

    fn planned_for_directors(&self, telemetry: &Telemetry) -> Vec<Command> {
        let is_for_them = |it: &Command| matches!(it, Command::Balancer(_) | Command::Vm(VmCommand::Reboot { .. }));
        plan::watch(&self.state, telemetry).into_iter().filter(is_for_them).collect()
    }

    /// Returns the names of the addresses that are called `lb-shop`.
    fn called_lb_shop(&self) -> Vec<String> {
        let names = self.state.assignment(NODE).unwrap().networks.remove(0).names;
        let is_it = |ip| names.iter().any(|it| it.ip == ip && it.hostname == "lb-shop");
        names.iter().filter(|it| is_it(it.ip)).map(|it| it.hostname.clone()).collect()
    }
}

fn prefer(director: usize) -> Command {
    Command::Balancer(BalancerCommand::Prefer { balancer: LB, director: PAIR[director].0 })
}

fn reboot(director: usize) -> Command {
    Command::Vm(VmCommand::Reboot { vm: PAIR[director].0, stop_grace_millis: 5000 })
}

#[test]
fn name_and_floating_ip_leave_a_director_that_is_stopped_suspended_or_rebooted() {
    let (vm, stop_grace_millis) = (PAIR[0].0, 0);
    let power = |wanted| Command::Vm(VmCommand::SetPower { vm, wanted, stop_grace_millis });
    for command in [power(Wanted::Stopped), power(Wanted::Suspended), reboot(0)] {
        let (mut cloud, nothing) = (Cloud::with_pair(), Telemetry::default());
        assert_eq!(cloud.called_lb_shop(), ["lb-shop", "lb-shop-1"]);
        assert_eq!(cloud.planned_for_directors(&nothing), []);
        cloud.done(command);
        assert_eq!(cloud.planned_for_directors(&nothing), [prefer(1)]);
        assert!(is_stale(&cloud.apply(prefer(0))), "it does not run");
        cloud.done(prefer(1));
        assert!(cloud.state.floating_ip_of(PAIR[1].0).is_some());
        assert_eq!(cloud.called_lb_shop(), ["lb-shop", "lb-shop-2"]);
        assert_eq!(cloud.planned_for_directors(&nothing), []);
        invariant::check(&cloud.state).unwrap();
    }
}

#[test]
fn a_silent_director_is_passed_over_and_then_rebooted_with_growing_pauses() {
    use DirectorState::{Booting, Failed, Serves, Silent};
    let mut cloud = Cloud::with_pair();
    let (well, failed) = ((9000, 0, SERVES), Some(DirectorReport { failed: true, ..Default::default() }));
    let checks =
        |servers_in, servers_out| Some(DirectorReport { failed: false, servers_in, servers_out, forwards_udp: false });
    let (cut_off, out) = ((900, 0, checks(0, 2)), Serves { servers_in: 0, servers_out: 2, forwards_udp: false });
    let reaches = |seconds| (seconds, 0, checks(2, 0));
    for (said, state, planned, why) in [
        ([well, well], Serves { servers_in: 0, servers_out: 0, forwards_udp: false }, vec![], "all is well"),
        ([(1, 1, None), well], Booting, vec![], "its agent has restarted"),
        ([(900, 0, failed), well], Failed, vec![prefer(1)], "it cannot forward"),
        ([(900, 11, None), well], Silent, vec![prefer(1)], "it hangs"),
        ([(900, 11, None), (900, 11, None)], Silent, vec![], "the other is no better"),
        ([cut_off, reaches(5)], out, vec![prefer(1)], "only the other reaches the servers"),
        ([cut_off, reaches(1)], out, vec![], "the other has seen a new server a moment earlier"),
        ([cut_off, cut_off], out, vec![], "the servers are down"),
        ([(900, 120, None), well], Silent, vec![prefer(1), reboot(0)], "after two minutes"),
        ([(239, 479, None), well], Silent, vec![prefer(1)], "the third boot gets four minutes"),
        ([(240, 480, None), well], Silent, vec![prefer(1), reboot(0)], "and no more"),
        ([(3600, 90_000, None), well], Silent, vec![prefer(1), reboot(0)], "at most an hour"),
        ([(900, 130, None), (800, 130, None)], Silent, vec![reboot(0)], "one at a time"),
        ([(30, 160, None), (830, 160, None)], Silent, vec![], "the first still boots"),
    ] {
        let telemetry = cloud.hearing(said);
        let row = cloud.state.balancers().get(&LB).unwrap();
        assert_eq!(cloud.state.director_states(&telemetry, row)[0].1, state, "{why}");
        assert_eq!(cloud.planned_for_directors(&telemetry), planned, "{why}");
    }
    cloud.done(prefer(1));
    let before = cloud.hearing([(900, 120, None), well]);
    cloud.done(reboot(0));
    cloud.director_runs(PAIR[0].0);
    assert_eq!(cloud.planned_for_directors(&before), [], "a status from before the reboot causes no second one");
    let silent = cloud.hearing([(900, 900, None), well]);
    assert_eq!(cloud.planned_for_directors(&silent), [reboot(0)]);
    cloud.attach(NODE);
    assert_eq!(cloud.planned_for_directors(&silent), [], "a simulated guest never reports");
}

#[test]
fn the_dry_run_of_a_deletion_names_the_load_balancer_that_loses_the_vm() {
    let (mut cloud, _) = Cloud::with_balancer();
    cloud.done(join(VM));
    let actor = Actor::User { name: "root".into(), role: Role::Operator };
    let command = Command::Vm(VmCommand::Delete { vm: VM, force: false });
    let entry = Entry { at: cloud.state.now(), request: None, actor, command, basis: Default::default() };
    let told = model::dry_run::dry_run(cloud.state.clone(), cloud.index, &[entry]).unwrap();
    let affected: Vec<_> = told.iter().filter(|it| it.outcome == model::dry_run::Outcome::Affected).collect();
    assert!(matches!(affected[..], [it] if it.name == "shop" && it.note.ends_with(&cloud.vm().name)), "{told:?}");
}
