//! The WireGuard device, its key and its peers. Only what differs is changed, so sessions outlast a restart of the agent.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, SocketAddr},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use model::encryption::PublicKey;
use nl_wireguard::{
    WireguardHandle, WireguardIpAddress, WireguardParsed, WireguardParsedPeerFlags, WireguardPeerParsed,
};
use rtnetlink::{LinkUnspec, LinkWireguard, packet_route::link::InfoKind};

use super::Wanted;
use crate::network::linux::{Result, failed, netlink::Netlink, switches};

/// The dummy address of RFC 7600. A host that checks reverse paths drops all that arrives on a device without any address.
const DUMMY: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 8);
/// Keeps stateful firewalls open. It also makes the kernel shake hands as soon as a peer is added: a first try that came too early
/// for that peer would be repeated only after 5 s.
const KEEPALIVE_SECONDS: u16 = 25;

/// The device's keys, in base64. The private one is never written anywhere. It is remembered so that a deleted device comes back
/// as its peers know it, also without a quorum.
#[derive(Default)]
pub struct Keys {
    private: Option<String>,
    public: Option<String>,
}

impl Keys {
    pub fn public(&self) -> Option<PublicKey> {
        Some(PublicKey(STANDARD.decode(self.public.as_ref()?).ok()?.try_into().ok()?))
    }
}

/// Returns the device's index.
pub async fn ensure(netlink: &Netlink, (name, mtu): (&str, u32), wanted: &Wanted, keys: &mut Keys) -> Result<u32> {
    let mut link = netlink.link_named(name).await?;
    if let Some(other) = link.take_if(|it| it.kind != Some(InfoKind::Wireguard)) {
        netlink.delete(&other).await?;
    }
    if link.is_none() {
        netlink.add("a WireGuard device", LinkWireguard::new(name).mtu(mtu).build()).await?;
        link = netlink.link_named(name).await?;
    }
    let link = link.ok_or_else(|| failed(format!("find {name}"))("it was made and is gone"))?;
    netlink.add_unused_address(link.index, DUMMY).await?;
    // The way back to a peer's address is another device, so the check of reverse paths must be the loose one.
    let loose = vec![switches::of_device(name, "rp_filter", "2")];
    if !switches::are_set(&loose) {
        switches::set(&loose)?;
    }
    let (connection, mut handle, _) = nl_wireguard::new_connection().map_err(failed("open a netlink socket"))?;
    tokio::select! {
        configured = configure(&mut handle, name, wanted, keys) => configured?,
        () = connection => return Err(failed(format!("configure {name}"))("the netlink socket was closed")),
    }
    if !link.up || link.mtu != mtu {
        let what = format!("{name} at UDP port {}", wanted.desired.port);
        netlink.change(&what, LinkUnspec::new_with_index(link.index).mtu(mtu).up().build()).await?;
    }
    Ok(link.index)
}

async fn configure(handle: &mut WireguardHandle, name: &str, wanted: &Wanted, keys: &mut Keys) -> Result<()> {
    let (port, what) = (wanted.desired.port, format!("configure {name}"));
    let mut found = handle.get_by_name(name).await.map_err(failed(&what))?;
    let mut change = WireguardParsed::default();
    if found.private_key.is_none() {
        change.private_key = Some(keys.private.clone().map_or_else(new_key, Ok)?);
    }
    change.listen_port = (found.listen_port != Some(port)).then_some(port);
    change.peers = Some(peer_changes(found.peers.as_deref().unwrap_or_default(), wanted)).filter(|it| !it.is_empty());
    if change != WireguardParsed::default() {
        change.iface_name = Some(name.into());
        handle.set(change).await.map_err(failed(&what))?;
        found = handle.get_by_name(name).await.map_err(failed(&what))?;
    }
    *keys = Keys { private: found.private_key, public: found.public_key };
    Ok(())
}

fn new_key() -> Result<String> {
    let mut key = [0; 32];
    getrandom::fill(&mut key).map_err(failed("make a key"))?;
    Ok(STANDARD.encode(key))
}

/// An endpoint is not compared, because the kernel follows a peer that sends from another of its addresses.
fn peer_changes(found: &[WireguardPeerParsed], wanted: &Wanted) -> Vec<WireguardPeerParsed> {
    let keyed = wanted.peers.iter().filter_map(|(ip, peer)| Some((STANDARD.encode(peer.key?.0), *ip)));
    let (mut missing, mut changes): (BTreeMap<String, IpAddr>, Vec<_>) = (keyed.collect(), Vec::new());
    for peer in found {
        let key = peer.public_key.as_deref().unwrap_or_default();
        let allowed = peer.allowed_ips.iter().flatten().map(|it| (it.ip_addr, it.prefix_length));
        let is_whole = peer.endpoint.is_some() && peer.persistent_keepalive == Some(KEEPALIVE_SECONDS);
        match missing.get(key).copied() {
            None => changes.push(WireguardPeerParsed::remove(key)),
            Some(ip) if is_whole && allowed.eq([(ip, bits(ip))]) => drop(missing.remove(key)),
            Some(_) => {}
        }
    }
    for (key, ip) in missing {
        let mut peer = WireguardPeerParsed::default();
        peer.public_key = Some(key);
        peer.endpoint = Some(SocketAddr::new(ip, wanted.desired.port));
        peer.persistent_keepalive = Some(KEEPALIVE_SECONDS);
        peer.allowed_ips = Some(vec![WireguardIpAddress { prefix_length: bits(ip), ip_addr: ip, flags: None }]);
        peer.flags = Some(vec![WireguardParsedPeerFlags::ReplaceAllowedIps]);
        changes.push(peer);
    }
    changes
}

fn bits(ip: IpAddr) -> u8 {
    if ip.is_ipv4() { 32 } else { 128 }
}
