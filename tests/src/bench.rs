//! Benchmarks. A real three-controller cloud is compared with a three-member etcd, on the same disk in the same minutes. Machines
//! are compared with plain libvirt on the same host.
//!
//! Absolute figures describe the hardware; the ratios describe the code. Each cell of the result table is measured in several
//! rounds. The two systems alternate, so that background load affects both.

use std::{
    path::PathBuf,
    time::{Duration, Instant},
};

use anyhow::Context;
use procfs::{Current, LoadAverage};
use serde::Serialize;
use testkit::{
    cluster::{Cluster, Options},
    wait::{Attempt, Wait},
};

use self::{
    etcd::Etcd,
    load::{Cell, Operation},
};

pub mod bill;
pub mod counts;
pub mod disk;
pub mod etcd;
pub mod failover;
pub mod fleet;
pub mod forecast;
pub mod growth;
pub mod idle;
pub mod load;
pub mod machines;
mod populate;
pub mod profile;
pub mod ratios;
pub mod silent;
pub mod store;
pub mod sweep;
pub mod table;
pub mod tenant;
pub mod transfers;
pub mod watchers;

/// Default numbers of concurrent clients.
const CLIENTS: [usize; 4] = [1, 16, 64, 256];
const MEMBERS: usize = 3;
/// A cloud rests for this many measurements: by default two minutes, which the metric of the state's lock covers.
const REST: f64 = 40.0;
/// Connections that the clients share, two per member. A real client program has one or a few connections, not one per request.
const CONNECTIONS: usize = 6;
/// Number of different keys, written before the first measurement.
pub const KEYS: usize = 1000;
pub const VALUE_BYTES: usize = 256;
pub const TENANT: &str = "bench";
/// The systems, as table and JSON name them.
pub const TREFOIL: &str = "trefoil";
pub const ETCD: &str = "etcd";
pub const ETCD_TLS: &str = "etcd+tls";
/// etcd without TLS, with all clients at its leader, as Trefoil's are.
pub const ETCD_LEADER: &str = "etcd@leader";

#[derive(Debug, clap::Args)]
pub struct Settings {
    /// Seconds of one measurement.
    #[arg(long, default_value_t = 3.0, value_parser = seconds)]
    pub seconds: f64,
    /// Number of measurements for each cell and system.
    #[arg(long, default_value_t = 5, value_parser = count)]
    pub rounds: usize,
    /// Numbers of concurrent clients; each is a cell of the table. The ratios to etcd need 64, that of a page needs 1
    #[arg(long, value_delimiter = ',', default_values_t = CLIENTS, value_parser = count)]
    pub clients: Vec<usize>,
    /// Operations to measure
    #[arg(long, value_delimiter = ',', value_enum, default_values_t = [Operation::Write, Operation::Read, Operation::Stale])]
    pub operations: Vec<Operation>,
    /// Number of times that the leader is killed, and silenced, beside etcd's; 0 skips this. The large cloud has three kills of its own
    #[arg(long, default_value_t = 20)]
    pub kills: usize,
    /// Number of machines to create on a real host, each compared with one created by plain libvirt; 0 skips this
    #[arg(long, default_value_t = 12)]
    pub machines: usize,
    /// Number of machines in the large cloud whose lists, placements and heartbeats are measured; 0 skips these measurements.
    #[arg(long, default_value_t = 20_000)]
    pub grown: usize,
    /// Number of hosts in the large cloud; they start no guests
    #[arg(long, default_value_t = 100, value_parser = count)]
    pub hosts: usize,
    /// Read no lists of the large cloud
    #[arg(long)]
    pub no_lists: bool,
    /// Number of clients that watch the large cloud at the same time
    #[arg(long, default_value_t = 1_000)]
    pub watchers: usize,
    /// Number of machines, volumes, labels and rules of a tenant that is compared with one of ten times as many; 0 skips this
    #[arg(long, default_value_t = 1_000, value_parser = tenant::size)]
    pub tenant: usize,
    /// Number of machines of a cloud at rest that is compared with one of ten times as many; 0 skips this
    #[arg(long, default_value_t = 10_000)]
    pub idle: usize,
    /// Number of VMs of a cloud in which every call is compared with one of ten times as many; 0 skips this
    #[arg(long, default_value_t = 1_300, value_parser = tenant::size)]
    pub sweep: usize,
    /// MiB of a disk whose copies are compared with qemu-img's, as are those of ten times as many; 0 skips this
    #[arg(long, default_value_t = 130)]
    pub disk_mib: u64,
    /// Only print the memory of a bill of this many lines
    #[arg(long, hide = true)]
    pub bill_lines: Option<u64>,
    /// Folder for the servers' data, on the disk that is to be measured; by default beside this program
    #[arg(long)]
    pub data: Option<PathBuf>,
    /// File for the results as JSON
    #[arg(long, default_value = "bench.json")]
    pub json: PathBuf,
}

