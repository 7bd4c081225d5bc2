//! A guest that poses as its network's DHCP server, as its router, or as its neighbour.

use std::{
    iter,
    net::{Ipv6Addr, UdpSocket},
    time::Duration,
};

use model::{NetworkWish, Rule, Sender, Traffic};
use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};

use super::{
    hosts::lab,
    routers::{boot, ip},
};
use crate::network::contract::wish;

#[test]
fn a_guest_sends_no_dhcp_answer_even_to_one_that_lets_all_in() {
    let Some([one]) = lab() else { return };
    let mut wish = wish(5, &[11, 12], &[]);
    wish.nics[1].lets_in = vec![Rule { traffic: Traffic::All, from: Sender::Anyone }];
    one.ensure(&[wish]);
    let guests = [(boot(&one, 11), 67), (boot(&one, 12), 68)];
    let [server, client] =
        guests.each_ref().map(|&(ref guest, port)| guest.within(move || UdpSocket::bind(("0.0.0.0", port))).unwrap());
    let arrives_within = |seconds| {
        client.set_read_timeout(Some(Duration::from_secs(seconds))).unwrap();
        server.send_to(b"offer", (ip(12), 68)).and_then(|_| client.recv(&mut [0; 8])).is_ok()
    };
    assert!(!arrives_within(1));
    one.shell("nft delete table bridge trefoil_test");
    assert!(arrives_within(30), "without the rules it would");
}

#[test]
fn a_guest_advertises_no_router_and_no_address_of_another() {
    let Some([one]) = lab() else { return };
    one.ensure(&[NetworkWish { range6: "fd00:7::/64".parse().ok(), ..wish(5, &[11, 12], &[]) }]);
    let ip6 = |last: u8| Ipv6Addr::new(0xfd00, 7, 0, 0, 0, 0, 0xa00, last.into());
    let guests = [11, 12].map(|last| (boot(&one, last), ip6(last)));
    let [forger, victim] = guests.each_ref().map(|(guest, own)| {
        assert!(guest.does(&format!("ip address add {own}/64 dev eth0 nodad")));
        let raw = || socket(AddressFamily::Inet6, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::IcmpV6);
        UdpSocket::from(guest.within(raw).unwrap())
    });
    // The kernel fills in the checksum, which is in the first four bytes.
    let arrives_within = |message: &[u8], seconds| {
        victim.set_read_timeout(Some(Duration::from_secs(seconds))).unwrap();
        forger.send_to(message, (ip6(12), 0)).unwrap();
        let mut packet = [0; 1500];
        iter::from_fn(|| victim.recv(&mut packet).ok().map(|length| packet[4..length] == message[4..])).any(|it| it)
    };
    // RFC 4861, 4.2 and 4.4: a router for ten minutes, and an address that overrides what the neighbour knows.
    let router = [&[134, 0, 0, 0, 64, 0, 2, 88][..], &[0; 8]].concat();
    let neighbour = |last| [&[136, 0, 0, 0, 0x20, 0, 0, 0][..], &ip6(last).octets()].concat();
    assert!(arrives_within(&neighbour(11), 30), "its own address");
    let forged = [router, neighbour(1)];
    assert!(!forged.iter().any(|message| arrives_within(message, 1)));
    one.shell("nft delete table bridge trefoil_test");
    assert!(forged.iter().all(|message| arrives_within(message, 30)), "without the rules they would");
}
