//! The health of a machine: what its host last reported, as far as that host is still heard.

use super::{Grade, Health, applied, of_image, of_volume};
use crate::{AutoRecovery, Node, NodeState, Phase, ReasonCode, State, Status, Vm};

pub fn of_vm(state: &State, vm: &Vm) -> Health {
    let health = match lost_host(state, vm) {
        Some(host) => on_lost_host(state, vm, host),
        None => of_status(state, vm).and(of_host(state, vm)).and(of_volumes(state, vm)).and(of_import(state, vm)),
    };
    if health.alerts.is_empty() && vm.backups.pending() == Some(vm.backups.overdue) {
        let late = Health::new(Grade::Degraded, "its backup is overdue, because the one before has not ended")
            .remedy("'trefoil task list' shows that one. Mend what it waits for, or lengthen the schedule.");
        return health.and(late.alert("backup-overdue", vm.id, format!("The backup of VM {} is overdue.", vm.name)));
    }
    if vm.backups.reason.is_empty() {
        return health;
    }
    let failed = Health::new(Grade::Degraded, format!("its last backup failed: {}", vm.backups.reason))
        .remedy("Remove the cause, then back it up again.");
    let sentence = format!("VM {} was not backed up: {}.", vm.name, vm.backups.reason);
    // A machine that is down has one alert, about that.
    let failed = if health.alerts.is_empty() { failed.alert("backup-failed", vm.id, sentence) } else { failed };
    health.and(failed)
}

/// Returns the machine's host, if that is lost. Nothing that needs the machine's guest or disk can be done then.
pub fn lost_host<'a>(state: &'a State, vm: &Vm) -> Option<&'a Node> {
    host(state, vm).filter(|node| node.state == NodeState::Lost)
}

/// Returns why the machine has its status. The stored reason of a machine that waits for a lost host does not count: its owner's
/// next request erases it, and it goes out of date when backups or the host's maintenance change.
pub fn reason_of(state: &State, vm: &Vm) -> String {
    match lost_host(state, vm) {
        _ if vm.deletion_waits => format!("it is deleted when its copy is safe; 'backup cancel {}' keeps it", vm.name),
        Some(host) if state.awaits_other_host(vm) => {
            let colon = if vm.reason.is_empty() { "" } else { ": " };
            format!(
                "its host {} was lost, and keeps its disk until another host takes it{colon}{}",
                host.name, vm.reason
            )
        }
        Some(host) if vm.status() == Status::Lost => state.why_it_is_lost(vm, host),
        None if vm.waits_for_copy() => {
            format!("it waits for the copy that is being made of it; 'backup cancel {}' ends that", vm.name)
        }
        None if vm.starts_on_resume && vm.reason.is_empty() => Health::of_suspended_tenant().reason,
        None => {
            let waits = vm.reason.is_empty() && vm.in_transition();
            let behind = || waits.then(|| applied::of_vm(state, vm, host(state, vm)?)).flatten();
            let why = Some(of_volumes(state, vm).reason).filter(|why| !why.is_empty());
            why.or_else(behind).unwrap_or_else(|| vm.reason.to_string())
        }
        Some(_) => vm.reason.to_string(),
    }
}

/// Says which volume a machine waits for before it starts. The alert is the volume's or the pool's.
fn of_volumes(state: &State, vm: &Vm) -> Health {
    let awaited = state.awaited_volume(vm).filter(|_| matches!(vm.status(), Status::Creating | Status::Starting));
    let Some(volume) = awaited else { return Health::default() };
    let Health { grade, reason, remedy, .. } = of_volume(state, volume);
    let reason = state.rebuilding_is_open().unwrap_or(reason);
    let colon = if reason.is_empty() { "" } else { ": " };
    Health::new(grade.max(Grade::Changing), format!("it waits for volume {}{colon}{reason}", volume.name))
        .remedy(remedy)
}

