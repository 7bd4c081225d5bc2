//! Follows a volume until a change has ended, and shows its progress.

use api::{
    error::{ApiError, ErrorCode},
    proto::{Progress, Volume},
    status::VolumeStatus,
};
use indicatif::ProgressBar;
use tokio::time::Instant;

use super::get;
use crate::{
    context::Context,
    output::printable,
    quantity::{exact_duration_text, size_text},
    wait::{WaitArgs, note, pause, progress_bar},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::commands) enum Goal<'a> {
    Made,
    /// The machine with this id has the volume.
    Attached(&'a str),
    /// The machine with this id has it no longer. Empty: no machine had it.
    Detached(&'a str),
    /// The volume has at least this size.
    Grown(u64),
    BackedUp,
    /// The backup that was asked for at this time has its moment.
    Captured(Instant),
    /// A move has put another volume in its place.
    Replaced,
    /// The wait ends with `not-found`.
    Gone,
}

/// Returns the volume as it was last seen.
///
/// # Errors
/// `failed` with its reason when the change did not end as asked, `timeout` when it is still under way, or what the controllers say.
pub(in crate::commands) async fn until(
    context: &Context,
    id: &str,
    goal: Goal<'_>,
    wait: &WaitArgs,
    give_up: Instant,
) -> Result<Volume, ApiError> {
    let (bar, mut told) = (Bar::new(wait, give_up), String::new());
    loop {
        let volume = get(id.into(), context).await?;
        if let Some(outcome) = judge(&volume, goal) {
            return outcome.map(|()| volume);
        }
        if let Some(trouble) = trouble(&volume).filter(|trouble| *trouble != told) {
            bar.shown.suspend(|| note(context, &trouble));
            told = trouble;
        }
        bar.pause(&volume.name, doing(&volume, goal), &volume.reason, volume.progress.as_ref()).await?;
    }
}

/// The progress bar and the time limit of one wait. The bar is cleared however the wait ends.
pub(super) struct Bar<'a> {
    shown: ProgressBar,
    wait: &'a WaitArgs,
    began: Instant,
    give_up: Instant,
}

impl<'a> Bar<'a> {
    pub fn new(wait: &'a WaitArgs, give_up: Instant) -> Self {
        Self { shown: progress_bar(), wait, began: Instant::now(), give_up }
    }

    /// Shows how a thing is, and pauses until the next look.
    ///
    /// # Errors
    /// `timeout` after the time limit.
    pub async fn pause(
        &self,
        name: &str,
        doing: &str,
        reason: &str,
        progress: Option<&Progress>,
    ) -> Result<(), ApiError> {
        if Instant::now() >= self.give_up {
            let limit = exact_duration_text(u64::try_from(self.wait.limit().as_millis()).unwrap_or(u64::MAX));
            return Err(ApiError::timeout(format!("after {limit} '{name}' is still {doing}{}", because(reason))));
        }
        self.shown.set_position(progress.map_or(0, |progress| progress.percent.min(100).into()));
        self.shown.set_prefix(printable(&format!("{name} {doing}")).into_owned());
        self.shown.set_message(printable(reason).into_owned());
        pause(self.began).await;
        Ok(())
    }
}

impl Drop for Bar<'_> {
    fn drop(&mut self) {
        self.shown.finish_and_clear();
    }
}

/// Returns the outcome, or `None` while there is something to wait for.
fn judge(volume: &Volume, goal: Goal) -> Option<Result<(), ApiError>> {
    let failed = |what: &str, reason: &str| {
        Some(Err(ErrorCode::Failed.error(format!("{} '{}' {what}{}", volume.id, volume.name, because(reason)))))
    };
    match (goal, volume.status()) {
        (Goal::Gone, VolumeStatus::Deleting) => None,
        (Goal::Gone, _) => failed("stays", &volume.backup_reason),
        (Goal::Captured(at), _) if crate::wait::is_being_copied(volume.progress.as_ref(), at) => Some(Ok(())),
        (Goal::Captured(_), _) => judge(volume, Goal::BackedUp),
        (Goal::Detached(vm), _) if vm.is_empty() || volume.vm_id != vm => Some(Ok(())),
        (Goal::Detached(_), VolumeStatus::Attaching | VolumeStatus::Attached) => {
            failed("was attached again meanwhile", "")
        }
        (Goal::Detached(_), _) => None,
        (_, VolumeStatus::Failed) => failed("has failed", &volume.reason),
        (_, VolumeStatus::Deleting) => failed("is being deleted", ""),
        (Goal::Made, status) => (status != VolumeStatus::Creating).then_some(Ok(())),
        (Goal::Attached(vm), VolumeStatus::Attached) if volume.vm_id == vm => Some(Ok(())),
        (Goal::Attached(vm), VolumeStatus::Creating | VolumeStatus::Attaching) if volume.vm_id == vm => None,
        (Goal::Attached(_), _) => failed("was not attached", &volume.reason),
        (Goal::Grown(bytes), _) if volume.size_bytes >= bytes => Some(Ok(())),
        (Goal::Grown(bytes), _) if volume.wanted_bytes >= bytes => None,
        (Goal::Grown(_), _) => failed(&format!("still has {}", size_text(volume.size_bytes)), &volume.reason),
        (Goal::Replaced, _) if !volume.moves_to.is_empty() => None,
        (Goal::Replaced, _) if !volume.successor_id.is_empty() => Some(Ok(())),
        (Goal::Replaced, _) => failed("stays in its pool", &volume.reason),
        (Goal::BackedUp, _) if volume.backing_up => None,
        (Goal::BackedUp, _) if volume.backup_reason.is_empty() && !volume.newest_backup.is_empty() => Some(Ok(())),
        (Goal::BackedUp, _) => failed("was not backed up", &volume.backup_reason),
    }
}

