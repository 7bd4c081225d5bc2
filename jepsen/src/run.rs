//! One run: clients work while the nemesis alternately injects and heals faults. At the end all data must be present and
//! consistent, also on the controllers' disks.

use std::{
    path::PathBuf,
    process::Command,
    sync::Arc,
    time::{Duration, Instant},
};

use anyhow::Context;
use testkit::{
    chance::Chance,
    cluster::{Cluster, OFTEN, Options, disks::Dump},
};

use crate::{
    checker::{Finding, calm, log},
    effect::{self, Effect},
    history::{self, Event, Recorder},
    nemesis::{self, Family, Fault, Outcome, Unsettled, core, operator, round, upgrade},
    report::{self, About, Report, Seen},
    workload::{Evidence, SETTLE, Shared, Site, TENANT, Workload},
};

/// Number of hosts. Machines have three to run on, and one host can be lost. Four machines of the smallest flavor fit on each host.
const HOSTS: usize = 3;
const OFFER: (u64, u64) = (4, 400 << 20);
/// Tolerance for deciding that the wall clock was not changed. It allows for reading two clocks one after the other.
const STEADY_MILLIS: u64 = 1;
/// Time without faults, before the first, between two, and after the last.
const CALM: Duration = Duration::from_secs(2);
/// Number of attempts to make the first fault of each family count. A busy machine or bad luck may leave a fault without a target,
/// which should not cost the run its verdict.
const TRIES: usize = 3;

pub struct Plan {
    pub seconds: u64,
    pub seed: u64,
    pub families: Vec<Family>,
    pub controllers: usize,
    pub workloads: Vec<&'static dyn Workload>,
    /// Folder for history, logs and report.
    pub folder: PathBuf,
}

/// Starts a cluster, runs the plan's workloads and faults, and reports the verdicts.
///
/// # Errors
/// When the harness fails; that is no verdict.
pub async fn run(plan: &Plan) -> anyhow::Result<Report> {
    std::fs::create_dir_all(&plan.folder)?;
    let (turns, mut skipped) = turns(plan);
    let possible = |family: &&Family| family.obstacle().is_none();
    let isolated = plan.families.iter().filter(possible).any(|family| family.isolates());
    let options =
        Options { controllers: plan.controllers, agents: HOSTS, offer: Some(OFFER), isolated, snapshot_every: OFTEN };
    let mut cluster = match plan.families.iter().filter(possible).any(|family| family.names()) {
        true => Cluster::start_named(&plan.folder.join("cluster"), options).await?,
        false => Cluster::start(&plan.folder.join("cluster"), options).await?,
    };
    if plan.families.iter().filter(possible).any(|family| family.steals()) {
        cluster.lose_two().await?;
    }
    if plan.families.iter().filter(possible).any(|family| family.preloads()) {
        cluster.preload().await?;
    }
    if plan.families.iter().filter(possible).any(|family| family.relays()) {
        cluster.relay_beats()?;
    }
    cluster.create_tenant(TENANT).await?;

    let recorder = Recorder::new(Some(&plan.folder.join("history.jsonl")))?;
    let began_unix_millis = recorder.began_unix_millis();
    let shared = Shared::new(recorder);
    let effects = cluster.effects();
    // Remember all requests: at the end every reply is looked for on the disks.
    Site { cluster: &cluster, shared: &shared }.set("request-memory-count", 10_000_000).await?;
    for workload in &plan.workloads {
        workload.prepare(&Site { cluster: &cluster, shared: &shared }).await.context(workload.name())?;
    }
    let began = Instant::now();
    let mut chance = Chance::new(plan.seed);
    let mut workers = Vec::new();
    for workload in &plan.workloads {
        workers.extend(workload.start(&Site { cluster: &cluster, shared: &shared }, &mut chance)?);
    }
    let mut outcomes = Vec::new();
    let struck = strike(&mut cluster, plan, &turns, (&shared, began), &mut chance, &mut outcomes).await;
    let unsettled = match struck {
        Ok(()) => None,
        Err(error) => Some(error.downcast::<Unsettled>()?),
    };
    shared.end();
    for worker in workers {
        worker.await.context("a client panicked")?;
    }
    let unsettled = match unsettled {
        None => finish(&cluster, plan, &shared).await?,
        some => some,
    };
    let mut last = Vec::new();
    if unsettled.is_none() {
        let agree = cluster.hashes_agree(SETTLE).await;
        last.push(("replicas: equal index, equal state", agree.map_or_else(Finding::Broken, |()| Finding::Holds)));
    }
    let recovered = unsettled.as_ref().map_or(Finding::Holds, |why| Finding::Broken(why.to_string()));
    last.push(("recovery: who is healed agrees and answers", recovered));
    let seconds = began.elapsed().as_secs_f64();
    let (disks, about) = (cluster.disks(), about(plan, &cluster, isolated, began_unix_millis)?);
    let recovered = unsettled.is_none();
    if recovered {
        cluster.stop().await?;
    } else {
        // Kill a cluster that did not recover; some members may have exited already. Their disks may show why, if they can be
        // read.
        for controller in 0..cluster.size() {
            drop(cluster.kill(controller));
        }
    }
    let events = shared.recorder.finish()?;
    let dumps = match tokio::task::spawn_blocking(move || disks.dump()).await? {
        Err(error) if !recovered => {
            eprintln!("the disks were not read: {error:#}");
            Vec::new()
        }
        read => read?,
    };
    let effects = effect::read(&effects, shared.recorder.began())?;
    let steady = shared.recorder.began_unix_millis().abs_diff(began_unix_millis) <= STEADY_MILLIS;
    if !steady {
        skipped
            .push("the bill beside the effect log: the wall clock of this machine was set during the run".to_owned());
    }
    // After a clock fault on a controller, the cloud's time no longer matches this machine's wall clock.
    let stepped = outcomes.iter().any(|fault| matches!(fault.fault, Fault::Clock(_)));
    let began_unix_millis = (steady && !stepped).then_some(began_unix_millis);
    let ended = Ended { seconds, began_unix_millis, events, effects, outcomes, skipped, last, recovered, dumps };
    write_report(plan, about, ended)
}

