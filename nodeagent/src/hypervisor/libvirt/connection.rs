//! The connections to libvirtd. They are opened on demand and dropped when dead. libvirt's errors are converted to this crate's.
//!
//! libvirtd may restart at any moment without affecting its guests. A call on a dead connection fails as `Unreachable`, and the
//! next call reconnects. Calls may run concurrently.

use std::{
    ops::Deref,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    thread,
};

use virt::{
    connect::Connect,
    error::{Error, ErrorNumber},
    event,
};

use super::super::{HypervisorError, Result};

/// Keepalive interval. After three intervals without an answer from libvirtd, the connection is dropped and calls fail instead of
/// hanging.
const KEEPALIVE_SECONDS: i32 = 5;
const KEEPALIVE_COUNT: u32 = 3;

/// Gives each user a connection of its own, for two reasons. libvirtd stops reading a connection that has five calls in progress
/// (`max_client_requests`), and so misses its keepalives. And the client of libvirt 9.0 can crash if two threads wait on a connection
/// whose keepalive times out. A user makes at most two calls at a time: a long one, and one that watches it.
pub struct Connection {
    uri: String,
    /// A live connection is never closed, because rehearsals end with theirs. The agent's limits on parallel steps bound the list.
    open: Mutex<Vec<Arc<Connect>>>,
    losses: AtomicU64,
}

/// One use of a connection. Its clones count as the same use.
#[derive(Clone)]
#[expect(clippy::redundant_allocation, reason = "the inner count is that of the uses")]
pub struct InUse(Arc<Arc<Connect>>);

impl Deref for InUse {
    type Target = Connect;

    fn deref(&self) -> &Connect {
        &self.0
    }
}

impl Connection {
    /// Prepares a libvirt connection that is opened on first use.
    ///
    /// # Errors
    /// Permanent, when the URI has a NUL byte; nothing is opened yet.
    pub fn new(uri: &str) -> Result<Self> {
        if uri.contains('\0') {
            return Err(HypervisorError::Permanent("the libvirt URI has a NUL byte".into()));
        }
        Ok(Self { uri: uri.into(), open: Mutex::default(), losses: AtomicU64::new(0) })
    }

    /// Returns a connection that appears to be alive. It may still fail when used.
    pub fn get(&self) -> Result<InUse> {
        let mut open = self.open.lock().unwrap_or_else(|e| e.into_inner());
        if open.extract_if(.., |connect| !connect.is_alive().unwrap_or(false)).count() > 0 {
            tracing::warn!(uri = self.uri, "the connection to libvirtd was lost");
            self.losses.fetch_add(1, Ordering::Relaxed);
        }
        // The list holds one reference, and a use another.
        if let Some(connect) = open.iter().find(|connect| Arc::strong_count(connect) == 1) {
            return Ok(InUse(Arc::new(connect.clone())));
        }
        run_event_loop();
        let connect = Connect::open(Some(&self.uri)).map_err(|e| HypervisorError::Unreachable(e.message().into()))?;
        // Only remote drivers support keepalive. A driver inside this process cannot become unreachable.
        if let Err(e) = connect.set_keep_alive(KEEPALIVE_SECONDS, KEEPALIVE_COUNT) {
            tracing::debug!(error = e.message(), "no keep-alive on this connection");
        }
        if open.is_empty() {
            tracing::info!(uri = self.uri, "connected to libvirtd");
        }
        let connect = Arc::new(connect);
        open.push(connect.clone());
        Ok(InUse(Arc::new(connect)))
    }

    /// Returns a number that changes whenever a connection was lost.
    pub fn number(&self) -> u64 {
        self.losses.load(Ordering::Relaxed)
    }

    /// Translates an error of a call on `connect` into one for the caller.
    pub fn explain(&self, connect: &Connect, doing: &str, error: Error) -> HypervisorError {
        let text = format!("{doing}: {}", error.message());
        if !connect.is_alive().unwrap_or(false) {
            return HypervisorError::Unreachable(text);
        }
        match error.code().known() {
            Some(ErrorNumber::NoConnect) => HypervisorError::Unreachable(text),
            Some(
                ErrorNumber::XmlError
                | ErrorNumber::XmlDetail
                | ErrorNumber::ConfigUnsupported
                | ErrorNumber::InvalidArg
                | ErrorNumber::NoSupport,
            ) => HypervisorError::Permanent(text),
            _ => HypervisorError::Transient(text),
        }
    }
}

/// True when the domain is not there: never defined, or gone since it was listed.
pub fn is_missing(error: &Error) -> bool {
    error.code().known() == Some(ErrorNumber::NoDomain)
}

/// True when the domain is not in the state that the call needs.
pub fn is_wrong_state(error: &Error) -> bool {
    error.code().known() == Some(ErrorNumber::OperationInvalid)
}

/// libvirt's client needs a running event loop for keep-alive. One for the whole process, before the first open.
fn run_event_loop() {
    static STARTED: OnceLock<()> = OnceLock::new();
    STARTED.get_or_init(|| {
        // Errors come back from each call; libvirt need not print them too.
        virt::error::clear_error_callback();
        if let Err(e) = event::event_register_default_impl() {
            tracing::warn!(error = e.message(), "no event loop for libvirt: a hung libvirtd will not be noticed");
            return;
        }
        let run = || {
            while event::event_run_default_impl().is_ok() {}
            tracing::error!("libvirt's event loop has ended");
        };
        if let Err(e) = thread::Builder::new().name("libvirt-events".into()).spawn(run) {
            tracing::warn!(error = %e, "no thread for libvirt's event loop");
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sixteen_steps_at_once_share_no_connection() {
        let connection = Connection::new("test:///default").unwrap();
        let opened = || connection.open.lock().unwrap().len();
        let uses: Vec<_> = (0..16).map(|_| connection.get().unwrap()).collect();
        assert_eq!(opened(), 16);
        drop(uses);
        let clones = vec![connection.get().unwrap(); 100];
        assert!(!std::ptr::eq::<Connect>(&*connection.get().unwrap(), &*clones[0]), "it is in use");
        assert_eq!((opened(), connection.number()), (16, 0));
    }
}