/// Says that a VM still needs the files that it was imported from. Its original must stay off meanwhile.
fn of_import(state: &State, vm: &Vm) -> Health {
    let found = state.volumes_of(vm.id).find_map(|it| Some((it, it.overlay.as_ref()?)));
    let Some((disk, overlay)) = found.filter(|_| vm.status() != Status::Deleting) else {
        return Health::default();
    };
    let (name, pool) = (&vm.name, state.pool_name(disk.pool));
    let depends = format!("depends on its old files, such as {pool}:{}", overlay.file.path);
    let target = overlay.copies_to.map_or(pool, |it| state.pool_name(it));
    let by_hand = format!("'trefoil vm move-disk {name} {target}' copies them");
    let (why, remedy) = match (&vm.move_failure, vm.status()) {
        _ if vm.disk_move.is_some() || vm.backups.moves_to.is_some() => {
            ("which are being copied".into(), "Leave its original off until that has ended.".into())
        }
        _ if overlay.copies_to.is_none() => ("whose copy was cancelled".into(), format!("{by_hand}.")),
        (_, Status::Stopped) if vm.placement.is_none() => ("which are copied when it runs".into(), "Start it.".into()),
        (_, Status::Stopped) => ("which are copied when it runs".into(), format!("Start it, or {by_hand} now.")),
        (Some(failure), _) => {
            (format!("whose copy has failed: {}", failure.reason), "Remove the cause. It is tried again.".into())
        }
        (None, _) => (
            "whose copy waits for its turn, and for a second host with room".into(),
            format!("Wait, or stop it: then {by_hand}."),
        ),
    };
    let health = Health::new(Grade::Degraded, format!("it {depends}, {why}")).remedy(remedy);
    health.alert_with_effect("import-unfinished", vm.id, format!("VM {name} {depends}, {why}."), false)
}

/// Returns what a machine of [`State::waiting`] waits for; empty if that is the time `retry_at`.
pub fn next_try(state: &State, vm: &Vm) -> String {
    match lost_host(state, vm) {
        Some(host) if state.moves_when_resumed(host, vm) => format!("when {} is back, or recovery resumes", host.name),
        Some(host) if state.awaits_other_host(vm) => format!("when there is room, or {} is back", host.name),
        Some(host) => format!("when {} is back", host.name),
        None if vm.retry_at.is_some() => String::new(),
        None if state.may_be_elsewhere(vm.id).is_some() => "when all hosts have reported".into(),
        None if state.awaits_download(vm).is_some() => "when its disk is here".into(),
        None => "when there is room".into(),
    }
}

fn host<'a>(state: &'a State, vm: &Vm) -> Option<&'a Node> {
    state.nodes().get(&vm.placement?.node)
}

fn on_lost_host(state: &State, vm: &Vm, host: &Node) -> Health {
    let name = &host.name;
    let reason = match vm.status() {
        Status::Deleting => {
            return Health::new(Grade::Unknown, format!("its host {name} is lost, and removes it when it is back"))
                .remedy("'trefoil vm delete --force' does not wait for that.");
        }
        Status::Lost
            if (state.cannot_be_judged(host).is_none() && state.is_recoverable(host, vm))
                || (state.awaits_other_host(vm) && vm.reason.is_empty()) =>
        {
            return Health::new(Grade::Changing, format!("its host {name} is lost, so it goes to another"));
        }
        Status::Lost => reason_of(state, vm),
        _ => format!("its host {name} is lost"),
    };
    // 'vm recover' is refused in the first two cases.
    let remedy = match state.cluster().auto_recovery {
        _ if host.may_be_away() => format!("Wait until {name} is back."),
        AutoRecovery::Paused | AutoRecovery::PausedByLosses { .. } => {
            format!("Wait until {name} is back, or an operator runs 'trefoil recovery resume'.")
        }
        AutoRecovery::Active if state.awaits_other_host(vm) => {
            format!("Bring {name} back, or make room: it then starts from its backup.")
        }
        AutoRecovery::Active if state.tying_volume(vm).is_some() => {
            "Wait, or detach its local volumes with 'trefoil volume detach --force', and run 'trefoil vm recover'."
                .into()
        }
        AutoRecovery::Active if state.loses_nothing(vm) => {
            "Wait, or start it elsewhere with 'trefoil vm recover'.".into()
        }
        AutoRecovery::Active => "Wait, or give its disk up with 'trefoil vm recover'.".into(),
    };
    down(vm, "vm-lost", "is lost", &reason, &remedy)
}

