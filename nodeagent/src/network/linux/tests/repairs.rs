//! Tests that the agent reads back all that it sets, and that a flush of the host's firewall opens nothing.

use std::{collections::BTreeMap, env, io::Write, net::Ipv4Addr};

use model::{DesiredNetwork, HostProblem, NodeId, Outside, Rule, SecurityGroupId, Sender, Traffic};

use super::{
    hosts::{Agent, Guest, Host, lab},
    sockets::Place,
};
use crate::{
    guard::deposit::Deposit,
    network::contract::{desired, float},
};

const WEB: Traffic = Traffic::Tcp { first: 80, last: 80 };
/// Switches that the kernel changes along with others, and that nothing relies on.
const BY_THE_KERNEL: [&str; 1] = ["ipv4/conf/all/accept_redirects"];

pub fn floating(id: u32) -> Ipv4Addr {
    [10, 77, 0, 50 + id as u8].into()
}

/// Returns a network whose machines let in port 80. The machine `.11` has a floating IP.
pub fn web(id: u32, lasts: &[u8], peer: &Host) -> DesiredNetwork {
    let mut network = DesiredNetwork { outside: Outside::Nat, ..desired(id, lasts, &[peer.underlay]) };
    network.groups.insert(SecurityGroupId(1), vec![[10, 0, 0, 11].into(), [10, 0, 0, 12].into()]);
    network
        .nics
        .iter_mut()
        .for_each(|nic| nic.lets_in = vec![Rule { traffic: WEB, from: Sender::Group(SecurityGroupId(1)) }]);
    if lasts.contains(&11) {
        float(&mut network, floating(id), 11, &[WEB]);
    }
    network
}

/// Lists what is set on the host, or in a namespace of it, each with the command that undoes it.
fn items(host: &Host, enter: &str) -> BTreeMap<String, String> {
    let listed = host.shell(&format!("{enter} sh /run/undo.sh"));
    listed.lines().map(|line| line.split_once('\t').unwrap()).map(|(what, undo)| (what.into(), undo.into())).collect()
}

#[test]
#[ignore = "make test-long PART=agent"]
fn each_thing_that_is_set_is_undone_in_turn_and_repaired_and_told() {
    let Some([one, two, outside]) = lab() else { return };
    one.run(async || std::fs::write("/run/undo.sh", include_str!("undo.sh")).unwrap());
    let places = [("", items(&one, "")), ("ip netns exec tf-test6", items(&one, "unshare -n"))];
    let mut second = web(6, &[11], &two);
    second.router.node = NodeId(1);
    second.router.remote.insert([10, 0, 0, 99].into(), NodeId(2));
    second.services.directors.insert([10, 0, 0, 98].into(), ([10, 0, 0, 11].into(), vec![80]));
    let agent = Agent::start(&one, vec![web(5, &[11], &two), second]);
    two.ensure(&[web(5, &[12], &one), web(6, &[12], &one)]);
    let guests = [5, 6].map(|id| (Guest::online(&one, id, 11), Guest::online(&two, id, 12)));
    let (ports, far) = (guests.each_ref().map(|(near, _)| [near.listen(80), near.listen(81)]), outside.listen(80));
    // An emulated kernel takes seconds for each.
    let step = if env::var_os("TREFOIL_SECOND_KERNEL").is_some() { 29 } else { 1 };
    let (mut count, mut missed) = (0, Vec::new());
    for (enter, before) in places {
        let mut now = items(&one, enter);
        let is_set = |what: &&String| !before.contains_key(*what) && !BY_THE_KERNEL.iter().any(|it| what.contains(it));
        // The first network's rules are made as the second's are.
        let set: Vec<String> = now.keys().filter(is_set).filter(|what| !what.contains("_5_")).cloned().collect();
        for what in set.iter().step_by(step) {
            println!("{enter} {what}");
            one.shell(&format!("{enter} sh -ec '{}'", now[what]));
            if agent.reconcile() == 0 || !agent.has_told() {
                missed.push(format!("{enter} {what}"));
            }
            now = items(&one, enter);
            assert_eq!(set.iter().find(|what| !now.contains_key(*what)), None, "is not back after {what}");
            for ((near, neighbour), [open, _]) in guests.iter().zip(&ports) {
                neighbour.call([10, 0, 0, 11], open);
                outside.call(floating(near.id), open);
                assert_eq!(near.call(outside.underlay, &far).from, floating(near.id));
            }
            count += step;
        }
    }
    assert_eq!(missed, [""; 0], "were not told");
    println!("{count} items");
    assert!(count > 150, "only {count} items were listed");
    assert!(
        guests
            .iter()
            .all(|(near, neighbour)| neighbour.is_refused([10, 0, 0, 11], 81)
                && outside.is_refused(floating(near.id), 81))
    );
    one.shell("echo 1 >/proc/sys/net/ipv4/ip_forward; echo 0 >/proc/sys/net/ipv4/ip_forward");
    assert_eq!(agent.reconcile(), 2);
}

