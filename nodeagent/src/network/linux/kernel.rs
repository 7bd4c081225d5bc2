//! Finds the features that this host's kernel lacks, by trying each in a private namespace.

use std::collections::BTreeSet;

use model::KernelFeature;
use rtnetlink::{LinkMacVlan, LinkVeth, LinkVlan, LinkVxlan, packet_route::link::MacVlanMode};

use super::{super::Result, conntrack, failed, namespace::Namespace, netlink::Netlink, nft::nft_in, segment::expect};

const FIREWALL: &str = "add table bridge t
add chain bridge t c { type filter hook forward priority filter; }
add set bridge t s { type ipv4_addr; flags dynamic,timeout; }
add rule bridge t c limit rate 1/second update @s { ip saddr timeout 1s }
add table arp t
add chain arp t c { type filter hook input priority filter; }
add table inet t
add chain inet t c { type filter hook input priority filter; }
add map inet t m { typeof @th,96,24 : verdict; }
add rule inet t c udp dport 1 @th,96,24 vmap @m
";

const NAT: &str = "add table ip t
add chain ip t c { type nat hook postrouting priority srcnat; }
add rule ip t c ct count over 1 dup to 192.0.2.1 masquerade
add rule ip t c snat to 192.0.2.1
add table inet n
add chain inet n raw { type filter hook prerouting priority raw; }
add rule inet n raw udp dport 1 notrack
add chain inet n c { type nat hook postrouting priority srcnat; }
add set inet n s { type ifname; size 1; flags dynamic; }
add rule inet n c add @s { oifname ct count over 1 } masquerade
";

/// # Errors
/// When there can be no namespace with a cable in it.
pub async fn lacks() -> Result<BTreeSet<KernelFeature>> {
    let what = "make a namespace to try the kernel in";
    let namespace = Namespace::scratch().await.map_err(failed(what))?;
    let netlink = namespace.within(Netlink::open).await.flatten().map_err(failed(what))?;
    netlink.add("a cable", LinkVeth::new("cable", "end").build()).await?;
    let cable = expect(&netlink.links().await?, "cable")?.index;
    let add = |device| netlink.add("a device", device);
    let tried = [
        (KernelFeature::Vxlan, add(LinkVxlan::new("tunnel", 1).build()).await),
        (KernelFeature::Macvlan, add(LinkMacVlan::new("second", cable, MacVlanMode::Private).build()).await),
        (KernelFeature::Vlan, add(LinkVlan::new("tagged", cable, 1).build()).await),
        (KernelFeature::Firewall, nft_in(&namespace, FIREWALL.into()).await),
        (KernelFeature::Nat, nft_in(&namespace, NAT.into()).await.and(conntrack::delete(&namespace, |_| false).await)),
    ];
    let failures = tried.into_iter().filter_map(|(feature, outcome)| Some((feature, outcome.err()?)));
    let told = failures.inspect(|(feature, error)| tracing::warn!(%feature, %error, "the kernel lacks a part"));
    Ok(told.map(|(feature, _)| feature).collect())
}
