//! The ways into a real guest. Console output is read from QEMU's log, and input goes to QEMU's socket (ADR 0050).

use std::{
    io::{self, Read, Write},
    net::Shutdown,
    os::unix::net::UnixStream,
    path::Path,
    time::{Duration, Instant},
};

use model::VmId;

use super::{
    super::{
        HypervisorError, Result,
        access::{ConsoleOutput, GuestAccess},
        domain_xml::console_socket,
    },
    Libvirt,
};

/// Time for a guest to read one input. An emulated guest on a busy host needs a part of a second.
const INPUT_LIMIT: Duration = Duration::from_secs(3);

impl GuestAccess for Libvirt {
    fn read_console(&self, vm: VmId, offset: Option<u64>, max_bytes: usize) -> Result<ConsoleOutput> {
        self.dirs.read_console(vm, offset, max_bytes)
    }

    fn write_console(&self, vm: VmId, data: &[u8]) -> Result<()> {
        type_into(&console_socket(&self.dirs.paths(vm).console), data).map_err(|e| {
            HypervisorError::Transient(match e.kind() {
                io::ErrorKind::WouldBlock => format!("{vm} does not read its serial console"),
                _ => format!("the serial console of {vm} cannot be reached: {e}"),
            })
        })
    }
}

/// Returns when QEMU closes the connection, which it does after the guest has read all input. Closing first would lose the rest.
fn type_into(socket: &Path, data: &[u8]) -> io::Result<()> {
    let mut stream = UnixStream::connect(socket)?;
    stream.set_write_timeout(Some(INPUT_LIMIT))?;
    stream.set_read_timeout(Some(INPUT_LIMIT))?;
    stream.write_all(data)?;
    stream.shutdown(Shutdown::Write)?;
    let began = Instant::now();
    // Discard the output that comes meanwhile: it is in the log too.
    while stream.read(&mut [0; 4096])? > 0 {
        if began.elapsed() > INPUT_LIMIT {
            return Err(io::ErrorKind::WouldBlock.into());
        }
    }
    Ok(())
}
