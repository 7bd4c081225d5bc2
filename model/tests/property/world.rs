//! The environment of the state in these tests: a disk, a listing of the state's rows, and hosts that follow their assignments.

use std::collections::BTreeMap;

use model::{
    assignment::DesiredRehearsal,
    command::{ImageReport, MoveOutcome, MoveReport, RehearsalReport, VmReport},
    table::RowChange,
    *,
};

use super::logs::Source;

/// Rows as a store keeps them.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Disk(BTreeMap<(u8, Vec<u8>), Vec<u8>>);

impl Disk {
    pub fn write(&mut self, changes: Vec<RowChange>) {
        for RowChange { table, key, row } in changes {
            match row {
                Some(row) => self.0.insert((table, key), row),
                None => self.0.remove(&(table, key)),
            };
        }
    }

    pub fn load(&self) -> State {
        let rows = self.0.iter().map(|((table, key), row)| (*table, key.clone(), row.clone()));
        State::load(rows).expect("what was drained can be loaded")
    }
}

/// Returns every row of the state, without the cloud's time.
pub fn rows_besides_time(state: &State) -> Vec<String> {
    let mut rows = rows_besides_memory(state);
    rows.extend(state.requests().iter().map(|row| format!("{row:?}")));
    rows
}

/// Returns every row of the state, without the cloud's time and the cached replies.
pub fn rows_besides_memory(state: &State) -> Vec<String> {
    let cluster = Cluster { now: Timestamp(0), ..state.cluster().clone() };
    let mut rows = vec![format!("{cluster:?}")];
    macro_rules! print {
        ($($table:ident),*) => { $(rows.extend(state.$table().iter().map(|row| format!("{row:?}")));)* };
    }
    print!(
        controllers,
        join_tokens,
        nodes,
        flavors,
        tenants,
        users,
        networks,
        images,
        uploads,
        vms,
        parameters,
        prices,
        meters,
        lines,
        surveys
    );
    rows.extend(state.ssh_keys_of("root").map(|key| format!("{key:?}")));
    rows.extend(setting::SETTINGS.iter().map(|setting| format!("{} {}", setting.name, state.setting(setting.name))));
    rows
}

/// An assignment without hints, and without the sources of images that the host needs no more.
pub fn normalised(state: &State, mut assignment: Assignment) -> Assignment {
    let of_vms = assignment.vms.iter_mut().flat_map(|DesiredVm { image, devices, disk_images, .. }| {
        devices.cdroms.iter_mut().flatten().chain(disk_images.iter_mut().map(|(_, image)| image)).chain([image])
    });
    let of_rehearsals = assignment.rehearsals.iter_mut().map(|desired| &mut desired.base);
    // The order of the sources is only a hint.
    for image in of_vms.chain(of_rehearsals).chain(&mut assignment.images) {
        image.sources.sort();
        image.parents.iter_mut().for_each(|parent| parent.sources.sort());
    }
    assignment.storage.jobs.iter_mut().for_each(|job| job.parent = None);
    for desired in &mut assignment.vms {
        // The parent is only a hint. A host that uses an outdated parent learns that when it reports.
        desired.backup.iter_mut().for_each(|backup| backup.parent = None);
        if state.vms().get(&desired.vm).is_none_or(|vm| vm.existed) {
            // Only a new process of the agent needs it, and that gets a whole assignment.
            desired.has_run = false;
            desired.image.sources.clear();
            desired.image.parents.iter_mut().for_each(|parent| parent.sources.clear());
        }
    }
    for desired in &mut assignment.images {
        let held = |image: &&Image| {
            image.digest == desired.digest && image.replicas.get(&assignment.node) == Some(&ReplicaState::Good)
        };
        if state.images().values().any(|image| held(&image)) {
            desired.sources.clear();
        }
    }
    assignment
}

/// Limits the rounds until planners and hosts have nothing more to do. Each round lets every back-off and deadline expire.
const ROUNDS: usize = 40;
const ROUND_MILLIS: u64 = 20 * 60_000;

