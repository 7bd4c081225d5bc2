//! Threads of their own for work that must not queue behind the requests of ten thousand hosts (ADR 0034).

use std::time::Duration;

use anyhow::{Context, Result};
use tokio::runtime::{Builder, Handle, Runtime};

/// Time for the threads to end. A thread that hangs on a disk is left behind.
const LAST_THREADS: Duration = Duration::from_secs(5);

pub(crate) struct Threads(Option<Runtime>);

impl Threads {
    pub fn start(name: &str, count: usize) -> Result<Self> {
        let runtime = Builder::new_multi_thread().worker_threads(count).thread_name(name).enable_all().build();
        Ok(Self(Some(runtime.with_context(|| format!("cannot start the {name} threads"))?)))
    }

    pub fn handle(&self) -> &Handle {
        self.0.as_ref().expect("it is taken at the end only").handle()
    }

    /// Waits for the threads, because RocksDB must be closed before the process ends.
    pub async fn stop(mut self) {
        let Some(runtime) = self.0.take() else { return };
        let stopped = tokio::task::spawn_blocking(|| runtime.shutdown_timeout(LAST_THREADS)).await;
        stopped.unwrap_or_else(|error| tracing::warn!(%error, "threads were not stopped"));
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        // After an error, do not wait for the threads.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}
