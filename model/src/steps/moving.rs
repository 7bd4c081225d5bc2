//! The steps on both ends of a migration. The guest never runs on both hosts at once. A guest that has left runs on the source
//! again only if the migration is aborted. A guest that has arrived runs on the destination only after the hand-over. A VM whose
//! desired state is stopped moves as its disk file, by the same steps.
//!
//! ```text
//!  source:       on or off ── migrate, once ──► moved ── report ──► aborted: cancel, and the guest resumes or boots
//!  destination:  nothing ── prepare ──► arriving ──► arrived ── report ──► handed over: finish; aborted: remove
//! ```
//!
//! A migration is tried only once, because data from the first try would stay in the destination's disk. A retry is a new
//! migration with a new placement. Deliberately not here: when a guest moves, and which host owns it.

use super::{FoundPower, Memory, Next, Observed, Step, Subject, next};
use crate::{
    MoveEnd, Phase, Power, VmWish,
    command::{MoveOutcome, MoveReport, Report},
};

/// Returns whether a move must be finished before any other change that the owner wants for the guest.
pub(super) fn comes_first(wish: &VmWish, power: FoundPower, memory: Memory) -> bool {
    let midway = matches!(power, FoundPower::Arriving | FoundPower::Arrived | FoundPower::Moved);
    midway || (memory.leaving.is_some() && memory.leaving != end(wish))
}

pub(super) fn settle(wish: &VmWish, power: FoundPower, memory: Memory) -> Next {
    match power {
        FoundPower::Arriving => Next::Wait,
        FoundPower::Arrived => Next::Do(Step::FinishMigration { vm: wish.vm, run: wish.power == Power::Running }),
        FoundPower::Moved if may_have_left(wish, memory) => Next::Wait,
        _ => Next::Do(Step::CancelMigration(wish.vm)),
    }
}

/// Returns whether the guest was sent away in the move that is still assigned. The guest may then be complete at its destination
/// and be handed over at any moment. Its local state proves nothing, because a host that lost power may not know why a guest is
/// off. So the guest is not started here until the quorum has decided which host owns it.
pub(super) fn may_have_left(wish: &VmWish, memory: Memory) -> bool {
    memory.leaving.is_some() && memory.leaving == end(wish)
}

fn end(wish: &VmWish) -> Option<u64> {
    wish.moves.as_ref().map(|end| end.epoch)
}

/// Handles the source's side of a move. Sends the guest once it is in its desired power state.
pub(super) fn departure(generation: u64, wish: &VmWish, found: &Observed, out: &mut Vec<Step>) {
    let Some(end) = wish.moves.as_ref().filter(|_| wish.power != Power::Arriving) else { return };
    let Some(guest) = found.guest(wish) else { return nothing_departs(generation, wish, end, found, out) };
    if guest.epoch != wish.epoch {
        return;
    }
    let tried = found.memory(wish).leaving == Some(end.epoch);
    if tried && guest.power == FoundPower::Moved {
        return tell(wish, end, found, MoveOutcome::Left, out);
    }
    if found.leaving.contains(&wish.vm) {
        return;
    }
    if tried {
        let known = found.moves_failed.get(&wish.vm).filter(|(epoch, _)| *epoch == end.epoch);
        let reason = known.map_or("its agent began anew while it moved", |(_, reason)| reason);
        return tell(wish, end, found, MoveOutcome::Failed(reason.into()), out);
    }
    let as_wished = match next(wish, found) {
        Next::Rest { phase: Phase::Running | Phase::Suspended, .. } => true,
        // Report a guest that went down by itself first: its owner may want it on again.
        Next::Rest { phase: Phase::Stopped, .. } => wish.power == Power::Stopped,
        Next::Rest { .. } | Next::Do(_) | Next::Wait => false,
    };
    if as_wished && found.may_try(Subject::Vm(wish.vm), generation) {
        out.push(Step::Migrate { vm: wish.vm, epoch: end.epoch });
    }
}

/// Handles the move of a stopped VM that has no guest here. If the VM never ran, its partial resources are removed first, because a
/// start may still be in progress. If it has run, its data is gone. The move then fails, so that the VM does not boot with a blank
/// disk elsewhere.
fn nothing_departs(generation: u64, wish: &VmWish, end: &MoveEnd, found: &Observed, out: &mut Vec<Step>) {
    let memory = found.memory(wish);
    if wish.power != Power::Stopped {
        return;
    }
    if memory.ran {
        let reason = "it has run, and nothing of it is found here";
        tell(wish, end, found, MoveOutcome::Failed(reason.into()), out);
    } else if !memory.begun {
        tell(wish, end, found, MoveOutcome::Nothing, out);
    } else if found.may_try(Subject::Vm(wish.vm), generation) {
        out.push(Step::Remove(wish.vm));
    }
}

/// Handles the destination's side, until the hand-over.
pub(super) fn arrival(generation: u64, wish: &VmWish, found: &Observed, out: &mut Vec<Step>) {
    let Some(end) = &wish.moves else { return };
    let subject = Subject::Vm(wish.vm);
    match found.guest(wish) {
        Some(guest) if guest.epoch > wish.epoch => {}
        Some(guest) if guest.epoch < wish.epoch => {
            if found.may_try(subject, generation) {
                out.push(Step::Quarantine { vm: wish.vm, epoch: guest.epoch });
            }
        }
        Some(guest) => match guest.power {
            FoundPower::Arrived => tell(wish, end, found, MoveOutcome::Arrived, out),
            FoundPower::Arriving => {}
            _ => {
                let reason = "what had come went down before it was handed over";
                tell(wish, end, found, MoveOutcome::Failed(reason.into()), out);
            }
        },
        None => {
            if let Some(failure) = found.failure(wish) {
                return tell(wish, end, found, MoveOutcome::Failed(failure.reason.clone()), out);
            }
            let plugged = wish.nics.iter().all(|nic| found.networks.get(&nic.network) == Some(&true));
            let ready = plugged && found.holds(&wish.image);
            let expected = found.expected.get(&wish.vm) == Some(&wish.epoch);
            if ready && !expected && found.may_try(subject, generation) {
                out.push(Step::PrepareMigration(wish.vm));
            }
        }
    }
}

fn tell(wish: &VmWish, end: &MoveEnd, found: &Observed, outcome: MoveOutcome, out: &mut Vec<Step>) {
    out.extend(found.news(Report::Move(MoveReport { vm: wish.vm, epoch: end.epoch, outcome })));
}
