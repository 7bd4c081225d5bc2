//! The report of a drill, and its verdict. The code is pure: the same observations give the same report.
//!
//! The verdict is `unknown` if the fault is not proved to have happened, or if the observations are insufficient. That never
//! counts as a pass. Failures are reported before unknowns.

use std::{collections::BTreeSet, fmt};

use api::proto::{NodeRun, RecoveryPlan};
use serde::Serialize;

use super::{
    forecast::{VmOutcome, unforeseen_losses},
    kind::Kind,
    timeline::{Latency, Micros, Overlap, PhaseKind, Timeline},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    Passed,
    /// Undecided: the fault is not proved, or the observations were not good enough.
    Unknown,
    Failed,
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Passed => "passed",
            Self::Unknown => "unknown",
            Self::Failed => "failed",
        })
    }
}

/// Findings of a drill, a sentence each.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Findings {
    /// Proof that the fault really happened, from a source other than the drill.
    pub evidence: Vec<String>,
    pub doubts: Vec<String>,
    /// Rules that must always hold and were broken.
    pub broken: Vec<String>,
    /// Things that should have recovered and did not.
    pub unrecovered: Vec<String>,
}

#[derive(Clone, Debug, Serialize)]
pub struct Measure {
    /// Name of the measure, equal in each run, so that runs can be compared.
    pub name: &'static str,
    pub micros: Micros,
    /// Subject of the measure, such as a machine or a host.
    pub of: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target_micros: Option<Micros>,
}

/// Data that a machine lost when it was re-created elsewhere.
#[derive(Clone, Debug, Serialize)]
pub struct LossSeen {
    pub vm: String,
    /// Time from its newest backup to the fault; `None`: it was re-created from its first image.
    pub window_millis: Option<u64>,
}

#[derive(Clone, Debug, Default, Serialize)]
pub struct Surroundings {
    /// The directory of a cloud on one machine, or the controllers of a live one.
    pub cloud: String,
    pub live: bool,
    pub hypervisor: String,
    pub controllers: usize,
    pub hosts: usize,
    pub machines: usize,
    /// Processor and cores of this machine.
    pub machine: String,
    pub version: String,
}

#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct ClientSeen {
    pub writes_before: Latency,
    pub reads_before: Latency,
    /// Latency of writes from the fault until it was healed.
    pub writes_during: Latency,
    pub reads_during: Latency,
    /// The longest gap between acknowledged writes, from the fault to the end of the drill.
    pub write_gap_micros: Micros,
}

#[derive(Clone, Debug, Serialize)]
pub struct Report {
    pub drill: Kind,
    pub verdict: Verdict,
    pub began_at_millis: u64,
    /// Target of the fault, and what was done to it.
    pub target: String,
    pub fault: String,
    pub surroundings: Surroundings,
    #[serde(flatten)]
    pub findings: Findings,
    pub measures: Vec<Measure>,
    pub losses: Vec<LossSeen>,
    /// What the cloud expected of the loss of the host, just before the fault.
    pub forecast: Option<RecoveryPlan>,
    pub vms: Vec<VmOutcome>,
    /// The run in which an installed cloud has staged the fault.
    pub node_run: Option<NodeRun>,
    pub client: ClientSeen,
    pub overlaps: Vec<Overlap>,
    /// True if the hosts' own processes were observed, to see where the machines really ran.
    pub truth: bool,
    pub timeline: Timeline,
}

/// Observations that a drill hands over at its end.
#[derive(Clone, Debug)]
pub struct Observed {
    pub drill: Kind,
    pub began_at_millis: u64,
    pub target: String,
    pub fault: String,
    pub surroundings: Surroundings,
    pub findings: Findings,
    pub measures: Vec<Measure>,
    pub losses: Vec<LossSeen>,
    pub forecast: Option<RecoveryPlan>,
    pub vms: Vec<VmOutcome>,
    pub node_run: Option<NodeRun>,
    pub truth: bool,
    /// Machines that must never run twice.
    pub exclusive: BTreeSet<String>,
    pub timeline: Timeline,
}

