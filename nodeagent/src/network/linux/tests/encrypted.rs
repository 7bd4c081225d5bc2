//! Tests encrypted tunnels with real packets (ADR 0143). Not every kernel has WireGuard, so Debian's runs them. Its clock counts
//! instructions, so the times in here do not depend on the machine's load.

use std::{
    io::{Read, Write},
    net::{Ipv4Addr, SocketAddr},
    thread,
    time::{Duration, Instant},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use model::{
    Command, DesiredNetwork, NodeCommand, NodeId, NodeState, Rule,
    encryption::{DesiredEncryption, PublicKey, Stage},
    setting::{TUNNEL_ENCRYPTION, TUNNEL_ENCRYPTION_FORCE},
};
use nl_wireguard::{WireguardIpAddress, WireguardParsed, WireguardPeerParsed};

use super::{
    explained::site::Site,
    hosts::{Agent, Guest, Host, lab},
    sockets::{Connection, Place},
};
use crate::network::{contract::desired, linux::stage_in_kernel};
use rig::{Rig, Wire, stream};

mod rig;

fn with_rig(test: impl FnOnce(&mut Rig, &Wire)) {
    let cloud = rig::cloud();
    let Some(site) = Site::of(&cloud) else { return };
    test(&mut Rig::new(cloud, &site), &Wire::watch(&site));
}

fn switch_on(rig: &mut Rig) {
    rig.set(TUNNEL_ENCRYPTION, 1);
    rig.until("on", &[]);
}

fn set_state(rig: &mut Rig, number: u64, state: NodeState) {
    rig.cloud.done(Command::Node(NodeCommand::SetState { node: NodeId(number), incarnation: 1, state }));
}

fn assert_unbroken<const N: usize>(streams: [rig::Repeated<rig::Losses>; N]) {
    for losses in streams.map(rig::Repeated::end) {
        println!("seen {losses:?}");
        assert!(losses.sent > 20 && losses.lost == 0 && losses.longest < Duration::from_secs(1), "{losses:?}");
    }
}

#[test]
#[ignore = "needs WireGuard, so only the second kernel runs it"]
fn switching_on_and_off_loses_nothing_and_waits_for_a_host_that_is_away() {
    with_rig(|rig, wire| {
        let streams = [stream(rig, 1, 2), stream(rig, 3, 1)];
        assert!(wire.markers() > 0 && rig.takes_forged_packet(), "the test sees clear packets");
        rig.stop(3);
        set_state(rig, 3, NodeState::AgentAway);
        rig.set(TUNNEL_ENCRYPTION, 1);
        rig.until("switching-on", &["h3 is not up", "h1 gets no answer", "h2 gets no answer"]);
        set_state(rig, 3, NodeState::Up);
        rig.start(3);
        rig.until("on", &[]);
        wire.markers();
        let identity = |rig: &Rig| (rig.remains(1), rig.cloud.state.surveys().get(&NodeId(1)).cloned());
        let before = identity(rig);
        (0..5).for_each(|_| rig.start(1));
        assert_eq!(identity(rig), before, "a restart keeps the device and the key");
        assert!(!rig.takes_forged_packet());
        assert_eq!(wire.markers(), 0);
        // The operator changes their mind in each stage, with one host ahead of the others.
        for (value, steps) in [(0, 1), (1, 1), (0, 4), (1, 2), (0, 7), (1, 1), (0, 1)] {
            rig.set(TUNNEL_ENCRYPTION, value);
            (1..=3).cycle().take(steps).for_each(|number| rig.follow(number));
        }
        rig.until("off", &[]);
        assert_eq!([1, 2, 3].map(|number| rig.remains(number)), ["", "", ""]);
        assert!(wire.markers() > 0);
        assert_unbroken(streams);
    });
}

#[test]
#[ignore = "needs WireGuard, so only the second kernel runs it"]
fn nothing_is_clear_whatever_part_is_lost_and_each_is_repaired() {
    with_rig(|rig, wire| {
        switch_on(rig);
        assert_eq!(rig.host(2).enter(|| stage_in_kernel("another").unwrap()), Stage::Off);
        assert!(rig.host(2).shell("ip rule show protocol kernel").contains("dport 4789"), "networkd spares it");
        let table = u32::from_be_bytes(*b"test");
        for damage in [
            "nft flush ruleset",
            "ip link delete tfktest",
            "ip link set tfktest down",
            "ip rule delete priority 100",
            &format!("ip route flush table {table}"),
            "ip address flush dev tfktest",
            "echo 1 >/proc/sys/net/ipv4/conf/tfktest/rp_filter",
            "ip link set under0 down; ip link set under0 up",
        ] {
            // Without a quorum, so that a new key would reach nobody.
            let assignment = rig.cloud.state.assignment(NodeId(2)).unwrap();
            rig.host(2).shell(damage);
            rig.passes(2, 1);
            assert!(!rig.takes_forged_packet(), "{damage}");
            rig.agents[1].as_mut().unwrap().follow(assignment);
            assert!(rig.passes(2, 1) && rig.passes(1, 2), "{damage}");
            assert_eq!(wire.markers(), 0, "{damage}");
        }
        rig.stop(2);
        assert!(rig.passes(2, 1) && !rig.takes_forged_packet(), "a stopped agent changes nothing");
        // As after a reboot, the next agent makes a new key.
        for _ in 0..3 {
            rig.stop(2);
            rig.host(2).shell("ip link delete tfktest");
            assert!(!rig.passes(2, 1) && !rig.takes_forged_packet());
            rig.start(2);
            rig.round();
            assert!(rig.passes(2, 1) && rig.passes(3, 2));
            assert_eq!(peers_of(rig.host(1)), 2);
        }
        rig.stop(2);
        rig.host(2).shell("nft flush ruleset");
        rig.passes(2, 1);
        assert_eq!(wire.markers(), 0);
    });
}

#[test]
#[ignore = "needs WireGuard, so only the second kernel runs it"]
fn a_path_that_would_lose_encrypted_packets_holds_the_switch() {
    with_rig(|rig, _| {
        for (hook, rule) in [
            ("prerouting priority -500", "ip saddr 10.77.0.11 ip frag-off & 0x1fff != 0 drop"),
            ("input priority 0", "ip saddr 10.77.0.11 udp dport 4799 drop"),
            ("input priority 0", "ip saddr 10.77.0.11 udp dport 4789 iifname != under0 drop"),
        ] {
            rig.host(2).shell(&format!("nft 'table ip t {{ chain c {{ type filter hook {hook}; {rule}; }}; }}'"));
            rig.set(TUNNEL_ENCRYPTION, 1);
            let named = ["h1 gets no answer to full-size probes from h2 at UDP port 4799", "h2 gets no answer"];
            rig.until("switching-on", &named);
            assert!(rig.passes(1, 2) && rig.passes(2, 1), "{rule}");
            rig.set(TUNNEL_ENCRYPTION, 0);
            rig.until("off", &[]);
            rig.host(2).shell("nft delete table ip t");
        }
    });
}

#[test]
#[ignore = "needs WireGuard, so only the second kernel runs it"]
fn a_host_that_is_left_behind_or_removed_is_shut_out() {
    with_rig(|rig, wire| {
        let streams = [stream(rig, 1, 2)];
        for (value, state) in [(1, "on"), (0, "off"), (1, "on")] {
            rig.stop(3);
            set_state(rig, 3, NodeState::Silent);
            rig.set(TUNNEL_ENCRYPTION, value);
            rig.set(TUNNEL_ENCRYPTION_FORCE, 1);
            rig.until(state, &["h3 is not up"]);
            wire.markers();
            assert!(!rig.passes(1, 3));
            assert!(value == 0 || (wire.markers() == 0 && !rig.passes(3, 1)));
            set_state(rig, 3, NodeState::Up);
            rig.start(3);
            rig.round();
            assert!(rig.passes(1, 3) && rig.passes(3, 2));
        }
        set_state(rig, 3, NodeState::Silent);
        rig.cloud.done(Command::Node(NodeCommand::Remove { node: NodeId(3), force: true }));
        rig.round();
        assert!(peers_of(rig.host(1)) == 1 && !rig.passes(3, 1));
        assert_unbroken(streams);
    });
}

/// Any kernel runs this: the port is taken where WireGuard is not missing.
#[test]
fn a_host_that_cannot_encrypt_says_why_and_sends_nothing() {
    let Some([one, two]) = lab() else { return };
    two.ensure(&[desired(5, &[12], &[one.underlay])]);
    let _taken = one.enter(|| std::net::UdpSocket::bind("0.0.0.0:4799")).unwrap();
    let mut agent = Agent::idle(&one);
    agent.wanted = vec![desired(5, &[11], &[two.underlay])];
    let report = agent.encrypt(at(Stage::Require, 1)).unwrap();
    assert!(report.failure.contains("WireGuard") || report.failure.contains("4799"), "{report:?}");
    let (near, _far) = (Guest::online(&one, 5, 11), Guest::online(&two, 5, 12));
    assert!(!near.does("busybox ping -c1 -W1 10.0.0.12"));
    assert_eq!(two.shell("ip -s link show tfxtest5 | awk '/RX:/ { getline; print $2 }'").trim(), "0");
    assert_eq!(agent.encrypt(at(Stage::Off, 2)).unwrap().failure, "");
    assert!(near.reaches(12));
}

fn at(stage: Stage, step: u64) -> DesiredEncryption {
    DesiredEncryption { stage, step, port: 4799, tunnel_port: 4789 }
}

fn wireguard(host: &Host, name: &'static str, change: Option<WireguardParsed>) -> WireguardParsed {
    host.run(async move || {
        let (connection, mut handle, _) = nl_wireguard::new_connection().unwrap();
        tokio::spawn(connection);
        if let Some(mut change) = change {
            change.iface_name = Some(name.into());
            handle.set(change).await.unwrap();
        }
        handle.get_by_name(name).await.unwrap()
    })
}

fn peers_of(host: &Host) -> usize {
    wireguard(host, "tfktest", None).peers.unwrap_or_default().len()
}

/// Makes the same devices as an agent, with addresses of their own on WireGuard and without any rule.
fn by_hand(hosts: [&Host; 2]) {
    let keys = [1, 2].map(|own: u8| {
        let (host, other, mut change) = (hosts[usize::from(own - 1)], 3 - own, WireguardParsed::default());
        host.shell(&format!(
            "ip link add wg0 up mtu 1440 type wireguard; ip address add 10.9.0.{own}/24 dev wg0
             ip link add tfbtest5 up mtu 1390 type bridge
             ip link add vx0 up mtu 1390 master tfbtest5 type vxlan id 5 dstport 4789 remote 10.9.0.{other}"
        ));
        (change.private_key, change.listen_port) = (Some(STANDARD.encode([own; 32])), Some(4799));
        wireguard(host, "wg0", Some(change)).public_key
    });
    for (own, other) in [(0, 1), (1, 0)] {
        let (mut change, mut peer) = (WireguardParsed::default(), WireguardPeerParsed::default());
        (peer.public_key, peer.endpoint) = (keys[other].clone(), Some(SocketAddr::new(hosts[other].underlay, 4799)));
        peer.allowed_ips =
            Some(vec![WireguardIpAddress { prefix_length: 24, ip_addr: [10, 9, 0, 0].into(), flags: None }]);
        change.peers = Some(vec![peer]);
        wireguard(hosts[own], "wg0", Some(change));
    }
}

fn by_agents(hosts: [&Host; 2], mtu: u32) -> [Agent<'_>; 2] {
    let mut agents = hosts.map(Agent::idle);
    let keys: [PublicKey; 2] = agents.each_ref().map(|it| it.encrypt(at(Stage::Require, 1)).unwrap().key.unwrap());
    for (own, other) in [(0, 1), (1, 0)] {
        let mut network = DesiredNetwork { mtu, ..desired(5, &[11 + own as u8], &[hosts[other].underlay]) };
        network.nics[0].lets_in = vec![Rule::EVERYTHING];
        (network.encryption.keys, network.encryption.unfragmented_mtu) =
            (vec![(hosts[other].underlay, keys[other])], 1390);
        agents[own].wanted = vec![network];
        agents[own].encrypt(at(Stage::Require, 1));
    }
    agents
}

fn transfer(connection: &Connection) -> Duration {
    let ([mut from, mut to], began) = (connection.ends.each_ref(), Instant::now());
    thread::scope(|scope| {
        scope.spawn(move || from.write_all(&vec![0; 2 << 20]).unwrap());
        to.read_exact(&mut vec![0; 2 << 20]).unwrap();
    });
    began.elapsed()
}

#[test]
#[ignore = "needs WireGuard, so only the second kernel runs it"]
fn tcp_is_nearly_as_fast_as_through_the_same_tunnel_made_by_hand() {
    let Some([a, b, c, d, e, f]) = lab() else { return };
    by_hand([&a, &b]);
    let _agents = (by_agents([&c, &d], 1390), by_agents([&e, &f], 1450));
    let pairs = [(&a, &b), (&c, &d), (&e, &f)].map(|(one, two)| (Guest::online(one, 5, 11), Guest::online(two, 5, 12)));
    let connections = pairs.each_ref().map(|(near, far)| near.call(Ipv4Addr::new(10, 0, 0, 12), &far.listen(80)));
    let [plain, new, old] = connections.each_ref().map(|it| (0..3).map(|_| transfer(it)).min().unwrap().as_secs_f64());
    println!(
        "seen 2 MiB by hand in {plain:.4} s; speed at MTU 1390 {:.3} of that, at 1450 {:.3}",
        plain / new,
        plain / old
    );
    assert!(plain / new >= 0.9 && plain / old >= 0.9);
}
