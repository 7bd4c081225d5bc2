//! Freezes a guest's file systems for the moment of a copy. A machine's backup and the snapshots of its volumes take turns, because
//! a thaw ends every freeze.

use std::thread;

use model::{Consistency, VmId};

use super::{
    super::Result,
    Libvirt, Record,
    domain_job::{self, GLANCE},
    handle::Handle,
    lock,
};

/// Calls `work` with the guest frozen, if its guest agent answers. Returns its result, whether the guest was frozen, and the result
/// of the thaw.
pub fn around<T>(
    h: &Libvirt,
    vm: VmId,
    domain: &Handle,
    work: impl FnOnce() -> T,
) -> Result<(T, Consistency, Result<()>)> {
    let _turn = loop {
        match Turn::take(h, vm) {
            Some(turn) => break turn,
            None => thread::sleep(GLANCE),
        }
    };
    // Records the freeze first, so that the guest is thawed even if this agent dies.
    h.amend(vm, |record| record.frozen = true)?;
    match domain_job::freeze(&domain.domain) {
        Ok(()) => Ok((work(), Consistency::Frozen, thaw(h, vm, domain))),
        Err(e) => {
            tracing::info!(%vm, reason = e.message(), "the guest was not frozen; its backup is as after a power failure");
            let done = work();
            // Thaws anyway, because the freeze may have succeeded with a late response.
            let _ = domain_job::thaw(&domain.domain);
            Ok((done, Consistency::Crash, h.amend(vm, |record| record.frozen = false)))
        }
    }
}

/// Thaws a guest that an earlier agent or attempt left frozen.
pub fn thaw_leftover(h: &Libvirt, vm: VmId, domain: &Handle) -> Result<()> {
    let Some(_turn) = Turn::take(h, vm) else { return Ok(()) };
    if h.dirs.read::<Record>(vm)?.is_some_and(|record| record.frozen) { thaw(h, vm, domain) } else { Ok(()) }
}

fn thaw(h: &Libvirt, vm: VmId, domain: &Handle) -> Result<()> {
    match domain.call("thawing", domain_job::thaw) {
        // The guest may hang, or be booting: the next backup or agent tries again.
        Err(e) if domain.seen()?.is_on() => Err(e),
        _ => h.amend(vm, |record| record.frozen = false),
    }
}

/// The right to freeze and thaw one guest.
struct Turn<'a>(&'a Libvirt, VmId);

impl<'a> Turn<'a> {
    fn take(h: &'a Libvirt, vm: VmId) -> Option<Self> {
        let is_free = lock(&h.freezing).insert(vm);
        is_free.then(|| Self(h, vm))
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        lock(&self.0.freezing).remove(&self.1);
    }
}
