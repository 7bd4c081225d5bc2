//! Tests traffic that crosses two hosts: after a live migration, and through a gateway. Each test's last host acts as the
//! outside.

use std::{
    io::{self, Read},
    net::{IpAddr, Ipv4Addr},
    thread,
};

use model::{DesiredNetwork, NodeId, Outside, Rule, Sender, Traffic};

use super::{
    explained::site::set,
    hosts::{Agent, CLOUD, Guest, Host, lab},
    sockets::{Connection, Place},
    until,
};
use crate::network::contract::{desired, float, mac};

pub const FLOATING: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 50);
const FIXED: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 51);
pub const WEB: Traffic = Traffic::Tcp { first: 80, last: 80 };

pub fn ip(last: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, 0, last)
}

/// Returns network 5 on the host of this number, from 1 to 3, with machines that let in port 80.
pub fn on(node: u64, lasts: &[u8]) -> DesiredNetwork {
    let peers = [11, 12, 13].map(|last| IpAddr::from([10, 77, 0, last]));
    let mut desired = DesiredNetwork { outside: Outside::Nat, ..desired(5, lasts, &peers) };
    desired.nics.iter_mut().for_each(|nic| nic.lets_in = vec![Rule { traffic: WEB, from: Sender::Anyone }]);
    desired.router.node = NodeId(node);
    desired
}

pub fn boot(host: &Host, last: u8) -> Guest<'_> {
    let guest = Guest::plug(host, 5, last);
    assert!(
        guest.does(&format!("sh -c 'ip address add {}/24 dev eth0 && ip route add default via 10.0.0.1'", ip(last)))
    );
    guest
}

fn all_carry(connections: &[Connection], when: &str) {
    for (number, connection) in connections.iter().enumerate() {
        assert!(connection.carries(number), "{when}: number {number} is cut: {connection:?}");
    }
}

/// Machine 11 goes out under its host's address, 12 has a floating IP, and their neighbour 13 stays on the first host.
#[test]
fn no_connection_is_cut_by_live_migrations() {
    let Some([one, two, three, outside]) = lab() else { return };
    let host = |node: u64| [&one, &two, &three][node as usize - 1];
    let desired_on = |node, at, next: Option<u64>, epoch| {
        let lasts = [(11, at), (12, at), (13, 1)].into_iter().filter(|(_, at)| *at == node).map(|(last, _)| last);
        let mut desired = on(node, &lasts.collect::<Vec<_>>());
        desired.router.detours.extend(next.map(|next| (ip(11), NodeId(next))));
        if node == at {
            float(&mut desired, FLOATING, 12, &[WEB]);
            (desired.router.floating[0].moved, desired.router.claims) = (epoch > 1, [(FLOATING, epoch)].into());
            desired.nics.iter_mut().take(2).for_each(|nic| nic.arriving = epoch > 1);
        } else {
            desired.router.remote.insert(ip(11), NodeId(at));
        }
        desired
    };
    one.ensure(&[desired_on(1, 1, None, 1)]);
    let [shared, public, neighbour] = [11, 12, 13].map(|last| boot(&one, last));
    let ([at_shared, at_public, at_neighbour], far) =
        ([&shared, &public, &neighbour].map(|guest| guest.listen(80)), outside.listen(80));
    let mut open: Vec<Connection> = (0..8).map(|_| outside.call(FLOATING, &at_public)).collect();
    open.extend((0..8).map(|_| public.call(outside.underlay, &far)));
    open.extend((0..8).map(|_| shared.call(outside.underlay, &far)));
    open.extend((0..8).map(|_| shared.call(ip(13), &at_neighbour)));
    open.extend((0..8).map(|_| neighbour.call(ip(11), &at_shared)));
    all_carry(&open, "at first");
    // Each ring begins with the machines' next host.
    let moves: [(u64, &[u64]); 4] = [(1, &[2, 1]), (2, &[1, 2]), (1, &[3, 1, 2]), (3, &[2, 3, 1])];
    for (epoch, (from, ring)) in (2..).zip(moves) {
        // During the move the ring is closed, and both hosts have the machines.
        for (&node, &next) in ring.iter().zip(ring.iter().cycle().skip(1)) {
            let (at, epoch) = if node == from { (from, epoch - 1) } else { (ring[0], epoch) };
            host(node).ensure(&[desired_on(node, at, Some(next), epoch)]);
        }
        for guest in [&shared, &public] {
            guest.migrate(host(from), host(ring[0]));
        }
        for (at, node) in ring.iter().enumerate() {
            host(*node).ensure(&[desired_on(*node, ring[0], ring.get(at + 1).copied(), epoch)]);
        }
        let new = shared.call(outside.underlay, &far);
        assert_eq!(new.from, host(ring[0]).underlay, "a new connection leaves by the new host");
        open.push(new);
        all_carry(&open, &format!("from {from} to {}", ring[0]));
    }
    let _closed = (public.listen(81), shared.listen(81));
    assert!(outside.is_refused(FLOATING, 81), "a move opens no port");
    let mut narrower = desired_on(2, 2, Some(3), 5);
    narrower.router.floating[0].lets_in.clear();
    two.ensure(&[narrower]);
    assert!(open[0].is_cut() && open[1].is_cut(), "what has travelled ends with its rule, whoever spoke first");
    all_carry(&open[8..], "without the rule");
    assert!(neighbour.does("ip route add 10.0.0.11 via 10.0.0.1") && neighbour.is_refused(ip(11), 81));
}

