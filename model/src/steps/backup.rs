//! A copy of a machine's disk: made once for each number that is asked for, and told whatever came of it.

use super::{Next, Observed, Step, Subject, next};
use crate::{BackupWish, Power, Report, VmWish, command::BackupReport};

/// Backs up a VM that is here, on or off, once for each number. A failed backup is reported as well: the quorum decides
/// about another.
pub(super) fn backup(generation: u64, wish: &VmWish, found: &Observed, out: &mut Vec<Step>) {
    let Some(BackupWish { number, parent, .. }) = wish.backup else { return };
    let made = found.backups.get(&wish.vm).filter(|made| (made.epoch, made.number) == (wish.epoch, number));
    match made {
        Some(made) => out.extend(found.news(Report::Backup(made.clone()))),
        // A disk that was replaced while the VM was stopped is made at its next start. Nobody should wait for that.
        None if wish.power == Power::Stopped && found.guest(wish).is_none() => {
            let outcome = Err("its host has no disk of it; start it first".into());
            out.extend(found.news(Report::Backup(BackupReport { vm: wish.vm, epoch: wish.epoch, number, outcome })));
        }
        // The data disks come first, so that the backup has them as they are wished.
        None if matches!(next(wish, found), Next::Do(Step::FitDisks { .. })) && !found.given_up(wish) => {}
        None => {
            let here = found.guest(wish).is_some_and(|guest| guest.epoch == wish.epoch);
            if here && wish.power != Power::Absent && found.may_try(Subject::Backup(wish.vm), generation) {
                out.push(Step::BackUp { vm: wish.vm, number, parent });
            }
        }
    }
}
