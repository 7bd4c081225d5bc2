//! Keeps a flush of the host's firewall from opening anything (ADR 0119).
//!
//! The chain of each port marks its frames. A second table drops the frames of these ports that have no mark. That table belongs to
//! a socket of this process, so `flush ruleset` passes it over, and nobody else can change it. It ends with the process.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
};

use model::{DesiredNetwork, NetworkId, Outside};
use nix::libc::{self, c_int};

use crate::network::{
    CloudTag,
    linux::{
        Names,
        nft::ruleset::{Ruleset, bytes, nested, number, text},
    },
};

pub const MARK: u32 = 1 << 27;
const OWNER: c_int = 2;
const REGISTER: c_int = libc::NFT_REG_1;
/// Limits one message, whose list has a length of 16 bits.
const PORTS_AT_ONCE: usize = 1024;

#[derive(Default)]
pub struct FailClosed {
    owner: Option<Ruleset>,
    ports: BTreeMap<NetworkId, BTreeSet<String>>,
    keeps_nat: bool,
    has_warned: bool,
}

impl FailClosed {
    /// Covers the ports of a network whose rules are in force, or with `None` no longer.
    pub fn cover(&mut self, names: &Names, desired: Option<&DesiredNetwork>) {
        if let Err(error) = self.change(names, desired) {
            if !self.has_warned {
                tracing::warn!(%error, "a flush of the host's firewall would open the guests' ports until it is repaired");
            }
            *self = Self { has_warned: true, ..Self::default() };
        }
    }

    fn change(&mut self, names: &Names, desired: Option<&DesiredNetwork>) -> io::Result<()> {
        let taps = desired.iter().flat_map(|it| &it.nics).map(|nic| names.cloud.tap(nic.mac));
        let new: BTreeSet<String> = taps.chain(desired.map(|_| names.tunnel.clone())).collect();
        let old = self.ports.remove(&names.network).unwrap_or_default();
        if new.is_empty() && self.ports.is_empty() {
            *self = Self::default();
            return Ok(());
        }
        let table = table(names.cloud);
        let owner = match &mut self.owner {
            Some(owner) => owner,
            none => none.insert(drop_unmarked(&table)?),
        };
        if desired.is_some_and(|it| it.outside == Outside::Nat) && !std::mem::replace(&mut self.keeps_nat, true) {
            keep_nat(owner, &table)?;
        }
        for (kind, ports) in
            [(libc::NFT_MSG_DELSETELEM, old.difference(&new)), (libc::NFT_MSG_NEWSETELEM, new.difference(&old))]
        {
            let element = |port: &String| nested(1, &[value(1, format!("{port:\0<16}").as_bytes())]);
            for elements in ports.map(element).collect::<Vec<_>>().chunks(PORTS_AT_ONCE) {
                owner.change(kind, "bridge", &[table.clone(), text(2, "ports"), nested(3, elements)])?;
            }
        }
        self.ports.extend(desired.map(|_| (names.network, new)));
        Ok(())
    }
}

/// Returns the table's name, which is the first attribute of every message.
fn table(cloud: CloudTag) -> Vec<u8> {
    text(1, &format!("trefoil_{cloud}_closed"))
}

/// Makes the rule `meta mark != MARK iifname @ports drop`, after the ports' own chains.
fn drop_unmarked(table: &[u8]) -> io::Result<Ruleset> {
    let owner = Ruleset::open()?;
    owner.change(libc::NFT_MSG_NEWTABLE, "bridge", &[table.into(), number(2, OWNER)])?;
    // The type `ifname` and the byte order are for `nft list`.
    let (key, order) =
        ([number(4, 41), number(5, 16)].concat(), bytes(13, &[&[0, 4], &1_u32.to_ne_bytes()[..]].concat()));
    owner.change(libc::NFT_MSG_NEWSET, "bridge", &[table.into(), text(2, "ports"), key, number(10, 1), order])?;
    let rule = [
        expression("meta", &[number(1, REGISTER), number(2, libc::NFT_META_MARK)]),
        is_not_the_mark(),
        expression("meta", &[number(1, REGISTER), number(2, libc::NFT_META_IIFNAME)]),
        expression("lookup", &[text(1, "ports"), number(2, REGISTER)]),
        expression(
            "immediate",
            &[number(1, libc::NFT_REG_VERDICT), nested(2, &[nested(2, &[number(1, libc::NF_DROP)])])],
        ),
    ];
    prerouting(&owner, ("bridge", table), ("filter", libc::NF_BR_PRI_FILTER_BRIDGED + 1), &rule)?;
    Ok(owner)
}

/// Makes a NAT chain with the idle rule `ct mark != MARK`. Without any, the kernel would stop translating open connections, and the host
/// would reset them.
fn keep_nat(owner: &Ruleset, table: &[u8]) -> io::Result<()> {
    owner.change(libc::NFT_MSG_NEWTABLE, "ip", &[table.into(), number(2, OWNER)])?;
    let rule = [expression("ct", &[number(1, REGISTER), number(2, libc::NFT_CT_MARK)]), is_not_the_mark()];
    prerouting(owner, ("ip", table), ("nat", libc::NF_IP_PRI_NAT_DST), &rule)
}

fn prerouting(
    owner: &Ruleset,
    (family, table): (&str, &[u8]),
    (kind, priority): (&str, c_int),
    rule: &[Vec<u8>],
) -> io::Result<()> {
    let hook = nested(4, &[number(1, libc::NF_INET_PRE_ROUTING), number(2, priority)]);
    owner.change(libc::NFT_MSG_NEWCHAIN, family, &[table.into(), text(3, "prerouting"), hook, text(7, kind)])?;
    owner.change(libc::NFT_MSG_NEWRULE, family, &[table.into(), text(2, "prerouting"), nested(4, rule)])
}

fn expression(name: &str, data: &[Vec<u8>]) -> Vec<u8> {
    nested(1, &[text(1, name), nested(2, data)])
}

fn is_not_the_mark() -> Vec<u8> {
    expression("cmp", &[number(1, REGISTER), number(2, libc::NFT_CMP_NEQ), value(3, &MARK.to_ne_bytes())])
}

fn value(kind: u16, value: &[u8]) -> Vec<u8> {
    nested(kind, &[bytes(1, value)])
}