/// Lets planners propose and hosts do as they are told until neither has anything to add.
///
/// # Errors
/// When that does not happen; names what is still being said.
pub fn settle(state: &mut State, source: &mut Source) -> Result<(), String> {
    let mut index = 1_000_000;
    let mut said: Vec<Command> = Vec::new();
    source.clock = source.clock.max(state.now().0);
    let waiting: Vec<NodeId> = state
        .nodes()
        .values()
        .filter(|n| matches!(n.state, NodeState::Joined | NodeState::Lost))
        .map(|n| n.id)
        .collect();
    for node in waiting {
        index += 1;
        state.apply(index, &source.attach(node, 0, 2)).map_err(|refusal| refusal.to_string())?;
    }
    let machines: Vec<VmId> = state.vms().iter().map(|(id, _)| *id).collect();
    for vm in machines {
        // A backup schedule would keep the cloud from ever settling.
        index += 1;
        let command = Command::Vm(VmCommand::SetSchedule { vm, schedule: Some(Schedule::default()) });
        let _ = state.apply(
            index,
            &Entry { at: state.now(), request: None, actor: Actor::System, command, basis: Default::default() },
        );
    }
    for _ in 0..ROUNDS {
        source.clock += ROUND_MILLIS;
        let now = Timestamp(source.clock);
        let clock = now.0 * 1_000_000;
        let heard = |node: &Node| {
            let incarnation = node.incarnation;
            (node.id, Heard { at: clock, answered: Some(clock), incarnation, ..Heard::default() })
        };
        source.telemetry.clock = clock;
        source.telemetry.nodes = state.nodes().values().map(heard).collect();
        said.clear();
        // Each planner looks at the state for itself, as on a leader.
        for planner in 0..3 {
            let commands = match planner {
                0 => plan::watch(state, &source.telemetry),
                1 => plan::press(state, &Default::default(), now),
                _ => plan::work(state, &source.telemetry, now),
            };
            for command in commands {
                index += 1;
                let entry = Entry {
                    at: now,
                    request: None,
                    actor: Actor::System,
                    command: command.clone(),
                    basis: Default::default(),
                };
                state
                    .apply(index, &entry)
                    .map_err(|refusal| format!("{command:?} was planned and refused: {refusal}"))?;
                said.push(command);
            }
        }
        let before = rows_besides_time(state);
        for (actor, command) in reports(state) {
            index += 1;
            let _ = state.apply(index, &Entry { at: now, request: None, actor, command, basis: Default::default() });
        }
        if said.is_empty() && rows_besides_time(state) == before {
            return Ok(());
        }
    }
    Err(format!("after {ROUNDS} rounds the planners still say {said:?}"))
}

/// Every host reports that it is as it should be.
fn reports(state: &State) -> Vec<(Actor, Command)> {
    let mut out = Vec::new();
    for id in state.nodes().values().map(|node| node.id) {
        let Some(assignment) = state.assignment(id) else { continue };
        let incarnation = assignment.incarnation;
        let moves = assignment.vms.iter().filter_map(moved).map(Report::Move);
        let booted =
            assignment.rehearsals.iter().map(|desired| Report::Rehearsal(rehearsal_report(desired, Verdict::Booted)));
        let vms = assignment.vms.iter().filter_map(done).map(Report::Vm);
        let images =
            assignment.images.iter().map(|desired| Report::Image(ImageReport { digest: desired.digest, good: true }));
        let answers = assignment.vms.iter().flat_map(|desired| super::everyday::answers(state, desired));
        let reports = moves.chain(booted).chain(vms).chain(answers).chain(images).collect();
        out.push((Actor::Node(id), Command::Host(HostCommand::Report { node: id, incarnation, reports })));
    }
    out
}

pub fn rehearsal_report(desired: &DesiredRehearsal, verdict: Verdict) -> RehearsalReport {
    RehearsalReport { image: desired.image, epoch: desired.epoch, verdict, took_millis: 1000, reason: "seen".into() }
}

fn moved(desired: &DesiredVm) -> Option<MoveReport> {
    let outcome = if desired.power == Power::Arriving { MoveOutcome::Arrived } else { MoveOutcome::Left };
    Some(MoveReport { vm: desired.vm, epoch: desired.moves.as_ref()?.epoch, outcome })
}

fn done(desired: &DesiredVm) -> Option<VmReport> {
    let phase = match desired.power {
        Power::Running => Phase::Running,
        Power::Suspended => Phase::Suspended,
        Power::Stopped => Phase::Stopped,
        Power::Arriving => return None,
        Power::Absent => Phase::Absent,
    };
    Some(VmReport {
        attempt: desired.attempt,
        rebooted: desired.reboots,
        retry: true,
        ..VmReport::new(desired.vm, desired.epoch, phase)
    })
}