/// The data that a run leaves after all processes have ended.
struct Ended {
    seconds: f64,
    /// Start of the history's clock, in milliseconds since the Unix epoch; `None` when the wall clock was changed during the run.
    began_unix_millis: Option<u64>,
    events: Vec<Event>,
    effects: Vec<Effect>,
    outcomes: Vec<Outcome>,
    skipped: Vec<String>,
    last: Vec<(&'static str, Finding)>,
    recovered: bool,
    dumps: Vec<Dump>,
}

/// Judges the run, and writes the results into the folder. `resolved.jsonl` has the outcomes that clients could not know, and `edn`
/// the history for other checkers. The report is written as JSON and as a page.
fn write_report(plan: &Plan, about: About, ended: Ended) -> anyhow::Result<Report> {
    let Ended { seconds, began_unix_millis, events, effects, outcomes, skipped, last, recovered, dumps } = ended;
    let operations = history::operations(&events).map_err(anyhow::Error::msg)?;
    // Use the disks only if the controllers agree again. Only then is it certain that a request on none of their disks never
    // happened.
    let resolved = log::resolve(&events, if recovered { &dumps } else { &[] });
    let known = log::with_resolved(&operations, &resolved);
    let evidence = Evidence { operations: &known, effects: &effects, began_unix_millis };
    let undone = plan.workloads.iter().flat_map(|workload| workload.gaps(&evidence)).collect();
    let mut named: Vec<_> = plan.workloads.iter().flat_map(|workload| workload.judge(&evidence)).collect();
    named.extend(last);
    named.push(("writes succeed while a majority is connected", calm::writes(&operations, &outcomes)));
    named.push(("no guest of a reachable host pauses", calm::guests(&effects, &outcomes)));
    let own = |name, of: fn(&Fault) -> bool| {
        let mut those = outcomes.iter().filter(|fault| of(&fault.fault)).peekable();
        those.peek()?;
        let broken = those.find(|fault| !fault.broken.is_empty());
        Some((name, broken.map_or(Finding::Holds, |fault| Finding::Broken(fault.broken.clone()))))
    };
    named.extend(own("disk: damage is refused", |fault| matches!(fault, Fault::Disk(_))));
    named.extend(own("beats: enough keep a host, old ones do not", |fault| matches!(fault, Fault::Beats(_))));
    named.extend(own("theft: nothing opens to it, nobody obeys it", |fault| matches!(fault, Fault::Theft(_))));
    named.extend(operator::findings(&outcomes));
    if !dumps.is_empty() {
        named.push(("disks: one entry at an index, applied by a majority", log::matches(&dumps)));
        named.push(("disks: equal index, equal state", log::states(&dumps)));
        named.push(("disks: no vote is forgotten", log::votes(&dumps)));
    }
    if recovered {
        named.push(("disks: nothing acknowledged is missing", log::acknowledged(&events, &dumps)));
    }
    let seen = Seen { seconds, operations: &operations, faults: outcomes, skipped, undone, resolved: &resolved };
    let remarks = plan.workloads.iter().flat_map(|workload| workload.remarks(&evidence)).collect();
    let report = Report { remarks, ..report::judge(plan, about, seen, &named) };
    let write = |name: &str, text: String| std::fs::write(plan.folder.join(name), text);
    let lines = resolved.iter().map(|resolved| Ok(serde_json::to_string(resolved)? + "\n"));
    write("resolved.jsonl", lines.collect::<anyhow::Result<String>>()?)?;
    history::edn::export(&plan.folder.join("edn"), &events)?;
    write("report.json", serde_json::to_string_pretty(&report)?)?;
    write("report.html", report::render(&report, &operations))?;
    Ok(report)
}

fn about(plan: &Plan, cluster: &Cluster, isolated: bool, began_unix_millis: u64) -> anyhow::Result<About> {
    let version = cluster.trefoil(&["--version"]).output()?;
    let kernel = Command::new("uname").arg("-sr").output()?;
    let said = |output: std::process::Output| String::from_utf8_lossy(&output.stdout).trim().to_owned();
    let names: Vec<String> = plan.workloads.iter().map(|workload| workload.name().to_owned()).collect();
    let families: Vec<String> = plan.families.iter().map(|family| format!("{family:?}").to_lowercase()).collect();
    let command = format!(
        "make jepsen TIME={} SEED={} NEMESIS={} WORKLOAD={}",
        plan.seconds,
        plan.seed,
        families.join(","),
        names.join(",")
    );
    Ok(About {
        version: said(version),
        kernel: said(kernel),
        processors: std::thread::available_parallelism().map_or(0, usize::from),
        controllers: cluster.size(),
        isolated,
        began_unix_millis,
        command,
        workloads: names,
    })
}

/// Lets every workload run its final queries. Returns an `Unsettled` if a member does not answer.
async fn finish(cluster: &Cluster, plan: &Plan, shared: &Arc<Shared>) -> anyhow::Result<Option<Unsettled>> {
    for workload in &plan.workloads {
        if let Err(error) = workload.finish(&Site { cluster, shared }).await {
            return Ok(Some(error.downcast::<Unsettled>().with_context(|| workload.name())?));
        }
    }
    Ok(None)
}

/// A turn of the nemesis.
#[derive(Clone, Copy)]
enum Turn {
    One(Fault),
    /// Several faults at once, chosen at random when the turn comes.
    Mix,
}

/// Returns the turns to go through, and the faults that this machine cannot do.
fn turns(plan: &Plan) -> (Vec<Turn>, Vec<String>) {
    let mut skipped = Vec::new();
    let mut lists: Vec<Vec<Turn>> = Vec::new();
    for family in &plan.families {
        if let Some(why) = family.obstacle() {
            skipped.push(format!("{family:?}: {why}"));
            continue;
        }
        let list = family.faults(plan.controllers).into_iter().map(Turn::One).collect();
        lists.push(if *family == Family::Mix { vec![Turn::Mix] } else { list });
    }
    // Take one fault of each family in turn, so that a short run has some of all.
    let longest = lists.iter().map(Vec::len).max().unwrap_or(0);
    let turns = (0..longest).flat_map(|n| lists.iter().filter_map(move |list| list.get(n).copied())).collect();
    (turns, skipped)
}

/// Injects faults in turn until the time is over, completes an upgrade, then runs the final fault of [`nemesis::core`].
async fn strike(
    cluster: &mut Cluster,
    plan: &Plan,
    turns: &[Turn],
    (shared, began): (&Shared, Instant),
    chance: &mut Chance,
    outcomes: &mut Vec<Outcome>,
) -> anyhow::Result<()> {
    let now = || shared.recorder.now();
    tokio::time::sleep(CALM).await;
    for (number, turn) in turns.iter().cycle().enumerate() {
        // The first fault of each family is always played, however slow the machine is.
        let late = began.elapsed() + 2 * (nemesis::HOLD + CALM) > Duration::from_secs(plan.seconds);
        if late && number >= plan.families.len() {
            break;
        }
        let tries = if number < plan.families.len() { TRIES } else { 1 };
        for _ in 0..tries {
            let faults = match turn {
                Turn::One(fault) => vec![*fault],
                Turn::Mix => round::mix(cluster.size(), chance),
            };
            let done = round::round(cluster, &faults, now, chance).await?;
            done.iter().for_each(|outcome| tell(outcome, began));
            let counts = done.iter().any(|outcome| outcome.doubt.is_empty());
            outcomes.extend(done);
            tokio::time::sleep(CALM).await;
            if counts {
                break;
            }
        }
    }
    if plan.families.contains(&Family::Upgrade) && cluster.has_other_binary() {
        let change =
            |outcome: &Outcome| if let Fault::Membership(change) = outcome.fault { Some(change) } else { None };
        while let Some(change) = upgrade::missing(&outcomes.iter().filter_map(change).collect::<Vec<_>>()) {
            let done = round::round(cluster, &[Fault::Membership(change)], now, chance).await?;
            done.iter().for_each(|outcome| tell(outcome, began));
            outcomes.extend(done);
            tokio::time::sleep(CALM).await;
        }
    }
    let last = core::heal_majority_first(cluster, now, chance).await?;
    tell(&last, began);
    outcomes.push(last);
    tokio::time::sleep(CALM).await;
    Ok(())
}

fn tell(outcome: &Outcome, began: Instant) {
    eprintln!(
        "{:>5.1} s  {:<22} {:<24} {}{}",
        began.elapsed().as_secs_f64(),
        outcome.fault,
        outcome.hit.join(" "),
        outcome.evidence,
        if outcome.doubt.is_empty() { String::new() } else { format!(" (does not count: {})", outcome.doubt) }
    );
}
