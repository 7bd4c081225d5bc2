//! Things that go wrong with storage.

use model::{AutoRecovery, CloudCommand, Command, JobId, NodeId, NodeState, Stage, Status, VolumeCommand};

use crate::{
    cloud::Cloud,
    coverage,
    dice::{MILLI, SECOND},
    quorum::CONTROLLERS,
    wires::Place,
};

/// Mean time between two faults.
const PAUSE_MILLIS: u64 = 7000;

pub fn strike(cloud: &mut Cloud) {
    isolate(cloud);
    let (now, dice, storage) = (cloud.around.now, &mut cloud.around.dice, &mut cloud.around.storage);
    if !storage.is_used || now < storage.next_fault {
        return;
    }
    storage.next_fault = now + dice.below(2 * PAUSE_MILLIS) * MILLI;
    let hosts: Vec<NodeId> = cloud.hosts.keys().copied().collect();
    let Some(host) = dice.pick(&hosts) else { return };
    let until = now + dice.between(1000, 10_000) * MILLI;
    let what = match dice.below(12) {
        0 => {
            storage.ceph.away_until = until;
            coverage::CEPH_AWAY
        }
        1 => {
            storage.ceph.full_until = until;
            coverage::CEPH_FULL
        }
        2..=4 => {
            storage.ceph.cut_off_until.insert(host, now + 2 * (until - now));
            coverage::CEPH_CUT_OFF
        }
        5..=7 => return eject(cloud, host),
        8 => return destroy(cloud),
        _ => return free_by_force(cloud),
    };
    cloud.around.coverage.count(what);
    cloud.around.story.tell(now, || format!("one of the {what}, by the choice of {host}"));
}

pub fn heal(cloud: &mut Cloud) {
    let ceph = &mut cloud.around.storage.ceph;
    (ceph.away_until, ceph.full_until) = (0, 0);
    ceph.cut_off_until.clear();
}

/// Every half minute, cuts a host with a machine on Ceph off from the controllers, for long enough that the machine is recovered
/// while its old guest lives.
fn isolate(cloud: &mut Cloud) {
    let now = cloud.around.now;
    if !cloud.around.storage.is_used || !now.is_multiple_of(SECOND) {
        return;
    }
    let quorum = &cloud.around.quorum;
    if now.is_multiple_of(30 * SECOND) {
        let state = &quorum.state;
        let moves = state
            .vms()
            .values()
            .filter(|vm| vm.status() == Status::Running && vm.recovery.moves() && state.loses_nothing(vm));
        let hosts: Vec<NodeId> = moves.filter_map(|vm| Some(vm.placement?.node)).collect();
        cloud.around.storage.isolated = cloud.around.dice.pick(&hosts).map(|host| (host, now + 25 * SECOND));
    }
    let Some((host, until)) = cloud.around.storage.isolated.filter(|(_, until)| now <= *until) else { return };
    let resumes = quorum.state.cluster().auto_recovery != AutoRecovery::Active
        && quorum.leads(&cloud.around.wires, quorum.leader);
    for controller in (0..CONTROLLERS).map(Place::Controller) {
        match now < until {
            true => cloud.around.wires.cut(Place::Host(host), controller),
            false => cloud.around.wires.mend(Place::Host(host), controller),
        }
    }
    if resumes && now.is_multiple_of(5 * SECOND) {
        cloud.write(Command::Cloud(CloudCommand::PauseRecovery { paused: false }));
    }
}

/// Lets a guest give up a volume unasked.
fn eject(cloud: &mut Cloud, id: NodeId) {
    let (now, Some(host)) = (cloud.around.now, cloud.hosts.get_mut(&id)) else { return };
    if let Some(((vm, volume), entry)) =
        host.storage.entries.iter_mut().find(|(_, it)| it.is_open && !it.desired.is_root())
    {
        entry.ejects_at = Some(now);
        cloud.around.story.tell(now, || format!("{vm} on {id} ejects {volume}"));
    }
}

/// Deletes the image or the file of a volume behind the cloud's back.
fn destroy(cloud: &mut Cloud) {
    let (now, state, storage) = (cloud.around.now, &cloud.around.quorum.state, &mut cloud.around.storage);
    let is_open =
        |id| cloud.hosts.values().flat_map(|host| &host.storage.entries).any(|((_, of), it)| *of == id && it.is_open);
    let idle = state.volumes().values().filter(|row| row.stage == Stage::Ready && !is_open(row.id));
    let Some(row) = cloud.around.dice.pick(&idle.collect::<Vec<_>>()) else { return };
    storage.ceph.images.remove(&JobId::Volume(row.id));
    cloud.hosts.values_mut().for_each(|host| host.storage.files.retain(|(volume, _), _| *volume != row.id));
    storage.destroy(row.id);
    cloud.around.story.tell(now, || format!("somebody deletes the data of {}", row.id));
}

/// Takes a volume from a host that is off, as an operator who has seen that.
fn free_by_force(cloud: &mut Cloud) {
    let quorum = &cloud.around.quorum;
    let is_off = |node: NodeId| {
        let is_lost = quorum.state.nodes().get(&node).is_some_and(|node| node.state == NodeState::Lost);
        is_lost && cloud.hosts.get(&node).is_some_and(|host| !host.powered)
    };
    let stuck = quorum.state.volumes().values().filter(|row| !row.is_root()).find(|row| {
        let host = row.vm().and_then(|vm| quorum.state.vms().get(&vm)?.placement);
        row.claim.map(|claim| claim.placement).or(host).is_some_and(|at| is_off(at.node))
    });
    if let Some(volume) = stuck.map(|row| row.id).filter(|_| quorum.leads(&cloud.around.wires, quorum.leader)) {
        // It may be refused, for example while the machine migrates.
        let _ = cloud.try_write(Command::Volume(VolumeCommand::Detach { volume, force: true }));
    }
}
