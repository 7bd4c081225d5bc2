//! What the rules cost a packet: `cargo test --release -p nodeagent --lib rules_cost -- --ignored --nocapture`.

use std::{
    net::UdpSocket,
    time::{Duration, Instant},
};

use model::{Rule, Sender, Traffic, assignment::NetworkWish};
use nix::time::{ClockId, clock_gettime};

use super::{
    super::{Names, guard, namespace::Namespace},
    hosts::{Guest, Host, lab},
};
use crate::network::contract::wish;

const PACKETS: u32 = 20_000;
const ROUNDS: usize = 11;

/// A network with `count` machines on the host; the two that are measured are in each.
fn guests(id: u32, count: u8, traffic: Traffic) -> NetworkWish {
    let lasts: Vec<u8> = (11..11 + count).collect();
    let mut wish = wish(id, &lasts, &[]);
    wish.nics.iter_mut().for_each(|lease| lease.lets_in = vec![Rule { traffic, from: Sender::Anyone }]);
    wish
}

/// Replaces all rules on the host by those of these networks.
fn rule(host: &Host, wishes: Vec<NetworkWish>) {
    host.shell("for f in bridge inet; do nft add table $f trefoil_test; nft delete table $f trefoil_test; done");
    host.run(move || async move {
        for wish in &wishes {
            guard::ensure(&Names::of(super::CLOUD, wish.network), wish).await.expect("the rules of a network");
        }
    });
}

/// Returns the CPU time of a small packet from the first guest to the second, in nanoseconds. The sender's thread carries it
/// all the way.
fn nanos_a_packet(host: &Host) -> u64 {
    host.run(|| async {
        let send = || {
            let socket = UdpSocket::bind("0.0.0.0:0").expect("a socket");
            socket.connect("10.0.0.12:9").expect("the other guest");
            let cpu = || Duration::from(clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).expect("the thread's clock"));
            let before = cpu();
            // Nobody listens: the refusal of an earlier packet is told to a later one.
            (0..PACKETS).for_each(|_| drop(socket.send(&[0; 32])));
            (cpu() - before).as_nanos() as u64 / u64::from(PACKETS)
        };
        let guest = Namespace::find("test7x11").expect("the namespaces").expect("the first guest");
        guest.within(send).await.expect("a thread in the guest")
    })
}

#[test]
#[ignore = "a measurement: it takes a minute"]
fn rules_cost() {
    let Some([one, _two]) = lab() else { return };
    let udp = Traffic::Udp { first: 9, last: 9 };
    one.ensure(&[guests(7, 2, udp)]);
    let (from, to) = (Guest::plug(&one, 7, 11), Guest::plug(&one, 7, 12));
    assert!(!from.lease().is_empty() && !to.lease().is_empty());
    let cases: [(&str, Vec<NetworkWish>); 5] = [
        ("no rules", vec![]),
        ("3 guests that let all in", vec![guests(7, 3, Traffic::All)]),
        ("3 guests", vec![guests(7, 3, udp)]),
        ("240 guests of one network", vec![guests(7, 240, udp)]),
        ("300 guests of 100 networks", (7..107).map(|id| guests(id, 3, udp)).collect()),
    ];
    let mut seen = vec![Vec::new(); cases.len()];
    let began = Instant::now();
    for _ in 0..ROUNDS {
        for (case, (_, wishes)) in cases.iter().enumerate() {
            rule(&one, wishes.clone());
            seen[case].push(nanos_a_packet(&one));
        }
    }
    println!("CPU time of a packet between two guests, medians of {ROUNDS}, in {:.0} s", began.elapsed().as_secs_f64());
    let medians = seen.iter_mut().map(|times| {
        times.sort_unstable();
        times[ROUNDS / 2]
    });
    let medians: Vec<u64> = medians.collect();
    for ((case, _), median) in cases.iter().zip(&medians) {
        println!("{case:28} {median:6} ns   {:.2} of no rules", *median as f64 / medians[0] as f64);
    }
    rule(&one, vec![]);
    one.ensure(&[guests(7, 2, udp)]);
    one.remove(&[7]);
    drop((from, to));
    one.is_as_new();
}
