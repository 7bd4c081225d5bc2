//! Follows a machine until it reaches the wanted state, and shows its progress.

use std::{io::IsTerminal, time::Duration};

use api::{
    error::{ApiError, ErrorCode, ErrorKind},
    proto::{GetVmRequest, Vm},
    status::{HealthState, MigrationStage, VmStatus, VolumeStatus},
};
use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use tokio::time::{Instant, sleep};

use crate::{
    context::{Context, read},
    output::{Format, printable},
    quantity::{duration, duration_text},
};

/// Polling interval. Four polls a second look live to a person, and are no load for the controllers.
pub const LOOK_EVERY: Duration = Duration::from_millis(250);

/// Pauses for an eighth of the time waited so far, from 20 ms up to [`LOOK_EVERY`], so that a quick change is not seen late.
pub async fn pause(began: Instant) {
    sleep((began.elapsed() / 8).clamp(Duration::from_millis(20), LOOK_EVERY)).await;
}

/// A heartbeat that is this old may still tell of the copy before.
const PROGRESS_AGE: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, Args)]
pub struct WaitArgs {
    /// Wait until the change is done, with live progress (the default on a terminal)
    #[arg(long, conflicts_with = "no_wait")]
    wait: bool,
    /// Return when the change is accepted (the default in a pipe, where a copy is awaited until its moment is fixed)
    #[arg(long)]
    no_wait: bool,
    /// Longest time to wait
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "10m")]
    wait_timeout: Duration,
}

impl WaitArgs {
    /// Returns the options of a command that always waits, for at most `limit`.
    #[cfg(feature = "agent")]
    pub fn within(limit: Duration) -> Self {
        Self { wait: true, no_wait: false, wait_timeout: limit }
    }

    /// Returns the end of the wait, counted from now.
    pub fn deadline(&self) -> Instant {
        Instant::now() + self.wait_timeout
    }

    pub fn limit(&self) -> Duration {
        self.wait_timeout
    }

    pub fn wanted(&self, context: &Context) -> bool {
        self.wait || (!self.no_wait && context.is_watched())
    }

    /// Returns whether the user has typed `--wait`.
    pub fn is_explicit(&self) -> bool {
        self.wait
    }

