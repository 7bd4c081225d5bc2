//! Lets running simulated guests count on their volumes: each write is the number on the disk plus one.
//!
//! A guest asks nobody. It writes while its host is cut off from the quorum, and at once when its agent comes back. So only the
//! pool's fence and the guard stand between it and a volume's next owner, as with a real guest.

use super::{
    super::{Result, guest_dir::failed},
    Simulated,
    effect::Effect,
    now_nanos,
    record::{Power, SimGuest},
    volumes::{Place, give_back},
};
use crate::pool::{local::simulated as file, simulated::Written};

/// Pause between two writes. A takeover lasts many times as long, and the pool's log stays small.
const PERIOD_NANOS: u64 = 200_000_000;

impl Simulated {
    /// Lets each guest that runs make one write to each of its volumes.
    ///
    /// # Errors
    /// When a guest's record cannot be written.
    pub fn let_guests_write(&self) -> Result<()> {
        for guest in self.look()?.guests.values_mut().filter(|guest| guest.runs()) {
            give_back(&self.dirs, guest, |volume| volume.leaves)?;
            if !guest.is_idle {
                self.write_once(guest)?;
            }
        }
        Ok(())
    }

    /// Its caller is the guard, which must go on whatever fails here.
    pub(super) fn write_when_due(&self) {
        let (mut state, now) = (self.lock(), now_nanos());
        if now < state.wrote_nanos + PERIOD_NANOS || state.guests.values().all(|guest| guest.volumes.is_empty()) {
            return;
        }
        state.wrote_nanos = now;
        drop(state);
        if let Err(error) = self.let_guests_write() {
            tracing::warn!(%error, "simulated guests could not write");
        }
    }

    fn write_once(&self, guest: &mut SimGuest) -> Result<()> {
        for volume in guest.volumes.clone() {
            let written = match &volume.place {
                Place::File(path) => {
                    file::write_next(path).map(Written::Flushed).map_err(|e| failed("write", path, e).to_string())
                }
                Place::Pool(disk, Some(client)) => disk.write(*client).map_err(|error| error.to_string()),
                Place::Pool(_, None) => continue,
            };
            let why = match written {
                Ok(Written::Flushed(number)) => {
                    self.effects.wrote(guest, volume.volume, number);
                    continue;
                }
                Ok(Written::Waiting) => continue,
                Ok(Written::Refused) => "its client is fenced".into(),
                Err(why) => why,
            };
            tracing::warn!(vm = %guest.vm, volume = %volume.volume, why, "a simulated guest is paused by an I/O error");
            (guest.power, guest.has_io_error, guest.off_at_nanos) = (Power::Stalled, true, None);
            self.dirs.write(guest.vm, guest)?;
            self.effects.append(guest, Effect::Stall);
            break;
        }
        Ok(())
    }
}
