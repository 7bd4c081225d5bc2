//! A fault that switches itself on and off in the background until it is stopped.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use tokio::task::JoinHandle;

/// A task that repeats a fault in cycles. The fault is fully undone at the end of each cycle.
pub struct Background {
    stop: Arc<AtomicBool>,
    task: JoinHandle<anyhow::Result<u64>>,
}

impl Background {
    /// Repeats `turn` until the task is stopped or a cycle fails.
    pub fn start<F>(mut turn: impl FnMut() -> F + Send + 'static) -> Self
    where
        F: Future<Output = anyhow::Result<()>> + Send,
    {
        let stop = Arc::new(AtomicBool::new(false));
        let told = stop.clone();
        let task = tokio::spawn(async move {
            let mut turns = 0;
            while !told.load(Ordering::Relaxed) {
                turn().await?;
                turns += 1;
            }
            Ok(turns)
        });
        Self { stop, task }
    }

    /// Stops the task after the current cycle; returns the number of cycles.
    ///
    /// # Errors
    /// When a turn has failed.
    pub async fn stop(self) -> anyhow::Result<u64> {
        self.stop.store(true, Ordering::Relaxed);
        self.task.await?
    }
}
