//! Simulates a guard that is never delayed: guests count as stopped at the end of the lease, even if this process was not running
//! at that time.

use super::{super::Result, Simulated, effect::Effect, now_nanos};
use crate::{
    clock,
    lease::{Permit, Verdict},
};

pub fn enforce(h: &Simulated, permit: &Permit, boottime_nanos: u64) -> Result<()> {
    let mut state = h.lock();
    let ended = [permit.until, state.lease_end_nanos].into_iter().find(|end| (1..=boottime_nanos).contains(end));
    state.lease_end_nanos = permit.until;
    let (slept, now) = (clock::boottime_nanos().saturating_sub(now_nanos()), now_nanos());
    let ended = ended.map_or(now, |end| end.saturating_sub(slept));
    for guest in state.guests.values_mut().filter(|guest| guest.is_on()) {
        let held = match permit.verdict(guest.vm, Some(guest.epoch), boottime_nanos) {
            Verdict::Stop => true,
            Verdict::Run => false,
            Verdict::Leave => continue,
        };
        if held != guest.held {
            guest.held = held;
            // A guest that was started after the lease ended ran until now.
            let stopped = if ended > guest.on_since_nanos { ended } else { now };
            let (effect, time) = if held { (Effect::Pause, stopped) } else { (Effect::Continue, now) };
            h.effects.append_at(time, guest, effect);
            h.dirs.write(guest.vm, guest)?;
        }
    }
    Ok(())
}
