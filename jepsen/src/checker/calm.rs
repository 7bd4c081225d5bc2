//! Checks what must go on under a fault that leaves a connected majority: writes, and the guests of hosts that reach it.

use crate::{
    checker::Finding,
    effect::{self, Effect},
    history::{Kind, Operation},
    nemesis::{Fault, Outcome},
};

const SECOND: u64 = 1_000_000_000;
/// Time after a fault in which a pause may still be its doing: a lease, and the return of a session.
const AFTERMATH: u64 = 10 * SECOND;

/// Checks that a write was acknowledged during each fault that left a connected majority.
pub fn writes(operations: &[Operation], faults: &[Outcome]) -> Finding {
    let wrote = |fault: &Outcome| {
        let is_within = |it: &Operation| it.start >= fault.began && it.end <= fault.healed;
        operations.iter().any(|it| it.outcome == Kind::Ok && it.f.is_write() && is_within(it))
    };
    let silent = faults.iter().find(|fault| fault.doubt.is_empty() && fault.must_write && !wrote(fault));
    silent.map_or(Finding::Holds, |it| Finding::Broken(format!("no write was acknowledged during '{}'", it.fault)))
}

/// Checks that a guard pauses a guest only because of a fault that may have kept its host from a leader.
pub fn guests(effects: &[Effect], faults: &[Outcome]) -> Finding {
    let spares_hosts = |it: &Outcome| {
        it.must_write
            && matches!(
                it.fault,
                Fault::Kill(_) | Fault::Pause(_) | Fault::Membership(_) | Fault::Theft(_) | Fault::Operator(_)
            )
    };
    let is_excused = |time: u64| {
        faults.iter().any(|it| !spares_hosts(it) && (it.began..it.settled.saturating_add(AFTERMATH)).contains(&time))
    };
    // The last fault of a run breaks all controllers, some time before it counts as begun.
    let end = faults.iter().rfind(|it| it.fault != Fault::AllButMajority).map_or(0, |it| it.settled);
    let paused = effects.iter().find(|it| it.kind == effect::Kind::Pause && it.time < end && !is_excused(it.time));
    paused.map_or(Finding::Holds, |Effect { vm, host, time, .. }| {
        Finding::Broken(format!("{host} has paused {vm} at {:.1} s", *time as f64 / SECOND as f64))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{checker::trial::operation, history::Function, nemesis::processes::Whom};

    fn kill(whom: Whom, began: u64) -> Outcome {
        Outcome {
            fault: Fault::Kill(whom),
            hit: Vec::new(),
            began: began * SECOND,
            healed: (began + 5) * SECOND,
            settled: (began + 6) * SECOND,
            evidence: String::new(),
            doubt: String::new(),
            must_write: whom == Whom::Leader,
            broken: String::new(),
            write_gap: 0.0,
        }
    }

    #[test]
    fn only_a_fault_that_leaves_no_majority_excuses_silence_and_pauses() {
        let last = Outcome { fault: Fault::AllButMajority, ..kill(Whom::All, 60) };
        let faults = [kill(Whom::All, 10), kill(Whom::Leader, 40), last];
        let wrote =
            |at: u64| writes(&[operation(Function::Write, "k", json!(1), Kind::Ok, at * SECOND, at * SECOND)], &faults);
        assert_eq!([12, 42].map(|at| wrote(at) == Finding::Holds), [false, true]);
        let paused =
            |at: u64| guests(&[Effect { time: at * SECOND, kind: effect::Kind::Pause, ..Effect::default() }], &faults);
        assert_eq!([5, 15, 45, 55].map(|at| paused(at) == Finding::Holds), [false, true, false, true]);
    }
}
