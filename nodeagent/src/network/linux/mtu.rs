//! The MTU of a tunnelled network's devices, which can differ from the one that guests are told (ADR 0142).
//!
//! A running guest keeps the MTU that it was started with, and its open connections keep their segment size. A bridge drops a
//! frame that is too large without telling the sender. So devices grow with the network's MTU, and shrink only with the host's.

use model::DesiredNetwork;
use rtnetlink::LinkUnspec;

use super::{LinuxNetwork, Names, Result, netlink::Link, segment::find};

impl LinuxNetwork {
    /// Returns the MTU for the bridge and its ports. `mtu` is the one that guests are told.
    pub(super) fn device_mtu(&self, desired: &DesiredNetwork, links: &[Link], mtu: u32) -> u32 {
        if desired.outside.bridge().is_some() {
            return mtu;
        }
        let names = Names::of(self.cloud, desired.network);
        let present = find(links, &names.tunnel).into_iter().chain(taps(links, &names, desired));
        present.map(|link| link.mtu.min(self.mtu)).fold(mtu, u32::max)
    }

    /// Returns whether a guest has come whose MTU is not that of the other devices.
    pub(super) fn has_tap_of_other_mtu(&self, desired: &DesiredNetwork, links: &[Link], mtu: u32) -> bool {
        let names = Names::of(self.cloud, desired.network);
        let tunnel = find(links, &names.tunnel).map_or(0, |link| link.mtu);
        taps(links, &names, desired).any(|tap| tap.mtu < tunnel || tap.mtu.min(self.mtu) > tunnel.max(mtu))
    }

    pub(super) async fn widen_taps(&self, desired: &DesiredNetwork, mtu: u32) -> Result<()> {
        let (names, links) = (Names::of(self.cloud, desired.network), self.netlink.links().await?);
        for tap in taps(&links, &names, desired).filter(|tap| tap.mtu < mtu) {
            self.netlink.change(&tap.name, LinkUnspec::new_with_index(tap.index).mtu(mtu).build()).await?;
        }
        Ok(())
    }
}

/// Iterates over the taps that libvirt has finished plugging in; none in a provider network.
fn taps<'a>(links: &'a [Link], names: &Names, desired: &'a DesiredNetwork) -> impl Iterator<Item = &'a Link> + use<'a> {
    let bridge = find(links, &names.bridge).filter(|_| desired.outside.bridge().is_none()).map(|link| link.index);
    let own = [names.tunnel.clone(), names.gateway.clone()];
    links.iter().filter(move |link| link.up && bridge.is_some() && link.bridge == bridge && !own.contains(&link.name))
}
