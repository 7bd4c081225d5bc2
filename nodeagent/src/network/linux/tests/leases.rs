//! Tests the DHCP server while NICs are added and removed.

use super::hosts::{Guest, lab};
use crate::network::contract::{desired, mac};

#[test]
fn the_server_runs_on_while_cards_come_and_go_until_one_takes_anothers_address() {
    let Some([one]) = lab() else { return };
    let server = || one.shell("cat /run/trefoil/network/test7/pid");
    let told = |guest: &Guest| {
        let mut lease = guest.lease();
        ["ip", "hostname"].map(|name| lease.remove(name).unwrap_or_default())
    };
    one.ensure(&[desired(7, &[11], &[])]);
    let (before, first) = (server(), Guest::plug(&one, 7, 11));
    assert_eq!(told(&first), ["10.0.0.11", "n7-m11"]);
    assert_eq!(one.complete(&[desired(7, &[11, 12], &[])]), [(7, false)]);
    one.ensure(&[desired(7, &[11, 12], &[])]);
    assert_eq!(told(&Guest::plug(&one, 7, 12)), ["10.0.0.12", "n7-m12"]);
    let mut last = [desired(7, &[12], &[])];
    one.ensure(&last);
    assert_eq!((one.complete(&last), server()), (vec![(7, true)], before));

    // The server still holds the lease of the card that has left.
    last[0].nics.extend(desired(7, &[11], &[]).nics);
    last[0].nics[1].mac = mac(7, 13);
    one.ensure(&last);
    let next = Guest::plug(&one, 7, 13);
    assert_eq!(told(&next), ["10.0.0.11", "n7-m11"]);
    last[0].nics[1].hostname = "renamed".into();
    one.ensure(&last);
    assert_eq!(told(&next), ["10.0.0.11", "renamed"]);
    last[0].nics[1].ip = [10, 0, 0, 14].into();
    one.ensure(&last);
    assert_eq!(told(&next)[0], "10.0.0.14");
}

#[test]
fn a_route_comes_by_dhcp_with_the_default_route_and_nothing_for_it_leaves_by_the_gateway() {
    let Some([one, outside]) = lab() else { return };
    let far = outside.underlay.to_string();
    let mut networks = [5, 6].map(|id| desired(id, &[11, 12], &[]));
    networks[0].outside = model::Outside::Nat;
    one.ensure(&networks);
    let (guest, router, isolated) = (Guest::online(&one, 5, 11), Guest::online(&one, 5, 12), Guest::plug(&one, 6, 11));
    let pings = |guest: &Guest, seconds| guest.does(&format!("busybox ping -c1 -W{seconds} {far}"));
    assert!(pings(&guest, 30));
    let ranges = (1..=16).map(|last| model::IpRange { first: [10, 77, 0, last].into(), prefix: 32 });
    let routes: Vec<_> = ranges.map(|range| (range, [10, 0, 0, 12].into())).collect();
    networks.iter_mut().for_each(|network| network.nics[0].routing.routes.clone_from(&routes));
    one.ensure(&networks);
    assert!(!pings(&guest, 1) && pings(&router, 30));
    let given: String = routes.iter().map(|(range, via)| format!(" {range} {via}")).collect();
    let told = |guest: &Guest| guest.lease().remove("staticroutes").unwrap_or_default();
    assert_eq!(told(&guest), format!("169.254.169.254/32 10.0.0.1{given} 0.0.0.0/0 10.0.0.1"));
    assert_eq!(told(&isolated), format!("169.254.169.254/32 10.0.0.1{given}"));
    assert_eq!(told(&router), "");
}