/// Minimum polls per second. Anything that a guest does in less than a tenth of a second may go unseen.
const LOOKS_PER_SECOND: u64 = 20;
/// A cloud that takes no write for this long has not outlasted the fault. Clients give a request up after this time.
const MAX_WRITE_GAP_MICROS: Micros = 30_000_000;

impl Report {
    pub fn of(seen: Observed) -> Self {
        let Observed { mut findings, timeline, exclusive, .. } = seen;
        let overlaps = timeline.overlaps(&exclusive);
        let client = client_seen(&timeline);
        for overlap in &overlaps {
            let [one, other] = &overlap.hosts;
            findings.broken.push(format!(
                "{} may never run twice and ran on {one} and {other} for {}",
                overlap.vm,
                seconds(overlap.to_micros - overlap.from_micros)
            ));
        }
        findings.broken.extend(seen.forecast.iter().flat_map(|plan| unforeseen_losses(plan, &seen.losses)));
        if seen.drill != Kind::LostMajority && client.write_gap_micros > MAX_WRITE_GAP_MICROS {
            findings.unrecovered.push(format!("the cloud took no write for {}", seconds(client.write_gap_micros)));
        }
        findings.doubts.extend(doubts(&findings, &timeline, &client, seen.truth));
        let mut report = Self {
            drill: seen.drill,
            verdict: judge(&findings),
            began_at_millis: seen.began_at_millis,
            target: seen.target,
            fault: seen.fault,
            surroundings: seen.surroundings,
            findings,
            measures: seen.measures,
            losses: seen.losses,
            forecast: seen.forecast,
            vms: seen.vms,
            node_run: seen.node_run,
            client,
            overlaps,
            truth: seen.truth,
            timeline,
        };
        for vm in &report.vms {
            let outage = |micros| Measure { name: "outage", micros, of: vm.vm.clone(), target_micros: None };
            report.measures.extend(vm.outage_micros.filter(|it| *it > 0).map(outage));
        }
        if report.timeline.phase(PhaseKind::Fault).is_some() {
            let (of, micros) = ("the background client".into(), report.client.write_gap_micros);
            report.measures.push(Measure { name: "longest time without a write", micros, of, target_micros: None });
        }
        report
    }
}

/// Fails a drill when anything broke or did not come back, even if other findings are unknown.
pub fn judge(findings: &Findings) -> Verdict {
    match findings {
        Findings { broken, unrecovered, .. } if !broken.is_empty() || !unrecovered.is_empty() => Verdict::Failed,
        Findings { doubts, .. } if !doubts.is_empty() => Verdict::Unknown,
        Findings { .. } => Verdict::Passed,
    }
}

fn doubts(findings: &Findings, timeline: &Timeline, client: &ClientSeen, truth: bool) -> Vec<String> {
    let mut doubts = Vec::new();
    // This doubt prevents a pass. A failure has its own reason, and often ends a drill before its evidence is gathered.
    if findings.evidence.is_empty() && judge(findings) != Verdict::Failed {
        doubts.push("nothing proves that the fault happened".to_owned());
    }
    if client.writes_before.done == 0 || client.reads_before.done == 0 {
        doubts.push("the background client had no success before the fault, so its trouble would prove nothing".into());
    }
    let looks = timeline.looks;
    if truth && looks.count * 1_000_000 < LOOKS_PER_SECOND * timeline.ended {
        let rate = looks.count as f64 * 1e6 / timeline.ended.max(1) as f64;
        doubts.push(format!("the hosts were looked at {rate:.0} times a second instead of {LOOKS_PER_SECOND}"));
    }
    doubts
}

fn client_seen(timeline: &Timeline) -> ClientSeen {
    let before = timeline.phase(PhaseKind::Before).unwrap_or_default();
    let during = timeline.phase(PhaseKind::Fault).unwrap_or_default();
    let gap = timeline.phase(PhaseKind::Fault).map(|(from, _)| timeline.longest_write_gap(from, timeline.ended));
    ClientSeen {
        writes_before: timeline.latency(before.0, before.1, true),
        reads_before: timeline.latency(before.0, before.1, false),
        writes_during: timeline.latency(during.0, during.1, true),
        reads_during: timeline.latency(during.0, during.1, false),
        write_gap_micros: gap.unwrap_or(0),
    }
}