fn doing<'a>(volume: &'a Volume, goal: Goal) -> &'a str {
    match goal {
        Goal::Grown(_) => "growing",
        Goal::Replaced if !volume.backing_up => "being copied",
        Goal::BackedUp | Goal::Captured(_) | Goal::Replaced => "being backed up",
        Goal::Made | Goal::Attached(_) | Goal::Detached(_) | Goal::Gone => &volume.status,
    }
}

/// Returns what holds the change up, if a person can do something about it. The wait goes on.
fn trouble(volume: &Volume) -> Option<String> {
    let health = volume.health.as_ref().filter(|health| !health.remedy.is_empty())?;
    Some(format!("{}: {}. {}", volume.name, health.reason, health.remedy))
}

pub(super) fn because(reason: &str) -> String {
    if reason.is_empty() { String::new() } else { format!(": {reason}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn volume(status: &str, vm_id: &str) -> Volume {
        let (status, vm_id, reason) = (status.into(), vm_id.into(), "why".into());
        Volume { id: "vol-1".into(), name: "db".into(), status, vm_id, reason, ..Volume::default() }
    }

    fn said(volume: &Volume, goal: Goal) -> String {
        judge(volume, goal).map_or("waits".into(), |outcome| outcome.map_or_else(|it| it.message, |()| "done".into()))
    }

    #[test]
    fn a_wait_ends_with_its_own_change() {
        let (attached, detached) = (Goal::Attached("vm-1"), Goal::Detached("vm-1"));
        for (status, vm, goal, expected) in [
            ("creating", "", Goal::Made, "waits"),
            ("attaching", "vm-2", Goal::Made, "done"),
            ("failed", "", Goal::Made, "vol-1 'db' has failed: why"),
            ("deleting", "", Goal::Made, "vol-1 'db' is being deleted"),
            ("creating", "vm-1", attached, "waits"),
            ("attached", "vm-1", attached, "done"),
            ("attached", "vm-2", attached, "vol-1 'db' was not attached: why"),
            ("detaching", "vm-1", attached, "vol-1 'db' was not attached: why"),
            ("detaching", "vm-1", detached, "waits"),
            ("failed", "vm-1", detached, "waits"),
            ("attaching", "vm-2", detached, "done"),
            ("attached", "vm-1", detached, "vol-1 'db' was attached again meanwhile"),
            ("ready", "", Goal::Detached(""), "done"),
            ("deleting", "", Goal::Gone, "waits"),
        ] {
            assert_eq!(said(&volume(status, vm), goal), expected, "{status} {vm} {goal:?}");
        }
    }

    #[test]
    fn growth_and_a_backup_that_were_given_up_fail() {
        let sized = |size: u64, wanted: u64| Volume {
            size_bytes: size << 30,
            wanted_bytes: wanted << 30,
            ..volume("ready", "")
        };
        let seen = [(1, 2), (2, 3), (1, 1)].map(|(size, wanted)| said(&sized(size, wanted), Goal::Grown(2 << 30)));
        assert_eq!(seen, ["waits", "done", "vol-1 'db' still has 1 GiB: why"]);
        let backed = |backing_up, reason: &str| {
            let newest_backup = "backup-vol-1-1".into();
            Volume { backing_up, backup_reason: reason.into(), newest_backup, ..volume("ready", "") }
        };
        let seen =
            [(true, "old"), (false, ""), (false, "no space")].map(|(is, why)| said(&backed(is, why), Goal::BackedUp));
        assert_eq!(seen, ["waits", "done", "vol-1 'db' was not backed up: no space"]);
    }
}
