//! Tests networks on an existing bridge of the host. A namespace behind the bridge acts as an office router.

use std::slice;

use model::{HostBridge, Outside, assignment::DesiredNetwork};

use super::{
    hosts::{Guest, lab},
    open,
};
use crate::network::{Network, contract::desired};

#[test]
fn machines_join_the_network_of_a_bridge_that_the_host_has() {
    let Some([one, _two]) = lab() else { return };
    let bridge = HostBridge {
        device: "vmbr0".into(),
        attachment: model::Attachment::Bridge,
        external_dhcp: false,
        kept_host_address: None,
        router: Some([10, 0, 0, 1].into()),
        pool: ([10, 0, 0, 10].into(), [10, 0, 0, 99].into()),
    };
    let desired = DesiredNetwork { outside: Outside::Bridge(bridge), ..desired(7, &[11, 12], &[]) };
    let ensured = {
        let (desired, local) = (desired.clone(), one.underlay);
        one.run(
            move || async move { open(local).await.ensure(&desired, local).await.map_err(|error| error.to_string()) },
        )
    };
    assert_eq!(ensured, Err("find the bridge 'vmbr0': this host has none of that name".into()));
    one.shell(
        "ip link add vmbr0 type bridge; ip link set vmbr0 up; ip netns add router
         ip link add lan type veth peer name eth0 netns router; ip link set lan master vmbr0 up
         ip -n router address add 10.0.0.1/24 dev eth0; ip -n router link set eth0 up",
    );
    one.ensure(slice::from_ref(&desired));
    assert_eq!(one.complete(slice::from_ref(&desired)), [(7, true)]);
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
    let router = |last: u8, seconds: u32| {
        let ping =
            format!("ip netns exec router busybox ping -c1 -W{seconds} 10.0.0.{last} >/dev/null && echo yes; true");
        one.shell(&ping).trim() == "yes"
    };
    assert!(guest.reaches_with(1, 1472), "a full packet passes");
    assert!(router(11, 30) && router(12, 30), "others on the network reach them");
    assert!(!router(10, 1), "each host answers its own machines alone");

    for damage in [
        "ip link delete tfwtest7",
        "ip link set tfwtest7 nomaster",
        "ip link set tfxtest7 down",
        "ip link delete tfbtest7",
    ] {
        one.shell(damage);
        assert_eq!(one.complete(slice::from_ref(&desired)), [(7, false)], "after '{damage}'");
        one.ensure(slice::from_ref(&desired));
        assert_eq!(one.complete(slice::from_ref(&desired)), [(7, true)], "after '{damage}'");
        assert!(guest.reaches(1), "after '{damage}'");
    }
    one.remove(&[7]);
    drop((guest, neighbour));
    one.is_as_new();
    assert!(one.shell("ip -br link show vmbr0").contains("vmbr0"), "the host's own bridge stays");
    one.shell("ip netns delete router; ip link delete vmbr0");
}

#[test]
fn a_way_out_leaves_other_peoples_machines_on_the_hosts_bridge_alone() {
    let Some([one]) = lab() else { return };
    one.shell(
        "[ -d /proc/sys/net/bridge ] || modprobe br_netfilter; echo 1 >/proc/sys/net/bridge/bridge-nf-call-iptables
         ip link add vmbr0 address 02:00:00:00:00:01 type bridge; ip link set vmbr0 up; ip address add 10.9.0.1/24 dev vmbr0
         for n in 2 3; do
           ip netns add vm$n; ip link add port$n type veth peer name eth0 netns vm$n; ip link set port$n master vmbr0 up
           ip -n vm$n address add 10.9.0.$n/24 dev eth0; ip -n vm$n link set eth0 up
         done",
    );
    let reaches = |seconds: u32| {
        let ping = format!("ip netns exec vm2 busybox ping -c1 -W{seconds} 10.9.0.3 >/dev/null && echo yes; true");
        one.shell(&ping).trim() == "yes"
    };
    assert!(reaches(30));
    let desired = DesiredNetwork { outside: Outside::Nat, ..desired(7, &[11], &[]) };
    one.ensure(slice::from_ref(&desired));
    assert_eq!(one.complete(slice::from_ref(&desired)), [(7, true)]);
    assert!(reaches(30), "the bridge still switches");
    one.shell("ip -n vm2 route add 10.9.0.3 via 10.9.0.1");
    assert!(!reaches(2), "the host is no router for them");
    one.remove(&[7]);
    one.shell("ip netns delete vm2; ip netns delete vm3; ip link delete vmbr0");
}
