//! Tests a load balancer's address. A guest that routes it to the server acts as the director, since that is all direct routing
//! does.

use model::assignment::DesiredVip;

use super::*;

#[test]
fn a_server_answers_for_the_vip_what_its_director_sends_and_nothing_else() {
    let Some([host, _]) = lab() else { return };
    let (mut network, vip) = (desired(5, &[11, 12, 13], &[]), Ipv4Addr::new(10, 0, 0, 9));
    let open = |port| vec![Rule { traffic: Traffic::Tcp { first: port, last: port }, from: Sender::Anyone }];
    let directors = vec![(network.nics[1].mac, network.nics[1].ip)];
    (network.nics[1].vips, network.nics[1].lets_in) = (vec![DesiredVip::Directs { vip }], open(80));
    network.nics[2].vips = vec![DesiredVip::Serves { vip, directors, ports: [(80, 8080)].into(), translated: true }];
    host.ensure(slice::from_ref(&network));
    assert_eq!(host.complete(slice::from_ref(&network)), [(5, true)]);
    let [caller, director, server] = [11, 12, 13].map(|last| {
        let guest = Guest::plug(&host, 5, last);
        until("a lease", || !guest.lease().is_empty());
        guest
    });
    server.serves(8080);
    assert!(
        director.does("busybox sysctl -w net.ipv4.ip_forward=1")
            && director.does("ip route add 10.0.0.9 via 10.0.0.13")
    );
    assert!(caller.does("ip route add 10.0.0.9 via 10.0.0.13"));
    assert!(caller.cannot_open(9, 80) && caller.cannot_open(13, 8080), "nobody gets past the director");
    network.nics[2].lets_in = open(80);
    host.ensure(slice::from_ref(&network));
    assert!(caller.cannot_open(9, 80), "a rule for the server's own port 80 does not open port 8080 by the VIP");
    assert!(caller.does("ip route replace 10.0.0.9 via 10.0.0.12"));
    until("the VIP answers", || caller.opens(9, 80));

    network.nics[2].lets_in = open(8080);
    host.ensure(slice::from_ref(&network));
    until("both addresses answer", || caller.opens(13, 8080) && caller.opens(9, 80));
    network.nics[2].vips.clear();
    host.ensure(slice::from_ref(&network));
    assert!(caller.cannot_open(9, 80), "it has left");
    host.remove(&[5]);
    drop((caller, director, server));
    host.is_as_new();
}
