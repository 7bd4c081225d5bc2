//! Simulated tenant networks, for unprivileged hosts and for tests. They are only records, and carry no packets.

use std::{collections::BTreeMap, future::ready, net::IpAddr, sync::Mutex};

use model::{
    DesiredNetwork, NetworkId, Wiring,
    encryption::{DesiredEncryption, EncryptionReport, PublicKey, Stage},
};
use tokio::{net::TcpListener, sync::Notify};

use super::{Network, ObservedNetwork, Pending, vxlan_overhead};
use crate::effect_log::EffectLog;

/// Usual MTU of Ethernet.
const UNDERLAY_MTU: u32 = 1500;

/// The only bridge of a simulated host.
const BRIDGE: &str = "vmbr0";
/// Its only free interface.
const INTERFACE: &str = "eth1";

#[derive(Default)]
pub struct SimulatedNetwork {
    made: Mutex<BTreeMap<NetworkId, Made>>,
    effects: EffectLog,
    encryption: Mutex<EncryptionReport>,
    encryption_changed: Notify,
}

struct Made {
    desired: DesiredNetwork,
    /// False once its bridge was taken away.
    whole: bool,
}

impl SimulatedNetwork {
    pub fn new() -> Self {
        Self::default()
    }

    /// Logs the floating IPs that this host answers for, into the file of its guests' effects.
    pub fn logging(path: Option<std::path::PathBuf>, host: String) -> Self {
        Self { effects: EffectLog::new(path, host), ..Self::default() }
    }

    /// Does what an operator's `ip link delete` does to a real bridge.
    pub fn delete_bridge(&self, network: NetworkId) {
        if let Some(made) = self.made().get_mut(&network) {
            made.whole = false;
        }
    }

    fn made(&self) -> std::sync::MutexGuard<'_, BTreeMap<NetworkId, Made>> {
        self.made.lock().expect("nothing panics while it holds the simulated networks")
    }
}

impl Network for SimulatedNetwork {
    fn bridge(&self, network: NetworkId) -> String {
        format!("tfb{}", network.0)
    }
    fn mtu(&self, _network: NetworkId) -> u32 {
        UNDERLAY_MTU - vxlan_overhead(IpAddr::from([0, 0, 0, 0]))
    }
    fn tunnel_mtu(&self) -> u32 {
        self.mtu(NetworkId(0))
    }
    fn bridges(&self) -> Pending<'_, Vec<String>> {
        Box::pin(ready(Ok(vec![BRIDGE.into()])))
    }
    fn wiring(&self) -> Pending<'_, Wiring> {
        Box::pin(ready(Ok(Wiring { interfaces: [INTERFACE.into()].into(), ..Wiring::default() })))
    }
    fn uplink_works(&self) -> Pending<'_, Option<bool>> {
        Box::pin(ready(Ok(None)))
    }
    fn observed<'a>(&'a self, wanted: &'a [DesiredNetwork]) -> Pending<'a, Vec<ObservedNetwork>> {
        let scan = |(&network, made): (&NetworkId, &Made)| {
            let complete =
                made.whole && wanted.iter().any(|desired| desired.network == network && same(desired, &made.desired));
            ObservedNetwork { network, complete }
        };
        let observed = self.made().iter().map(scan).collect();
        Box::pin(ready(Ok(observed)))
    }
    fn ensure<'a>(&'a self, desired: &'a DesiredNetwork, _local: IpAddr) -> Pending<'a, ()> {
        desired.router.claims.iter().for_each(|(address, epoch)| self.effects.claim(*address, *epoch));
        self.made().insert(desired.network, Made { desired: desired.clone(), whole: true });
        Box::pin(ready(Ok(())))
    }
    fn set_encryption(&self, desired: DesiredEncryption, _networks: &[DesiredNetwork]) {
        let mut report = self.encryption.lock().expect("nothing panics while it holds the report");
        if std::mem::replace(&mut report.step, desired.step) != desired.step {
            let mut key = [0; 32];
            let new = getrandom::fill(&mut key).ok().map(|()| PublicKey(key));
            report.key = report.key.or(new).filter(|_| desired.stage != Stage::Off);
            self.encryption_changed.notify_one();
        }
    }
    fn reconcile_encryption(&self) -> Pending<'_, Option<EncryptionReport>> {
        Box::pin(async {
            self.encryption_changed.notified().await;
            let report = self.encryption.lock().expect("nothing panics while it holds the report").clone();
            Ok(Some(report).filter(|it| it.step != 0))
        })
    }
    fn listen(&self, _network: NetworkId, _known: Option<u64>) -> Pending<'_, Option<(u64, TcpListener)>> {
        Box::pin(ready(Ok(None)))
    }
    fn remove(&self, network: NetworkId) -> Pending<'_, ()> {
        self.made().remove(&network);
        Box::pin(ready(Ok(())))
    }
}

/// Peers and leases are sets: their order says nothing.
fn same(a: &DesiredNetwork, b: &DesiredNetwork) -> bool {
    let sorted = |desired: &DesiredNetwork| {
        let mut desired = desired.clone();
        desired.peers.sort();
        desired.nics.sort_by_key(|nic| nic.mac);
        desired
    };
    sorted(a) == sorted(b)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::contract;

    #[tokio::test]
    async fn keeps_the_contract() {
        let network = SimulatedNetwork::new();
        contract::check(&network, IpAddr::from([10, 77, 0, 11]), |id| network.delete_bridge(NetworkId(id))).await;
    }
}
