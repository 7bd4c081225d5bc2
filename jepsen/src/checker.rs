//! The checkers. Each checks one guarantee against a history. They are pure: no clock, no network, no randomness.

pub mod address;
pub mod balancer;
pub mod calm;
pub mod capacity;
pub mod floating;
pub mod home;
pub mod image;
pub mod ledger;
pub mod log;
pub mod register;
pub mod request;
pub mod rest;
pub mod revision;
pub mod set;
#[cfg(test)]
pub mod trial;
pub mod volume;
pub mod watch;

/// Verdict of a checker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// Nothing in the history speaks against the promise.
    Holds,
    /// The promise was broken; one sentence says how.
    Broken(String),
    /// The checker used up its budget without a result. This never counts as a pass.
    Undecided(String),
}

impl Finding {
    /// Returns the worse of two findings. `Broken` is worse than `Undecided`, and `Holds` is best.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        match (&self, &other) {
            (Self::Broken(_), _) => self,
            (_, Self::Broken(_)) => other,
            (Self::Undecided(_), _) => self,
            _ => other,
        }
    }
}
