//! The host's gateway in a tenant network: a namespace that holds the gateway address, with one veth pair to the bridge.
//!
//! The namespace separates equal ranges of different tenants on one host.

use std::{
    io,
    net::{IpAddr, Ipv4Addr},
    os::fd::AsRawFd,
};

use model::assignment::DesiredNetwork;
use nix::sys::socket::{setsockopt, sockopt::BindToDevice};
use rtnetlink::{
    LinkMessageBuilder, LinkUnspec, LinkVeth,
    packet_route::link::{InfoData, InfoKind, InfoVeth},
};
use tokio::net::TcpListener;

use super::{
    super::Result,
    Names,
    egress::no_forwarding,
    failed,
    namespace::Namespace,
    netlink::{Held, Link, Netlink, ipv6_is_off, switch_ipv6_off},
    offload,
    segment::{expect, find},
    switches::{self, Switches},
};

/// Name of the gateway's veth inside the namespace.
pub const INSIDE: &str = "eth0";

/// The address at which guests of any cloud ask for their metadata.
pub const METADATA: Ipv4Addr = Ipv4Addr::new(169, 254, 169, 254);

pub struct Gateway<'a> {
    pub netlink: &'a Netlink,
    pub names: &'a Names,
    pub mtu: u32,
    pub desired: &'a DesiredNetwork,
}

/// An existing gateway: its namespace, and the interface index of its veth there.
pub struct Inside {
    pub namespace: Namespace,
    pub index: u32,
}

