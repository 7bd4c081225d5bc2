//! A guest that poses as its network's DHCP server.

use std::{net::UdpSocket, time::Duration};

use model::{Rule, Sender, Traffic};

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
