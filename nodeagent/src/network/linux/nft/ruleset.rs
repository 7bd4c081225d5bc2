//! Talks to nf_tables by netlink. A scan reads every rule back, and `nft list` would take a process for each namespace.
//!
//! The numbers of attributes are those of `linux/netfilter/nf_tables.h`.

use std::{io, net::IpAddr, os::fd::OwnedFd};

use nix::libc::{self, c_int};
use rtnetlink::packet_core::{
    NLM_F_ACK, NLM_F_CREATE, NLM_F_DUMP, NLM_F_DUMP_INTR, NLM_F_REQUEST, NetlinkBuffer, NlasIterator,
};
use rustix::{
    buffer::spare_capacity,
    net::{self, AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink},
};

use crate::network::linux::netlink::ip_of;

/// The kernel fills no larger datagram.
const DATAGRAM_BYTES: usize = 64 << 10;
const DORMANT: u32 = 1;

/// The family and the name of a table.
pub type Table<'a> = (&'a str, &'a str);

/// The rules of the network namespace in which it was opened.
pub struct Ruleset(OwnedFd);

impl Ruleset {
    pub fn open() -> io::Result<Self> {
        let socket = net::socket_with(
            AddressFamily::NETLINK,
            SocketType::DGRAM,
            SocketFlags::CLOEXEC,
            Some(netlink::NETFILTER),
        )?;
        net::bind(&socket, &netlink::SocketAddrNetlink::new(0, 0))?;
        Ok(Self(socket))
    }

    /// Takes over the socket of another process, which may have ended before it read an answer.
    pub fn adopt(socket: OwnedFd) -> io::Result<Self> {
        loop {
            match net::recv(&socket, &mut [0; 1], RecvFlags::DONTWAIT) {
                Ok(_) => {}
                Err(rustix::io::Errno::AGAIN) => return Ok(Self(socket)),
                Err(error) => return Err(error.into()),
            }
        }
    }

    pub fn duplicate(&self) -> io::Result<OwnedFd> {
        self.0.try_clone()
    }

    /// Returns the table and the name of each chain of a family.
    pub fn chains(&self, family: &str) -> io::Result<Vec<(String, String)>> {
        self.get(libc::NFT_MSG_GETCHAIN, NLM_F_DUMP, family, &[], |it| Some((text_at(it, &[1])?, text_at(it, &[3])?)))
    }

    pub fn sets(&self, (family, table): Table) -> io::Result<Vec<String>> {
        self.get(libc::NFT_MSG_GETSET, NLM_F_DUMP, family, &[text(1, table)], |it| text_at(it, &[2]))
    }

    pub fn is_dormant(&self, (family, table): Table) -> io::Result<bool> {
        let flags = self.get(libc::NFT_MSG_GETTABLE, NLM_F_ACK, family, &[text(1, table)], |it| number_at(it, &[2]))?;
        Ok(flags.iter().any(|flags| flags & DORMANT != 0))
    }

    /// Returns whether a base chain is there, with the policy `accept`.
    pub fn is_hooked(&self, (family, table): Table, chain: &str) -> io::Result<bool> {
        let asked = [text(1, table), text(3, chain)];
        let policy = self.get(libc::NFT_MSG_GETCHAIN, NLM_F_ACK, family, &asked, |it| number_at(it, &[5]))?;
        Ok(policy == [libc::NF_ACCEPT.cast_unsigned()] && !self.is_dormant((family, table))?)
    }

    /// Returns the comment of each rule of a chain; empty for a rule without one.
    pub fn comments(&self, (family, table): Table, chain: &str) -> io::Result<Vec<String>> {
        // The comment follows a byte for its type and one for its length.
        let comment =
            |rule: &[u8]| Some(at(rule, &[7]).and_then(|data| text_at(data.get(2..)?, &[])).unwrap_or_default());
        self.get(libc::NFT_MSG_GETRULE, NLM_F_DUMP, family, &[text(1, table), text(2, chain)], comment)
    }

    pub fn addresses(&self, table: Table, set: &str) -> io::Result<Vec<IpAddr>> {
        self.elements(table, set, |element| ip_of(at(element, &[1, 1])?))
    }

    pub fn devices(&self, table: Table, set: &str) -> io::Result<Vec<String>> {
        self.elements(table, set, |element| text_at(element, &[1, 1]))
    }

    /// Returns the chains that a verdict map leads to.
    pub fn targets(&self, table: Table, map: &str) -> io::Result<Vec<String>> {
        self.elements(table, map, |element| text_at(element, &[2, 2, 2]))
    }

    /// Returns the packets of a named counter.
    pub fn packets(&self, (family, table): Table, counter: &str) -> io::Result<u64> {
        let asked = [text(1, table), text(2, counter), number(3, 1)];
        let packets = |it: &[u8]| Some(u64::from_be_bytes(at(it, &[4, 2])?.try_into().ok()?));
        Ok(self.get(libc::NFT_MSG_GETOBJ, NLM_F_ACK, family, &asked, packets)?.iter().sum())
    }

    fn elements<T>(&self, (family, table): Table, set: &str, read: fn(&[u8]) -> Option<T>) -> io::Result<Vec<T>> {
        let list =
            |it: &[u8]| Some(attributes(at(it, &[3])?).filter_map(|(_, element)| read(element)).collect::<Vec<_>>());
        let lists = self.get(libc::NFT_MSG_GETSETELEM, NLM_F_DUMP, family, &[text(1, table), text(2, set)], list)?;
        Ok(lists.into_iter().flatten().collect())
    }

