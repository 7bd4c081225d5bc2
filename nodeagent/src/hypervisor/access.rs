//! The ways into a guest that need no network. Owners use them directly; they are no part of an assignment.

use model::VmId;

use super::Result;

/// A part of a console's log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsoleOutput {
    pub data: Vec<u8>,
    /// Offset in bytes at which the next part begins.
    pub next: u64,
}

/// Calls block, some for as long as the guest makes them wait.
pub trait GuestAccess {
    /// Reads the serial console's log from `offset`, or its end. Never waits for the guest.
    fn read_console(&self, vm: VmId, offset: Option<u64>, max_bytes: usize) -> Result<ConsoleOutput>;
    /// Types on the serial console. Fails when the guest is off, or does not read; a part may have been typed then.
    fn write_console(&self, vm: VmId, data: &[u8]) -> Result<()>;
}
