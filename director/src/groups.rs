//! Target groups: each has its own targets and health check, and fails open by itself.

use std::{collections::BTreeMap, net::SocketAddrV4, sync::mpsc::SyncSender};

use crate::{
    desired::{Check, DesiredState, Group, Protocol},
    health::{self, Checks, Health},
    lvs::{Connections, Routes},
};

/// A group uses all its targets while none of them is healthy.
const MIN_HEALTHY: usize = 1;

/// The health of each target, by group.
pub type Healths = BTreeMap<String, BTreeMap<SocketAddrV4, Health>>;

pub struct Groups {
    checks: BTreeMap<String, Checks<SocketAddrV4>>,
    wake: SyncSender<()>,
}

impl Groups {
    pub fn new(wake: SyncSender<()>) -> Self {
        Self { checks: BTreeMap::new(), wake }
    }

    /// Checks the targets in `desired` from now on, and returns their health.
    pub fn follow(&mut self, desired: &DesiredState) -> Healths {
        self.checks.retain(|id, _| desired.groups.contains_key(id));
        let follow = |(id, group): (&String, &Group)| {
            let checks = self.checks.entry(id.clone()).or_insert_with(|| Checks::new(self.wake.clone()));
            let check = |target: &SocketAddrV4| {
                let port = group.check.ports.first().copied().unwrap_or(target.port());
                (*target.ip(), Check { ports: vec![port], ..group.check.clone() })
            };
            (id.clone(), checks.follow(&group.targets(), check))
        };
        desired.groups.iter().map(follow).collect()
    }
}

/// Returns where each listener's connections go.
pub fn routes(desired: &DesiredState, healths: &Healths) -> Routes {
    let mut routes = Routes::new();
    for (id, group) in &desired.groups {
        for (protocol, route) in &group.routes {
            let healths: BTreeMap<_, _> =
                route.targets.keys().map(|target| (*target, healths[id][target].clone())).collect();
            let mut weights = health::shares(&route.targets, MIN_HEALTHY, &healths);
            if *protocol == Protocol::Udp {
                // A steady flow stays with a target of weight 0 for ever. Only one that drains and passes its check may keep it.
                weights.retain(|target, share| *share > 0 || (route.targets[target] == 0 && healths[target].is_in()));
            }
            routes.extend(route.ports.iter().map(|port| ((*protocol, *port), weights.clone())));
        }
    }
    for (port, target) in &desired.draining {
        routes.entry((Protocol::Tcp, *port)).or_default().entry(*target).or_insert(0);
    }
    routes
}

/// Writes a report like [`health::report`], whose lines begin with `GROUP/ADDRESS:PORT`. The worst group gives the status.
pub fn report(desired: &DesiredState, healths: &Healths, connections: &Connections) -> String {
    let (mut statuses, mut lines) = (Vec::new(), String::new());
    for (id, group) in &desired.groups {
        let targets = group.targets();
        statuses.push(health::status(&targets, MIN_HEALTHY, &healths[id]));
        for (target, health) in &healths[id] {
            let (state, reason) = match health.told() {
                _ if targets[target] == 0 => ("leaving", ""),
                // A new target that fails is out, so that a scaling group can replace it.
                ("joining", reason) if !reason.is_empty() => ("out", reason),
                told => told,
            };
            lines += &format!("{id}/{target} {state} {} {reason}\n", connections.get(target).unwrap_or(&0));
        }
    }
    let status = ["fail-open", "degraded"].into_iter().find(|status| statuses.contains(status)).unwrap_or("active");
    format!("{status}\n{lines}forwards udp\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::tests::after;

    #[test]
    fn each_listener_reaches_only_its_group_and_a_group_fails_open_alone() {
        let desired = DesiredState::read(include_str!("../testdata/groups.txt")).unwrap();
        assert_eq!(desired.groups["tg-1"].check.statuses, [(200, 200), (404, 404)]);
        let [web, leaving, failing, ssh, former] =
            ["10.0.0.2:80", "10.0.0.4:88", "10.0.0.5:80", "10.0.0.2:22", "10.0.0.6:22"]
                .map(|text| text.parse().unwrap());
        let mut healths = Healths::from([
            ("tg-1".into(), [(web, after("+")), (leaving, after("+")), (failing, after("+--"))].into()),
            ("tg-2".into(), [(ssh, after("-"))].into()),
        ]);
        let (of_web, of_ssh) = (BTreeMap::from([(web, 1), (leaving, 0)]), [(ssh, 1), (former, 0)].into());
        let [tcp, udp] = [Protocol::Tcp, Protocol::Udp];
        assert_eq!(
            routes(&desired, &healths),
            [((tcp, 80), of_web.clone()), ((tcp, 8080), of_web.clone()), ((udp, 80), of_web), ((tcp, 2222), of_ssh)]
                .into()
        );
        assert_eq!(
            report(&desired, &healths, &[(leaving, 3)].into()),
            "fail-open\ntg-1/10.0.0.2:80 in 0 \ntg-1/10.0.0.4:88 leaving 3 \ntg-1/10.0.0.5:80 out 0 refused\n\
             tg-2/10.0.0.2:22 out 0 refused\nforwards udp\n"
        );
        healths.get_mut("tg-1").unwrap().extend([(web, after("+--")), (leaving, after("+--"))]);
        assert_eq!(routes(&desired, &healths)[&(udp, 80)], [(web, 1), (failing, 1)].into());
    }
}
