//! The ways into a guest that need no network. Owners use them directly; they are no part of an assignment.

use std::net::IpAddr;

use model::VmId;

use super::Result;

/// A part of a console's log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsoleOutput {
    pub data: Vec<u8>,
    /// Offset in bytes at which the next part begins.
    pub next: u64,
}

/// What a guest's agent says. Nothing of it is checked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GuestFacts {
    pub hostname: String,
    /// Name and version of the operating system.
    pub system: String,
    pub kernel: String,
    /// Without loopback and link-local ones.
    pub addresses: Vec<IpAddr>,
}

/// Calls block, some for as long as the guest makes them wait.
pub trait GuestAccess {
    /// Reads the serial console's log from `offset`, or its end. Never waits for the guest.
    fn read_console(&self, vm: VmId, offset: Option<u64>, max_bytes: usize) -> Result<ConsoleOutput>;
    /// Types on the serial console. Fails when the guest is off, or does not read; a part may have been typed then.
    fn write_console(&self, vm: VmId, data: &[u8]) -> Result<()>;
    /// Asks the guest's agent. Fails when there is none, or it does not answer.
    fn facts(&self, vm: VmId) -> Result<GuestFacts>;
    /// Has the guest's agent set a user's password; `hash` is as in /etc/shadow. Fails as `facts`, and for an unknown user.
    fn set_password(&self, vm: VmId, user: &str, hash: &str) -> Result<()>;
}