    /// Returns nothing if what is asked for does not exist. Asks again if a change has interrupted the answer.
    fn get<T>(
        &self,
        kind: c_int,
        flags: u16,
        family: &str,
        asked: &[Vec<u8>],
        read: impl Fn(&[u8]) -> Option<T>,
    ) -> io::Result<Vec<T>> {
        for _ in 0..10 {
            let mut found = Vec::new();
            net::send(&self.0, &request(kind, flags, family, asked), SendFlags::empty())?;
            match self.receive(&mut |message| found.extend(read(message))) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                other => return other.map(|()| found),
            }
        }
        Err(io::Error::other("the rules change all the time"))
    }

    /// Makes one change. A table with an owner takes changes only from the socket that made it.
    pub fn change(&self, kind: c_int, family: &str, content: &[Vec<u8>]) -> io::Result<()> {
        let edge = |kind| message(kind, 0, &[0, 0, 0, libc::NFNL_SUBSYS_NFTABLES as u8]);
        let change = request(kind, NLM_F_ACK | NLM_F_CREATE, family, content);
        let batch = [edge(libc::NFNL_MSG_BATCH_BEGIN), change, edge(libc::NFNL_MSG_BATCH_END)].concat();
        net::send(&self.0, &batch, SendFlags::empty())?;
        self.receive(&mut |_| {})
    }

    fn receive(&self, take: &mut dyn FnMut(&[u8])) -> io::Result<()> {
        let (mut datagram, mut flags) = (Vec::with_capacity(DATAGRAM_BYTES), 0);
        loop {
            datagram.clear();
            net::recv(&self.0, spare_capacity(&mut datagram), RecvFlags::empty())?;
            let mut rest = &datagram[..];
            while !rest.is_empty() {
                let message = NetlinkBuffer::new_checked(rest).map_err(io::Error::other)?;
                rest = rest.get((message.length() as usize).next_multiple_of(4)..).unwrap_or_default();
                flags |= message.flags();
                let (head, body) = message.payload().split_first_chunk().ok_or(io::ErrorKind::InvalidData)?;
                match (message.message_type().into(), i32::from_ne_bytes(*head)) {
                    (libc::NLMSG_DONE, 0) if flags & NLM_F_DUMP_INTR != 0 => {
                        return Err(io::ErrorKind::Interrupted.into());
                    }
                    (libc::NLMSG_DONE | libc::NLMSG_ERROR, 0) => return Ok(()),
                    (libc::NLMSG_DONE | libc::NLMSG_ERROR, code) => return Err(io::Error::from_raw_os_error(-code)),
                    _ => take(body),
                }
            }
        }
    }
}

fn request(kind: c_int, flags: u16, family: &str, content: &[Vec<u8>]) -> Vec<u8> {
    let family = match family {
        "inet" => libc::NFPROTO_INET,
        "arp" => libc::NFPROTO_ARP,
        "bridge" => libc::NFPROTO_BRIDGE,
        _ => libc::NFPROTO_IPV4,
    };
    message(libc::NFNL_SUBSYS_NFTABLES << 8 | kind, flags, &[&[family as u8, 0, 0, 0], &content.concat()[..]].concat())
}

fn message(kind: c_int, flags: u16, payload: &[u8]) -> Vec<u8> {
    let length = (16 + payload.len() as u32).to_ne_bytes();
    [&length[..], &(kind as u16).to_ne_bytes(), &(NLM_F_REQUEST | flags).to_ne_bytes(), &[0; 8], payload].concat()
}

pub fn bytes(kind: u16, value: &[u8]) -> Vec<u8> {
    let padding = &[0; 3][..value.len().next_multiple_of(4) - value.len()];
    [&(4 + value.len() as u16).to_ne_bytes(), &kind.to_ne_bytes(), value, padding].concat()
}

pub fn text(kind: u16, value: &str) -> Vec<u8> {
    bytes(kind, &[value.as_bytes(), &[0]].concat())
}

pub fn number(kind: u16, value: c_int) -> Vec<u8> {
    bytes(kind, &value.to_be_bytes())
}

pub fn nested(kind: u16, inside: &[Vec<u8>]) -> Vec<u8> {
    bytes(kind | libc::NLA_F_NESTED as u16, &inside.concat())
}

fn attributes(list: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    NlasIterator::new(list).map_while(Result::ok).map(|it| {
        let (kind, length) = (it.kind(), usize::from(it.length()));
        (kind, &it.into_inner()[4..length])
    })
}

/// Follows a path of nested attributes.
fn at<'a>(list: &'a [u8], path: &[u16]) -> Option<&'a [u8]> {
    path.iter().try_fold(list, |list, kind| attributes(list).find(|it| it.0 == *kind).map(|it| it.1))
}

fn text_at(list: &[u8], path: &[u16]) -> Option<String> {
    Some(String::from_utf8_lossy(at(list, path)?.split(|byte| *byte == 0).next()?).into())
}

fn number_at(list: &[u8], path: &[u16]) -> Option<u32> {
    Some(u32::from_be_bytes(at(list, path)?.try_into().ok()?))
}
