//! The shared state of every drill: the cloud, the record and the pending repairs; also waits for observations.

use std::{io::Write, sync::Arc, time::Duration};

use anyhow::{Context, Result};
use api::{
    client::Client,
    error::ApiError,
    proto::{NodeRun, RecoveryPlan},
};
use tokio::time::{Instant, sleep};

use super::{
    forecast::VmOutcome,
    record::Record,
    repairs::Repairs,
    report::{Findings, LossSeen, Measure},
    timeline::{Micros, PhaseKind, Timeline},
};
use crate::Cloud;

/// Interval for polling the record. A poll sends no request.
const LOOK_AGAIN: Duration = Duration::from_millis(10);

pub struct Stage {
    /// `None` on a live cloud.
    pub cloud: Option<Cloud>,
    pub client: Client,
    pub record: Arc<Record>,
    /// Time that a fault lasts after its expected effect was seen.
    pub hold: Duration,
    /// True if everything but the fault is done.
    pub rehearsal: bool,
    pub max_outage: Option<Duration>,
    /// The name of the drill's own tenant.
    pub tenant: String,
    pub heals: Repairs,
    pub target: String,
    pub fault: String,
    pub findings: Findings,
    pub measures: Vec<Measure>,
    pub losses: Vec<LossSeen>,
    pub forecast: Option<RecoveryPlan>,
    pub vms: Vec<VmOutcome>,
    /// The run in which an installed cloud has staged the fault.
    pub node_run: Option<NodeRun>,
}

/// Prints a line on the error stream. A closed terminal or pipe must not end a drill before its repairs.
pub fn note(line: &str) {
    let _ = writeln!(std::io::stderr(), "{}", cli::output::printable(line));
}

impl Stage {
    /// Prints a message, and records it for the report.
    pub fn say(&self, what: &str) {
        self.record.mark(what);
        note(&format!("{:7.1} s  {what}", self.record.now() as f64 / 1e6));
    }

    /// Returns the local cloud that the drill runs on.
    ///
    /// # Errors
    /// On a live cloud.
    pub fn cloud(&mut self) -> Result<&mut Cloud> {
        self.cloud.as_mut().context("only the processes of a cloud of `trefoil up` can be reached")
    }

    /// Announces that the fault begins now. Returns the time, and whether to inject the fault: false in a rehearsal.
    pub fn begin_fault(&mut self, target: &str, fault: &str) -> (Micros, bool) {
        (self.target, self.fault) = (target.to_owned(), fault.to_owned());
        let only = if self.rehearsal { "rehearsal, nothing is done: " } else { "" };
        self.say(&format!("{only}{fault}"));
        (self.record.enter(PhaseKind::Fault), !self.rehearsal)
    }

    pub fn measure(&mut self, name: &'static str, micros: Micros, of: &str, target: Option<Duration>) {
        let target_micros = target.map(|target| Micros::try_from(target.as_micros()).unwrap_or(Micros::MAX));
        self.measures.push(Measure { name, micros, of: of.to_owned(), target_micros });
    }

    /// Waits until `look` finds something in the record. After `limit`, `what` counts as not recovered, and the drill continues.
    pub async fn expect<T>(&mut self, what: &str, limit: Duration, look: impl Fn(&Timeline) -> Option<T>) -> Option<T> {
        self.expect_of_vm("", what, limit, look).await
    }

    /// As `expect`, but stops waiting when somebody deletes that VM.
    pub async fn expect_of_vm<T>(
        &mut self,
        vm: &str,
        what: &str,
        limit: Duration,
        look: impl Fn(&Timeline) -> Option<T>,
    ) -> Option<T> {
        let asked = Instant::now();
        while !self.record.see().is_deleted(vm) {
            // Call `look` outside the `if`, so that the record is unlocked before the message is recorded.
            let seen = look(&self.record.see());
            if let Some(seen) = seen {
                self.say(what);
                return Some(seen);
            }
            if asked.elapsed() > limit {
                let sentence = format!("not within {} s: {what}", limit.as_secs());
                self.say(&sentence);
                self.findings.unrecovered.push(sentence);
                return None;
            }
            sleep(LOOK_AGAIN).await;
        }
        None
    }

    /// Polls until the answer is true. After `limit`, the awaited condition counts as not recovered.
    pub async fn reach(
        &mut self,
        what: &str,
        limit: Duration,
        mut ask: impl AsyncFnMut(&Client) -> Result<bool, ApiError>,
    ) {
        let (client, asked) = (self.client.clone().with_deadline(Duration::from_secs(2)), Instant::now());
        let mut seen = String::new();
        while asked.elapsed() < limit {
            match ask(&client).await {
                Ok(true) => return self.say(what),
                Ok(false) => {}
                Err(error) => seen = format!(" ({error})"),
            }
            sleep(LOOK_AGAIN * 10).await;
        }
        let sentence = format!("not within {} s: {what}{seen}", limit.as_secs());
        self.say(&sentence);
        self.findings.unrecovered.push(sentence);
    }

    /// Undoes all faults, the last one first. A repair that fails is reported, and the others still run.
    pub async fn heal(&mut self) {
        if self.heals.last().is_some() {
            self.record.enter(PhaseKind::Healing);
        }
        while let Some(heal) = self.heals.last() {
            self.say(&heal.to_string());
            if let Err(error) = heal.apply(self.cloud.as_mut(), &self.client).await {
                let sentence = format!("{heal}: {error:#}");
                self.say(&sentence);
                self.findings.unrecovered.push(sentence);
            }
            self.heals.pop();
        }
    }
}
