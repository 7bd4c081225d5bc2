//! Keeps on disk when each guest was last seen to run, and reports the outages that follow (ADR 0120).

use std::path::{Path, PathBuf};

use model::{Report, permit::Verdict, steps::Uptime};
use serde::{Deserialize, Serialize};
use tokio::task::{JoinHandle, spawn_blocking};

use super::Executor;
use crate::{attachment::CloudTime, clock, durable};

/// Least pause between two writes. It is a little less than that between two scans of a host at rest.
const SAVE_MILLIS: u64 = 4_000;

#[derive(Clone, Default, Serialize, Deserialize)]
struct Record {
    /// Lets the next agent go on without a controller. After a reboot it is wrong, but then no guest runs before a session.
    time: Option<CloudTime>,
    uptime: Uptime,
}

pub struct Outages {
    path: PathBuf,
    record: Record,
    /// What was last written, when, and by which task.
    saved: (Uptime, u64, Option<JoinHandle<()>>),
    has_repeated: bool,
}

impl Outages {
    /// A record that cannot be read counts as empty. It must not keep guests from starting.
    pub fn open(data: &Path) -> Self {
        let path = data.join("uptime.json");
        let record: Record =
            durable::read(&path).ok().flatten().and_then(|it| serde_json::from_slice(&it).ok()).unwrap_or_default();
        Self { path, saved: (record.uptime.clone(), 0, None), record, has_repeated: false }
    }

    fn save(&mut self, now: u64) {
        let (last, at, task) = &self.saved;
        if now < at + SAVE_MILLIS
            || *last == self.record.uptime
            || task.as_ref().is_some_and(|task| !task.is_finished())
        {
            return;
        }
        let (path, record) = (self.path.clone(), self.record.clone());
        let task = spawn_blocking(move || {
            if let Err(error) =
                serde_json::to_vec(&record).map_err(Into::into).and_then(|it| durable::replace(&path, &it))
            {
                tracing::warn!(%error, "when the guests ran cannot be noted");
                // An old record would make an outage of all the time since.
                let _ = std::fs::remove_file(&path);
            }
        });
        self.saved = (self.record.uptime.clone(), now, Some(task));
    }
}

impl Executor {
    pub(super) fn note_uptime(&mut self) {
        let (outages, assignment) = (&mut self.outages, self.ledger.assignment().map(AsRef::as_ref));
        // A session tells the time before its first assignment, or never.
        if assignment.is_some() {
            outages.record.time = self.host.view.attachment.time();
        }
        let Some((then, since)) = outages.record.time else { return };
        let (permit, millis, nanos) = (self.host.leases.permit(), clock::boottime_millis(), clock::boottime_nanos());
        let (uptime, report) = (&mut outages.record.uptime, |outage| self.outbox.report(Report::Outage(outage)));
        if !std::mem::replace(&mut outages.has_repeated, true) {
            uptime.recent().for_each(report);
        }
        let is_paused = |vm, epoch| permit.verdict(vm, Some(epoch), nanos) == Verdict::Stop;
        let now = then.plus_millis(millis.saturating_sub(since));
        uptime.see(now, assignment, self.ledger.observed(), is_paused).into_iter().for_each(report);
        outages.save(millis);
    }
}
