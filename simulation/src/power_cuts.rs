//! Cuts the power of any set of hosts and controllers, and compares the billed running time with what the hosts have run.

use std::collections::BTreeMap;

use model::{Command, Recovery, Resource, TenantId, Timestamp, VmCommand, VmId, bill};

use crate::{
    TICK, calm,
    cloud::Cloud,
    controller::true_wall,
    dice::{MILLI, SECOND},
    people,
};

const CUTS: usize = 3;

/// Returns the largest difference that one cut has made for one machine, in milliseconds.
///
/// # Errors
/// The first broken rule.
pub fn run(seed: u64) -> Result<u64, String> {
    let mut cloud = Cloud::new(seed, false);
    cloud.found();
    for policy in [Recovery::Exclusive, Recovery::Available, Recovery::RestartInPlace, Recovery::None].repeat(2) {
        let mut command = people::create(&mut cloud);
        if let Command::Vm(VmCommand::Create { recovery, disposable, .. }) = &mut command {
            (*recovery, *disposable) = (policy, policy.moves());
        }
        cloud.write(command);
    }
    calm::heal(&mut cloud);
    calm::settle(&mut cloud);
    pass(&mut cloud, 10, &mut BTreeMap::new());
    let worst = (0..CUTS).map(|_| cut(&mut cloud)).max().unwrap_or_default();
    cloud.around.quorum.broken.map_or(Ok(worst), Err)
}

fn cut(cloud: &mut Cloud) -> u64 {
    let (before, mut ran) = (billed(cloud), BTreeMap::new());
    let [hosts, controllers] = [(); 2].map(|()| cloud.around.dice.pick(&[300, 700, 1000]).unwrap_or_default());
    for host in cloud.hosts.values_mut() {
        if cloud.around.dice.permille(hosts) {
            host.cut_power(&mut cloud.around);
        }
    }
    for controller in &mut cloud.controllers {
        if cloud.around.dice.permille(controllers) {
            controller.restart(&mut cloud.around);
            controller.running = false;
        }
    }
    // Hosts come back before or after they are declared lost.
    let [outage, boot] = [90, 45].map(|most| cloud.around.dice.between(1, most));
    pass(cloud, outage, &mut ran);
    cloud.controllers.iter_mut().for_each(|controller| controller.running = true);
    pass(cloud, boot, &mut ran);
    cloud.hosts.values_mut().filter(|host| !host.powered).for_each(|host| host.power_on(&mut cloud.around));
    pass(cloud, 70, &mut ran);
    let of = |all: &BTreeMap<VmId, u64>, vm| all.get(&vm).copied().unwrap_or_default();
    billed(cloud)
        .into_iter()
        .map(|(vm, millis)| millis.abs_diff(of(&before, vm) + of(&ran, vm)))
        .max()
        .unwrap_or(u64::MAX)
}

fn pass(cloud: &mut Cloud, seconds: u64, ran: &mut BTreeMap<VmId, u64>) {
    for _ in 0..seconds * SECOND / TICK {
        cloud.tick();
        for host in cloud.hosts.values() {
            let running = host.guests.iter().filter(|(_, guest)| host.runs(cloud.around.now, guest));
            running.for_each(|(vm, _)| *ran.entry(*vm).or_default() += TICK / MILLI);
        }
    }
}

fn billed(cloud: &Cloud) -> BTreeMap<VmId, u64> {
    let (now, mut billed) = (true_wall(cloud.around.now), BTreeMap::new());
    for line in bill::bill(&cloud.around.quorum.state, TenantId(1), Timestamp(0), now, now).lines {
        if let (Resource::Vm(vm), "running") = (line.resource, &*line.status) {
            *billed.entry(vm).or_default() += line.millis;
        }
    }
    billed
}
