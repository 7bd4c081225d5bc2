//! Load balancers: what their directors are told, who may serve, and what is left when they go.

use std::collections::BTreeMap;

use super::*;
use model::{assignment::DirectorWish, plan};

const TENANT: TenantId = TenantId(1);
const LB: BalancerId = BalancerId(1);

fn create(name: &str, check: Check) -> Command {
    Command::Balancer(BalancerCommand::Create {
        tenant: TENANT,
        name: name.into(),
        network: NetworkId(1),
        flavor: "tiny".into(),
        ports: BTreeMap::from([(80, 8080)]),
        check,
        drain_millis: 60_000,
    })
}

fn join(vm: VmId) -> Command {
    Command::Balancer(BalancerCommand::Join { balancer: LB, vms: vec![vm], weight: 3 })
}

fn leave(now: bool) -> Command {
    Command::Balancer(BalancerCommand::Leave { balancer: LB, vms: vec![VM], now })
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
    let scaling = Some(Scaling {
        min: 1,
        max: 3,
        cpu_percent: 60,
        image: ImageId(1),
        flavor: "tiny".into(),
        ssh_keys: vec![],
        user_data: String::new(),
        groups: vec![],
    });
    cloud.done(Command::Balancer(BalancerCommand::SetScaling { balancer: LB, scaling }));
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
    cloud.done(Command::Balancer(BalancerCommand::Leave { balancer: LB, vms: vec![one], now: true }));
    assert!(cloud.state.vms().get(&one).is_none(), "it had no host yet");
    cloud.done(Command::Balancer(BalancerCommand::Delete { balancer: LB }));
    assert!(cloud.state.vms().get(&two).is_none() && cloud.vm().wanted == Wanted::Running);
    invariant::check(&cloud.state).unwrap();
}
