//! Tests guests behind other people's firewalls: what fails is named, and the advised command ends both the failure and the problem.
//!
//! `firewalls/` holds the rules that Docker, ufw and firewalld have written. Those that only their own commands change are recorded
//! twice: as installed, and after the commands in the file's first lines.

use std::net::TcpListener;

use model::{HostProblem, Outside, Traffic, assignment::DesiredNetwork};

use super::{
    hosts::{Guest, Host, lab, skipped},
    until,
};
use crate::{
    host_check,
    network::contract::{self, desired},
};

const DOCKER: &str = include_str!("firewalls/docker.rules");
const UFW: [&str; 2] = [include_str!("firewalls/ufw.rules"), include_str!("firewalls/ufw-opened.rules")];
const FIREWALLD: [&str; 2] = [include_str!("firewalls/firewalld.nft"), include_str!("firewalls/firewalld-opened.nft")];
const OUTSIDE: &str = "the guests' traffic to the outside";
const INSIDE: &str = "the traffic inside networks (DHCP too)";
const TUNNELS: &str = "the tunnels from other hosts";

/// A guest on a host that gets a firewall, and another on a host that is also its router.
struct Scene<'a> {
    host: &'a Host,
    router: &'a Host,
    guest: Guest<'a>,
    _far: Guest<'a>,
    _server: TcpListener,
}

fn scene(test: impl FnOnce(&Scene)) {
    let Some([host, router]) = lab() else { return };
    if host.shell("command -v iptables-legacy || true").is_empty() {
        return skipped("iptables is not installed");
    }
    host.shell(&format!(
        "[ -d /proc/sys/net/bridge ] || modprobe br_netfilter; ip route add default via {}",
        router.underlay
    ));
    host.ensure(&[network(&router)]);
    router.ensure(&[desired(5, &[12], &[host.underlay])]);
    let (guest, far) = (Guest::plug(&host, 5, 11), Guest::plug(&router, 5, 12));
    assert!(!guest.lease().is_empty() && !far.lease().is_empty() && guest.does("ip route add default via 10.0.0.1"));
    let server = router.run(async || TcpListener::bind("0.0.0.0:443").expect("a port"));
    let scene = Scene { host: &host, router: &router, guest, _far: far, _server: server };
    scene.filter_bridges(true);
    test(&scene);
    host.remove(&[5]);
    router.remove(&[5]);
}

fn network(router: &Host) -> DesiredNetwork {
    DesiredNetwork { outside: Outside::Nat, ..desired(5, &[11], &[router.underlay]) }
}

impl Scene<'_> {
    fn filter_bridges(&self, on: bool) {
        self.host.shell(&format!("echo {} >/proc/sys/net/bridge/bridge-nf-call-iptables", u8::from(on)));
    }

    fn load(&self, program: &str, rules: &str) {
        self.host.shell(&format!("{program} <<'END'\n{rules}END"));
    }

    fn problems(&self) -> Vec<HostProblem> {
        let all = self.host.run(async || host_check::problems());
        all.into_iter().filter(|problem| ["forwarding", "tunnels"].contains(&problem.check.as_str())).collect()
    }

    fn named(&self) -> Vec<String> {
        let mut named: Vec<String> = self.problems().into_iter().map(|problem| problem.what).collect();
        named.sort();
        named
    }

    fn gets_a_lease(&self) -> bool {
        self.guest.does("busybox udhcpc -i eth0 -n -q -t 1 -T 1 -s /bin/true")
    }

    fn gets_out(&self) -> bool {
        self.guest.does(&format!("timeout 1 bash -c ': </dev/tcp/{}/443'", self.router.underlay))
    }

    fn follow_the_advice(&self) {
        self.problems().iter().for_each(|problem| drop(self.host.shell(&problem.remedy)));
    }

    #[track_caller]
    fn is_well(&self) {
        assert_eq!(self.problems(), []);
        until("the guest has all its traffic", || self.gets_a_lease() && self.gets_out() && self.guest.reaches(12));
    }

    fn with_recorded(&self, name: &str, program: &str, [installed, opened]: [&str; 2]) {
        self.load(program, installed);
        assert!(!self.gets_a_lease() && !self.gets_out());
        assert_eq!(self.named(), [format!("{name} drops {OUTSIDE}, {INSIDE}"), format!("{name} drops {TUNNELS}")]);
        for HostProblem { remedy, .. } in self.problems() {
            assert!(opened.contains(&format!("\n# {remedy}\n")), "the rules were not recorded after: {remedy}");
        }
        self.filter_bridges(false);
        until("the bridge is not filtered", || self.gets_a_lease());
        assert!(self.guest.misses(12));
        assert_eq!(self.named(), [format!("{name} drops {OUTSIDE}"), format!("{name} drops {TUNNELS}")]);
        self.filter_bridges(true);
        self.host.shell("nft delete table inet firewalld 2>/dev/null || true");
        self.load(program, opened);
        self.is_well();
    }
}

