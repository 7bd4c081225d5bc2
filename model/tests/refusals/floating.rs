//! Tests who owns each floating IP, and where it forwards to.

use super::*;

const TENANT: TenantId = TenantId(1);

impl Cloud {
    fn with_pool() -> Self {
        let mut cloud = Self::new();
        let pool = vec![([203, 0, 113, 10].into(), [203, 0, 113, 11].into())];
        cloud.done(Command::FloatingIp(FloatingIpCommand::SetPool { ranges: pool }));
        cloud
    }

    fn floating_ip(&mut self, vm: Option<VmId>) -> Applied {
        self.apply(Command::FloatingIp(FloatingIpCommand::Create { tenant: TENANT, vm }))
    }

    /// Returns the floating IPs that the VM's host answers for.
    fn answered(&self) -> Vec<String> {
        let networks = self.state.assignment(NODE).unwrap().networks;
        networks.iter().flat_map(|network| network.router.claims.keys()).map(|ip| ip.to_string()).collect()
    }
}

#[test]
fn a_floating_ip_is_answered_where_its_machine_is_and_is_free_when_that_is_gone() {
    let mut cloud = Cloud::with_pool();
    let before = cloud.state.nodes().get(&NODE).unwrap().generation;
    assert_eq!(cloud.floating_ip(Some(VM)), Ok(Reply::FloatingIp(FloatingIpId(1))));
    assert_eq!(cloud.answered(), ["203.0.113.10"]);
    assert!(cloud.state.nodes().get(&NODE).unwrap().generation > before, "its host is told");
    let second = cloud.floating_ip(Some(VM));
    assert!(matches!(second, Err(Rejection::InUse { .. })), "{second:?}");

    assert_eq!(cloud.floating_ip(None), Ok(Reply::FloatingIp(FloatingIpId(2))));
    let full = "the pool of floating IPs, which operators set with 'trefoil floating-ip pool', has no free address";
    assert_eq!(cloud.floating_ip(None).unwrap_err().to_string(), full);
    // The second floating IP replaces the first.
    let lead = |id, vm| Command::FloatingIp(FloatingIpCommand::Set { floating_ip: FloatingIpId(id), vm });
    cloud.done(lead(1, None));
    assert_eq!(cloud.answered(), [""; 0]);
    cloud.done(lead(2, Some(VM)));
    assert_eq!(cloud.answered(), ["203.0.113.11"]);

    let epoch = cloud.epoch();
    cloud.done(Command::Vm(VmCommand::Delete { vm: VM, force: false }));
    assert_eq!(cloud.report(1, epoch, Phase::Absent), Ok(Reply::Done));
    assert_eq!(cloud.state.floating_ips().get(&FloatingIpId(2)).unwrap().vm, None, "the address stays its tenant's");
    cloud.done(Command::FloatingIp(FloatingIpCommand::Delete { floating_ip: FloatingIpId(1) }));
    assert_eq!(cloud.floating_ip(None), Ok(Reply::FloatingIp(FloatingIpId(3))), "the address is given again");
    invariant::check(&cloud.state).unwrap();
}

#[test]
fn a_floating_ip_is_refused_beyond_the_limit_and_from_others() {
    let mut cloud = Cloud::with_pool();
    let few = Command::Cloud(CloudCommand::SetSetting { name: setting::TENANT_FLOATING_IPS.into(), value: 1 });
    cloud.done(few);
    assert_eq!(cloud.floating_ip(None), Ok(Reply::FloatingIp(FloatingIpId(1))));
    assert!(matches!(cloud.floating_ip(None), Err(Rejection::Quota { .. })));
    let command = Command::FloatingIp(FloatingIpCommand::Delete { floating_ip: FloatingIpId(1) });
    let actor = Actor::User { name: "eve".into(), role: Role::Member(TenantId(2)) };
    let refused =
        cloud.state.apply(1000, &Entry { at: Timestamp(1), request: None, actor, command, basis: Default::default() });
    assert!(matches!(refused, Err(Rejection::NotFound { .. })), "{refused:?}");
    for ranges in
        [vec![([10, 0, 0, 9].into(), [10, 0, 0, 1].into())], vec![([10, 0, 0, 0].into(), [11, 0, 0, 0].into())]]
    {
        let refused = cloud.apply(Command::FloatingIp(FloatingIpCommand::SetPool { ranges }));
        assert!(matches!(refused, Err(Rejection::Invalid { .. })), "{refused:?}");
    }
}

#[test]
fn no_range_covers_the_pool_and_no_tenant_blocks_a_new_pool() {
    let unset = Cloud::new().floating_ip(None).unwrap_err().to_string();
    assert!(unset.starts_with("the cloud has no pool") && unset.ends_with("'trefoil floating-ip pool FIRST-LAST'"));
    let mut cloud = Cloud::with_pool();
    let set = |ranges| Command::FloatingIp(FloatingIpCommand::SetPool { ranges });
    assert!(
        cloud.refusal_of("203.0.113.0/24").ends_with("203.0.113.10-203.0.113.11, which floating IPs are given from")
    );
    cloud.floating_ip(None).unwrap();
    cloud.done(set(vec![]));
    assert!(cloud.refusal_of("203.0.113.0/24").ends_with("does not overlap the floating IP 203.0.113.10"));
    // The tenant's network has this range.
    cloud.done(set(vec![([10, 0, 0, 7].into(), [10, 0, 0, 9].into())]));
}
