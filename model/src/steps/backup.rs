//! Backs up a VM's disk once per requested backup number, and reports the result, whether success or failure.

use super::{Next, Observed, Step, Subject, next};
use crate::{BackupWish, Power, Report, VmWish, command::BackupReport};

/// Backs up a VM on this host, running or stopped, once per requested backup number. A failure is reported as well, and the quorum
/// decides whether to request another backup.
pub(super) fn backup(generation: u64, wish: &VmWish, found: &Observed, out: &mut Vec<Step>) {
    let Some(BackupWish { number, parent, .. }) = wish.backup else { return };
    let made = found.backups.get(&wish.vm).filter(|made| (made.epoch, made.number) == (wish.epoch, number));
    match made {
        Some(made) => out.extend(found.news(Report::Backup(made.clone()))),
        // A disk that was replaced while the VM was stopped is only created at its next start. The backup must not wait for that.
        None if wish.power == Power::Stopped && found.guest(wish).is_none() => {
            let outcome = Err("its host has no disk of it; start it first".into());
            out.extend(found.news(Report::Backup(BackupReport { vm: wish.vm, epoch: wish.epoch, number, outcome })));
        }
        // Adjust the data disks first, so that the backup holds them in their desired state.
        None if matches!(next(wish, found), Next::Do(Step::FitDisks { .. })) && !found.given_up(wish) => {}
        None => {
            let here = found.guest(wish).is_some_and(|guest| guest.epoch == wish.epoch);
            if here && wish.power != Power::Absent && found.may_try(Subject::Backup(wish.vm), generation) {
                out.push(Step::BackUp { vm: wish.vm, number, parent });
            }
        }
    }
}