impl Gateway<'_> {
    /// Returns the gateway if all its parts are set up correctly.
    pub async fn scan(&self, links: &[Link]) -> Result<Option<Inside>> {
        let Some(namespace) = self.namespace()? else { return Ok(None) };
        let bridge = find(links, &self.names.bridge).map(|link| link.index);
        let outside = find(links, &self.names.gateway);
        if bridge.is_none() || !outside.is_some_and(|link| self.is_ready_outside(link, bridge)) {
            return Ok(None);
        }
        let inner = self.netlink_inside(&namespace).await?;
        let links = inner.links().await?;
        let Some(link) = find(&links, INSIDE).filter(|link| self.is_ready_inside(link)) else { return Ok(None) };
        let held = inner.addresses().await?;
        let wanted = self.addresses(link.index);
        let holds =
            wanted.iter().all(|address| held.contains(address)) && inner.reached().await?.has_subnet_of(&wanted[0]);
        let has_ipv6 = self.desired.range6.is_some();
        let is_switched = namespace.within(move || {
            let ipv6 = if has_ipv6 { switches::are_set(&ipv6_on()) } else { ipv6_is_off(INSIDE) };
            Ok(ipv6 && switches::are_set(&no_forwarding()) && !offload::is_on(INSIDE)?)
        });
        let is_switched =
            is_switched.await.flatten().map_err(failed(format!("read the switches in {}", self.names.namespace)))?;
        Ok((holds && is_switched).then_some(Inside { namespace, index: link.index }))
    }

    pub async fn ensure(&self) -> Result<Inside> {
        if let Some(inside) = self.scan(&self.netlink.links().await?).await? {
            return Ok(inside);
        }
        let what = format!("make the namespace {}", self.names.namespace);
        let namespace = match self.namespace()? {
            Some(namespace) => namespace,
            None => {
                Namespace::remove(&self.names.namespace).map_err(failed(&what))?;
                Namespace::create(&self.names.namespace).await.map_err(failed(&what))?
            }
        };
        self.plug_veth(&namespace).await?;
        self.set_outside().await?;
        let index = self.set_inside(&namespace).await?;
        Ok(Inside { namespace, index })
    }

    /// Sets up both ends of the veth pair. Replaces a veth whose peer is gone.
    async fn plug_veth(&self, namespace: &Namespace) -> Result<()> {
        let links = self.netlink.links().await?;
        let outside = find(&links, &self.names.gateway);
        let links = self.netlink_inside(namespace).await?.links().await?;
        let inside = find(&links, INSIDE);
        if outside.is_some() && inside.is_some_and(|link| link.mac == self.names.gateway_mac()) {
            return Ok(());
        }
        if let Some(link) = outside {
            self.netlink.delete(link).await?;
        }
        if let Some(link) = inside {
            self.netlink_inside(namespace).await?.delete(link).await?;
        }
        let inside = LinkUnspec::new_with_name(INSIDE)
            .address(self.names.gateway_mac().to_vec())
            .mtu(self.mtu)
            .setns_by_fd(namespace.file().as_raw_fd());
        let veth = LinkMessageBuilder::<LinkVeth>::new_with_info_kind(InfoKind::Veth)
            .name(&self.names.gateway)
            .address(self.names.gateway_port_mac().to_vec())
            .mtu(self.mtu)
            .set_info_data(InfoData::Veth(InfoVeth::Peer(inside.build())));
        self.netlink.add(&self.names.gateway, veth.build()).await
    }

    async fn set_outside(&self) -> Result<()> {
        let name = &self.names.gateway;
        let links = self.netlink.links().await?;
        let bridge = expect(&links, &self.names.bridge)?.index;
        let link = expect(&links, name)?;
        if !self.is_ready_outside(link, Some(bridge)) {
            switch_ipv6_off(name)?;
            let message = LinkUnspec::new_with_index(link.index).mtu(self.mtu).controller(bridge).up();
            self.netlink.change(name, message.build()).await?;
        }
        Ok(())
    }

    async fn set_inside(&self, namespace: &Namespace) -> Result<u32> {
        let what = format!("enter the namespace {}", self.names.namespace);
        let has_ipv6 = self.desired.range6.is_some();
        let switch = move || {
            switches::set(&no_forwarding())?;
            offload::switch(INSIDE, false).map_err(failed("switch the gateway's checksum offload off"))?;
            ["all", "default", INSIDE].iter().try_for_each(|device| switch_ipv6_off(device))?;
            if has_ipv6 { switches::set(&ipv6_on()) } else { Ok(()) }
        };
        namespace.within(switch).await.map_err(failed(what))??;
        let inner = self.netlink_inside(namespace).await?;
        let links = inner.links().await?;
        let link = expect(&links, INSIDE)?;
        for address in self.addresses(link.index) {
            inner.add_address(&address).await?;
        }
        if !self.is_ready_inside(link) {
            inner.change(INSIDE, LinkUnspec::new_with_index(link.index).mtu(self.mtu).up().build()).await?;
        }
        inner.connect(&self.addresses(link.index)[0]).await?;
        Ok(link.index)
    }

    fn namespace(&self) -> Result<Option<Namespace>> {
        Namespace::find(&self.names.namespace).map_err(failed(format!("look at {}", self.names.namespace)))
    }

    async fn netlink_inside(&self, namespace: &Namespace) -> Result<Netlink> {
        let opened: io::Result<Netlink> = async { namespace.within(Netlink::open).await? }.await;
        opened.map_err(failed(format!("open a netlink socket in {}", self.names.namespace)))
    }

    fn addresses(&self, index: u32) -> Vec<Held> {
        let gateway = Held { index, ip: IpAddr::from(self.desired.host_address()), prefix: self.desired.range.prefix };
        let ip6 = self.desired.range6.map(|range| range.address(self.desired.host_address()));
        let ip6 = ip6.map(|ip| Held { index, ip: ip.into(), prefix: 64 });
        [gateway, Held { index, ip: IpAddr::from(METADATA), prefix: 32 }].into_iter().chain(ip6).collect()
    }

    fn is_ready_outside(&self, link: &Link, bridge: Option<u32>) -> bool {
        link.up && link.mtu == self.mtu && link.bridge == bridge && ipv6_is_off(&link.name)
    }

    fn is_ready_inside(&self, link: &Link) -> bool {
        link.up && link.mtu == self.mtu && link.mac == self.names.gateway_mac()
    }
}

/// Enables IPv6 on the veth. Its addresses are usable at once. It forwards nothing, and ignores router advertisements.
fn ipv6_on() -> Switches {
    let names = ["../all/forwarding", "accept_dad", "accept_ra", "addr_gen_mode", "disable_ipv6"];
    names.map(|name| (format!("ipv6/conf/{INSIDE}/{name}"), "0")).into()
}

/// Opens the port of the metadata service in the network's namespace, for guests alone. See [`super::super::Network::listen`].
pub async fn listen(names: Names, known: Option<u64>) -> Result<Option<(u64, TcpListener)>> {
    let what = || format!("serve the metadata of network {}", names.network);
    let Some(namespace) = Namespace::find(&names.namespace).map_err(failed(what()))? else { return Ok(None) };
    let place = namespace.inode().map_err(failed(what()))?;
    if known == Some(place) {
        return Ok(None);
    }
    let open = || -> io::Result<TcpListener> {
        let listener = std::net::TcpListener::bind((Ipv4Addr::UNSPECIFIED, 80))?;
        setsockopt(&listener, BindToDevice, &INSIDE.into())?;

        listener.set_nonblocking(true)?;
        TcpListener::from_std(listener)
    };
    let listener = namespace.within(open).await.and_then(|opened| opened).map_err(failed(what()))?;
    Ok(Some((place, listener)))
}
