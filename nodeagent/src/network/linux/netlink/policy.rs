//! Requests for policy routing: rules, and default routes in a table of their own. Each may be repeated, and changes nothing then.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use futures::TryStreamExt;
use nix::libc::{EAFNOSUPPORT, EEXIST, ENODEV, ENOENT, EOPNOTSUPP, ESRCH};
use rtnetlink::{
    Error, RouteMessageBuilder,
    packet_route::{
        AddressFamily, IpProtocol,
        address::AddressScope,
        route::{RouteMessage, RouteProtocol, RouteScope, RouteType},
        rule::{RuleAction, RuleAttribute, RuleMessage, RulePortRange},
    },
};

use super::{Link, Netlink, Result, failed};

/// The errors of a removal that finds nothing, also in a kernel without policy routing.
const ABSENT: [i32; 4] = [ENOENT, ESRCH, EOPNOTSUPP, EAFNOSUPPORT];

#[derive(Clone, Copy)]
pub struct Table {
    pub id: u32,
    pub is_ipv4: bool,
}

/// The packets that a rule sends to its table.
pub enum Selector<'a> {
    /// Those that the host itself sends to this UDP port.
    UdpPort(u16),
    /// Those of sockets that are bound to this device.
    BoundTo(&'a str),
}

impl Table {
    fn rule(self, priority: u32) -> RuleMessage {
        let mut rule = RuleMessage::default();
        rule.header.family = if self.is_ipv4 { AddressFamily::Inet } else { AddressFamily::Inet6 };
        rule.header.action = RuleAction::ToTable;
        rule.attributes = vec![RuleAttribute::Priority(priority), RuleAttribute::Table(self.id)];
        rule
    }

    /// Without a device, the route refuses all. It comes second, and stays when the device goes.
    fn default_route(self, device: Option<u32>) -> RouteMessage {
        fn build<T>(route: RouteMessageBuilder<T>, device: Option<u32>) -> RouteMessage {
            match device {
                Some(index) => route.output_interface(index).scope(RouteScope::Link).priority(1).build(),
                None => route.kind(RouteType::Unreachable).priority(2).build(),
            }
        }
        match self.is_ipv4 {
            true => {
                build(RouteMessageBuilder::<Ipv4Addr>::new().table_id(self.id).protocol(RouteProtocol::Kernel), device)
            }
            false => {
                build(RouteMessageBuilder::<Ipv6Addr>::new().table_id(self.id).protocol(RouteProtocol::Kernel), device)
            }
        }
    }
}

fn ignoring(codes: &[i32], outcome: std::result::Result<(), Error>) -> std::result::Result<(), Error> {
    match outcome {
        Err(Error::NetlinkError(error)) if codes.contains(&-error.raw_code()) => Ok(()),
        other => other,
    }
}

impl Netlink {
    pub async fn link_named(&self, name: &str) -> Result<Option<Link>> {
        match self.handle.link().get().match_name(name).execute().try_next().await {
            Ok(found) => Ok(found.map(Link::from)),
            Err(error) => ignoring(&[ENODEV], Err(error)).map(|()| None).map_err(failed(format!("look for {name}"))),
        }
    }

    /// Gives a device an address that no packet gets as its source.
    pub async fn add_unused_address(&self, index: u32, ip: Ipv4Addr) -> Result<()> {
        let mut request = self.handle.address().add(index, IpAddr::V4(ip), 32);
        request.message_mut().header.scope = AddressScope::Host;
        ignoring(&[EEXIST], request.execute().await).map_err(failed(format!("set the address {ip}")))
    }

    pub async fn add_rule(&self, table: Table, priority: u32, selector: Selector<'_>) -> Result<()> {
        let mut rule = table.rule(priority);
        // systemd-networkd deletes each foreign rule that does not claim to be the kernel's.
        rule.attributes.push(RuleAttribute::Protocol(RouteProtocol::Kernel));
        rule.attributes.extend(match selector {
            Selector::UdpPort(port) => vec![
                RuleAttribute::Iifname("lo".into()),
                RuleAttribute::IpProtocol(IpProtocol::Udp),
                RuleAttribute::DestinationPortRange(RulePortRange { start: port, end: port }),
            ],
            Selector::BoundTo(device) => vec![RuleAttribute::Oifname(device.into())],
        });
        let mut request = self.handle.rule().add();
        *request.message_mut() = rule;
        ignoring(&[EEXIST], request.execute().await).map_err(failed("add a routing rule"))
    }

    pub async fn delete_rule(&self, table: Table, priority: u32) -> Result<()> {
        let deleted = self.handle.rule().del(table.rule(priority)).execute().await;
        ignoring(&ABSENT, deleted).map_err(failed("remove a routing rule"))
    }

    pub async fn set_default_route(&self, table: Table, device: Option<u32>) -> Result<()> {
        let request = self.handle.route().add(table.default_route(device)).replace();
        request.execute().await.map_err(failed(format!("set a route in table {}", table.id)))
    }

    /// Removes the route that refuses all. The other one goes with its device.
    pub async fn delete_refusing_route(&self, table: Table) -> Result<()> {
        let deleted = self.handle.route().del(table.default_route(None)).execute().await;
        ignoring(&ABSENT, deleted).map_err(failed(format!("remove a route of table {}", table.id)))
    }
}
