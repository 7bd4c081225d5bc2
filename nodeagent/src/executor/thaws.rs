//! Thaws the guests that a copy has left frozen, again after each scan, and names those that stay so.
//!
//! This is no step: a thaw is owed whatever the assignment says, and also while the host has none.

use std::sync::Arc;

use futures::FutureExt;
use model::{Item, Unapplied, VmId};
use tokio::task::{JoinHandle, spawn_blocking};

use crate::hypervisor::{Hypervisor, Result};

const WHY: &str = "its file systems may still be frozen after a copy, because its guest agent confirms no thaw; \
    if that lasts, stop and start the machine";

#[derive(Default)]
pub(super) struct Thaws {
    attempt: Option<JoinHandle<Result<Vec<VmId>>>>,
    frozen: Vec<VmId>,
}

impl Thaws {
    /// Begins another attempt, unless one is under way. Never waits for a guest.
    pub fn try_again(&mut self, hypervisor: &Arc<dyn Hypervisor>) {
        if let Some(attempt) = &mut self.attempt {
            let Some(ended) = attempt.now_or_never() else { return };
            if let Ok(Ok(frozen)) = ended {
                self.frozen = frozen;
            }
        }
        let hypervisor = hypervisor.clone();
        self.attempt = Some(spawn_blocking(move || hypervisor.thaw_leftovers()));
    }

    pub fn failed(&self) -> impl Iterator<Item = Unapplied> {
        self.frozen.iter().map(|vm| Unapplied { item: Item::Vm(*vm), why: WHY.into() })
    }
}
