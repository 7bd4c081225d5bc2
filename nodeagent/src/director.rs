//! The host's side of a load balancer's director: its desired state as the text that it reads (`director/src/desired.rs`), and its
//! reports.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    time::{Duration, Instant},
};

use model::{
    Check, DesiredVm, Forwarding, Power, VmId,
    assignment::{DesiredDirector, DesiredGroup},
    director::{DirectorReport, DirectorStatus},
};

/// Age at which a director's report expires.
const EXPIRY: Duration = Duration::from_secs(10);

/// The directors that should run on this host.
#[derive(Default)]
pub struct Directors(BTreeMap<VmId, Director>);

struct Director {
    reboots: u32,
    booted: Instant,
    /// When it last reported, or was first expected to.
    heard: Instant,
    report: Option<(String, DirectorReport)>,
    /// Since when each report has had a server that passes its check.
    serving_since: Option<Instant>,
}

impl Directors {
    /// Forgets the directors that should not run, so that their silence begins anew with their next start.
    pub fn expect(&mut self, vms: &[DesiredVm], now: Instant) {
        let expected: Vec<_> = vms.iter().filter(|vm| vm.directs.is_some() && vm.power == Power::Running).collect();
        self.0.retain(|id, _| expected.iter().any(|vm| vm.vm == *id));
        for vm in expected {
            self.entry(vm, now);
        }
    }

    /// Notes what a director has sent. Only a report ends its silence: it sends an empty text until it forwards connections.
    pub fn hear(&mut self, vm: &DesiredVm, text: &str, now: Instant) {
        let stays =
            |ip| vm.directs.as_ref().and_then(|desired| desired.servers.get(&ip)).is_some_and(|weight| *weight > 0);
        let director = self.entry(vm, now);
        director.report = DirectorReport::read(text, stays).map(|report| (text.to_owned(), report));
        if director.report.is_some() {
            director.heard = now;
        }
        let serves = director.report.as_ref().is_some_and(|(_, report)| report.servers_in > 0);
        director.serving_since = serves.then(|| director.serving_since.unwrap_or(now));
    }

    /// Returns the text of the director's report, unless it has expired.
    pub fn text(&self, vm: VmId, now: Instant) -> Option<String> {
        self.0.get(&vm)?.current(now).map(|(text, _)| text.clone())
    }

    pub fn status(&self, vm: VmId, now: Instant) -> Option<DirectorStatus> {
        let director = self.0.get(&vm)?;
        let since = |then| u64::try_from(now.duration_since(then).as_millis()).unwrap_or(u64::MAX);
        Some(DirectorStatus {
            reboots: director.reboots,
            up_millis: since(director.booted),
            silent_millis: since(director.heard),
            report: director.current(now).map(|(_, report)| *report),
            serving_millis: director.serving_since.map_or(0, since),
        })
    }

    fn entry(&mut self, vm: &DesiredVm, now: Instant) -> &mut Director {
        let new = Director { reboots: vm.reboots, booted: now, heard: now, report: None, serving_since: None };
        let director = self.0.entry(vm.vm).or_insert(new);
        if director.reboots != vm.reboots {
            (director.reboots, director.booted, director.report) = (vm.reboots, now, None);
        }
        director
    }
}

impl Director {
    fn current(&self, now: Instant) -> Option<&(String, DirectorReport)> {
        self.report.as_ref().filter(|_| now.duration_since(self.heard) < EXPIRY)
    }
}

/// Formats the director's desired state, one fact per line. `own` is the director's address.
pub fn configuration(own: Ipv4Addr, desired: &DesiredDirector) -> String {
    let it = &desired.listener;
    let method = if it.forwarding == Forwarding::Nat { "NAT" } else { "DR" };
    let mut lines = vec![format!("address {} {own}", desired.vip), format!("method {method}")];
    lines.extend(desired.peer.map(|peer| format!("peer {peer}")));
    lines.extend(it.ports.iter().map(|(port, to)| format!("port {port} {to}")));
    lines.push(format!("check {} {} {} {}", it.check_interval_millis, it.check_timeout_millis, it.rise, it.fall));
    let checked: BTreeSet<u16> = it.ports.values().map(|port| it.check_port.unwrap_or(*port)).collect();
    lines.extend(checked.iter().map(|port| format!("check-port {port}")));
    if let Check::Http(path) = &it.check {
        lines.push(format!("check-path {path}"));
    }
    lines.push(format!("min-healthy {}", it.min_healthy));
    lines.extend(desired.servers.iter().map(|(ip, weight)| format!("server {ip} {weight}")));
    lines.extend(desired.groups.iter().flat_map(group_lines));
    lines.extend(desired.draining.iter().map(|(port, target)| format!("drain {port} {target}")));
    lines.join("\n") + "\nend\n"
}

