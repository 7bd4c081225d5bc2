//! A Linux guest on the tagged VLANs of a trunk between two hosts. Its neighbours are on the other host.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use testkit::cloud::until;

use super::{
    kvm::is_ready,
    stock::{Stock, TIMEOUT},
};
use crate::accept::{Seen, figure};

const MAC: &str = "00:50:56:01:02:03";
const EXPORT: &str = r#"[ -e small ] || "$tree/image/build.sh" "$PWD/small"; cat >wiki.ovf <<E
<Envelope><File id='r' href='small'/><Disk diskId='r' fileRef='r'/><VirtualSystem id='linux'>
<Item><ResourceType>10</ResourceType><Address>00:50:56:01:02:03</Address></Item></VirtualSystem></Envelope>
E"#;
const TRUNK: &str = "ip link set vmbr0 type bridge vlan_filtering 1; bridge vlan add dev eth0 vid 20-21";
const NEIGHBOURS: &str = "
    for vlan in 20 21; do
      ip netns add vlan$vlan; ip link add port$vlan master vmbr0 up type veth peer name eth0 netns vlan$vlan
      bridge vlan delete dev port$vlan vid 1; bridge vlan add dev port$vlan vid $vlan pvid untagged
      ip -n vlan$vlan link set eth0 up; ip -n vlan$vlan address add 198.51.100.1/24 dev eth0
    done
    ip -n vlan20 address add 2001:db8::1/64 dev eth0 nodad; ip -n vlan21 address add 203.0.113.1/24 dev eth0";

pub(super) fn imported(stock: &Stock) -> Result<Seen> {
    stock.here(EXPORT)?;
    stock.on(1, TRUNK)?;
    stock.on(2, &format!("{TRUNK}{NEIGHBOURS}"))?;
    let seen = moves_in(stock);
    let cleared = "vm delete linux --wait; network delete office; network delete dmz; security-group delete ping";
    cleared.split("; ").for_each(|line| drop(stock.ask(line)));
    stock.on(2, "ip netns delete vlan20; ip netns delete vlan21")?;
    for host in [1, 2] {
        stock.on(host, "ip link set vmbr0 type bridge vlan_filtering 0")?;
    }
    seen
}

fn moves_in(stock: &Stock) -> Result<Seen> {
    let ping = |vlan: u8, ip: &str| {
        stock
            .on(2, &format!("ip netns exec vlan{vlan} sh -ec 'ping -c1 -W3 {ip}; ip neighbour show {ip} | grep {MAC}'"))
    };
    let reaches = |vlan, ip| until(&format!("{ip} answers in VLAN {vlan}"), TIMEOUT, || ping(vlan, ip).map(Some));
    for line in [
        "network create office --bridge vmbr0 --vlan 20 --range 198.51.100.0/24 --range6 2001:db8::/64 --pool 198.51.100.10-198.51.100.60",
        "network create dmz --bridge vmbr0 --vlan 21 --range 203.0.113.0/24 --pool 203.0.113.10-203.0.113.60",
        "security-group create ping --in icmp",
        "node cordon rack2",
    ] {
        stock.ask(line)?;
    }
    let network = "office,ip=198.51.100.200,ip6=2001:db8::200 --security-group ping";
    let imported = stock.ask(&format!(
        "vm import wiki.ovf --cpus 1 --memory 128M --disk 1G --hardware virtio --network {network} --wait --wait-timeout 15m"
    ));
    stock.ask("node uncordon rack2")?;
    imported.and_then(|_| is_ready(stock))?;
    stock.types("linux", "ip address add 2001:db8::200/64 dev eth0; kept=$((6*7)); echo $kept=set\n", "42=set")?;
    reaches(20, "198.51.100.200")?;
    reaches(20, "2001:db8::200")?;
    ensure!(ping(21, "198.51.100.200").is_err(), "it answers in another VLAN");

    stock.ask("vm set-nic linux dmz,ip=203.0.113.200 --wait")?;
    // This guest's DHCP client does not watch the link.
    stock.types("linux", "kill $(cat /run/udhcpc.eth0.pid); echo $kept=asks; /etc/netup eth0\n", "42=asks")?;
    let asked = Instant::now();
    reaches(21, "203.0.113.200")?;
    let took = asked.elapsed();
    ensure!(ping(20, "198.51.100.200").is_err(), "it still answers in its former VLAN");
    Ok(figure(took <= Duration::from_secs(5), format!("at both addresses; in the other VLAN {took:.1?} after asking")))
}
