//! The error of work on guests and their files.

#[derive(Debug, thiserror::Error)]
pub enum HypervisorError {
    /// The hypervisor's daemon is unreachable at the moment. The state of the guests is unknown.
    #[error("the hypervisor cannot be reached: {0}")]
    Unreachable(String),
    /// Trying again, here or elsewhere, may help.
    #[error("{0}")]
    Transient(String),
    /// Every further attempt will fail the same way.
    #[error("{0}")]
    Permanent(String),
}

pub type Result<T> = std::result::Result<T, HypervisorError>;