/// Each line begins with the group, so that a director which knows no groups skips it. One that knows no UDP skips those words.
fn group_lines(DesiredGroup { id, ports, check, targets, udp_ports, udp_targets }: &DesiredGroup) -> Vec<String> {
    let mut lines: Vec<String> = ports.iter().map(|port| format!("listen {port}")).collect();
    lines.push(format!("check {} {} {} {}", check.interval_millis, check.timeout_millis, check.rise, check.fall));
    lines.extend(check.port.map(|port| format!("check-port {port}")));
    if let Check::Http(path) = &check.kind {
        lines.push(format!("check-path {path}"));
        lines.extend(check.statuses.0.iter().map(|(first, last)| format!("check-status {first} {last}")));
    }
    lines.extend(targets.iter().map(|(target, weight)| format!("target {target} {weight}")));
    lines.extend(udp_ports.iter().map(|port| format!("listen-udp {port}")));
    lines.extend(udp_targets.iter().map(|(target, weight)| format!("target-udp {target} {weight}")));
    lines.into_iter().map(|line| format!("group {id} {line}")).collect()
}

#[cfg(test)]
mod tests {
    use model::Listener;

    use super::*;

    #[test]
    fn silence_lasts_through_reboots_and_begins_anew_after_a_stop() {
        let ip = |last| Ipv4Addr::new(10, 0, 0, last);
        let servers = [(ip(2), 1), (ip(4), 0)].into();
        let directs = Some(DesiredDirector {
            vip: ip(9),
            peer: None,
            listener: Listener::default(),
            servers,
            groups: vec![],
            draining: vec![],
        });
        let mut vms =
            [DesiredVm { directs, power: Power::Running, ..crate::network::contract::vm(VmId(7), "lb-shop") }];
        let (mut directors, began) = (Directors::default(), Instant::now());
        let at = |seconds| began + Duration::from_secs(seconds);
        let seen = |directors: &Directors, seconds| {
            let it = directors.status(VmId(7), at(seconds))?;
            Some((it.up_millis / 1000, it.silent_millis / 1000, it.report.map(|report| report.servers_in)))
        };
        directors.expect(&vms, at(0));
        directors.hear(&vms[0], "", at(5));
        assert_eq!(seen(&directors, 6), Some((6, 6, None)));
        directors.hear(&vms[0], "active\n10.0.0.2 in 0 \n10.0.0.4 in 0 \n", at(8));
        assert_eq!([9, 18].map(|now| seen(&directors, now)), [Some((9, 1, Some(1))), Some((18, 10, None))]);
        vms[0].reboots += 1;
        directors.expect(&vms, at(100));
        assert_eq!(seen(&directors, 108), Some((8, 100, None)));
        for (power, expected) in [(Power::Stopped, None), (Power::Running, Some((1, 1, None)))] {
            vms[0].power = power;
            directors.expect(&vms, at(200));
            assert_eq!(seen(&directors, 201), expected);
        }
    }

    #[test]
    fn the_desired_state_is_what_the_director_is_tested_with() {
        let ip = |last| Ipv4Addr::new(10, 0, 0, last);
        let listener =
            Listener { ports: [(80, 8080)].into(), check: Check::Http("/health".into()), ..Listener::default() };
        let desired = DesiredDirector {
            vip: ip(9),
            peer: Some(ip(7)),
            listener,
            servers: [(ip(2), 3), (ip(4), 0)].into(),
            groups: vec![],
            draining: vec![],
        };
        assert_eq!(configuration(ip(8), &desired), include_str!("../../director/testdata/desired.txt"));
    }

    #[test]
    fn groups_are_written_as_the_director_is_tested_with() {
        let target = |text: &str, weight| (text.parse().unwrap(), weight);
        let (kind, statuses) = (Check::Http("/health".into()), "200,404".parse().unwrap());
        let web = DesiredGroup {
            id: model::TargetGroupId(1),
            ports: vec![80, 8080],
            check: model::TargetCheck { kind, statuses, port: Some(81), ..Default::default() },
            targets: [target("10.0.0.2:80", 1), target("10.0.0.4:88", 0)].into(),
            udp_ports: vec![80],
            udp_targets: [target("10.0.0.2:80", 1), target("10.0.0.4:88", 0), target("10.0.0.5:80", 1)].into(),
        };
        let targets = [target("10.0.0.2:22", 1)].into();
        let ssh = DesiredGroup {
            id: model::TargetGroupId(2),
            ports: vec![2222],
            check: Default::default(),
            targets,
            udp_ports: vec![],
            udp_targets: [].into(),
        };
        let listener = Listener { ports: [].into(), forwarding: Forwarding::Nat, ..Listener::default() };
        let desired = DesiredDirector {
            vip: [10, 0, 0, 9].into(),
            peer: None,
            listener,
            servers: [].into(),
            groups: vec![web, ssh],
            draining: vec![(2222, "10.0.0.2:22".parse().unwrap()), (2222, "10.0.0.6:22".parse().unwrap())],
        };
        assert_eq!(configuration([10, 0, 0, 8].into(), &desired), include_str!("../../director/testdata/groups.txt"));
    }
}
