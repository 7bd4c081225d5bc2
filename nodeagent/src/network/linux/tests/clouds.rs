//! Two clouds on the same two hosts, with equal ids, VNIs, MAC addresses and ranges.

use model::{DesiredNetwork, Outside};

use super::hosts::{CLOUD, Guest, Host, lab, open_in};
use crate::network::{CloudTag, Network, contract::desired};

const OTHER: CloudTag = CloudTag(*b"else");

fn network(cloud: CloudTag, lasts: &[u8], peer: &Host) -> DesiredNetwork {
    let tunnel_port = if cloud == CLOUD { 4789 } else { 4790 };
    DesiredNetwork { tunnel_port, outside: Outside::Nat, ..desired(5, lasts, &[peer.underlay]) }
}

#[test]
fn two_clouds_share_hosts_and_neither_meets_nor_harms_the_other() {
    let Some([one, two]) = lab() else { return };
    let near = |cloud| network(cloud, &[11], &two);
    // Both agents begin at the same moment, and look for free addresses for their ways out.
    let (ours, theirs, local) = (near(CLOUD), near(OTHER), one.underlay);
    one.run(move || async move {
        let (a, b) = (open_in(CLOUD, local).await, open_in(OTHER, local).await);
        tokio::try_join!(a.ensure(&ours, local), b.ensure(&theirs, local)).expect("both networks are made");
    });
    two.ensure_in(CLOUD, &network(CLOUD, &[12], &one)).unwrap();
    let refused = two.ensure_in(OTHER, &network(CLOUD, &[13], &one)).unwrap_err();
    assert!(refused.contains("port 4789") && refused.contains("'tunnel-port'"), "{refused}");
    assert_eq!(two.complete_in(OTHER, &[]), [], "nothing was made, and the first cloud's network is not its own");
    two.ensure_in(OTHER, &network(OTHER, &[13], &one)).unwrap();
    let guests = [(CLOUD, &one, 11), (OTHER, &one, 11), (CLOUD, &two, 12), (OTHER, &two, 13)];
    let guests = guests.map(|(cloud, host, last)| Guest::plug_in(cloud, host, 5, last));
    for guest in &guests {
        assert!(!guest.lease().is_empty() && guest.does("ip route add default via 10.0.0.1"));
    }
    for cloud in [CLOUD, OTHER] {
        assert_eq!(one.complete_in(cloud, &[near(cloud)]), [(5, true)], "the tap with the same MAC is not its own");
    }
    let [a, b, ..] = &guests;
    assert_eq!([a.reaches(12), a.misses(13), b.misses(12), b.reaches(13)], [true; 4]);
    let outside = two.underlay;
    let gets_out = |guest: &Guest| guest.does(&format!("busybox ping -c1 -W30 {outside}"));
    assert!(gets_out(a) && gets_out(b));

    // Counts by length, because no tunnel packet is as short as the test's packets.
    two.shell("nft 'add table ip t; add chain ip t i { type filter hook input priority -9; }; add rule ip t i udp length 10 counter'");
    for port in [4790, 4788] {
        assert!(a.does(&format!("bash -c 'echo x >/dev/udp/{outside}/{port}'")));
    }
    assert!(two.shell("nft list chain ip t i").contains("packets 1 "), "none came to the other cloud's tunnels");

    one.remove(&[5]);
    two.remove(&[5]);
    assert_eq!(one.complete_in(OTHER, &[near(OTHER)]), [(5, true)]);
    assert!(b.reaches(13) && gets_out(b) && !b.lease().is_empty(), "the other cloud goes on");
    drop(guests);
    for host in [&one, &two] {
        host.remove_in(OTHER, 5);
        host.is_as_new();
        assert_eq!(host.shell("cat /proc/sys/net/ipv4/conf/under0/forwarding").trim(), "0");
    }
}
