//! Tests the networks of machines that are on this host or are migrating to it.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_network_that_was_broken_by_hand_is_mended() {
    let world = World::new();
    world.assign(1, vec![vm(7, Power::Running)]);
    world.until_reported(7, Phase::Running).await;
    world.network.delete_bridge(NetworkId(1));
    let wanted = [network()];
    let begun = Instant::now();
    while !world.network.observed(&wanted).await.unwrap()[0].complete {
        assert!(begun.elapsed() < DEADLINE, "waited in vain for: the bridge is back");
        sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
async fn a_host_without_a_lease_answers_for_no_floating_ip_of_a_machine_that_is_started_elsewhere() {
    let mut world = World::new();
    world.kill_agent().await;
    let (mut executor, _outbox) = world.executor();
    let floating = Some([192, 0, 2, 9].into());
    let desired = |recovery| {
        let mut desired = (*assignment(1, vec![DesiredVm { recovery, ..vm(7, Power::Running) }])).clone();
        let lease = model::assignment::DesiredNic {
            mac: MAC,
            ip: [10, 0, 0, 2].into(),
            allowed_ips: vec![[10, 0, 0, 2].into()],
            hostname: "web".into(),
            floating,
            lets_in: vec![],
            vips: Vec::new(),
            arriving: false,
            secondary: false,
            rates: Default::default(),
            filter: Default::default(),
            routing: Default::default(),
        };
        let lease_address = lease.floating.unwrap();
        desired.networks[0].nics = vec![lease];
        crate::network::contract::float(&mut desired.networks[0], lease_address, 2, &[]);
        Arc::new(desired)
    };
    let answered =
        |executor: &Executor| executor.ledger.assignment().unwrap().networks[0].router.claims.keys().next().copied();
    let exclusive = desired(model::Recovery::Exclusive);
    // A lease that ended long ago.
    world.leases.granted(1, 1);
    executor.obey(exclusive.clone()).unwrap();
    assert!(executor.heeds_permit());
    executor.obey(exclusive.clone()).unwrap();
    assert_eq!(answered(&executor), None);
    assert!(!executor.heeds_permit(), "nothing has changed since");
    world.leases.granted(1, u64::MAX);
    assert!(executor.heeds_permit());
    executor.obey(exclusive).unwrap();
    assert_eq!(answered(&executor), floating);
    // A machine that may only restart in place keeps running, and stays reachable.
    let mut world = World::new();
    world.kill_agent().await;
    let (mut executor, _outbox) = world.executor();
    world.leases.granted(1, 1);
    executor.obey(desired(model::Recovery::RestartInPlace)).unwrap();
    assert!(!executor.heeds_permit());
    assert_eq!(answered(&executor), floating);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn networks_change_while_the_hypervisor_is_down_or_hangs() {
    for mood in [Mood::Unreachable, Mood::ScanHangs] {
        let world = World::new();
        world.assign(1, vec![vm(7, Power::Running)]);
        world.until_reported(7, Phase::Running).await;
        world.hypervisor.set(mood);
        for generation in 2..4 {
            let mut next = (*assignment(generation, vec![vm(7, Power::Running)])).clone();
            next.networks[0].router.claims.insert([192, 0, 2, 9].into(), generation);
            world.assignment.send_replace(Some(Arc::new(next.clone())));
            world
                .until("it is applied", |world| world.view.status().is_some_and(|it| it.node.routed == generation))
                .await;
            assert!(world.network.observed(&next.networks).await.unwrap()[0].complete);
        }
        world.hypervisor.set(Mood::Good);
    }
}
