//! Chooses the cluster epoch of a rebuilt quorum, after asking what is left of the old one.

use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Result, ensure};
use api::{error::ErrorCode, tls};
use model::{INDICES_PER_SECOND, State, health::SAME_MILLIS};

use crate::core::former::answering;

/// Tolerated difference between clocks.
const TOLERANCE_SECONDS: u64 = SAME_MILLIS / 1000;
/// Step by which an epoch is put ahead of the clock, about two years. It is the same for all backups of a long time, so that a later
/// rebuilding still gets a higher epoch.
const STEP_SECONDS: u64 = 1 << 26;
/// Hosts that are asked for their epoch. All have the same, so one answer is enough.
const HOSTS_ASKED: usize = 32;

#[derive(Clone, Copy, Debug)]
pub enum Purpose {
    /// Nobody is asked, and nobody will obey.
    Trial,
    Real(Overrides),
    /// Nobody is asked, and only new hosts will obey.
    Practice,
}

/// The checks that an operator has overruled.
#[derive(Clone, Copy, Debug, Default)]
pub struct Overrides {
    pub ignore_running: bool,
    pub clock_is_right: bool,
}

/// Returns an epoch above all earlier ones. Log indices derived from it are also above all earlier indices.
pub(super) async fn next(state: &State, last: u64, ca_pem: &str, purpose: Purpose) -> Result<u64> {
    let now = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let time = state.now().0 / 1000;
    let mut known = time.max(last / INDICES_PER_SECOND).max(state.quorum().epoch);
    if let Purpose::Real(overrides) = purpose {
        ensure!(
            time <= now() + TOLERANCE_SECONDS || overrides.clock_is_right,
            "this machine's clock is {} s behind what the cloud has seen: set it, then try again. If it is right, and the cloud's \
             time was ahead, add --clock-is-right",
            time.saturating_sub(now())
        );
        let controllers = state.controllers().values().map(|row| row.address.clone()).collect();
        let hosts = state.nodes().values().map(|row| row.address.clone()).take(HOSTS_ASKED).collect();
        let (to_controllers, to_hosts) = (tls::client_tls_ca(ca_pem), tls::client_tls_ca(ca_pem).to(tls::HOST_NAME));
        let (controllers, hosts) = tokio::join!(answering(controllers, &to_controllers), answering(hosts, &to_hosts));
        if let Some((address, holder)) = controllers.first().filter(|_| !overrides.ignore_running) {
            let why = format!(
                "{} of this cloud still answers at {address}, and a rebuilding would make a second quorum. Stop it first, or join \
                 it. To try a backup, use 'controller init --trial'. To rebuild all the same, add --ignore-running",
                holder.name
            );
            return Err(ErrorCode::Precondition.error(why).into());
        }
        // A rebuilding that this state does not know of may have had a clock that was ahead.
        known = controllers.iter().chain(&hosts).map(|(_, holder)| holder.authority.epoch).fold(known, u64::max);
    }
    Ok(above(known, now()))
}

/// Returns the Unix second `now`, moved ahead by as many whole steps as it takes to pass `known`.
fn above(known: u64, now: u64) -> u64 {
    (now + known.saturating_sub(now + TOLERANCE_SECONDS).next_multiple_of(STEP_SECONDS)).max(known + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_rebuilding_gets_a_higher_epoch_also_in_a_cloud_that_is_ahead() {
        let (now, day) = (1_800_000_000, 86_400);
        assert_eq!((above(now - day, now), above(now + 5, now)), (now, now + 6));
        let first = above(now + 730 * day, now);
        assert!(first > now + 730 * day);
        for known in [now + 700 * day, first] {
            assert_eq!(above(known, now + day), first + day, "from an older backup, and from the rebuilt quorum");
        }
    }
}
