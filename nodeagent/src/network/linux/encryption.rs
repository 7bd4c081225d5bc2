//! WireGuard under the VXLAN devices of all networks (ADR 0143).
//!
//! ```text
//!   tfx5 ── UDP 4789 ──► routing rule ──► table: tfk, else unreachable ──► tfk ── UDP 4799 ──► peer
//! ```
//! Two independent parts keep clear packets off the wire. The routing rule outlasts a flush of the firewall, and a filter outlasts
//! the loss of the rule. Both outlast the device and this process.

use std::{
    collections::BTreeMap,
    io,
    net::IpAddr,
    sync::{Arc, PoisonError},
    time::Duration,
};

use model::{
    DesiredNetwork,
    encryption::{DesiredEncryption, EncryptionReport, PublicKey, Stage},
};
use tokio::{
    sync::{Mutex, Notify},
    time::timeout,
};

use super::{
    CloudTag, LIMIT, LinuxNetwork, Network, Result, failed,
    netlink::policy::{Selector, Table},
    nft::{READ, Ruleset, holds, nft},
    tunnel_probes, vxlan_overhead,
};

mod device;
mod probes;

/// Pause between two repairs, and between two rounds of probes.
const PERIOD: Duration = Duration::from_secs(1);
/// The rules come before those of VPN clients, which begin in the thousands.
const TUNNEL_RULE: u32 = 100;
const PROBE_RULE: u32 = 101;
const TABLE_SUFFIX: &str = "_wg";

#[derive(Default)]
pub struct Encryption {
    /// `None` until the first assignment: the kernel then keeps what an earlier process has set.
    wanted: std::sync::Mutex<Option<Arc<Wanted>>>,
    changed: Notify,
    kept: Mutex<Kept>,
}

#[derive(PartialEq, Eq)]
struct Wanted {
    desired: DesiredEncryption,
    peers: BTreeMap<IpAddr, Peer>,
}

#[derive(Default, PartialEq, Eq)]
struct Peer {
    key: Option<PublicKey>,
    /// The largest MTU of the networks that are shared with it.
    mtu: u32,
}

#[derive(Default)]
struct Kept {
    keys: device::Keys,
    probes: probes::Probes,
    /// All parts are gone, so nothing is looked at while encryption stays off.
    is_removed: bool,
}

impl Encryption {
    fn wanted(&self) -> Option<Arc<Wanted>> {
        self.wanted.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns WireGuard's port, if the tunnels go through it.
    pub fn port_in_use(&self) -> Option<u16> {
        self.wanted().filter(|it| it.desired.stage >= Stage::Send).map(|it| it.desired.port)
    }
}

fn device_name(cloud: CloudTag) -> String {
    format!("tfk{cloud}")
}

fn table_name(cloud: CloudTag) -> String {
    format!("trefoil_{cloud}{TABLE_SUFFIX}")
}

/// Returns the script that replaces the filter in one transaction.
fn filter(cloud: CloudTag, DesiredEncryption { stage, tunnel_port: port, .. }: DesiredEncryption) -> String {
    let (table, device) = (table_name(cloud), device_name(cloud));
    let clear = |from: Stage, side| {
        Vec::from_iter((stage >= from).then(|| format!("udp dport {port} {side} != \"{device}\" drop")))
    };
    let probes =
        [format!("iifname != \"{device}\" accept")].into_iter().chain(tunnel_probes::rules_for(probes::KINDS, port));
    let chains = [
        ("clear_out", "output priority filter - 10", clear(Stage::Send, "oifname")),
        ("clear_in", "input priority filter - 10", clear(Stage::Require, "iifname")),
        // After the host's own firewall, which must let the tunnels in from the new device too.
        ("probes", "input priority filter + 1000", probes.filter(|_| stage == Stage::Accept).collect()),
    ];
    let mut text = format!("{}add table inet {table}\n{}", remove_filter(cloud), tunnel_probes::sets(&table));
    for (name, hook, rules) in chains {
        text += &format!("add chain inet {table} {name} {{ type filter hook {hook}; policy accept; }}\n");
        text.extend(rules.iter().map(|rule| format!("add rule inet {table} {name} {rule}\n")));
    }
    text
}

fn remove_filter(cloud: CloudTag) -> String {
    format!("add table inet {0}\ndelete table inet {0}\n", table_name(cloud))
}

/// Returns the stage that the kernel has for the cloud with this id. It needs no agent.
///
/// # Errors
/// When the rules cannot be read, as without root.
pub fn stage_in_kernel(cluster: &str) -> io::Result<Stage> {
    let (kernel, table) = (Ruleset::open()?, table_name(CloudTag::of(cluster)));
    for (chain, stage) in [("clear_in", Stage::Require), ("clear_out", Stage::Send), ("probes", Stage::Accept)] {
        if !kernel.comments(("inet", &table), chain)?.is_empty() {
            return Ok(stage);
        }
    }
    Ok(Stage::Off)
}

impl LinuxNetwork {
    fn routing_table(&self) -> Table {
        Table { id: u32::from_be_bytes(self.cloud.0), is_ipv4: self.local.is_ipv4() }
    }

