//! Tests open connections when a floating IP, a fixed address or a rule is taken away. Each test's last host acts as the outside.

use std::{
    iter,
    net::{IpAddr, UdpSocket},
    time::Duration,
};

use model::{Rule, Sender, Traffic};

use super::{
    hosts::lab,
    routers::{FLOATING, WEB, boot, ip, on},
    sockets::Place,
};
use crate::network::contract::float;

const PORT: u16 = 53;

fn bound(place: &impl Place, port: u16) -> UdpSocket {
    place.enter(move || UdpSocket::bind(("0.0.0.0", port))).expect("a free port")
}

/// Sends a datagram until it arrives, and returns the address that it comes from.
fn seen_as(sender: &UdpSocket, to: impl Into<IpAddr>, receiver: &UdpSocket) -> Option<IpAddr> {
    let to = (to.into(), receiver.local_addr().expect("a port").port());
    receiver.set_read_timeout(Some(Duration::from_secs(5))).expect("a timeout");
    (0..3).find_map(|_| sender.send_to(b"x", to).and_then(|_| receiver.recv_from(&mut [0])).ok()).map(|it| it.1.ip())
}

#[test]
fn connections_end_with_their_floating_ip_or_fixed_address_and_no_others() {
    let Some([one, outside]) = lab() else { return };
    let lead_to = |last: Option<u8>, egress| {
        let mut desired = on(1, &[11, 12]);
        last.into_iter().for_each(|last| float(&mut desired, FLOATING, last, &[Traffic::All]));
        desired.router.egress = egress;
        desired.router.claims.extend(egress.map(|address| (address, 1)));
        one.ensure(&[desired]);
    };
    lead_to(Some(11), None);
    let [old, new] = [11, 12].map(|last| boot(&one, last));
    let far = outside.listen(80);
    let (called, calling) = (outside.call(FLOATING, &old.listen(80)), old.call(outside.underlay, &far));
    let beside = new.call(outside.underlay, &far);
    let ([at_old, at_new], caller) = ([&old, &new].map(|guest| bound(guest, PORT)), bound(&outside, 5000));
    let (sender, listener) = (bound(&old, 5001), bound(&outside, 5002));
    let sends_as = || seen_as(&sender, outside.underlay, &listener);
    assert!(seen_as(&caller, FLOATING, &at_old).is_some());
    assert_eq!(sends_as(), Some(FLOATING.into()));
    lead_to(Some(11), Some([10, 77, 0, 51].into()));
    assert!(called.carries(0) && calling.carries(1), "another change cuts nothing");

    lead_to(Some(12), None);
    assert!(seen_as(&caller, FLOATING, &at_new).is_some(), "a caller with a fixed port follows the address");
    assert_eq!(sends_as(), Some(one.underlay), "the old holder no longer sends under it");
    assert!(calling.is_cut() && called.is_cut() && beside.carries(0));
    let calling = new.call(outside.underlay, &far);
    lead_to(None, None);
    assert!(calling.from == FLOATING && calling.is_cut(), "it is detached");

    lead_to(None, Some(FLOATING));
    let sender = bound(&old, 5003);
    assert_eq!(seen_as(&sender, outside.underlay, &listener), Some(FLOATING.into()));
    lead_to(None, None);
    assert_eq!(seen_as(&sender, outside.underlay, &listener), Some(one.underlay), "the fixed address is gone");
    assert!(beside.carries(0));
}

#[test]
fn a_neighbours_connection_by_the_floating_ip_ends_with_its_rule() {
    let Some([one]) = lab() else { return };
    let other = Traffic::Tcp { first: 81, last: 81 };
    let open = |traffic: &[Traffic]| {
        let mut desired = on(1, &[11, 12]);
        float(&mut desired, FLOATING, 11, traffic);
        one.ensure(&[desired]);
    };
    open(&[WEB, other]);
    let [server, neighbour] = [11, 12].map(|last| boot(&one, last));
    let [stays, goes] = [80, 81].map(|port| neighbour.call(FLOATING, &server.listen(port)));
    assert!(stays.carries(0) && goes.carries(0));
    open(&[WEB]);
    assert!(goes.is_cut() && stays.carries(0));
}

#[test]
fn an_exchange_by_udp_between_neighbours_ends_with_its_rule() {
    const LATE: &[u8] = b"late";
    let Some([one]) = lab() else { return };
    let open = |ports: &[u16]| {
        let mut desired = on(1, &[11, 12]);
        let rule = |&port: &u16| Rule { traffic: Traffic::Udp { first: port, last: port }, from: Sender::Anyone };
        desired.nics[0].lets_in = ports.iter().map(rule).collect();
        one.ensure(&[desired]);
    };
    open(&[PORT, PORT + 1]);
    let [server, neighbour] = [11, 12].map(|last| boot(&one, last));
    let ([stays, goes], caller) = ([PORT, PORT + 1].map(|port| bound(&server, port)), bound(&neighbour, 5000));
    for served in [&stays, &goes] {
        assert!(seen_as(&caller, ip(11), served).is_some() && seen_as(served, ip(12), &caller).is_some());
    }
    open(&[PORT]);
    caller.send_to(LATE, (ip(11), PORT + 1)).expect("a datagram is sent");
    assert!(seen_as(&caller, ip(11), &stays).is_some(), "the other rule still holds");
    goes.set_read_timeout(Some(Duration::from_secs(1))).expect("a timeout");
    let arrives = iter::from_fn(|| goes.recv(&mut [0; 8]).ok()).any(|length| length == LATE.len());
    assert!(!arrives, "the server's answer has kept the port open");
}

/// Such a rule names no service, so only the ports show that the guest has not begun the connection.
#[test]
fn a_connection_to_a_migrated_guest_ends_with_a_rule_for_all_ports() {
    let Some([one]) = lab() else { return };
    let open = |traffic, arriving| {
        let mut desired = on(1, &[11, 12]);
        (desired.nics[0].lets_in, desired.nics[0].arriving) = (vec![Rule { traffic, from: Sender::Anyone }], arriving);
        one.ensure(&[desired]);
    };
    open(Traffic::All, true);
    let [server, neighbour] = [11, 12].map(|last| boot(&one, last));
    let [stays, goes] = [80, 81].map(|port| neighbour.call(ip(11), &server.listen(port)));
    assert!(stays.carries(0) && goes.carries(0));
    open(WEB, false);
    assert!(goes.is_cut() && stays.carries(0));
}