    /// Returns whether a command that makes a copy waits at least until its moment is fixed. A script's next step may write.
    pub fn awaits_moment(&self) -> bool {
        !self.no_wait
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Goal<'a> {
    /// The machine has this status.
    Status(VmStatus),
    /// The machine does not exist any more.
    Gone,
    /// The backup with this number has finished or was given up.
    BackedUp(u32),
    /// The copy with this number has its moment: no later write gets into it. The time is that of the request.
    Captured(u32, Instant),
    /// The machine has moved to the placement with this epoch, and has the status that it had before.
    Moved(u64),
    /// The machine runs, is suspended, or is stopped: whichever its owner wants.
    AtRest,
    /// The move of the root disk has ended, in either pool.
    DiskMoved,
    /// The guest has got its new cards and CDs and let go of the removed ones, or that was given up.
    Devices,
    /// The change of the disk with this name has ended, well or not.
    Disk(&'a str),
    /// The clone has its disks, and is at rest.
    Cloned,
}

/// Returns the machine as it was last seen; `None` when it is gone.
///
/// # Errors
/// `failed` with its reason when it will not come true by itself, `timeout` when it did not in time, or what the
/// controllers say.
pub async fn until(context: &Context, vm: &Vm, goal: Goal<'_>, args: &WaitArgs) -> Result<Option<Vm>, ApiError> {
    until_deadline(context, vm, goal, args, args.deadline()).await
}

/// Does the same as [`until`], as part of a wait that began earlier.
pub async fn until_deadline(
    context: &Context,
    vm: &Vm,
    goal: Goal<'_>,
    args: &WaitArgs,
    give_up: Instant,
) -> Result<Option<Vm>, ApiError> {
    let (bar, began) = (progress_bar(), Instant::now());
    // Ask by id: a new machine may take the name of a deleted one.
    let body = GetVmRequest { tenant: context.tenant.clone(), vm: vm.id.clone(), stale: false };
    let (mut told, mut doubted) = (String::new(), String::new());
    loop {
        let found = match read!(context, get_vm, body.clone()) {
            Ok(found) => Some(found),
            Err(error) if error.kind == ErrorKind::NotFound && goal == Goal::Gone => None,
            Err(error) => return Err(error),
        };
        if let Some(outcome) = judge(found.as_ref(), goal) {
            bar.finish_and_clear();
            return outcome.map(|()| found);
        }
        if let Some(vm) = &found {
            show(&bar, vm);
            // Standard error is for one JSON error when the output is JSON.
            if has_failed_once(vm) && vm.reason != told && context.format == Format::Table {
                told.clone_from(&vm.reason);
                bar.suspend(|| eprintln!("{}", printable(&format!("{} '{}' has not started: {told}", vm.id, vm.name))));
            }
            if let Some(doubt) = doubt(vm).filter(|doubt| *doubt != doubted) {
                bar.suspend(|| note(context, &doubt));
                doubted = doubt;
            }
            if Instant::now() >= give_up {
                bar.finish_and_clear();
                let time = duration_text(u64::try_from(args.wait_timeout.as_millis()).unwrap_or(u64::MAX));
                return Err(ApiError::timeout(format!("after {time} {} is still {}", vm.id, unfinished(vm, goal))));
            }
        }
        pause(began).await;
    }
}

/// Returns the outcome, or `None` while there is something to wait for.
fn judge(vm: Option<&Vm>, goal: Goal) -> Option<Result<(), ApiError>> {
    let Some(vm) = vm else { return Some(Ok(())) };
    let copying = vm.progress.as_ref().filter(|it| it.step == "back up");
    let reached = match goal {
        // The copy of an imported VM's disks begins as soon as it runs, and may take hours.
        Goal::Status(VmStatus::Running) if vm.status() == VmStatus::Migrating => !vm.moves_disk_to.is_empty(),
        Goal::Status(wanted) => wanted == vm.status(),
        Goal::AtRest => rests(vm),
        Goal::DiskMoved => vm.moves_disk_to.is_empty() && rests(vm),
        Goal::Devices => !vm.devices_pending && vm.devices_problem.is_empty(),
        Goal::Disk(name) => vm.disk(name).is_none_or(|disk| disk.change.is_empty()),
        Goal::Cloned => vm.cloned_from.is_empty() && rests(vm),
        // A start waits for the copy.
        Goal::Captured(_, asked_at) => vm.status() == VmStatus::Stopped || is_being_copied(copying, asked_at),
        Goal::Gone | Goal::BackedUp(_) | Goal::Moved(_) => false,
    };
    if reached {
        return Some(Ok(()));
    }
    if goal == Goal::Devices && !vm.devices_pending {
        return Some(Err(ErrorCode::Failed.error(format!("{} '{}': {}", vm.id, vm.name, vm.devices_problem))));
    }
    if goal == Goal::Gone && vm.status() != VmStatus::Deleting {
        let why = vm.backups.as_ref().map(|it| it.reason.as_str()).filter(|it| !it.is_empty());
        return why.map(|why| Err(ErrorCode::Failed.error(format!("the copy of {} failed: {why}", vm.name))));
    }
    if let (Goal::BackedUp(number) | Goal::Captured(number, _), Some(backups)) = (goal, &vm.backups)
        && vm.cloned_from.is_empty()
        && backups.answered >= number
    {
        let failed = || ErrorCode::Failed.error(format!("the backup of {} failed: {}", vm.name, backups.reason));
        return Some(if backups.reason.is_empty() { Ok(()) } else { Err(failed()) });
    }
    if is_out_of_reach(vm, goal) {
        return Some(Err(ErrorCode::Failed.error(format!("{} '{}' is {}{}", vm.id, vm.name, vm.status, because(vm)))));
    }
    if let Goal::Moved(epoch) = goal {
        let moves = vm
            .migration
            .as_ref()
            .is_some_and(|migration| migration.epoch == epoch && migration.stage() == MigrationStage::Moving);
        let here = vm.epoch >= epoch && rests(vm);
        let failed = || ErrorCode::Failed.error(format!("{} '{}' was not moved: {}", vm.id, vm.name, vm.move_failure));
        if here || (!moves && vm.epoch < epoch) {
            return Some(if here { Ok(()) } else { Err(failed()) });
        }
    }
    // A machine with a time for its next try is not given up by the cloud, so keep waiting.
    let given_up = vm.status() == VmStatus::Failed && vm.retry_at_millis == 0;
    given_up.then(|| Err(ErrorCode::Failed.error(format!("{} '{}' failed{}", vm.id, vm.name, because(vm)))))
}

/// Returns whether a host counts the bytes of the copy that was asked for at this time. It begins to when the moment is fixed.
pub fn is_being_copied(progress: Option<&api::proto::Progress>, asked_at: Instant) -> bool {
    progress.is_some() && asked_at.elapsed() >= PROGRESS_AGE
}

fn rests(vm: &Vm) -> bool {
    // A machine that is to stay stopped has that status while its new root volume is still being made.
    matches!(vm.status(), VmStatus::Running | VmStatus::Suspended | VmStatus::Stopped)
        && vm.root_volume().is_none_or(|root| root.status() != VolumeStatus::Creating)
}

/// Returns whether the goal, which is not reached, cannot be reached before somebody acts.
fn is_out_of_reach(vm: &Vm, goal: Goal) -> bool {
    // A lost machine is "changing" while its host is back, or while it is about to be placed elsewhere.
    let waits_for_its_host =
        vm.status() == VmStatus::Lost && vm.health.as_ref().is_none_or(|health| health.state() == HealthState::Down);
    // Another user, or the guest itself, has asked for another state since.
    let is_overruled = vm.status() == VmStatus::Deleting || (matches!(goal, Goal::Status(_)) && rests(vm));
    goal != Goal::Gone && (waits_for_its_host || is_overruled)
}

/// Returns why the cloud cannot say how the machine is. The wait goes on.
fn doubt(vm: &Vm) -> Option<String> {
    let health = vm.health.as_ref().filter(|health| health.state() == HealthState::Unknown)?;
    Some(format!("{}: {}. {}", vm.name, health.reason, health.remedy).trim_end().into())
}

/// Says what a machine is still doing.
fn unfinished(vm: &Vm, goal: Goal) -> String {
    match goal {
        Goal::Devices => "changing its cards, CDs or disks".into(),
        Goal::Disk(name) => format!("{} disk '{name}'", vm.disk(name).map_or("changing", |disk| &disk.change)),
        _ => format!("{}{}", vm.status, because(vm)),
    }
}

/// Tells a person something beside the result. When the output is JSON, standard error is kept for one JSON error.
pub fn note(context: &Context, text: &str) {
    if context.format == Format::Table {
        eprintln!("{}", printable(text));
    }
}

/// Returns whether the machine's reason is the cause of a failed start that the cloud tries again.
fn has_failed_once(vm: &Vm) -> bool {
    let tries = matches!(vm.status(), VmStatus::Creating | VmStatus::Starting)
        && vm.reason_code() == Some(api::ReasonCode::StartRetried);
    tries || vm.retry_at_millis > 0
}

fn because(vm: &Vm) -> String {
    if vm.reason.is_empty() { String::new() } else { format!(": {}", vm.reason) }
}

fn show(bar: &ProgressBar, vm: &Vm) {
    let progress = vm.progress.clone().unwrap_or_default();
    let step = if progress.step.is_empty() { &vm.reason } else { &progress.step };
    bar.set_position(u64::from(progress.percent.min(100)));
    bar.set_prefix(printable(&format!("{} {}", vm.name, vm.status)).into_owned());
    bar.set_message(printable(step).into_owned());
}

pub fn progress_bar() -> ProgressBar {
    if !std::io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let bar = ProgressBar::new(100);
    if let Ok(style) = ProgressStyle::with_template("{spinner} {prefix} [{bar:20}] {percent:>3}% {elapsed} {wide_msg}")
    {
        bar.set_style(style.progress_chars("=> "));
    }
    bar.enable_steady_tick(Duration::from_millis(100));
    bar
}

#[cfg(test)]
mod tests {
    use api::proto::{Migration, VmBackups};

    use super::*;

    fn vm(status: &str, retry_at_millis: u64) -> Vm {
        let reason = "no room".to_owned();
        Vm { id: "vm-1".into(), name: "web".into(), status: status.into(), reason, retry_at_millis, ..Vm::default() }
    }

    #[test]
    fn waiting_ends_at_once_when_the_goal_is_out_of_reach() {
        let said = |vm: &Vm, goal| judge(Some(vm), goal).map(|outcome| outcome.unwrap_err().message);
        let lost = |state: &str| {
            let health = api::proto::Health { state: state.into(), ..Default::default() };
            let backups = VmBackups { asked: 1, ..VmBackups::default() };
            Vm { health: Some(health), backups: Some(backups), ..vm("lost", 0) }
        };
        for goal in [Goal::Status(VmStatus::Running), Goal::AtRest, Goal::BackedUp(1), Goal::Moved(9)] {
            assert_eq!(said(&lost("down"), goal).unwrap(), "vm-1 'web' is lost: no room");
            assert!(said(&vm("deleting", 0), goal).unwrap().contains("is deleting"));
        }
        assert_eq!(said(&lost("changing"), Goal::Status(VmStatus::Running)), None);
        assert_eq!(said(&vm("deleting", 0), Goal::Gone), None);
        assert!(said(&vm("stopped", 0), Goal::Status(VmStatus::Running)).unwrap().contains("is stopped"));
    }

    #[test]
    fn a_card_that_the_guest_keeps_is_waited_for_and_named() {
        let asked = Vm { devices_pending: true, devices_problem: "it keeps the card".into(), ..vm("running", 0) };
        assert_eq!(judge(Some(&asked), Goal::Devices), None);
        let kept = judge(Some(&Vm { devices_pending: false, ..asked }), Goal::Devices).unwrap().unwrap_err();
        assert_eq!(kept.message, "vm-1 'web': it keeps the card");
        assert_eq!(judge(Some(&vm("running", 0)), Goal::Devices), Some(Ok(())));
    }

    #[test]
    fn waiting_ends_with_the_goal_or_when_the_cloud_has_given_up() {
        let running = Goal::Status(VmStatus::Running);
        assert_eq!(judge(Some(&vm("running", 0)), running), Some(Ok(())));
        assert_eq!(judge(Some(&Vm { moves_disk_to: "nas".into(), ..vm("migrating", 0) }), running), Some(Ok(())));
        assert_eq!(judge(None, Goal::Gone), Some(Ok(())));
        assert_eq!(judge(Some(&Vm { moves_disk_to: "fast".into(), ..vm("stopped", 0) }), Goal::DiskMoved), None);
        assert_eq!(judge(Some(&vm("stopped", 0)), Goal::DiskMoved), Some(Ok(())));
        let root = api::proto::VmVolume { root: true, status: "creating".into(), ..Default::default() };
        assert_eq!(judge(Some(&Vm { volumes: vec![root], ..vm("stopped", 0) }), Goal::AtRest), None);
        for going_on in [vm("creating", 0), vm("pending", 5), vm("failed", 5)] {
            assert_eq!(judge(Some(&going_on), running), None, "{}", going_on.status);
        }
        let backups = |answered, reason: &str| {
            let backups = VmBackups { asked: 2, answered, reason: reason.into(), ..VmBackups::default() };
            Vm { backups: Some(backups), ..vm("running", 0) }
        };
        assert_eq!(judge(Some(&backups(1, "")), Goal::BackedUp(2)), None);
        assert_eq!(judge(Some(&backups(2, "")), Goal::BackedUp(2)), Some(Ok(())));
        assert!(judge(Some(&backups(2, "no space")), Goal::BackedUp(2)).unwrap().is_err());
        let moving = |stage: &str, epoch| {
            let migration = Migration { stage: stage.into(), epoch: 9, ..Migration::default() };
            Vm { epoch, migration: Some(migration), move_failure: "no route".into(), ..vm("running", 0) }
        };
        assert_eq!(judge(Some(&Vm { status: "migrating".into(), ..moving("moving", 7) }), Goal::Moved(9)), None);
        assert_eq!(judge(Some(&Vm { status: "resuming".into(), ..moving("handed-over", 9) }), Goal::Moved(9)), None);
        assert_eq!(judge(Some(&moving("handed-over", 9)), Goal::Moved(9)), Some(Ok(())));
        let off = Vm { status: "stopped".into(), ..moving("handed-over", 9) };
        assert_eq!(judge(Some(&off), Goal::Moved(9)), Some(Ok(())), "it stays stopped");
        let error = judge(Some(&moving("given-up", 7)), Goal::Moved(9)).unwrap().unwrap_err();
        assert_eq!(error.message, "vm-1 'web' was not moved: no route");
        let error = judge(Some(&vm("failed", 0)), running).unwrap().unwrap_err();
        assert_eq!((error.code.as_str(), error.message.as_str()), ("failed", "vm-1 'web' failed: no room"));
    }
}