    pub(super) fn want_encryption(&self, desired: DesiredEncryption, networks: &[DesiredNetwork]) {
        let mut peers: BTreeMap<IpAddr, Peer> = BTreeMap::new();
        for network in networks.iter().filter(|it| desired.stage != Stage::Off && it.outside.bridge().is_none()) {
            let mtu = Some(network.mtu).filter(|mtu| *mtu > 0).unwrap_or(u32::MAX).min(self.tunnel_mtu());
            for ip in network.peers.iter().filter(|ip| ip.is_ipv4() == self.local.is_ipv4() && **ip != self.local) {
                let peer = peers.entry(*ip).or_default();
                peer.mtu = peer.mtu.max(mtu);
            }
            for (ip, key) in &network.encryption.keys {
                peers.entry(*ip).and_modify(|peer| peer.key = Some(*key));
            }
        }
        let new = Some(Arc::new(Wanted { desired, peers }));
        let mut wanted = self.encryption.wanted.lock().unwrap_or_else(PoisonError::into_inner);
        if *wanted != new {
            *wanted = new;
            self.encryption.changed.notify_one();
        }
    }

    /// Runs before a network is made, so that not even its first packet is clear. A host that cannot encrypt still gets its networks:
    /// their tunnels carry nothing.
    pub(super) async fn protect_tunnels(&self) -> Result<()> {
        let mut kept = self.encryption.kept.lock().await;
        match self.encryption.wanted().filter(|it| it.desired.stage >= Stage::Send) {
            Some(wanted) if self.apply_encryption(&wanted, &mut kept).await.is_err() => {
                self.ensure_filter(&wanted).await
            }
            _ => Ok(()),
        }
    }

    pub(super) async fn keep_encryption(&self) -> Option<EncryptionReport> {
        let _ = timeout(PERIOD, self.encryption.changed.notified()).await;
        let mut kept = self.encryption.kept.lock().await;
        let wanted = self.encryption.wanted()?;
        let applied = timeout(LIMIT, self.apply_encryption(&wanted, &mut kept)).await;
        let mut outcome = applied.unwrap_or_else(|elapsed| Err(failed("set up encryption")(elapsed)));
        let DesiredEncryption { stage, step, .. } = wanted.desired;
        let mut report = EncryptionReport { step, key: kept.keys.public(), ..EncryptionReport::default() };
        if stage == Stage::Accept && outcome.is_ok() {
            outcome = kept.probes.round(self.cloud, self.local, &wanted).map_err(failed("probe the peers"));
            (report.is_probing, report.silent) = kept.probes.verdict(&wanted);
        }
        report.failure = outcome.err().map(|error| error.to_string()).unwrap_or_default();
        (step != 0).then_some(report)
    }

    async fn ensure_filter(&self, wanted: &Wanted) -> Result<()> {
        let script = filter(self.cloud, wanted.desired);
        if holds(&script)? { Ok(()) } else { nft(script).await }
    }

    /// The order loses no packet between neighbouring stages, and lets none out in clear after a reboot.
    async fn apply_encryption(&self, wanted: &Wanted, kept: &mut Kept) -> Result<()> {
        let (DesiredEncryption { stage, tunnel_port, .. }, table) = (wanted.desired, self.routing_table());
        if stage == Stage::Off {
            if !kept.is_removed {
                self.remove_encryption().await?;
                *kept = Kept { is_removed: true, ..Kept::default() };
            }
            return Ok(());
        }
        kept.is_removed = false;
        let name = device_name(self.cloud);
        let divert = async {
            self.netlink.set_default_route(table, None).await?;
            self.netlink.add_rule(table, PROBE_RULE, Selector::BoundTo(&name)).await?;
            match stage {
                Stage::Accept => Ok(()),
                _ => self.netlink.add_rule(table, TUNNEL_RULE, Selector::UdpPort(tunnel_port)).await,
            }
        };
        let diverted = divert.await;
        self.ensure_filter(wanted).await?;
        diverted?;
        if stage == Stage::Accept {
            self.netlink.delete_rule(table, TUNNEL_RULE).await?;
        }
        // With the underlay's MTU, a network from before the switch keeps its own, by outer fragments.
        let mtu = self.tunnel_mtu() + vxlan_overhead(self.local);
        let index = device::ensure(&self.netlink, (&name, mtu), wanted, &mut kept.keys).await?;
        self.netlink.set_default_route(table, Some(index)).await
    }

    async fn remove_encryption(&self) -> Result<()> {
        let table = self.routing_table();
        let sets = Ruleset::open().and_then(|kernel| kernel.sets(("inet", &table_name(self.cloud))));
        if !sets.map_err(failed(READ))?.is_empty() {
            nft(remove_filter(self.cloud)).await?;
        }
        for priority in [TUNNEL_RULE, PROBE_RULE] {
            self.netlink.delete_rule(table, priority).await?;
        }
        if let Some(link) = self.netlink.link_named(&device_name(self.cloud)).await? {
            self.netlink.delete(&link).await?;
        }
        self.netlink.delete_refusing_route(table).await
    }
}
