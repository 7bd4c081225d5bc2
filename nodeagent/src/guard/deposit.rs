//! Keeps one file descriptor open from one agent to the next: the socket that owns the fail-closed table (ADR 0142).
//!
//! Each message to the guard is a byte with a descriptor: one to keep, or a socket on which to send the kept one back. The guard has
//! no right to change the table.

use std::{
    fs::{self, File, Permissions},
    io::{self, IoSlice, IoSliceMut},
    mem::MaybeUninit,
    os::{
        fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd},
        unix::{fs::PermissionsExt, net::UnixDatagram},
    },
    path::{Path, PathBuf},
    time::Duration,
};

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
    recvmsg, sendmsg,
};

const SOCKET: &str = "deposit.sock";
const KEEP: u8 = b'k';
const RETURN: u8 = b'r';
/// A guard that hangs delays the agent's start by this long.
const TIMEOUT: Duration = Duration::from_secs(2);
/// A new guard has nothing for at most this long.
const PERIOD: Duration = Duration::from_secs(1);

/// The guard's side.
pub struct Deposit(UnixDatagram);

impl Deposit {
    /// # Errors
    /// When the socket cannot be made.
    pub fn open(data: &Path) -> io::Result<Self> {
        let _ = fs::remove_file(data.join(SOCKET));
        let socket = by_short_path(data, |path| UnixDatagram::bind(path))?;
        fs::set_permissions(data.join(SOCKET), Permissions::from_mode(0o600))?;
        Ok(Self(socket))
    }

    /// Returns only with an error.
    pub fn serve(self) -> io::Error {
        let mut kept = None;
        loop {
            match receive(&self.0) {
                Ok((KEEP, Some(descriptor))) => kept = Some(descriptor),
                // An agent that does not read the answer has ended.
                Ok((RETURN, Some(agent))) => drop(send(agent, RETURN, kept.as_ref().map(AsFd::as_fd))),
                Err(error) if error.kind() != io::ErrorKind::Interrupted => return error,
                Ok(_) | Err(_) => {}
            }
        }
    }
}

/// Returns a copy of what the guard keeps; `None` without a guard, or if it has nothing.
pub fn fetch(data: &Path) -> Option<OwnedFd> {
    let (own, theirs) = UnixDatagram::pair().ok()?;
    own.set_read_timeout(Some(TIMEOUT)).ok()?;
    tell(data, RETURN, theirs.as_fd()).ok()?;
    receive(&own).ok()?.1
}

/// Gives the guard a copy to keep.
///
/// # Errors
/// When no guard listens.
pub fn store(data: &Path, descriptor: &OwnedFd) -> io::Result<()> {
    tell(data, KEEP, descriptor.as_fd())
}

/// Gives a copy to each guard that works, for as long as it is polled.
pub async fn keep_storing(data: PathBuf, descriptor: OwnedFd) {
    loop {
        // The supervisor reports a guard that is missing.
        let _ = store(&data, &descriptor);
        tokio::time::sleep(PERIOD).await;
    }
}

fn tell(data: &Path, kind: u8, descriptor: BorrowedFd) -> io::Result<()> {
    let socket = UnixDatagram::unbound()?;
    by_short_path(data, |path| socket.connect(path))?;
    send(socket, kind, Some(descriptor))
}

/// A socket's path may have only 107 bytes.
fn by_short_path<T>(data: &Path, open: impl FnOnce(&str) -> io::Result<T>) -> io::Result<T> {
    let directory = File::open(data)?;
    open(&format!("/proc/self/fd/{}/{SOCKET}", directory.as_raw_fd()))
}

fn send(socket: impl AsFd, kind: u8, descriptor: Option<BorrowedFd>) -> io::Result<()> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if descriptor.is_some() {
        control.push(SendAncillaryMessage::ScmRights(descriptor.as_slice()));
    }
    sendmsg(socket, &[IoSlice::new(&[kind])], &mut control, SendFlags::DONTWAIT | SendFlags::NOSIGNAL)?;
    Ok(())
}

fn receive(socket: &UnixDatagram) -> io::Result<(u8, Option<OwnedFd>)> {
    let (mut kind, mut space) = ([0], [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))]);
    let mut control = RecvAncillaryBuffer::new(&mut space);
    recvmsg(socket, &mut [IoSliceMut::new(&mut kind)], &mut control, RecvFlags::CMSG_CLOEXEC)?;
    let descriptor = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
        _ => None,
    });
    Ok((kind[0], descriptor))
}