/// Distribution of one measure over several runs.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Distribution {
    pub name: &'static str,
    pub count: usize,
    pub p50_micros: Micros,
    pub p95_micros: Micros,
    pub max_micros: Micros,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target_micros: Option<Micros>,
}

/// Groups the measures by name, in the order in which they were first measured.
pub fn distributions(reports: &[Report]) -> Vec<Distribution> {
    let mut found: Vec<(&'static str, Option<Micros>, Vec<Micros>)> = Vec::new();
    for measure in reports.iter().flat_map(|report| &report.measures) {
        match found.iter_mut().find(|(name, _, _)| *name == measure.name) {
            Some((_, _, values)) => values.push(measure.micros),
            None => found.push((measure.name, measure.target_micros, vec![measure.micros])),
        }
    }
    let distribution = |(name, target_micros, mut values): (_, _, Vec<Micros>)| {
        values.sort_unstable();
        // Use the nearest-rank method, so that every percentile is a measured value.
        let rank = |percent: usize| values[(values.len() * percent).div_ceil(100).max(1) - 1];
        let (p50_micros, p95_micros, max_micros) = (rank(50), rank(95), rank(100));
        Distribution { name, count: values.len(), p50_micros, p95_micros, max_micros, target_micros }
    };
    found.into_iter().map(distribution).collect()
}

/// Returns the worst verdict of several runs.
pub fn overall(reports: &[Report]) -> Verdict {
    // Without a run nothing is known.
    reports.iter().map(|report| report.verdict).max().unwrap_or(Verdict::Unknown)
}

pub fn seconds(micros: Micros) -> String {
    match micros {
        0..10_000 => format!("{:.1} ms", micros as f64 / 1e3),
        10_000..1_000_000 => format!("{} ms", micros / 1000),
        _ => format!("{:.2} s", micros as f64 / 1e6),
    }
}

#[cfg(test)]
pub mod tests {
    use super::{
        super::timeline::{Answer, HomeChange, Looks, Outcome, Phase, Run},
        *,
    };

    /// Returns the ideal observations of a host's power cut: one second before the fault, two seconds of fault, one second after.
    pub fn observed() -> Observed {
        let phase = |from_micros, kind| Phase { from_micros, kind };
        let home = |at_micros, host: &str, run| HomeChange { at_micros, vm: "vm-1".into(), host: host.into(), run };
        let answer = |began, write| Answer { began, took: 2_000, write, outcome: Outcome::Done };
        let timeline = Timeline {
            ended: 4_000_000,
            phases: vec![
                phase(0, PhaseKind::Before),
                phase(1_000_000, PhaseKind::Fault),
                phase(3_000_000, PhaseKind::Healing),
            ],
            homes: vec![
                home(0, "h1", Run::Running),
                home(1_000_000, "h1", Run::Off),
                home(2_000_000, "h2", Run::Running),
            ],
            looks: Looks { count: 100, longest_gap_micros: 50_000 },
            answers: (0..40).flat_map(|n| [answer(n * 100_000, true), answer(n * 100_000, false)]).collect(),
            ..Timeline::default()
        };
        Observed {
            drill: Kind::NodePower,
            began_at_millis: 1,
            target: "h1".into(),
            fault: "the power of h1 was cut".into(),
            surroundings: Surroundings { hypervisor: "simulated".into(), ..Surroundings::default() },
            findings: Findings { evidence: vec!["its first process is gone".into()], ..Findings::default() },
            measures: vec![],
            losses: vec![LossSeen { vm: "vm-1".into(), window_millis: Some(90_000) }],
            forecast: None,
            vms: vec![VmOutcome {
                vm: "vm-1".into(),
                name: "acme/web".into(),
                node: "h2".into(),
                outage_micros: Some(1_000_000),
            }],
            node_run: None,
            truth: true,
            exclusive: BTreeSet::from(["vm-1".to_owned()]),
            timeline,
        }
    }

    #[test]
    fn all_well_passes_and_the_gap_without_writes_is_measured() {
        let report = Report::of(observed());
        assert_eq!((report.verdict, &report.findings.doubts), (Verdict::Passed, &vec![]));
        assert_eq!(report.client.write_gap_micros, 100_000);
        assert_eq!((report.client.writes_before.done, report.client.writes_during.done), (10, 20));
    }

    #[test]
    fn without_proof_of_the_fault_it_is_unknown() {
        let mut seen = observed();
        seen.findings.evidence.clear();
        assert_eq!(Report::of(seen).verdict, Verdict::Unknown);
    }

    #[test]
    fn a_failure_casts_no_doubt_on_its_fault() {
        let findings = Findings { unrecovered: vec!["an operator has cancelled it".into()], ..Findings::default() };
        let report = Report::of(Observed { findings, ..observed() });
        assert_eq!((report.verdict, &report.findings.doubts), (Verdict::Failed, &vec![]));
    }

    #[test]
    fn who_looked_too_seldom_or_served_nobody_knows_nothing() {
        let mut seldom = observed();
        seldom.timeline.looks.count = 79;
        let mut idle = observed();
        idle.timeline.answers.retain(|answer| answer.began > 1_000_000);
        for seen in [seldom.clone(), idle] {
            assert_eq!(Report::of(seen).verdict, Verdict::Unknown);
        }
        // The hosts of a live cloud are not observed, and nothing is said about them.
        seldom.truth = false;
        assert_eq!(Report::of(seldom).verdict, Verdict::Passed);
    }

    #[test]
    fn a_machine_in_two_places_fails_it_even_when_the_fault_is_not_proved() {
        let mut seen = observed();
        seen.findings.evidence.clear();
        seen.timeline.homes.remove(1);
        let report = Report::of(seen);
        assert_eq!(report.verdict, Verdict::Failed);
        assert_eq!(report.findings.broken, ["vm-1 may never run twice and ran on h1 and h2 for 2.00 s"]);
        let mut seen = observed();
        seen.findings.unrecovered.push("h1 did not come back".into());
        assert_eq!(Report::of(seen).verdict, Verdict::Failed);
    }

    #[test]
    fn a_loss_that_the_forecast_did_not_tell_fails_it() {
        for (data_loss, verdict) in [("none", Verdict::Failed), ("since-backup", Verdict::Passed)] {
            let vm = api::proto::VmForecast { id: "vm-1".into(), data_loss: data_loss.into(), ..Default::default() };
            let forecast = Some(RecoveryPlan { vms: vec![vm], ..Default::default() });
            assert_eq!(Report::of(Observed { forecast, ..observed() }).verdict, verdict);
        }
    }

    #[test]
    fn a_long_time_without_a_write_fails_it_unless_the_drill_takes_the_majority() {
        for (drill, verdict) in [(Kind::LeaderKill, Verdict::Failed), (Kind::LostMajority, Verdict::Passed)] {
            let mut seen = Observed { drill, truth: false, ..observed() };
            seen.timeline.ended += MAX_WRITE_GAP_MICROS;
            assert_eq!(Report::of(seen).verdict, verdict);
        }
    }

    #[test]
    fn a_distribution_has_only_figures_that_were_measured() {
        let run = |micros| {
            let mut seen = observed();
            let measure = Measure { name: "declared lost", micros, of: "h1".into(), target_micros: Some(10) };
            seen.measures.push(measure);
            Report::of(seen)
        };
        let reports: Vec<Report> = (1..=20).rev().map(run).collect();
        let found = &distributions(&reports)[0];
        assert_eq!((found.count, found.p50_micros, found.p95_micros, found.max_micros), (20, 10, 19, 20));
        assert_eq!((overall(&reports), overall(&[])), (Verdict::Passed, Verdict::Unknown));
    }
}
