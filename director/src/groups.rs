//! Target groups: each has its own targets and health check, and fails open by itself.

use std::{collections::BTreeMap, net::SocketAddrV4, sync::mpsc::SyncSender};

use crate::{
    desired::{Check, DesiredState, Group},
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
            (id.clone(), checks.follow(&group.targets, check))
        };
        desired.groups.iter().map(follow).collect()
    }
}

/// Returns where each listener's connections go.
pub fn routes(desired: &DesiredState, healths: &Healths) -> Routes {
    let mut routes = Routes::new();
    for (id, group) in &desired.groups {
        let weights = health::shares(&group.targets, MIN_HEALTHY, &healths[id]);
        routes.extend(group.ports.iter().map(|port| (*port, weights.clone())));
    }
    routes
}

/// Writes a report like [`health::report`], whose lines begin with `GROUP/ADDRESS:PORT`. The worst group gives the status.
pub fn report(desired: &DesiredState, healths: &Healths, connections: &Connections) -> String {
    let (mut statuses, mut lines) = (Vec::new(), String::new());
    for (id, group) in &desired.groups {
        statuses.push(health::status(&group.targets, MIN_HEALTHY, &healths[id]));
        for (target, health) in &healths[id] {
            let (state, reason) = match health.told() {
                _ if group.targets[target] == 0 => ("leaving", ""),
                // A new target that fails is out, so that a scaling group can replace it.
                ("joining", reason) if !reason.is_empty() => ("out", reason),
                told => told,
            };
            lines += &format!("{id}/{target} {state} {} {reason}\n", connections.get(target).unwrap_or(&0));
        }
    }
    let status = ["fail-open", "degraded"].into_iter().find(|status| statuses.contains(status)).unwrap_or("active");
    format!("{status}\n{lines}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::tests::after;

    #[test]
    fn each_listener_reaches_only_its_group_and_a_group_fails_open_alone() {
        let desired = DesiredState::read(include_str!("../testdata/groups.txt")).unwrap();
        assert_eq!(desired.groups["tg-1"].check.statuses, [(200, 200), (404, 404)]);
        let [web, leaving, ssh] = ["10.0.0.2:80", "10.0.0.4:88", "10.0.0.2:22"].map(|text| text.parse().unwrap());
        let healths = Healths::from([
            ("tg-1".into(), [(web, after("+")), (leaving, after("+"))].into()),
            ("tg-2".into(), [(ssh, after("-"))].into()),
        ]);
        let of_web = BTreeMap::from([(web, 1), (leaving, 0)]);
        assert_eq!(
            routes(&desired, &healths),
            [(80, of_web.clone()), (8080, of_web), (2222, [(ssh, 1)].into())].into()
        );
        assert_eq!(
            report(&desired, &healths, &[(leaving, 3)].into()),
            "fail-open\ntg-1/10.0.0.2:80 in 0 \ntg-1/10.0.0.4:88 leaving 3 \ntg-2/10.0.0.2:22 out 0 refused\n"
        );
    }
}
