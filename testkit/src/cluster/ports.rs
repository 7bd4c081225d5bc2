//! Hands out loopback ports that no other test gets.

use std::{
    net::{TcpListener, UdpSocket},
    ops::Range,
    os::{
        linux::net::SocketAddrExt,
        unix::net::{SocketAddr, UnixDatagram},
    },
    sync::{Mutex, PoisonError},
};

use anyhow::Context;

/// Below the range from which the kernel picks ports, so no other socket gets one by chance while its process is down.
const PORTS: Range<u16> = 20_000..32_000;
/// Ports that a process claims at a time.
const BLOCK: u16 = 100;

/// The ports that this process has not handed out yet, and its claims, which end with it.
static OWN: Mutex<(Range<u16>, Vec<UnixDatagram>)> = Mutex::new((0..0, Vec::new()));

/// Returns a loopback port that is free for TCP and UDP. No test gets it again while this process lives.
///
/// # Errors
/// When there is none.
pub fn free_port() -> anyhow::Result<u16> {
    free_ports(1)
}

/// Works like [`free_port`], and returns the first of `count` consecutive ports.
///
/// # Errors
/// When there are none.
pub fn free_ports(count: u16) -> anyhow::Result<u16> {
    let is_free = |port| TcpListener::bind(("127.0.0.1", port)).is_ok() && UdpSocket::bind(("127.0.0.1", port)).is_ok();
    let (left, claims) = &mut *OWN.lock().unwrap_or_else(PoisonError::into_inner);
    loop {
        if left.len() < count.into() {
            let blocks = PORTS.step_by(BLOCK.into());
            // Begin at another block in each process: servers may outlive the test that last had a block.
            let blocks = blocks.clone().cycle().skip(std::process::id() as usize % blocks.len()).take(blocks.len());
            let mut claimed = blocks.filter_map(|first| Some((first, claim(first)?)));
            let (first, claim) = claimed.next().context("other tests have all ports of loopback")?;
            claims.push(claim);
            *left = first..first + BLOCK;
        }
        let first = left.start;
        left.start += count;
        if (first..first + count).all(is_free) {
            return Ok(first);
        }
    }
}

/// Claims a block by the name of an abstract socket. Like a port, such a name belongs to a network namespace and to no user.
fn claim(first: u16) -> Option<UnixDatagram> {
    UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(format!("trefoil-ports-{first}")).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn no_port_is_given_twice_or_can_be_claimed_by_another_process() {
        let ports: BTreeSet<u16> = (0..50).map(|_| free_ports(3).unwrap()).flat_map(|it| it..it + 3).collect();
        assert_eq!(ports.len(), 150);
        assert!(ports.iter().all(|port| claim(port - port % BLOCK).is_none()));
    }
}
