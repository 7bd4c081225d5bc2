//! Tests the path from a guest to the metadata service of its network.

use crate::network::{Network, contract::desired};

use super::{
    hosts::{Guest, lab},
    open,
};

#[test]
fn guests_reach_the_metadata_service_of_their_network_and_nobody_else_does() {
    let Some([one, two]) = lab() else { return };
    one.ensure(&[desired(7, &[11], &[])]);
    let local = one.underlay;
    let guest = Guest::plug(&one, 7, 11);
    assert!(!guest.lease().is_empty());
    // A guest of an isolated network has no router. It gets the route to the metadata service by DHCP, if it requests static
    // routes.
    assert!(guest.does("busybox udhcpc -i eth0 -n -q -O staticroutes -s /bin/true"));
    assert!(guest.does("ip route add 169.254.169.254 via 10.0.0.1"));
    let served = one.run(move || async move {
        let network = open(local).await;
        let (place, listener) = network.listen(model::NetworkId(7), None).await.expect("a namespace").expect("a port");
        assert!(
            network.listen(model::NetworkId(7), Some(place)).await.expect("a namespace").is_none(),
            "it is open already"
        );
        assert!(
            network.listen(model::NetworkId(8), None).await.expect("no failure").is_none(),
            "there is no such network"
        );
        listener.into_std().expect("a socket")
    });
    let connect = |address: &str| format!("timeout 30 bash -c ': </dev/tcp/{address}/80'");
    assert!(guest.does(&connect("169.254.169.254")) && guest.does(&connect("10.0.0.1")));
    let (stream, peer) = served.accept().expect("the guest's connection");
    drop(stream);
    assert_eq!(peer.ip(), std::net::IpAddr::from([10, 0, 0, 11]));
    two.shell(&format!(
        "ip route add 169.254.0.0/16 via {0}; ! busybox nc -w 1 169.254.169.254 80 </dev/null",
        one.underlay
    ));
    drop(served);
    one.remove(&[7]);
    drop(guest);
    one.is_as_new();
}