#[test]
fn an_idle_connection_to_a_high_port_of_a_migrated_guest_ends_with_its_rule() {
    let Some([one, outside]) = lab() else { return };
    let high = Traffic::Tcp { first: 61_000, last: 61_000 };
    let ensure = |allowed: &[Traffic], has_moved| {
        let mut desired = on(1, &[11, 12]);
        float(&mut desired, FLOATING, 12, allowed);
        desired.nics[1].lets_in.clone_from(&desired.router.floating[0].lets_in);
        (desired.nics[1].arriving, desired.router.floating[0].moved) = (has_moved, has_moved);
        one.ensure(&[desired]);
    };
    ensure(&[high], false);
    let [neighbour, guest] = [11, 12].map(|last| boot(&one, last));
    let service = guest.listen(61_000);
    let open = [neighbour.call(ip(12), &service), outside.call(FLOATING, &service)];
    // The floating IP leaves and comes back, so that the host knows these connections as little as a new one would.
    one.ensure(&[on(1, &[11, 12])]);
    ensure(&[high], true);
    ensure(&[], true);
    assert_eq!(open.each_ref().map(|it| it.is_cut()), [true, true]);
}

/// After a move, the ports alone say which end began a connection that is under way. They must not count for a new one.
#[test]
fn a_new_connection_of_a_migrated_guest_is_not_judged_by_its_ports() {
    let Some([one, outside]) = lab() else { return };
    let mut desired = on(1, &[12]);
    float(&mut desired, FLOATING, 12, &[WEB]);
    (desired.nics[0].arriving, desired.router.floating[0].moved) = (true, true);
    one.ensure(&[desired]);
    let guest = boot(&one, 12);
    // It calls from a service's port to a client's, as an FTP server does for its data.
    set(&guest, &[("ipv4/ip_local_port_range", "2000 2999")]);
    assert!(guest.call(outside.underlay, &outside.listen(61_000)).carries(0));
    let _closed = guest.listen(61_000);
    assert!(outside.is_refused(FLOATING, 61_000), "a client's port is not open either");
}

#[test]
fn a_gateway_leads_out_the_machines_of_other_hosts_and_another_takes_its_connections_over() {
    let Some([one, two, three, outside]) = lab() else { return };
    let by = |node: u64, host: &Host| {
        let (mut gateway, mut home) = (on(node, &[]), on(1, &[11, 12]));
        home.nics[0].lets_in[0].traffic = Traffic::All;
        float(&mut gateway, FLOATING, 12, &[WEB]);
        (gateway.router.egress, home.router.gateway) = (Some(FIXED), Some(NodeId(node)));
        gateway.router.claims = [(FLOATING, node), (FIXED, node)].into();
        gateway.router.remote = [(ip(11), NodeId(1)), (ip(12), NodeId(1))].into();
        host.ensure(&[gateway]);
        one.ensure(std::slice::from_ref(&home));
        [home]
    };
    by(2, &two);
    one.shell(&format!("ip route add blackhole {}", outside.underlay));
    let [shared, public] = [11, 12].map(|last| boot(&one, last));
    let (far, near, _closed) = (outside.listen(80), public.listen(80), public.listen(81));
    let open =
        [shared.call(outside.underlay, &far), outside.call(FLOATING, &near), public.call(outside.underlay, &far)];
    assert_eq!(open.each_ref().map(|connection| connection.from), [FIXED.into(), outside.underlay, FLOATING.into()]);
    all_carry(&open, "by the first gateway");
    assert!(shared.call(FLOATING, &near).carries(0), "a neighbour calls it by its floating IP");
    assert!(outside.is_refused(FLOATING, 81) && outside.is_refused(FIXED, 80));
    // A guest that poses as a router passes no security group.
    assert!(
        shared.does("ip neighbour replace 10.0.0.12 lladdr 06:54:00:00:00:01 dev eth0")
            && shared.is_refused(ip(12), 81)
    );

    two.shell("ip link set under0 down");
    let home = by(3, &three);
    all_carry(&open, "by the next gateway");
    one.shell("ip -n tf-test5 link delete transit0");
    assert_eq!(one.complete(&home), [(5, false)]);
    one.ensure(&home);
    all_carry(&open, "after it was mended");
    three.remove(&[5]);
    three.is_as_new();
}

