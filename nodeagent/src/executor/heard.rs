//! Handles messages from the session even while a scan of the host is running.
//!
//! A scan can outlast a lease (ADR 0015): it may wait for a hung libvirtd to time out, or hash every image of the host. So a new
//! assignment takes effect at once, together with the permit of its incarnation. The scan continues, because it does not depend
//! on the desired state. A scan that restarted with each assignment might never finish.

use std::{
    io,
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

use model::{Assignment, steps::Scan};
use tokio::{sync::watch, time::timeout};

use super::{BUSY_SCAN_PERIOD, Executor, observe};
use crate::hypervisor::HypervisorError;

/// A scan that takes this long is reported.
const HANGS: Duration = Duration::from_secs(20);

pub struct Heard {
    assignments: watch::Receiver<Option<Arc<Assignment>>>,
    incarnation: watch::Receiver<u64>,
    /// True if an update arrived since the last scan began. That scan may then be older than the desired state.
    pub since_scan: bool,
}

pub enum Update {
    Assignment(Arc<Assignment>),
    Session,
}

impl Heard {
    /// Treats an assignment received before this call as a new update.
    pub fn new(mut assignments: watch::Receiver<Option<Arc<Assignment>>>, incarnation: watch::Receiver<u64>) -> Self {
        assignments.mark_changed();
        Self { assignments, incarnation, since_scan: false }
    }

    /// Marks the last assignment as new again, because it must now be applied differently.
    pub fn again(&mut self) {
        self.assignments.mark_changed();
    }

    /// Returns the next update; `None` when the session has ended for good. Cancel-safe.
    pub async fn next(&mut self) -> Option<Update> {
        let update = loop {
            tokio::select! {
                changed = self.incarnation.changed() => break changed.ok().map(|()| Update::Session)?,
                changed = self.assignments.changed() => {
                    changed.ok()?;
                    if let Some(new) = self.assignments.borrow_and_update().clone() {
                        break Update::Assignment(new);
                    }
                }
            }
        };
        self.since_scan = true;
        Some(update)
    }
}

impl Executor {
    pub(super) fn hear(&mut self, update: Update) -> io::Result<()> {
        match update {
            Update::Session => self.ledger.begin_session(),
            Update::Assignment(new) => self.obey(new)?,
        }
        Ok(())
    }

    /// Waits for a part of a scan, and applies updates that arrive meanwhile. Returns `None` when the session has ended for good.
    async fn hearing<T>(&mut self, heard: &mut Heard, part: impl Future<Output = T>) -> io::Result<Option<T>> {
        let mut part = pin!(part);
        loop {
            tokio::select! {
                found = &mut part => return Ok(Some(found)),
                update = heard.next() => match update {
                    Some(update) => self.hear(update)?,
                    None => return Ok(None),
                },
            }
        }
    }

    /// Scans the host. While the hypervisor keeps it waiting, the networks are scanned and changed by themselves.
    pub(super) async fn scan(&mut self, heard: &mut Heard) -> io::Result<Option<Result<Scan, HypervisorError>>> {
        heard.since_scan = false;
        let (host, began) = (self.host.clone(), Instant::now());
        let mut guests = pin!(observe::guests(&host, self.ledger.assignment().map(AsRef::as_ref)));
        loop {
            // A scan of the networks would wait for a step that works on one.
            if !self.ledger.works_on_networks() {
                let under = self.ledger.assignment().cloned();
                let Some(found) = self.hearing(heard, observe::networks(&host, under.as_deref())).await? else {
                    return Ok(None);
                };
                self.see_networks(found, under.as_deref());
            }
            if let Ok(scan) = self.hearing(heard, timeout(BUSY_SCAN_PERIOD, &mut guests)).await?.transpose() {
                return Ok(scan);
            }
            if began.elapsed() >= HANGS {
                self.lose_sight(began, format!("a scan of them and their images has taken over {} s", HANGS.as_secs()));
            }
            if self.heeds_permit() {
                heard.again();
            }
            self.finish_network_steps()?;
            self.reconcile_networks();
        }
    }
}
