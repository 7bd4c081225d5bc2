//! Tests load balancers: their directors' desired state, which VMs may be servers, and what remains after deletion.

use std::collections::BTreeMap;

use super::*;
use model::{assignment::DirectorWish, plan};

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

    fn directed(&self) -> DirectorWish {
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
    let report = VmReport {
        vm: director,
        epoch,
        attempt: 0,
        phase: Phase::Running,
        rebooted: 0,
        reason: String::new(),
        retry: false,
    };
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
    assert_eq!(plan::press(&cloud.state, now), []);
    let release = plan::press(&cloud.state, now.plus_millis(60_000));
    assert_eq!(release, [Command::Balancer(BalancerCommand::Release { balancer: LB, vm: VM })]);
    assert!(matches!(cloud.apply(release[0].clone()), Err(Rejection::Stale(_))), "its time is not over");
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
    assert!(matches!(cloud.apply(create("shop", Check::Tcp)), Err(Rejection::Stale(why)) if why.contains("lb image")));
    let (mut cloud, director) = Cloud::with_balancer();
    assert!(matches!(cloud.apply(create("shop", Check::Tcp)), Err(Rejection::Exists { .. })));
    let odd = Check::Http("/ } evil {".into());
    assert!(matches!(cloud.apply(create("other", odd)), Err(Rejection::Invalid { field, .. }) if field == "check"));
    assert!(matches!(cloud.apply(join(director)), Err(Rejection::Invalid { .. })), "a director is no server");
    assert!(matches!(cloud.apply(leave(false)), Err(Rejection::Stale(_))), "it is no server");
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
    assert!(matches!(cloud.apply(grow(1, 1)), Err(Rejection::Stale(_))), "nobody has said what of");
    cloud.done(scale());
    assert!(matches!(cloud.apply(grow(1, 3)), Err(Rejection::Invalid { .. })), "more than it may have");
    let flavor = Command::Flavor(FlavorCommand::Delete { name: "tiny".into() });
    assert!(matches!(cloud.apply(flavor), Err(Rejection::InUse { by, .. }) if by.contains("'shop'")), "it needs that");
    cloud.done(grow(1, 2));
    assert!(matches!(cloud.apply(grow(1, 1)), Err(Rejection::Stale(_))), "somebody else has asked before");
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
    assert!(matches!(cloud.apply(grow(1)), Err(Rejection::Stale(why)) if why.contains("3 new servers in a row")));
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
    cloud.done(Command::Vm(VmCommand::SetRecovery { vm, recovery, disposable: true, priority: u8::MAX }));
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
