//! Counts and deletes conntrack entries through ctnetlink. A tracked connection would keep its first NAT mapping even after the
//! rules change.

use std::{
    collections::BTreeMap,
    fs, io,
    net::{IpAddr, Ipv4Addr},
};

use netlink_packet_netfilter::{
    NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily,
    conntrack::{ConntrackAttribute, ConntrackMessage, IPTuple, ProtoInfo, ProtoInfoTCP, ProtoTuple, Protocol, Tuple},
};
use rtnetlink::{
    packet_core::{NLM_F_ACK, NLM_F_DUMP, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload},
    sys::{Socket, protocols::NETLINK_NETFILTER},
};

use super::{super::Result, failed, namespace::Namespace};

/// The kernel's TCP states `TIME_WAIT` and `CLOSE`. It keeps a connection in them for up to two minutes after its end.
const ENDED: [u8; 2] = [7, 8];

/// The addresses of a connection, before and after its translation.
pub struct Connection {
    pub caller: Ipv4Addr,
    pub called: Ipv4Addr,
    /// The address under which the other end sees the caller.
    pub seen_as: Ipv4Addr,
    /// The address that the call is led to.
    pub led_to: Ipv4Addr,
    pub is_udp: bool,
}

/// Deletes the namespace's IPv4 connections that `is_stale` picks.
pub async fn delete(namespace: &Namespace, is_stale: impl Fn(&Connection) -> bool + Send + 'static) -> Result<()> {
    let work = move || {
        let kernel = Socket::new(NETLINK_NETFILTER)?;
        let mut stale = Vec::new();
        send_request(&kernel, ConntrackMessage::Get(Vec::new()), NLM_F_DUMP, |entry| {
            if connection(&entry).is_some_and(|connection| is_stale(&connection)) {
                stale.extend(entry.into_iter().find(|part| matches!(part, ConntrackAttribute::CtaTupleOrig(_))));
            }
        })?;
        stale.into_iter().try_for_each(|key| {
            match send_request(&kernel, ConntrackMessage::Delete(vec![key]), NLM_F_ACK, drop) {
                // It has ended since the list was made.
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                other => other,
            }
        })
    };
    namespace.within(work).await.flatten().map_err(failed("delete tracked connections"))
}

/// Counts the open IPv4 connections in a namespace, by the address of each end. `None` if there is no such namespace.
pub async fn count(name: String) -> Result<Option<BTreeMap<Ipv4Addr, u64>>> {
    let Some(namespace) = Namespace::find(&name).map_err(failed(format!("look at {name}")))? else { return Ok(None) };
    let work = || {
        let mut counts = BTreeMap::new();
        // A dump walks the table of all namespaces, so one without connections is spared it.
        if fs::read("/proc/sys/net/netfilter/nf_conntrack_count")? != b"0\n" {
            send_request(&Socket::new(NETLINK_NETFILTER)?, ConntrackMessage::Get(Vec::new()), NLM_F_DUMP, |entry| {
                let open = connection(&entry).filter(|_| !has_ended(&entry));
                for end in open.into_iter().flat_map(|connection| [connection.caller, connection.led_to]) {
                    *counts.entry(end).or_default() += 1;
                }
            })?;
        }
        Ok(Some(counts))
    };
    namespace.within(work).await.flatten().map_err(failed("count tracked connections"))
}

fn has_ended(entry: &[ConntrackAttribute]) -> bool {
    let is_end = |field: &ProtoInfoTCP| matches!(field, ProtoInfoTCP::State(state) if ENDED.contains(state));
    let is_ended = |info: &ProtoInfo| matches!(info, ProtoInfo::TCP(fields) if fields.iter().any(is_end));
    entry.iter().any(|part| matches!(part, ConntrackAttribute::CtaProtoInfo(infos) if infos.iter().any(is_ended)))
}

/// Sends a request, and passes each entry of the answer to `take`.
fn send_request(
    kernel: &Socket,
    request: ConntrackMessage,
    flags: u16,
    mut take: impl FnMut(Vec<ConntrackAttribute>),
) -> io::Result<()> {
    let header = NetfilterHeader::new(NetfilterProtoFamily::IPv4, 0, 0);
    let mut request = NetlinkMessage::from(NetfilterMessage::new(header, request));
    request.header.flags = NLM_F_REQUEST | flags;
    request.finalize();
    let mut bytes = vec![0; request.buffer_len()];
    request.serialize(&mut bytes);
    kernel.send(&bytes, 0)?;
    loop {
        let (datagram, _) = kernel.recv_from_full()?;
        let mut rest = &datagram[..];
        while !rest.is_empty() {
            let message = NetlinkMessage::<NetfilterMessage>::deserialize(rest).map_err(io::Error::other)?;
            rest = rest.get((message.header.length as usize).next_multiple_of(4)..).unwrap_or_default();
            match message.payload {
                NetlinkPayload::Error(error) if error.code.is_some() => return Err(error.to_io()),
                NetlinkPayload::Done(done) if done.code != 0 => return Err(io::Error::from_raw_os_error(-done.code)),
                // An error without a code is an acknowledgement.
                NetlinkPayload::Error(_) | NetlinkPayload::Done(_) => return Ok(()),
                NetlinkPayload::InnerMessage(NetfilterMessage {
                    inner: NetfilterMessageInner::Conntrack(ConntrackMessage::New(entry)),
                    ..
                }) => take(entry),
                _ => {}
            }
        }
    }
}

fn connection(entry: &[ConntrackAttribute]) -> Option<Connection> {
    let (mut original, mut reply) = (None, None);
    for part in entry {
        match part {
            ConntrackAttribute::CtaTupleOrig(tuple) => original = ends(tuple),
            ConntrackAttribute::CtaTupleReply(tuple) => reply = ends(tuple),
            _ => {}
        }
    }
    let ((caller, called), (led_to, seen_as)) = (original?, reply?);
    let names_udp =
        |part: &Tuple| matches!(part, Tuple::Proto(all) if all.contains(&ProtoTuple::Protocol(Protocol::Udp)));
    let is_udp =
        entry.iter().any(|part| matches!(part, ConntrackAttribute::CtaTupleOrig(it) if it.iter().any(names_udp)));
    Some(Connection { caller, called, seen_as, led_to, is_udp })
}

/// Returns the source and the destination of one direction.
fn ends(tuple: &[Tuple]) -> Option<(Ipv4Addr, Ipv4Addr)> {
    let addresses =
        tuple.iter().find_map(|part| if let Tuple::Ip(addresses) = part { Some(addresses) } else { None })?;
    let (mut source, mut destination) = (None, None);
    for address in addresses {
        match address {
            IPTuple::SourceAddress(IpAddr::V4(ip)) => source = Some(*ip),
            IPTuple::DestinationAddress(IpAddr::V4(ip)) => destination = Some(*ip),
            _ => {}
        }
    }
    source.zip(destination)
}
