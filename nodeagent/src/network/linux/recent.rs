//! The fast path for a change of a security group's members, which reaches every host of a network. It takes one call of nft, and
//! no scan of the network's other parts before or after.

use std::{
    collections::BTreeMap,
    mem,
    net::IpAddr,
    time::{Duration, Instant},
};

use model::{DesiredNetwork, NetworkId};

use super::{
    LinuxNetwork, Names, ObservedNetwork, Result,
    firewall::{has_first_hook, members},
};

/// How long a scan's result stays valid: twice the longest pause between two scans.
const VALID: Duration = Duration::from_secs(10);
/// Pause between two looks for a flush of the firewall, which cuts all guests off until it is repaired.
const GLANCE: Duration = Duration::from_millis(250);

/// The cached result of the last scan.
#[derive(Default)]
pub struct Recent {
    /// The desired state of each network that is fully applied.
    right: BTreeMap<NetworkId, DesiredNetwork>,
    /// Time at which the host was seen to have exactly the networks in `right`.
    whole_at: Option<Instant>,
    /// True if group members were changed since the last call of `answer`.
    changed: bool,
}

impl Recent {
    pub fn forget(&mut self, network: NetworkId) {
        self.right.remove(&network);
        self.whole_at = None;
    }

    pub fn is_right(&self, desired: &DesiredNetwork) -> bool {
        self.right.get(&desired.network) == Some(desired)
    }

    /// Returns the cached result instead of a scan, in two cases: before a changed desired state is applied, and after a change of
    /// group members.
    fn answer(&mut self, wanted: &[DesiredNetwork]) -> Option<Vec<ObservedNetwork>> {
        let changed = mem::take(&mut self.changed);
        self.whole_at.filter(|at| at.elapsed() < VALID && wanted.len() == self.right.len())?;
        let judge = |desired: &DesiredNetwork| {
            Some(ObservedNetwork { network: desired.network, complete: self.right.get(&desired.network)? == desired })
        };
        let observed: Vec<_> = wanted.iter().map(judge).collect::<Option<_>>()?;
        (changed || observed.iter().any(|observed| !observed.complete)).then_some(observed)
    }
}

impl LinuxNetwork {
    pub(super) async fn scan_if_due(&self, wanted: &[DesiredNetwork]) -> Result<Vec<ObservedNetwork>> {
        let wanted: &Vec<_> = &wanted.iter().map(|desired| self.without_taken(desired).into_owned()).collect();
        let mut recent = self.recent.lock().await;
        if let Some(observed) = recent.answer(wanted) {
            return Ok(observed);
        }
        let observed = self.scan(wanted, &mem::take(&mut *recent)).await?;
        let is_right = |desired: &&DesiredNetwork| {
            observed.contains(&ObservedNetwork { network: desired.network, complete: true })
        };
        recent.right = wanted.iter().filter(is_right).map(|desired| (desired.network, desired.clone())).collect();
        recent.whole_at = (recent.right.len() == observed.len()).then(Instant::now);
        Ok(observed)
    }

    pub(super) async fn change(&self, desired: &DesiredNetwork, local: IpAddr) -> Result<()> {
        let mut recent = self.recent.lock().await;
        if let Some(right) =
            recent.right.get_mut(&desired.network).filter(|right| members::alone_differ(right, desired))
            && members::change(&Names::of(self.cloud, desired.network), right, desired).await.is_ok()
        {
            right.groups.clone_from(&desired.groups);
            recent.changed = true;
            return Ok(());
        }
        recent.forget(desired.network);
        self.probe_new_addresses(desired).await?;
        self.make(&self.without_taken(desired), local).await
    }

    pub(super) async fn until_flushed(&self) -> Result<()> {
        loop {
            tokio::time::sleep(GLANCE).await;
            let mut recent = self.recent.lock().await;
            if !recent.right.is_empty() && !has_first_hook(self.cloud)? {
                recent.whole_at = None;
                return Ok(());
            }
        }
    }
}
