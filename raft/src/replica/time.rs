//! The cloud's time, as a member offers it.

use model::Timestamp;

use super::Replica;
use crate::{error::MembershipError, membership::Change};

impl Replica {
    /// Has the leader take its wall clock as the cloud's time, however far ahead that is.
    ///
    /// # Errors
    /// When no majority of the voters has that time, or it is before the cloud's.
    pub async fn accept_clock(&self) -> Result<(), MembershipError> {
        self.core.change(Change::AcceptClock).await
    }

    /// Waits a moment if [`Self::now`] may yet jump over the time in which no controller ran.
    pub async fn until_time_is_known(&self) {
        self.now();
        self.core.clock.until_confirmed().await;
    }

    /// Returns the cloud's time, as this controller carries it on. It does not jump when the wall clock is stepped.
    /// Do not call this inside [`Self::read`].
    pub fn now(&self) -> Timestamp {
        self.core.now()
    }
}
