//! Measures the rules' cost per packet. `make accept PART=networks` runs this, and evaluates the lines that begin with `seen`.
//!
//! Each case has its own host, and the cases alternate. The sender's thread processes a packet along its whole path.

use std::{
    io::{Read, Write},
    net::UdpSocket,
    time::Duration,
};

use model::{DesiredNetwork, DesiredNic, IpRange, Rule, SecurityGroupId, Sender, Traffic};
use nix::time::{ClockId, clock_gettime};

use super::{
    CLOUD,
    hosts::{Agent, Guest, Host, lab},
    routers::{WEB, boot, ip},
    sockets::{Connection, Place},
};
use crate::network::contract::desired;

const ROUNDS: usize = 11;
const PACKETS: u32 = 5_000;
const TCP_BYTES: usize = 32 << 20;
const NO_RULES: &str = "nft delete table bridge trefoil_test";
/// A minimal stateful firewall based on the kernel's connection tracking. It does not check source addresses.
const TRACKED: &str = "table bridge tracked { chain c { type filter hook forward priority filter; \
                       ct state established,related accept; th dport { 9, 80 } accept; ether type ip drop; }; }";

/// A network with `count` machines on the host.
fn network(id: u32, count: u8, lets_in: &[Rule]) -> DesiredNetwork {
    let mut desired = desired(id, &(11..11 + count).collect::<Vec<_>>(), &[]);
    desired.nics.iter_mut().for_each(|nic| nic.lets_in = lets_in.to_vec());
    desired
}

/// Returns the naive anti-spoofing rules of commit 9801565: one chain per network, with five rules per guest.
fn five_rules_a_guest(desired: &DesiredNetwork) -> String {
    let of_guest = |DesiredNic { mac, ip, .. }: &DesiredNic| {
        let rules = [
            format!("ether saddr != {mac} drop"),
            format!("arp saddr ether != {mac} drop"),
            format!("arp saddr ip != {{ 0.0.0.0, {ip} }} drop"),
            "ip saddr 0.0.0.0 udp sport 68 udp dport 67 accept".into(),
            format!("ip saddr != {ip} drop"),
        ];
        rules.map(|rule| format!("iifname \"{}\" {rule}\n", CLOUD.tap(*mac)))
    };
    let rules: String = desired.nics.iter().flat_map(of_guest).collect();
    format!(
        "table bridge plain{} {{\nchain own {{\ntype filter hook prerouting priority filter\n{rules}}}\n}}",
        desired.vni
    )
}

/// Two guests on one host, with sockets from the first to the second.
struct Pair<'a> {
    udp: [UdpSocket; 2],
    tcp: Connection,
    guests: [Guest<'a>; 2],
}

impl<'a> Pair<'a> {
    fn on(host: &'a Host) -> Self {
        let guests = [11, 12].map(|last| boot(host, last));
        let udp = guests.each_ref().map(|guest| guest.within(|| UdpSocket::bind("0.0.0.0:9")).expect("a socket"));
        udp[0].connect((ip(12), 9)).expect("the other guest");
        udp[1].set_read_timeout(Some(Duration::from_secs(30))).expect("a timeout");
        Self { udp, tcp: guests[0].call(ip(12), &guests[1].listen(80)), guests }
    }

    fn small_packets(&self) {
        (0..PACKETS).for_each(|_| assert_eq!(self.udp[0].send(&[0; 32]).ok(), Some(32)));
        self.udp[1].recv(&mut [0; 32]).expect("the packets arrive");
    }

    fn stream(&self) {
        let ([mut from, mut to], mut bytes) = (self.tcp.ends.each_ref(), [0; 64 << 10]);
        for _ in 0..TCP_BYTES / bytes.len() {
            from.write_all(&bytes).and_then(|()| to.read_exact(&mut bytes)).expect("the stream arrives");
        }
    }
}

/// Prints the median CPU time of the work on each pair, in nanoseconds for each of its `units`.
fn measure<'a>(pairs: &[Pair<'a>], units: u32, work: fn(&Pair<'a>)) {
    let cpu = || Duration::from(clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).expect("the thread's clock"));
    let mut times = vec![Vec::new(); pairs.len()];
    for (case, pair) in pairs.iter().enumerate().cycle().take(ROUNDS * pairs.len()) {
        let before = cpu();
        work(pair);
        times[case].push((cpu() - before) / units);
    }
    for mut times in times {
        times.sort_unstable();
        println!("\nseen {}", times[ROUNDS / 2].as_nanos());
    }
}