#[test]
fn a_foreign_chain_that_drops_is_named_until_the_advice_is_followed() {
    scene(|scene| {
        scene.is_well();
        let chain = |family| {
            format!(
                "nft 'add table {family} t; add chain {family} t c {{ type filter hook forward priority filter; policy drop; }}'"
            )
        };
        for (firewall, named) in [
            (chain("inet"), format!("the chain c of nft's table inet t drops {OUTSIDE}, {INSIDE}")),
            (chain("bridge"), format!("the chain c of nft's table bridge t drops {INSIDE}")),
            (
                "iptables-nft -A FORWARD -j REJECT".into(),
                format!("the chain FORWARD of iptables-nft's table filter drops {OUTSIDE}, {INSIDE}"),
            ),
            (
                "iptables-legacy -P FORWARD DROP".into(),
                format!("the chain FORWARD of iptables-legacy's table filter drops {OUTSIDE}, {INSIDE}"),
            ),
        ] {
            scene.host.shell(&firewall);
            assert!(!scene.gets_a_lease() && !scene.gets_out(), "{firewall}");
            assert_eq!(scene.named(), [named]);
            scene.follow_the_advice();
            scene.is_well();
        }
    });
}

#[test]
fn docker_is_named_for_what_it_drops_on_this_host() {
    scene(|scene| {
        scene.load("iptables-nft-restore", DOCKER);
        assert!(!scene.gets_a_lease() && !scene.gets_out());
        assert_eq!(scene.named(), [format!("Docker's firewall drops {OUTSIDE}, {INSIDE}")]);
        scene.host.shell(
            "iptables-nft -I DOCKER-USER -i tfe+ -o under0 -j ACCEPT
             iptables-nft -I DOCKER-USER -o tfe+ -m conntrack --ctstate ESTABLISHED -j ACCEPT",
        );
        assert!(!scene.gets_a_lease());
        assert_eq!(scene.named(), [format!("Docker's firewall drops {INSIDE}")]);
        scene.filter_bridges(false);
        scene.is_well();

        let mut floating = network(scene.router);
        contract::float(&mut floating, [10, 77, 0, 50].into(), 11, &[Traffic::Icmp]);
        scene.host.ensure(&[floating]);
        let is_reached =
            || !scene.router.shell("busybox ping -c1 -W1 10.77.0.50 >/dev/null && echo yes; true").is_empty();
        assert!(!is_reached());
        assert_eq!(scene.named(), ["Docker's firewall drops connections to floating IPs"]);
        scene.follow_the_advice();
        scene.filter_bridges(true);
        scene.is_well();
        until("the floating IP is reached", is_reached);
    });
}

#[test]
fn ufw_is_named_and_its_advised_commands_help() {
    scene(|scene| scene.with_recorded("ufw", "iptables-nft-restore", UFW));
}

#[test]
fn firewalld_is_named_and_its_advised_commands_help() {
    scene(|scene| scene.with_recorded("firewalld", "nft -f -", FIREWALLD));
}

#[test]
fn a_firewall_is_named_before_the_host_has_a_network() {
    let Some([host]) = lab() else { return };
    host.shell("nft 'add table ip t; add chain ip t c { type filter hook forward priority 0; policy drop; }'");
    let forwarding = || host.run(async || host_check::problems()).into_iter().find(|it| it.check == "forwarding");
    host.shell(&forwarding().expect("a problem").remedy);
    assert_eq!(forwarding(), None);
}
