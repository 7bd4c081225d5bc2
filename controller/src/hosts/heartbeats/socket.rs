//! The heartbeat socket (UDP). A reply is sent from the address that the heartbeat was sent to, because an agent accepts no
//! other. By default the kernel would use the machine's first address.

use std::{
    io::{self, IoSlice, IoSliceMut},
    os::fd::AsRawFd,
};

use nix::{
    cmsg_space, libc,
    sys::socket::{
        ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt,
        sockopt::{Ipv4PacketInfo, Ipv6RecvPacketInfo, RcvBuf},
    },
};
use tokio::{io::Interest, net::UdpSocket};

/// Holds half a second of ten thousand hosts' heartbeats; the default holds 256. `net.core.rmem_max` caps it.
const BUFFER_BYTES: usize = 4 << 20;

pub(crate) struct Socket(UdpSocket);

/// The sender of a heartbeat, and the local address at which the heartbeat arrived.
pub(crate) struct Asker {
    from: SockaddrStorage,
    at: Option<LocalAddress>,
}

enum LocalAddress {
    V4(libc::in_pktinfo),
    /// Holds IPv4 addresses too, as mapped ones, when the socket takes both.
    V6(libc::in6_pktinfo),
}

impl Socket {
    /// Wraps a UDP socket and has the kernel report the destination address of each datagram.
    ///
    /// # Errors
    /// When the kernel does not tell where a datagram arrived.
    pub fn new(socket: UdpSocket) -> io::Result<Self> {
        match socket.local_addr()?.is_ipv6() {
            true => setsockopt(&socket, Ipv6RecvPacketInfo, &true)?,
            false => setsockopt(&socket, Ipv4PacketInfo, &true)?,
        }
        setsockopt(&socket, RcvBuf, &BUFFER_BYTES)?;
        Ok(Self(socket))
    }

    /// Waits until the socket is readable.
    ///
    /// # Errors
    /// Those of the socket.
    pub async fn readable(&self) -> io::Result<()> {
        self.0.readable().await
    }

    /// Receives a datagram; returns its length and sender.
    ///
    /// # Errors
    /// `WouldBlock` when there is none; else what became of an earlier answer.
    pub fn try_receive(&self, buffer: &mut [u8]) -> io::Result<(usize, Asker)> {
        self.0.try_io(Interest::READABLE, || {
            let mut space = cmsg_space!(libc::in6_pktinfo);
            let mut parts = [IoSliceMut::new(buffer)];
            let got = recvmsg::<SockaddrStorage>(self.0.as_raw_fd(), &mut parts, Some(&mut space), MsgFlags::empty())?;
            let at = got.cmsgs()?.find_map(LocalAddress::told);
            let from = got.address.ok_or(io::ErrorKind::AddrNotAvailable)?;
            Ok((got.bytes, Asker { from, at }))
        })
    }

    /// Sends a reply from the local address at which the request arrived.
    ///
    /// # Errors
    /// When it cannot be sent, for example because this machine has that address no more.
    pub async fn answer(&self, asker: &Asker, datagram: &[u8]) -> io::Result<()> {
        let place = asker.at.as_ref().map(|place| match place {
            LocalAddress::V4(info) => ControlMessage::Ipv4PacketInfo(info),
            LocalAddress::V6(info) => ControlMessage::Ipv6PacketInfo(info),
        });
        let send = || {
            let parts = [IoSlice::new(datagram)];
            sendmsg(self.0.as_raw_fd(), &parts, place.as_slice(), MsgFlags::empty(), Some(&asker.from))?;
            Ok(())
        };
        self.0.async_io(Interest::WRITABLE, send).await
    }
}

impl std::fmt::Display for Asker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.from.fmt(f)
    }
}

impl LocalAddress {
    /// Takes the local address but not the interface, because the reply follows the routing table, which may choose another
    /// interface.
    fn told(message: ControlMessageOwned) -> Option<Self> {
        match message {
            ControlMessageOwned::Ipv4PacketInfo(info) => Some(Self::V4(libc::in_pktinfo { ipi_ifindex: 0, ..info })),
            ControlMessageOwned::Ipv6PacketInfo(info) => Some(Self::V6(libc::in6_pktinfo { ipi6_ifindex: 0, ..info })),
            _ => None,
        }
    }
}