fn count(text: &str) -> anyhow::Result<usize> {
    text.trim().parse().ok().filter(|count| *count > 0).context("must be a whole number, at least 1")
}

fn seconds(text: &str) -> anyhow::Result<f64> {
    let is_time = |seconds: &f64| Duration::try_from_secs_f64(*seconds).is_ok_and(|time| !time.is_zero());
    text.trim().parse().ok().filter(is_time).context("must be a number above 0")
}

#[derive(Debug, Serialize)]
pub struct Results {
    pub disk: disk::SyncRate,
    pub cells: Vec<Cell>,
    pub counts: Vec<counts::Counts>,
    /// Functions that take the members' CPU time while [`profile::WRITERS`] clients write.
    pub hot: Vec<profile::Hot>,
    pub steady: Steady,
    pub failover: Vec<failover::Gaps>,
    /// Failovers when the leader falls silent, and commands beside a controller that does not work.
    pub silent: Vec<failover::Gaps>,
    pub handovers: Option<failover::Handovers>,
    pub growth: Option<growth::Growth>,
    pub creation: Option<machines::Creation>,
    pub tenant: Vec<tenant::Scaling>,
    pub sweep: Option<sweep::Sweep>,
    pub transfers: Vec<transfers::Transfer>,
    pub idle: Option<idle::Idle>,
    pub bill: Option<bill::BillMemory>,
    pub memory: Vec<Memory>,
    /// Resident memory of a controller of an empty cloud, the mean over the members, in MiB.
    pub idle_mib: f64,
    /// The part of that which is not the program's own pages: `RssAnon`.
    pub idle_anonymous_mib: f64,
    pub etcd_version: Option<String>,
    pub ratios: Vec<ratios::Ratio>,
    /// Measurements that are not possible here, with the reason.
    pub skipped: Vec<String>,
    /// Failed measurements; everything else was measured.
    pub failed: Vec<String>,
    /// Load average of the machine at start and end, which shows what else was going on.
    pub load_average: [f64; 2],
}

/// Shows whether a leader that was only busy was ever mistaken for dead.
#[derive(Debug, Serialize)]
pub struct Steady {
    /// Total duration of the load in minutes, including the load on the systems that are compared.
    pub minutes: f64,
    pub elections: u64,
}

#[derive(Debug, Serialize)]
pub struct Memory {
    pub system: &'static str,
    /// Resident memory after all measurements, the mean over the members, in MiB.
    pub resident_mib: f64,
}

/// Runs the benchmarks, then removes their data directory.
///
/// # Errors
/// When a server does not start or stops by itself.
pub async fn run(settings: &Settings) -> anyhow::Result<Results> {
    // Use a subfolder, because it is removed at the end. The folder that the user named must stay.
    let own = format!("bench-{}", std::process::id());
    let root = match &settings.data {
        Some(path) => path.join(own),
        None => std::env::current_exe()?.with_file_name(own),
    };
    std::fs::create_dir_all(&root)?;
    let results = measure(settings, &root).await;
    std::fs::remove_dir_all(&root).with_context(|| format!("removing {}", root.display()))?;
    results
}

