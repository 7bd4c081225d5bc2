//! The signals after which a command undoes what it has done, before it ends.

use std::{io, time::Duration};

use tokio::signal::unix::{Signal, SignalKind, signal};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interrupt {
    /// SIGINT or SIGTERM.
    Stop,
    /// SIGHUP: the terminal is gone.
    HangUp,
}

/// Catches the signals from its creation on, so none is lost between two waits.
pub struct Interrupts {
    interrupt: Signal,
    terminate: Signal,
    /// `None` under `nohup`.
    hang_up: Option<Signal>,
}

impl Interrupts {
    /// # Errors
    /// When a handler cannot be installed.
    pub fn catch() -> io::Result<Self> {
        let hang_up = (!ignores_hang_up()).then(|| signal(SignalKind::hangup())).transpose()?;
        Ok(Self { interrupt: signal(SignalKind::interrupt())?, terminate: signal(SignalKind::terminate())?, hang_up })
    }

    pub async fn next(&mut self) -> Interrupt {
        let Self { interrupt, terminate, hang_up } = self;
        tokio::select! {
            biased;
            _ = interrupt.recv() => Interrupt::Stop,
            _ = terminate.recv() => Interrupt::Stop,
            Some(()) = async { hang_up.as_mut()?.recv().await } => {
                // `eprintln!` would panic on the closed terminal, and so end the clean-up.
                let stderr_is_file = std::fs::metadata("/proc/self/fd/2").is_ok_and(|it| it.is_file());
                if let Some(null) = std::fs::File::create("/dev/null").ok().filter(|_| !stderr_is_file) {
                    let _ = nix::unistd::dup2_stderr(null);
                }
                Interrupt::HangUp
            }
        }
    }

    /// Returns a signal that has already come.
    pub async fn pending(&mut self) -> Option<Interrupt> {
        tokio::time::timeout(Duration::ZERO, self.next()).await.ok()
    }
}

fn ignores_hang_up() -> bool {
    let status = std::fs::read("/proc/self/status").unwrap_or_default();
    let status = String::from_utf8_lossy(&status);
    let mask = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    // The lowest bit is signal 1.
    mask.is_some_and(|it| it & 1 == 1)
}
