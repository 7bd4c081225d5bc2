//! Tests networks on an existing bridge of the host. A namespace behind the bridge acts as an office router.

use std::slice;

use model::{HostBridge, Outside, assignment::NetworkWish};

use super::{
    hosts::{Guest, lab},
    open,
};
use crate::network::{Network, contract::wish};

#[test]
fn machines_join_the_network_of_a_bridge_that_the_host_has() {
    let Some([one, _two]) = lab() else { return };
    let bridge = HostBridge {
        device: "vmbr0".into(),
        attachment: model::Attachment::Bridge,
        external_dhcp: false,
        router: Some([10, 0, 0, 1].into()),
        pool: ([10, 0, 0, 10].into(), [10, 0, 0, 99].into()),
    };
    let wish = NetworkWish { outside: Outside::Bridge(bridge), ..wish(7, &[11, 12], &[]) };
    let ensured = {
        let (wish, local) = (wish.clone(), one.underlay);
        one.run(move || async move { open(local).await.ensure(&wish, local).await.map_err(|error| error.to_string()) })
    };
    assert_eq!(ensured, Err("find the bridge 'vmbr0': this host has none of that name".into()));
    one.shell(
        "ip link add vmbr0 type bridge; ip link set vmbr0 up; ip netns add router
         ip link add lan type veth peer name eth0 netns router; ip link set lan master vmbr0 up
         ip -n router address add 10.0.0.1/24 dev eth0; ip -n router link set eth0 up",
    );
    one.ensure(slice::from_ref(&wish));
    assert_eq!(one.complete(slice::from_ref(&wish)), [(7, true)]);
    let local = one.underlay;
    let (bridges, mtu) = one.run(move || async move {
        let network = open(local).await;
        (network.bridges().await.expect("the host's bridges"), network.mtu(model::NetworkId(7)))
    });
    assert_eq!((bridges, mtu), (vec!["vmbr0".to_owned()], 1450), "an agent that has not looked yet");

    let (guest, neighbour) = (Guest::plug(&one, 7, 11), Guest::plug(&one, 7, 12));
    let lease = guest.lease();
    let told = |name: &str| lease.get(name).map(String::as_str);
    assert_eq!((told("ip"), told("router"), told("mtu")), (Some("10.0.0.11"), Some("10.0.0.1"), Some("1500")));
    assert_eq!(told("serverid"), Some("10.0.0.10"));
    assert!(!neighbour.lease().is_empty() && guest.reaches(1) && guest.reaches(12));
    let router = |last: u8| {
        let ping = format!("ip netns exec router busybox ping -c1 -W1 10.0.0.{last} >/dev/null && echo yes; true");
        one.shell(&ping).trim() == "yes"
    };
    assert!(guest.reaches_with(1, 1472), "a full packet passes");
    assert!(router(11) && router(12), "others on the network reach them");
    assert!(!router(10), "each host answers its own machines alone");

    for damage in [
        "ip link delete tfwtest7",
        "ip link set tfwtest7 nomaster",
        "ip link set tfxtest7 down",
        "ip link delete tfbtest7",
    ] {
        one.shell(damage);
        assert_eq!(one.complete(slice::from_ref(&wish)), [(7, false)], "after '{damage}'");
        one.ensure(slice::from_ref(&wish));
        assert_eq!(one.complete(slice::from_ref(&wish)), [(7, true)], "after '{damage}'");
        assert!(guest.reaches(1), "after '{damage}'");
    }
    one.remove(&[7]);
    drop((guest, neighbour));
    one.is_as_new();
    assert!(one.shell("ip -br link show vmbr0").contains("vmbr0"), "the host's own bridge stays");
    one.shell("ip netns delete router; ip link delete vmbr0");
}
