//! Tests what the quorum hears of a guest that stays frozen.

use model::Item;

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_frozen_guest_is_named_until_it_is_thawed() {
    let mut world = World::new();
    world.kill_agent().await;
    let (executor, outbox) = world.executor();
    tokio::spawn(executor.run(world.assignment.subscribe(), world.incarnation.subscribe()));
    let is_named = || {
        // An assignment brings the next scan forward.
        world.assign(1, vec![vm(7, Power::Running)]);
        let told = outbox.completed(Default::default()).unapplied;
        told.iter().any(|it| it.item == Item::Vm(VmId(1)) && it.why.contains("frozen"))
    };
    world.hypervisor.set(Mood::Frozen(VmId(1)));
    world.until("the machine is named", |_| is_named()).await;
    world.hypervisor.set(Mood::Good);
    world.until("a later attempt succeeds", |_| !is_named()).await;
}