fn of_status(state: &State, vm: &Vm) -> Health {
    let reason = &*vm.reason;
    match vm.status() {
        Status::Running => Health::default(),
        Status::Migrating if vm.phase == Some(Phase::Running) => Health::default(),
        Status::Stopped if vm.starts_on_resume => Health::of_suspended_tenant(),
        Status::Stopped | Status::Suspended => Health::new(Grade::Off, reason),
        Status::Failed if vm.is_failed_clone() => {
            down(vm, "vm-failed", "has failed", reason, "Delete it, and clone again.")
        }
        Status::Failed if vm.lacks_disk() => down(
            vm,
            "vm-failed",
            "has failed",
            reason,
            "'vm recover' makes it anew, from a backup or with --from-image.",
        ),
        Status::Failed => down(vm, "vm-failed", "has failed", reason, "Remove the cause, then start it again."),
        Status::Interrupted if vm.reason.code() == Some(ReasonCode::StartOrder) => {
            Health::new(Grade::Changing, reason).remedy("Wait, or start it now.")
        }
        Status::Interrupted if host(state, vm).is_some_and(|it| it.shut_down) => {
            Health::new(Grade::Changing, reason).remedy("It starts again when its host is back.")
        }
        Status::Interrupted => {
            let remedy = match vm.reason.code() {
                Some(ReasonCode::StoragePoolDown) => "It goes on when an operator has brought the storage pool back.",
                Some(ReasonCode::SourceChanged) => {
                    "Its original may run again. If the file was only touched, set its time back, and the VM goes on. Otherwise delete this VM, with all that it has written, and import it anew."
                }
                _ => "It goes on when an operator has made room on its host's disk.",
            };
            down(vm, "vm-interrupted", "stands still", reason, remedy)
        }
        Status::Pending if state.awaits_download(vm).is_some() => {
            down(vm, "vm-waiting", "cannot start yet", reason, "It starts by itself when the download has ended.")
        }
        Status::Pending if !reason.is_empty() => {
            let remedy = match state.waits_for_devices(vm) {
                true => "It starts by itself when one host has all its devices free.",
                false => "It starts by itself when a host has room. A smaller flavor may fit now.",
            };
            down(vm, "vm-waiting", "cannot start yet", reason, remedy)
        }
        Status::Lost => Health::new(Grade::Changing, "its host is back, and has not reported it yet"),
        Status::Creating => Health::new(Grade::Changing, reason).and(of_base(state, vm)),
        Status::Pending
        | Status::Suspending
        | Status::Resuming
        | Status::Stopping
        | Status::Starting
        | Status::Rebooting
        | Status::Migrating
        | Status::Deleting => Health::new(Grade::Changing, reason),
    }
}

/// Judges the image that a new disk is made from. The machine's host may still have it in its cache.
fn of_base(state: &State, vm: &Vm) -> Health {
    let base = state.images().get(&vm.base()).filter(|_| !state.has_only_volumes(vm));
    let judged = base.map(|image| (image, of_image(state, image)));
    match judged.filter(|(_, health)| health.grade == Grade::Down) {
        Some((image, health)) => {
            Health { grade: Grade::Unknown, ..health.through(&format!("its image {}", image.name)) }
        }
        None => Health::default(),
    }
}

/// Judges how far the last report of a host that is not lost can be trusted. The alert is the host's.
fn of_host(state: &State, vm: &Vm) -> Health {
    let Some(node @ Node { name, .. }) = host(state, vm) else { return Health::default() };
    match node.state {
        NodeState::Silent if !matches!(vm.status(), Status::Stopped | Status::Lost) => {
            Health::new(Grade::Unknown, format!("its host {name} sends no heartbeats"))
        }
        NodeState::AgentAway => {
            Health::new(Grade::Degraded, format!("the agent of its host {name} is away, so changes wait"))
        }
        _ => applied::of_vm(state, vm, node).map(|why| Health::new(Grade::Degraded, why)).unwrap_or_default(),
    }
}

fn down(vm: &Vm, kind: &'static str, what: &str, reason: &str, remedy: &str) -> Health {
    let sentence = format!("VM {} {what}{}{reason}.", vm.name, if reason.is_empty() { "" } else { ": " });
    let reason = if reason.is_empty() { format!("it {what}") } else { reason.into() };
    let has_served = (vm.existed && !vm.never_ran) || vm.loss.is_some();
    Health::new(Grade::Down, reason).remedy(remedy).alert_with_effect(kind, vm.id, sentence, has_served)
}
