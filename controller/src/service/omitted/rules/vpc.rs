//! The rules for routed networks: subnets, route tables and gateways.

use super::{
    Row,
    Rule::{Means, Required, RequiredUnless},
};

pub(super) fn rows() -> Vec<Row> {
    let creations = "CreateRoutedNetwork CreateSubnet CreateRouteTable CreateInternetGateway CreateNatGateway";
    vec![
        (creations, "name", Means("its long id")),
        ("CreateRoutedNetwork CreateSubnet", "range", Required),
        ("CreateSubnet CreateRouteTable AttachInternetGateway DetachInternetGateway", "network", Required),
        ("CreateSubnet", "zone", Means("the first zone")),
        ("CreateSubnet", "public_addresses", Means("no")),
        ("SetSubnet", "public_addresses", Required),
        ("CreateRoute", "internet_gateway", RequiredUnless("nat_gateway")),
        ("CreateRoute", "nat_gateway", Means("none")),
        ("CreateRoute", "exists", Means("whether or not the table has a route")),
        ("AssociateRouteTable", "subnet", RequiredUnless("main association")),
        ("AssociateRouteTable", "main keep_other", Means("no")),
        ("AssociateRouteTable DisassociateRouteTable", "association", Means("none")),
        ("DisassociateRouteTable", "subnet", RequiredUnless("association")),
        ("CreateInternetGateway", "network", Means("it stays detached")),
        ("CreateNatGateway", "subnet floating_ip", Required),
        ("CreateVirtualIp SetVirtualIp DeleteVirtualIp AddNetworkRoute RemoveNetworkRoute", "network", Required),
        ("CreateVirtualIp", "ip", Means("the highest free address")),
        ("CreateVirtualIp", "holders", Means("none")),
        ("SetVirtualIp SetVmForwarding", "add remove", Means("none")),
        ("SetVmForwarding", "network", Means("that of its first card")),
        ("AddNetworkRoute RemoveNetworkRoute", "range", Required),
        ("AddNetworkRoute", "via", Required),
        ("CreateNatGateway", "ip", Means("the subnet's lowest free address")),
    ]
}
