//! The file in which simulated guests and networks log what really happened, for a checker. Each line is a single append.

use std::{
    fs::OpenOptions,
    io::{self, Write},
    path::PathBuf,
};

use serde::Serialize;
use serde_json::json;

use crate::clock;

#[derive(Default)]
pub struct EffectLog {
    path: Option<PathBuf>,
    pub host: String,
}

impl EffectLog {
    pub fn new(path: Option<PathBuf>, host: String) -> Self {
        Self { path, host }
    }

    /// Logs that the host answers for a floating IP from now on.
    pub fn claim(&self, address: std::net::Ipv4Addr, epoch: u64) {
        let (time, host) = (clock::monotonic_nanos(), &self.host);
        self.write(json!({ "time_ns": time, "host": host, "effect": "claim", "address": address, "epoch": epoch }));
    }

    pub fn write(&self, line: impl Serialize) {
        let Some(path) = &self.path else { return };
        let write = || -> io::Result<()> {
            let text = serde_json::to_string(&line)? + "\n";
            OpenOptions::new().create(true).append(true).open(path)?.write_all(text.as_bytes())
        };
        if let Err(e) = write() {
            tracing::error!(error = %e, "the effect log has a gap");
        }
    }
}
