//! Addresses that servers listen on.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

/// Resolves `[::]`, which means all of the machine's IPv6 and IPv4 addresses. On a kernel without IPv6 it becomes `0.0.0.0`.
pub fn everywhere(address: SocketAddr) -> SocketAddr {
    let no_ipv6 = || UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).is_err();
    if address.ip() == Ipv6Addr::UNSPECIFIED && no_ipv6() {
        return (Ipv4Addr::UNSPECIFIED, address.port()).into();
    }
    address
}
