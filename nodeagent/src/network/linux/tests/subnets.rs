//! Tests the ways out of a routed network's subnets. Each test's last host acts as the outside.

use std::net::{IpAddr, Ipv4Addr};

use model::{Cidr, DesiredNetwork, NodeId};

use super::{
    hosts::lab,
    routers::{FLOATING, WEB, boot, ip, on},
    sockets::Place,
};
use crate::network::contract::float;

/// The addresses of two NAT gateways.
const FIRST: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 51);
const SECOND: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 52);

/// Returns a routed network. Each route is the last number of a subnet of 16 addresses, and its NAT gateway's address.
fn routed(node: u64, lasts: &[u8], routes: &[(u8, Ipv4Addr)]) -> DesiredNetwork {
    let mut desired = on(node, lasts);
    desired.router.is_routed = true;
    desired.router.translated = routes.iter().map(|(last, by)| (Cidr { first: ip(*last), prefix: 28 }, *by)).collect();
    desired
}

#[test]
fn only_a_floating_ip_leads_out_of_a_network_without_nat_gateways() {
    let Some([one, outside]) = lab() else { return };
    let route = |is_there: bool| {
        let mut desired = routed(1, &[11, 12], &[]);
        if is_there {
            float(&mut desired, FLOATING, 11, &[WEB]);
        }
        one.ensure(&[desired]);
    };
    route(true);
    let [public, private] = [11, 12].map(|last| boot(&one, last));
    let (far, near) = (outside.listen(80), public.listen(80));
    let (calling, called) = (public.call(outside.underlay, &far), outside.call(FLOATING, &near));
    assert!(calling.from == FLOATING && calling.carries(0) && called.carries(0));
    assert!(private.is_refused(outside.underlay, 80), "it does not go out under its host's address");
    assert!(private.is_refused(FLOATING, 80), "nor does it reach a neighbour's floating IP");
    let beside = private.call(ip(11), &near);
    assert!(!private.lease().is_empty(), "DHCP answers without a way out");

    route(false);
    assert!(calling.is_cut() && called.is_cut() && beside.carries(0));
    assert!(public.is_refused(outside.underlay, 80) && outside.is_refused(FLOATING, 80));
}

#[test]
fn each_subnet_goes_out_under_its_own_nat_gateway_as_long_as_it_has_the_route() {
    let Some([one, two, outside]) = lab() else { return };
    let route = |routes: &[(u8, Ipv4Addr)]| {
        let (mut home, mut gateway) = (routed(1, &[11, 40, 50, 70], routes), routed(2, &[41, 71], routes));
        float(&mut home, FLOATING, 11, &[WEB]);
        home.router.gateway = Some(NodeId(2));
        gateway.router.claims = [(FIRST, 1), (SECOND, 1)].into();
        gateway.router.remote = [40, 50, 70].map(|last| (ip(last), NodeId(1))).into();
        two.ensure(&[gateway]);
        one.ensure(&[home]);
    };
    route(&[(32, FIRST), (48, SECOND)]);
    let [public, first, second, closed] = [11, 40, 50, 70].map(|last| boot(&one, last));
    let [at_gateway, closed_at_gateway] = [41, 71].map(|last| boot(&two, last));
    let (far, near) = (outside.listen(80), public.listen(80));
    let open = [&public, &first, &second, &at_gateway].map(|guest| guest.call(outside.underlay, &far));
    assert_eq!(open.each_ref().map(|connection| connection.from), [FLOATING, FIRST, SECOND, FIRST].map(IpAddr::from));
    assert!(open.iter().all(|connection| connection.carries(0)));
    assert!(closed.is_refused(outside.underlay, 80) && closed_at_gateway.is_refused(outside.underlay, 80));
    assert!(outside.is_refused(FIRST, 80), "a NAT gateway is no way in");
    assert!(first.call(FLOATING, &near).carries(0) && at_gateway.call(FLOATING, &near).carries(0));
    assert!(closed.call(ip(41), &at_gateway.listen(80)).carries(0), "subnets reach each other, across hosts");

    route(&[(48, SECOND)]);
    assert!(open[1].is_cut() && open[3].is_cut() && open[0].carries(0) && open[2].carries(0));
    assert!(first.is_refused(outside.underlay, 80));

    route(&[(48, FIRST)]);
    assert!(open[2].is_cut(), "a connection does not keep the address of its former route");
    assert_eq!(second.call(outside.underlay, &far).from, FIRST);
}
