//! Tests a NIC's settings other than its first address: IPv6, rate limits, the network's MTU.

use std::time::Instant;

use model::{DesiredNetwork, Outside, Rates, Rule, SecurityGroupId, Sender, assignment::Named};

use super::hosts::{Guest, Host, lab};
use crate::network::contract::desired;

impl Guest<'_> {
    /// Returns whether a command succeeds within a minute, when it is tried again and again.
    fn soon(&self, command: &str) -> bool {
        self.does(&format!("timeout 60 bash -c 'until {command}; do sleep 0.1; done'"))
    }

    /// Gets an address by DHCPv6, and the route by a router advertisement.
    fn lease6(&self, host: &Host) {
        let file = format!("/run/{}.6", self.name());
        host.shell(&format!(
            "printf '#!/bin/sh\n[ $reason != BOUND6 ] || ip address add $new_ip6_address dev eth0 nodad\n' >{file}; chmod 755 {file}; : >{file}.leases"
        ));
        assert!(self.soon("ip -6 route | grep fd00:7::/64"), "the range is advertised");
        assert!(self.soon("ip -6 address show eth0 -tentative | grep fe80"));
        // Runs a copy of dhclient, because the original's AppArmor profile allows only the system's own script.
        host.shell(&format!("cp $(command -v dhclient) {file}.client"));
        let files = format!("-cf /dev/null -sf {file} -lf {file}.leases --no-pid");
        assert!(
            self.does(&format!("sh -c '{file}.client -6 -d {files} eth0 & echo $! >>/run/{}.served'", self.name()))
        );
        assert!(self.soon("ip -6 address | grep fd00:7::a00:"), "the address is given");
    }
}

#[test]
fn ipv6_has_addresses_names_and_the_same_rules() {
    let Some([one, two]) = lab() else { return };
    let network = |last: u8, peer: &Host, from: Option<Sender>| {
        let mut desired =
            DesiredNetwork { range6: "fd00:7::/64".parse().ok(), ..desired(7, &[last], &[peer.underlay]) };
        desired.nics[0].lets_in.extend(from.map(|from| Rule { traffic: "tcp/80".parse().expect("a port"), from }));
        desired.groups = [(SecurityGroupId(4), vec![[10, 0, 0, 12].into()]), (SecurityGroupId(5), vec![])].into();
        desired.names = [Named { ip: [10, 0, 0, 11].into(), hostname: "web".into() }].into();
        [desired]
    };
    one.ensure(&network(11, &two, None));
    two.ensure(&network(12, &one, None));
    assert_eq!(one.complete(&network(11, &two, None)), [(7, true)]);
    let (server, client) = (Guest::plug(&one, 7, 11), Guest::plug(&two, 7, 12));
    server.lease6(&one);
    client.lease6(&two);
    assert!(!client.does("ip -6 route get 2001:db8::1"), "no default route leads nowhere");
    assert!(client.soon("busybox nslookup -type=AAAA web.lan.internal fd00:7::a00:1 | grep fd00:7::a00:b"));
    assert!(client.soon("busybox ping -c1 -W1 -s 3000 fd00:7::a00:b"), "fragments pass");
    server.serves(80);
    let open = "timeout 1 bash -c \": </dev/tcp/fd00:7::a00:b/80\"";
    let group = |id| Some(Sender::Group(SecurityGroupId(id)));
    for (closed, opened) in [(group(5), group(4)), (Sender::range("0.0.0.0/0"), Sender::range("fd00:7::/64"))] {
        one.ensure(&network(11, &two, closed));
        assert!(!client.does(open), "{closed:?}");
        one.ensure(&network(11, &two, opened));
        assert!(client.soon(open), "{opened:?}");
    }

    // The client takes an address that is not its own. Counters and the neighbour's table show what came through.
    assert!(client.does("ip address add fd00:7::99 dev eth0 nodad"));
    assert!(
        server.does(
            "nft 'table ip6 t { chain c { type filter hook input priority 0; ip6 saddr fd00:7::99 counter; }; }'"
        )
    );
    let ping = "busybox ping -c1 -W1 -I fd00:7::99 fd00:7::a00:b";
    let silent = "sh -c 'nft list table ip6 t | grep \"packets 0 \"'";
    assert!(!client.does(ping) && !server.does("busybox ping -c1 -W1 fd00:7::99") && server.does(silent));
    two.shell("nft flush map bridge trefoil_test own");
    assert!(client.soon(ping) && !server.does(silent), "without the rules it would");
    drop((server, client));
    for host in [&one, &two] {
        host.remove(&[7]);
        host.is_as_new();
    }
}

#[test]
fn a_second_card_gets_the_networks_mtu_and_no_way_out() {
    let Some([one, _two]) = lab() else { return };
    let mut desired = DesiredNetwork { outside: Outside::Nat, mtu: 1300, ..desired(7, &[11, 12], &[]) };
    desired.nics[1].secondary = true;
    one.ensure(&[desired]);
    for (last, is_first) in [(11, true), (12, false)] {
        let lease = Guest::plug(&one, 7, last).lease();
        assert_eq!(
            (lease["mtu"].as_str(), lease.contains_key("router"), lease.contains_key("dns")),
            ("1300", is_first, is_first)
        );
    }
    one.remove(&[7]);
}

/// A slow machine only allows more to pass, so the test does not depend on its speed.
#[test]
fn a_card_sends_and_receives_no_more_than_its_limit() {
    let Some([one, _two]) = lab() else { return };
    let mut desired = [desired(7, &[11, 12], &[])];
    desired[0].nics[1].lets_in.push(Rule { traffic: "udp/9".parse().expect("a port"), from: Sender::Anyone });
    one.ensure(&desired);
    let (sender, receiver) = (Guest::plug(&one, 7, 11), Guest::plug(&one, 7, 12));
    assert!(!sender.lease().is_empty() && !receiver.lease().is_empty() && sender.reaches(12));
    assert!(receiver.does("nft 'table ip t { chain c { type filter hook input priority 0; udp dport 9 drop; }; }'"));
    let (into, out_of) = (Rates { in_mbit: 1, out_mbit: 0 }, Rates { in_mbit: 0, out_mbit: 1 });
    for (of_sender, of_receiver, is_limited) in [(into, out_of, false), (out_of, out_of, true), (into, into, true)] {
        (desired[0].nics[0].rates, desired[0].nics[1].rates) = (of_sender, of_receiver);
        one.ensure(&desired);
        assert_eq!(one.complete(&desired), [(7, true)]);
        let (began, before) = (Instant::now(), receiver.received());
        // A hundred of these packets are a megabit.
        assert!(sender.does("bash -c 'dd if=/dev/zero bs=1250 count=3000 >/dev/udp/10.0.0.12/9'"));
        let (came, allowed) = (receiver.received() - before, 100 * (began.elapsed().as_secs() + 2));
        assert!(if is_limited { (50..allowed).contains(&came) } else { came >= 2000 }, "{came} with {of_sender:?}");
    }
    one.remove(&[7]);
}
