//! Tries each peer through WireGuard while the tunnels still go in clear. A probe is as large as the largest packet of the shared
//! networks, so an underlay that drops fragments is found before any guest depends on them.

use std::{
    collections::BTreeMap,
    io,
    net::{IpAddr, UdpSocket},
    time::Instant,
};

use model::encryption::MAX_NAMED;
use nix::sys::socket::{setsockopt, sockopt::BindToDevice};

use super::{PERIOD, Wanted, device_name, table_name};
use crate::network::{
    CloudTag,
    linux::{
        nft::Ruleset,
        tunnel_probes::{Kind, heard, payload},
    },
};

const ASK: Kind = ("asked", b"TFe?");
const ANSWER: Kind = ("answered", b"TFe!");
pub const KINDS: [Kind; 2] = [ASK, ANSWER];
/// Limits the probes of one round to what a socket's buffer holds.
const MAX_AT_ONCE: usize = 64;
/// Probes without an answer after which a peer is reported. They cover a handshake that is repeated after 5 s.
const MAX_TRIES: u32 = 10;
/// The headers of VXLAN and Ethernet.
const HEADER_BYTES: usize = 8 + 14;

#[derive(Default)]
pub struct Probes {
    step: u64,
    /// The probes that each peer was sent; `None` once it has answered.
    tries: BTreeMap<IpAddr, Option<u32>>,
    last_round: Option<Instant>,
}

impl Probes {
    pub fn round(&mut self, cloud: CloudTag, local: IpAddr, wanted: &Wanted) -> io::Result<()> {
        if self.step != wanted.desired.step {
            *self = Self { step: wanted.desired.step, ..Self::default() };
        }
        if self.last_round.is_some_and(|at| at.elapsed() < PERIOD) {
            return Ok(());
        }
        self.last_round = Some(Instant::now());
        let (kernel, table) = (Ruleset::open()?, table_name(cloud));
        self.tries.extend(heard(&kernel, &table, ANSWER, local)?.into_iter().map(|peer| (peer, None)));
        let socket = UdpSocket::bind((local, 0))?;
        setsockopt(&socket, BindToDevice, &device_name(cloud).into())?;
        socket.set_nonblocking(true)?;
        let send = |kind, to: IpAddr| {
            let Some(peer) = wanted.peers.get(&to) else { return };
            let mut probe = payload(kind);
            probe.resize(HEADER_BYTES + peer.mtu as usize, 0);
            // A probe that cannot be sent gets no answer, and shows in that way.
            let _ = socket.send_to(&probe, (to, wanted.desired.tunnel_port));
        };
        heard(&kernel, &table, ASK, local)?.into_iter().for_each(|peer| send(ANSWER, peer));
        let mut open: Vec<_> = self.open(wanted).collect();
        open.sort_unstable();
        for (tries, peer) in open.into_iter().take(MAX_AT_ONCE) {
            send(ASK, peer);
            self.tries.insert(peer, Some(tries.saturating_add(1)));
        }
        Ok(())
    }

    /// Returns whether an answer is still awaited, and the peers that have had their time.
    pub fn verdict(&self, wanted: &Wanted) -> (bool, Vec<IpAddr>) {
        let silent = self.open(wanted).filter(|(tries, _)| *tries > MAX_TRIES).map(|(_, peer)| peer);
        (self.open(wanted).any(|(tries, _)| tries <= MAX_TRIES), silent.take(MAX_NAMED).collect())
    }

    /// Iterates over the peers that have not answered, each after its number of tries.
    fn open(&self, wanted: &Wanted) -> impl Iterator<Item = (u32, IpAddr)> {
        wanted.peers.keys().filter_map(|peer| Some((self.tries.get(peer).copied().unwrap_or(Some(0))?, *peer)))
    }
}
