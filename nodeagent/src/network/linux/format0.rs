//! Clears away the networks that an agent of format 0 has left on a host, and keeps its guests running.
//!
//! That agent named devices by VNI, without the cloud's tag. Its tunnels would keep today's from being made, because the kernel
//! allows one device for a VNI and port. The taps get today's names, so that each joins its new bridge like any stray tap.

use std::{collections::BTreeSet, path::PathBuf};

use model::{Mac, NetworkId};
use rtnetlink::LinkUnspec;

use super::{LinuxNetwork, Names, RUN_DIR, Result, dhcp, failed, namespace::Namespace, nft::nft, segment::find};

/// Prefixes of the gateway's veth, the tunnel and the bridge.
const DEVICES: [&str; 3] = ["tfg", "tfx", "tfb"];

impl LinuxNetwork {
    /// Removes the networks of format 0 and renames their taps. The guests have no network until their bridges are made again.
    ///
    /// # Errors
    /// When the kernel or nft refuses. A second call goes on where the first has failed.
    pub async fn convert_format_0(&self) -> Result<()> {
        let links = self.netlink.links().await?;
        let vnis: BTreeSet<u32> = links.iter().filter_map(|link| vni_of(&link.name)).collect();
        for vni in vnis {
            let directory = PathBuf::from(RUN_DIR).join(vni.to_string());
            dhcp::remove(&Names { directory, ..Names::of(self.cloud, NetworkId(vni.into())) }).await?;
            let device = |prefix| find(&links, &format!("{prefix}{vni}"));
            for link in ["tfg", "tfx"].into_iter().filter_map(device) {
                self.netlink.delete(link).await?;
            }
            let namespace = format!("tf-{vni}");
            Namespace::remove(&namespace).map_err(failed(format!("remove the namespace {namespace}")))?;
            // A table is declared first, so that deleting a missing one succeeds.
            let table = |family| format!("table {family} trefoil_{vni}\ndelete table {family} trefoil_{vni}\n");
            nft(["bridge", "inet"].map(table).concat()).await?;
            // The bridge goes last, so that an interrupted removal is found again.
            if let Some(bridge) = device("tfb") {
                self.netlink.delete(bridge).await?;
            }
            tracing::info!(vni, "a network of format 0 was removed; it is made again under today's names");
        }
        for (link, mac) in links.iter().filter_map(|link| Some((link, mac_of(&link.name)?))) {
            // Kernels before 6.2 rename only a device that is down.
            self.netlink.change(&link.name, LinkUnspec::new_with_index(link.index).down().build()).await?;
            let renamed = LinkUnspec::new_with_index(link.index).name(self.cloud.tap(mac)).up();
            self.netlink.change(&link.name, renamed.build()).await?;
        }
        Ok(())
    }
}

/// Returns the VNI in a name such as `tfb4096`.
fn vni_of(device: &str) -> Option<u32> {
    let digits = DEVICES.iter().find_map(|prefix| device.strip_prefix(prefix))?;
    digits.parse().ok().filter(|vni: &u32| vni.to_string() == digits)
}

/// Returns the guest's MAC in a tap's name such as `tfn5400000007`, which lacks only the first byte.
fn mac_of(device: &str) -> Option<Mac> {
    let digits = device.strip_prefix("tfn54")?;
    let number = u32::from_str_radix(digits, 16).ok().filter(|number| format!("{number:08x}") == digits)?;
    let [a, b, c, d] = number.to_be_bytes();
    Some(Mac([0x02, 0x54, a, b, c, d]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_of_format_0_are_taken() {
        assert_eq!(["tfb4096", "tfx4097", "tfg16777215"].map(vni_of), [Some(4096), Some(4097), Some(16_777_215)]);
        assert_eq!(["tfbwxyz5", "tfb+4096", "tfb04096", "tfb", "br4096"].map(vni_of), [None; 5]);
        assert_eq!(mac_of("tfn540000010f"), Some(Mac([0x02, 0x54, 0, 0, 1, 0x0f])));
        assert_eq!(["tfnwxyz0000010f", "tfn54", "tfn540000010F", "tap540000010f"].map(mac_of), [None; 4]);
    }
}