#[test]
fn of_two_hosts_that_claim_an_address_the_older_epoch_yields() {
    let Some([one, two, outside]) = lab() else { return };
    let claim = |epoch| {
        let mut desired = on(1, &[]);
        desired.router.claims.insert(FLOATING, epoch);
        [desired]
    };
    let macs = [&one, &two].map(|host| host.shell("ip -br link show under0 | awk '{ printf $3 }'"));
    let answer = || {
        let replies =
            outside.shell(&format!("busybox arping -b -c2 -w2 -I under0 {FLOATING} | grep 'reply from' || true"));
        macs.each_ref().map(|mac| replies.contains(mac))
    };
    // The epochs differ in several bytes, so that the byte order in the frame matters.
    one.ensure(&claim(0x2ff));
    until("the first host answers", || answer() == [true, false]);
    two.ensure(&claim(0x1_0000_0100));
    one.complete(&claim(0x2ff));
    until("it yields, although its desired state is the same", || answer() == [false, true]);
    two.shell("nft add table netdev deaf; nft 'add chain netdev deaf in { type filter hook ingress device under0 priority 0; policy drop; }'");
    one.ensure(&claim(0x1_0000_0101));
    // Waits until the announcements are over.
    two.shell("sleep 4; nft delete table netdev deaf");
    one.complete(&claim(0x1_0000_0101));
    until("a host that has missed the announcement yields to a reminder", || answer() == [true, false]);
}

#[test]
fn full_packets_pass_the_way_out_where_the_outside_drops_icmp() {
    let Some([one, outside]) = lab() else { return };
    outside.shell("nft 'add table ip t; add chain ip t i { type filter hook input priority 0; }; add rule ip t i ip protocol icmp drop'");
    let mut desired = on(1, &[11]);
    float(&mut desired, FLOATING, 11, &[WEB]);
    one.ensure(&[desired]);
    let guest = boot(&one, 11);
    all_carry(
        &[guest.call(outside.underlay, &outside.listen(80)), outside.call(FLOATING, &guest.listen(80))],
        "at MTU 1450",
    );
}

#[test]
fn tcp_passes_for_guests_that_ignore_the_networks_mtu() {
    const BYTES: u64 = 10_000_000;
    let Some([one, two, outside]) = lab() else { return };
    let mut desired = on(1, &[11, 12]);
    float(&mut desired, FLOATING, 11, &[WEB]);
    one.ensure(&[desired]);
    two.ensure(&[on(2, &[13])]);
    let [guest, near, far] = [(&one, 11), (&one, 12), (&two, 13)].map(|(host, last)| boot(host, last));
    // A bridge lets frames of any size pass that are still to be segmented.
    assert!([&guest, &near, &far].iter().all(|it| it.does("ip link set eth0 mtu 1500 gso_max_segs 1")));
    let connections = [
        guest.call(ip(12), &near.listen(80)),
        guest.call(ip(13), &far.listen(80)),
        guest.call(outside.underlay, &outside.listen(80)),
        outside.call(FLOATING, &guest.listen(80)),
    ];
    all_carry(&connections, "at MTU 1500");
    for Connection { ends: [a, b], .. } in &connections {
        for (mut from, to) in [(a, b), (b, a)] {
            thread::scope(|scope| {
                scope.spawn(move || io::copy(&mut io::repeat(7).take(BYTES), &mut from).expect("all is sent"));
                assert_eq!(io::copy(&mut to.take(BYTES), &mut io::sink()).ok(), Some(BYTES));
            });
        }
    }
    one.shell("nft flush map bridge trefoil_test own");
    assert!(guest.call(outside.underlay, &outside.listen(81)).is_cut(), "without the rules, full packets are lost");
}

#[test]
fn a_change_of_the_mtu_cuts_no_connection_and_reaches_new_guests() {
    let Some([one, two, outside]) = lab() else { return };
    let mut agents = [Agent::start(&one, vec![on(1, &[11, 12])]), Agent::start(&two, vec![on(2, &[13])])];
    let mut set_mtu = |mtu| {
        for agent in &mut agents {
            agent.wanted[0].mtu = mtu;
            agent.reconcile();
            assert!(!agent.has_told(), "a change is no damage");
        }
    };
    let mtus = |host: &Host| host.shell("ip -o link | grep -E ' tf[bxgt]' | grep -o 'mtu [0-9]*' | sort -u");
    let [old, far] = [(&one, 11), (&two, 13)].map(|(host, last)| boot(host, last));
    // A bridge lets frames of any size pass that are still to be segmented.
    assert!([&old, &far].iter().all(|it| it.does("ip link set eth0 gso_max_segs 1")));
    let open = [old.call(ip(13), &far.listen(80)), old.call(outside.underlay, &outside.listen(80))];
    set_mtu(1300);
    all_carry(&open, "after the MTU was lowered");
    let new = Guest::plug(&one, 5, 12);
    assert_eq!(new.lease()["mtu"], "1300");
    one.shell(&format!("ip link set {} mtu 1300", CLOUD.tap(mac(5, 12))));
    set_mtu(1300);
    assert_eq!(mtus(&one), "mtu 1450\n");

    two.shell("ip link set under0 mtu 1400");
    Agent::start(&two, vec![DesiredNetwork { mtu: 1300, ..on(2, &[13]) }]);
    assert!(two.shell("ip link show tfxtest5").contains("mtu 1350"));
    two.shell("ip link set under0 mtu 9000");
    Agent::start(&two, vec![DesiredNetwork { mtu: 8950, ..on(2, &[13]) }]);
    assert_eq!(mtus(&two), "mtu 8950\n");
}
