//! Periodically lets the hypervisor freeze machines for warm starts. Frozen machines are a cache, so no assignment lists them
//! (ADR 0064).

use std::{sync::Arc, time::Duration};

use model::Assignment;
use tokio::{sync::watch, task::spawn_blocking, time::sleep};

use crate::host::Host;

/// Pause between two steps of the freezer. A machine that boots to be frozen yields to a tenant's machine within this time.
const PAUSE: Duration = Duration::from_secs(1);

/// Runs the freezer for as long as it is polled.
pub async fn run(host: Arc<Host>, assignments: watch::Receiver<Option<Arc<Assignment>>>) -> anyhow::Result<()> {
    loop {
        sleep(PAUSE).await;
        let Some(reserved) = assignments.borrow().as_deref().map(reserved) else { continue };
        let hypervisor = host.hypervisor.clone();
        if let Err(error) = spawn_blocking(move || hypervisor.keep_warm(reserved)).await? {
            tracing::warn!(%error, "a machine could not be frozen");
        }
    }
}

fn reserved(assignment: &Assignment) -> u64 {
    let sizes = assignment.vms.iter().map(|vm| vm.size).chain(assignment.rehearsals.iter().map(|it| it.size));
    sizes.map(|size| size.memory_bytes).fold(0, u64::saturating_add)
}