#[test]
#[ignore = "make test-long PART=agent"]
fn a_flush_of_the_hosts_firewall_opens_no_port_and_cuts_no_connection() {
    let Some([one, outside]) = lab() else { return };
    let agent = Agent::start(&one, vec![web(5, &[11, 12], &outside), web(6, &[11, 12], &outside)]);
    let [server, client] = [11, 12].map(|last| Guest::online(&one, 6, last));
    let (open, _closed, far) = (server.listen(80), server.listen(81), outside.listen(80));
    let connections =
        [client.call([10, 0, 0, 11], &open), outside.call(floating(6), &open), client.call(outside.underlay, &far)];
    let is_closed = || client.is_refused([10, 0, 0, 11], 81) && outside.is_refused(floating(6), 81);
    for flush in ["nft flush ruleset", "nft flush table bridge trefoil_test"] {
        one.shell(flush);
        connections.iter().flat_map(|it| &it.ends).for_each(|mut end| end.write_all(b"meanwhile").unwrap());
        assert!(is_closed(), "after {flush}");
        agent.until_flushed();
        one.ensure(&agent.wanted[..1]);
        assert!(is_closed(), "when only the other network is repaired");
        assert_eq!(agent.reconcile(), 1);
        assert!(connections.iter().all(|it| it.carries(1)) && is_closed());
    }
    assert!(agent.problem(HostProblem::REPAIRED).unwrap().contains("the rules of net-6"));
    assert!(one.shell("nft list ruleset; nft -j list ruleset").contains("iifname @ports drop"));
    // Proves that it is the agent's own table that keeps the port closed.
    drop(agent);
    one.shell("nft flush ruleset");
    super::until("the port is open", || !is_closed());
}

#[test]
#[ignore = "make test-long PART=agent"]
fn a_flush_while_the_agent_is_stopped_opens_no_port() {
    let Some([one, outside]) = lab() else { return };
    let data = tempfile::tempdir().unwrap();
    let guard = Deposit::open(data.path()).unwrap();
    std::thread::spawn(move || guard.serve());
    let wanted = vec![web(5, &[11, 12], &outside), web(6, &[12], &outside)];
    let agent = Agent::guarded(&one, wanted.clone(), data.path());
    let [server, client] = [11, 12].map(|last| Guest::online(&one, 5, last));
    let (open, _closed) = (server.listen(80), server.listen(81));
    let connection = client.call([10, 0, 0, 11], &open);
    drop(agent);
    for _ in 0..2 {
        one.shell("nft flush ruleset");
        assert!(client.is_refused([10, 0, 0, 11], 81));
        // The next agent can change the table: it covers a new guest.
        let agent = Agent::guarded(&one, vec![web(5, &[11, 12, 13], &outside), wanted[1].clone()], data.path());
        assert!(connection.carries(0) && client.is_refused([10, 0, 0, 11], 81));
        assert_eq!(one.shell("nft list set bridge trefoil_test_closed ports").matches("tfn").count(), 4);
        drop(agent);
    }
    drop((server, client, open, _closed, connection));
    let agent = Agent::guarded(&one, wanted, data.path());
    super::until("the taps are gone", || !one.shell("ip link").contains("tfn"));
    [5, 6].into_iter().for_each(|id| agent.remove(id));
    one.is_as_new();
}
