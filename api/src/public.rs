//! Tells the addresses of the internet from those that a tenant must not make the cloud call.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

/// Returns whether the internet routes to this address, and it is none of this machine's.
pub fn is_public(address: IpAddr) -> bool {
    // Connecting a datagram socket sends nothing. It only chooses the route, and for an own address that starts there.
    let is_own = || {
        let any = if address.is_ipv4() { IpAddr::from(Ipv4Addr::UNSPECIFIED) } else { Ipv6Addr::UNSPECIFIED.into() };
        let socket = UdpSocket::bind((any, 0)).and_then(|socket| socket.connect((address, 9)).map(|()| socket));
        socket.and_then(|socket| socket.local_addr()).is_ok_and(|from| from.ip() == address)
    };
    is_global(address) && !is_own()
}

/// Follows IANA's registries of special-purpose addresses. 6to4 and Teredo are left out because they hold IPv4 addresses.
fn is_global(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => {
            let is_special =
                matches!(v4.octets(), [0 | 224.., ..] | [100, 64..=127, ..] | [192, 0, 0, _] | [198, 18 | 19, ..]);
            !(is_special || v4.is_private() || v4.is_loopback() || v4.is_link_local() || v4.is_documentation())
        }
        IpAddr::V6(v6) => match v6.segments() {
            [0x2001, 0..0x200 | 0xdb8, ..] | [0x2002, ..] => false,
            [first, ..] => (0x2000..0x3fff).contains(&first),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_of_the_internet_are_global() {
        let is = |address: &str| is_global(address.parse().unwrap());
        let special = "0.0.0.0 10.1.2.3 100.64.0.1 127.0.0.1 169.254.0.1 172.31.0.1 192.168.0.1 203.0.113.1 224.0.0.1 \
            255.255.255.255 :: ::1 ::ffff:10.0.0.1 64:ff9b::a00:1 2001::1 2001:db8::1 2002:a00:1:: fd00::1 fe80::1";
        assert_eq!(special.split_whitespace().find(|address| is(address)), None);
        assert!(["100.128.0.1", "172.32.0.1", "2a00::1"].into_iter().all(is));
    }
}
