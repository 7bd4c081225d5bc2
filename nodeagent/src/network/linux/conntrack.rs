//! Deletes conntrack entries through ctnetlink. A tracked connection would keep its first NAT mapping even after the rules
//! change.

use std::{
    io, iter,
    net::Ipv4Addr,
    os::fd::{AsRawFd, OwnedFd},
};

use nix::{
    libc,
    sys::socket::{AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, send, socket},
};

use super::{super::Result, failed, namespace::Namespace};

/// Types of messages and attributes, as in `linux/netfilter/nfnetlink_conntrack.h`.
const GET: u16 = 0x0101;
const DELETE: u16 = 0x0102;
const ORIGINAL: u16 = 1;
const REPLY: u16 = 2;
const ADDRESSES: u16 = 1;
const SOURCE: u16 = 1;
const DESTINATION: u16 = 2;

/// Bytes of netlink's header, and of netfilter's behind it.
const HEADER: usize = 16;
const FAMILY: usize = 4;
/// The kernel puts at most 32 KiB into one datagram of a list.
const DATAGRAM: usize = 32 << 10;

/// The addresses of a connection, before and after its translation.
pub struct Connection {
    pub caller: Ipv4Addr,
    pub called: Ipv4Addr,
    /// The address under which the other end sees the caller.
    pub seen_as: Ipv4Addr,
    /// The address that the call is led to.
    pub led_to: Ipv4Addr,
}

/// Deletes the namespace's IPv4 connections that `is_stale` picks.
pub async fn delete(namespace: &Namespace, is_stale: impl Fn(&Connection) -> bool + Send + 'static) -> Result<()> {
    let work = move || {
        let (kind, protocol) = (SockType::Raw, SockProtocol::NetlinkNetFilter);
        let kernel = socket(AddressFamily::Netlink, kind, SockFlag::SOCK_CLOEXEC, protocol)?;
        let mut stale = Vec::new();
        ask(&kernel, GET, libc::NLM_F_DUMP, &[], |entry| {
            if connection(entry).is_some_and(|connection| is_stale(&connection)) {
                stale.extend(attribute(entry, ORIGINAL).map(<[u8]>::to_vec));
            }
        })?;
        stale.iter().try_for_each(|tuple| {
            let (length, kind) = (4 + tuple.len() as u16, ORIGINAL | libc::NLA_F_NESTED as u16);
            let key = [&length.to_ne_bytes()[..], &kind.to_ne_bytes(), tuple].concat();
            match ask(&kernel, DELETE, libc::NLM_F_ACK, &key, |_| {}) {
                // It has ended since the list was made.
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                other => other,
            }
        })
    };
    namespace.within(work).await.flatten().map_err(failed("delete tracked connections"))
}

/// Sends a request, and passes the attributes of each answer to `take`.
fn ask(kernel: &OwnedFd, kind: u16, flags: i32, body: &[u8], mut take: impl FnMut(&[u8])) -> io::Result<()> {
    let (length, flags) = ((HEADER + FAMILY + body.len()) as u32, (libc::NLM_F_REQUEST | flags) as u16);
    let header = [&length.to_ne_bytes()[..], &kind.to_ne_bytes(), &flags.to_ne_bytes(), &[0; 8]].concat();
    send(kernel.as_raw_fd(), &[&header[..], &[libc::AF_INET as u8, 0, 0, 0], body].concat(), MsgFlags::empty())?;
    let mut datagram = vec![0; DATAGRAM];
    loop {
        let received = recv(kernel.as_raw_fd(), &mut datagram, MsgFlags::empty())?;
        for message in records(&datagram[..received], |rest| Some(u32::from_ne_bytes(*rest.first_chunk()?) as usize)) {
            let body = message.get(HEADER..).and_then(<[u8]>::split_first_chunk::<FAMILY>);
            let (first, attributes) = body.ok_or(io::ErrorKind::InvalidData)?;
            if !matches!(u16::from_ne_bytes([message[4], message[5]]).into(), libc::NLMSG_ERROR | libc::NLMSG_DONE) {
                take(attributes);
                continue;
            }
            // The last message begins with the outcome.
            return match i32::from_ne_bytes(*first) {
                0 => Ok(()),
                code => Err(io::Error::from_raw_os_error(-code)),
            };
        }
    }
}

/// Splits messages or attributes: each begins with its length, and is padded to four bytes.
fn records(mut rest: &[u8], length: fn(&[u8]) -> Option<usize>) -> impl Iterator<Item = &[u8]> {
    iter::from_fn(move || {
        let record = rest.get(..length(rest).filter(|length| *length >= 4)?)?;
        rest = rest.get(record.len().next_multiple_of(4)..).unwrap_or_default();
        Some(record)
    })
}

fn attribute(attributes: &[u8], kind: u16) -> Option<&[u8]> {
    let mut all = records(attributes, |rest| Some(u16::from_ne_bytes(*rest.first_chunk()?).into()));
    let found = all.find(|record| u16::from_ne_bytes([record[2], record[3]]) & libc::NLA_TYPE_MASK as u16 == kind);
    found.map(|record| &record[4..])
}

fn connection(entry: &[u8]) -> Option<Connection> {
    let ip = |direction, end| {
        let octets = [direction, ADDRESSES, end].into_iter().try_fold(entry, attribute)?;
        <[u8; 4]>::try_from(octets).ok().map(Ipv4Addr::from)
    };
    Some(Connection {
        caller: ip(ORIGINAL, SOURCE)?,
        called: ip(ORIGINAL, DESTINATION)?,
        seen_as: ip(REPLY, DESTINATION)?,
        led_to: ip(REPLY, SOURCE)?,
    })
}