async fn measure(settings: &Settings, root: &std::path::Path) -> anyhow::Result<Results> {
    let before = load_average();
    let (mut skipped, mut failed) = (Vec::new(), Vec::new());
    let options = Options { controllers: 3, agents: 0, offer: None, isolated: false, snapshot_every: None };
    let mut cluster = Cluster::start(&root.join("t"), options).await?;
    cluster.create_tenant(TENANT).await?;
    let mut peers: Vec<(&'static str, Etcd)> = Vec::new();
    match Etcd::obstacle() {
        None => {
            peers.push((ETCD, Etcd::start(&root.join("e"), false, &[]).await?));
            peers.push((ETCD_TLS, Etcd::start(&root.join("s"), true, &[]).await?));
        }
        Some(why) => skipped.push(format!("etcd: {why}")),
    }
    let mib = |bytes: u64| bytes as f64 / 1_048_576.0;
    let idle_mib = mib(cluster.resident_bytes());
    let idle_anonymous_mib = mib(cluster.memory_bytes(|status| status.rssanon));
    let (began, term) = (Instant::now(), cluster.status(0).await.context("a controller does not answer")?.term);
    let (disk, cells) = measure_load(settings, root, &cluster, &peers).await?;
    let mut counts = Vec::new();
    match counts::obstacle() {
        None => counts.extend(
            kept("counts", measure_counts(settings, &cluster, &peers).await, &mut failed).into_iter().flatten(),
        ),
        Some(why) => skipped.push(format!("packets and system calls: {why}")),
    }
    let mut hot = Vec::new();
    match profile::obstacle() {
        None => {
            let stores = store::clients(&cluster, CONNECTIONS)?;
            let time = Duration::from_secs_f64(settings.seconds);
            let measured = profile::measure(&cluster, &stores, root, time).await;
            hot.extend(kept("the profile", measured, &mut failed).into_iter().flatten());
        }
        Some(why) => skipped.push(format!("the profile: {why}")),
    }
    let now = cluster.status(0).await.context("a controller does not answer")?.term;
    let steady = Steady { minutes: began.elapsed().as_secs_f64() / 60.0, elections: now - term };
    let mut memory = vec![Memory { system: TREFOIL, resident_mib: mib(cluster.resident_bytes()) }];
    memory.extend(peers.iter().map(|(system, etcd)| Memory { system, resident_mib: mib(etcd.resident_bytes()) }));
    // Failover depends on timers, not on TLS. So one etcd cluster is enough, and nothing else runs beside it.
    peers.truncate(1);
    let (mut failover, mut handovers) = (Vec::new(), None);
    if settings.kills > 0 {
        handovers = kept("handovers", failover::handovers(&mut cluster, settings.kills).await, &mut failed);
        failover.extend(kept("killed leaders", failover::trefoil(&mut cluster, settings.kills).await, &mut failed));
    }
    cluster.stop().await?;
    if settings.kills > 0 {
        for (_, etcd) in &mut peers {
            failover.push(failover::etcd(etcd, settings.kills).await?);
        }
    }
    drop(peers);
    let silent = match settings.kills {
        0 => None,
        times => kept("silent leaders", silent::measure(&root.join("q"), times, &mut skipped).await, &mut failed),
    };
    let growth = match settings.grown {
        0 => None,
        _ => kept("the larger cloud", growth::measure(&root.join("g"), settings).await, &mut failed),
    };
    let tenant = match settings.tenant {
        0 => None,
        size => kept("a larger tenant", tenant::measure(&root.join("n"), size).await, &mut failed),
    };
    let sweep = match settings.sweep {
        0 => None,
        size => kept("the sweep", sweep::measure(&root.join("w"), size, settings.rounds).await, &mut failed),
    };
    let rest = Duration::from_secs_f64(REST * settings.seconds);
    let idle = match settings.idle {
        0 => None,
        size => kept("clouds at rest", idle::measure(&root.join("i"), size, rest).await, &mut failed),
    };
    let bill = kept("a long bill", bill::measure(), &mut failed);
    let obstacle = machines::obstacle();
    skipped.extend(obstacle.iter().map(|why| format!("vm create, and copies of disks: {why}")));
    let creation = match settings.machines {
        pairs @ 1.. if obstacle.is_none() => {
            kept("machines beside libvirt", machines::measure(pairs).await, &mut failed)
        }
        _ => None,
    };
    let transfers = match settings.disk_mib {
        mib @ 1.. if obstacle.is_none() => kept("copies of disks", transfers::measure(mib), &mut failed),
        _ => None,
    };
    let load_average = [before, load_average()];
    let results = Results {
        disk,
        cells,
        counts,
        hot,
        steady,
        failover,
        silent: silent.unwrap_or_default(),
        handovers,
        growth,
        creation,
        tenant: tenant.unwrap_or_default(),
        sweep,
        transfers: transfers.unwrap_or_default(),
        idle,
        bill,
        memory,
        idle_mib,
        idle_anonymous_mib,
        etcd_version: Etcd::version(),
        ratios: Vec::new(),
        skipped,
        failed,
        load_average,
    };
    Ok(Results { ratios: ratios::of(&results), ..results })
}

/// Records the error of a part that failed, and keeps what the others measured.
fn kept<T>(what: &str, measured: anyhow::Result<T>, failed: &mut Vec<String>) -> Option<T> {
    measured.inspect_err(|error| failed.push(format!("{what}: {error:#}"))).ok()
}

/// Measures every operation at every number of clients, all systems in turn.
async fn measure_load(
    settings: &Settings,
    root: &std::path::Path,
    cluster: &Cluster,
    peers: &[(&'static str, Etcd)],
) -> anyhow::Result<(disk::SyncRate, Vec<Cell>)> {
    let mut systems = vec![(TREFOIL, store::clients(cluster, CONNECTIONS)?)];
    for (name, etcd) in peers {
        systems.push((name, etcd.stores(CONNECTIONS)?));
    }
    for (name, stores) in &systems {
        load::fill(stores).await.with_context(|| format!("filling {name}"))?;
    }
    let cpu_time = |system: usize| match system {
        0 => cluster.cpu_time(),
        peer => peers[(peer - 1) % peers.len()].1.cpu_time(),
    };
    let mut sync = disk::SyncRate::default();
    let mut cells = Vec::new();
    let time = Duration::from_secs_f64(settings.seconds);
    for operation in settings.operations.iter().copied() {
        for clients in settings.clients.iter().copied() {
            systems.truncate(1 + peers.len());
            if let Some((_, etcd)) = peers.first().filter(|_| operation != Operation::Stale) {
                let leader = elected(async || etcd.leader().await).await?;
                let stores: Vec<_> =
                    etcd.stores(MEMBERS * CONNECTIONS)?.into_iter().skip(leader).step_by(MEMBERS).collect();
                failover::connect(&stores).await?;
                systems.push((ETCD_LEADER, stores));
            }
            let mut rows: Vec<Cell> = systems.iter().map(|(name, _)| Cell::new(name, operation, clients)).collect();
            for round in 0..settings.rounds {
                sync.measure(root, Duration::from_millis(300))?;
                // Rotate which system goes first in each round.
                for turn in 0..systems.len() {
                    let index = (turn + round) % systems.len();
                    rows[index].measure(&systems[index].1, time, || cpu_time(index)).await?;
                }
            }
            eprintln!("  {operation} at {clients}: {}", rows.iter().map(Cell::line).collect::<Vec<_>>().join("; "));
            cells.extend(rows);
        }
    }
    Ok((sync, cells))
}

async fn measure_counts(
    settings: &Settings,
    cluster: &Cluster,
    peers: &[(&'static str, Etcd)],
) -> anyhow::Result<Vec<counts::Counts>> {
    let mut systems = vec![counts::System {
        name: TREFOIL,
        pids: (0..MEMBERS).filter_map(|member| cluster.pid(member)).collect(),
        leader: elected(async || cluster.leader().await).await?,
        stores: store::trefoil(cluster, MEMBERS * CONNECTIONS)?,
    }];
    if let Some((name, etcd)) = peers.first() {
        systems.push(counts::System {
            name,
            pids: (0..MEMBERS).map(|member| etcd.process(member).pid()).collect(),
            leader: elected(async || etcd.leader().await).await?,
            stores: etcd.stores(MEMBERS * CONNECTIONS)?,
        });
    }
    let mut all = Vec::new();
    for system in &systems {
        all.extend(counts::measure(system, Duration::from_secs_f64(settings.seconds)).await?);
    }
    all.sort_by_key(|it| (it.operation as u8, it.clients, it.at as u8));
    Ok(all)
}

/// Returns the load average of the last minute.
pub(crate) fn load_average() -> f64 {
    LoadAverage::current().map_or(0.0, |load| (f64::from(load.one) * 100.0).round() / 100.0)
}

/// Waits with short pauses, because the time may be measured.
async fn until<A: Attempt>(what: &str, timeout: Duration, ask: impl AsyncFnMut() -> A) -> anyhow::Result<A::Value> {
    Wait::new(what, timeout).every(Duration::from_millis(20)).until(ask).await
}

/// Waits for a leader, because a busy machine may cause an election at any time.
async fn elected(leader: impl AsyncFnMut() -> Option<usize>) -> anyhow::Result<usize> {
    until("a member leads", testkit::cluster::TIMEOUT, leader).await
}