/// Prints the time per packet with 3 guests, with 300, with 300 under the naive rules, and without rules.
#[test]
#[ignore = "measures time, which a busy machine distorts: make accept PART=networks"]
fn rules_cost() {
    let Some(hosts) = lab() else { return };
    let [few, many, plain, none] = &hosts;
    let all = [Rule { traffic: Traffic::All, from: Sender::Anyone }];
    let networks = [5, 6, 7].map(|id| network(id, 100, &all));
    let _agents = [Agent::start(few, vec![network(5, 3, &all)]), Agent::start(many, networks.to_vec())];
    [plain, none].iter().for_each(|host| host.ensure(&[network(5, 3, &all)]));
    [plain, none].iter().for_each(|host| drop(host.shell(NO_RULES)));
    networks
        .iter()
        .for_each(|desired| drop(plain.shell(&format!("nft -f - <<'END'\n{}\nEND", five_rules_a_guest(desired)))));
    measure(&hosts.each_ref().map(Pair::on), PACKETS, Pair::small_packets);
}

/// Prints the time of a MiB by TCP, then that of a small packet: each through a security group, on a plain bridge, and through
/// [`TRACKED`]. A kernel without connection tracking for bridges shows the plain bridge again.
#[test]
#[ignore = "measures time, which a busy machine distorts: make accept PART=networks"]
fn groups_cost() {
    let Some(hosts) = lab::<3>() else { return };
    let group = SecurityGroupId(4);
    let rules = [WEB, Traffic::Udp { first: 9, last: 9 }].map(|traffic| Rule { traffic, from: Sender::Group(group) });
    let networks = [DesiredNetwork { groups: [(group, (11..111).map(ip).collect())].into(), ..network(5, 2, &rules) }];
    let _agent = Agent::start(&hosts[0], networks.to_vec());
    hosts[1..].iter().for_each(|host| host.ensure(&networks));
    hosts[1].shell(NO_RULES);
    hosts[2].shell(&format!("{NO_RULES}; nft '{TRACKED}' || true"));
    let pairs = hosts.each_ref().map(Pair::on);
    measure(&pairs, (TCP_BYTES >> 20) as u32, Pair::stream);
    measure(&pairs, PACKETS, Pair::small_packets);
}

/// Prints the time of a small packet that the first of a guest's rules admits, then that of one for the last of 450 at its port: nine
/// tenths of five full groups. Then the same for a guest that has opened no other connection, and for one that has opened 59,000 of 65,535.
/// Then for an ordinary guest, and for one that holds 230 virtual IPs, forwards 14 ranges and has 14 routes.
#[test]
#[ignore = "measures time, which a busy machine distorts: make accept PART=networks"]
fn limits_cost() {
    let Some(hosts) = lab::<6>() else { return };
    let last = [
        Rule { traffic: WEB, from: Sender::Anyone },
        Rule { traffic: Traffic::Udp { first: 9, last: 9 }, from: Sender::Anyone },
    ];
    let range = |at: u32| Sender::Range { first: (0xc000_0000 + (at << 9)).into(), prefix: 24 };
    let others = (0..448).map(|at| Rule { traffic: last[1].traffic, from: range(at) });
    let many: Vec<_> = others.chain(last).collect();
    for (at, host) in hosts.iter().enumerate() {
        let mut desired = network(5, 2, if at == 1 { &many } else { &last });
        // What the sender lets in is not recorded.
        desired.nics[0].lets_in.clear();
        if at == 5 {
            let ranges =
                |second: u8| (0..14).map(move |third| IpRange { first: [172, second, third, 0].into(), prefix: 24 });
            desired.nics[0].allowed_ips.extend((20..250).map(ip));
            desired.nics[0].routing.forwards = ranges(16).collect();
            desired.nics[0].routing.routes = ranges(17).map(|range| (range, ip(12))).collect();
        }
        host.ensure(&[desired]);
    }
    let pairs = hosts.each_ref().map(Pair::on);
    let other = pairs[3].guests[0].within(|| UdpSocket::bind("0.0.0.0:0")).expect("a socket");
    (1000..60_000).for_each(|port| drop(other.send_to(&[0], (ip(12), port))));
    measure(&pairs, PACKETS, Pair::small_packets);
}
