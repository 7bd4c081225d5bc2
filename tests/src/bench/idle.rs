//! Compares a cloud at rest with one that has ten times its machines, on as many hosts. Each has a receiver of alerts. Then measures
//! how long the larger one holds its state's lock while it is checked, and while a loss is forecast.

use std::{
    io::{Read, Write},
    os::unix::net::UnixStream,
    path::Path,
    time::{Duration, Instant},
};

use anyhow::{Context, Result};
use serde::Serialize;
use testkit::cluster::{Cluster, Share};

use super::{MEMBERS, fleet::Fleet, forecast, growth::client, populate, tenant::FACTOR};
use crate::receivers::Receivers;

const MACHINES_OF_A_HOST: usize = 250;
/// The commands that visit the whole state. The daily check does what `quorum check` does.
const WHOLE_STATE: [&[&str]; 2] = [&["quorum", "check"], &["recovery", "plan", "beat-0"]];

/// Each pair is the smaller cloud's figure, and the larger one's.
#[derive(Debug, Serialize)]
pub struct Idle {
    pub machines: [usize; 2],
    /// Share of a core.
    pub leader_core: [f64; 2],
    pub follower_core: [f64; 2],
    /// The longest hold of any controller of the larger cloud. It covers the last two minutes, so after a shorter rest it may be one
    /// of the burst of placements.
    pub lock_hold_millis: f64,
}

/// Both clouds rest at the same time, so that background load affects both.
///
/// # Errors
/// When a cloud does not come up or refuses.
pub async fn measure(root: &Path, size: usize, rest: Duration) -> Result<Idle> {
    let (machines, receivers) = ([size, FACTOR * size], Receivers::start("127.0.0.1", &[])?);
    let (hosts, webhook) = (machines[1].div_ceil(MACHINES_OF_A_HOST), receivers.webhook("/hook"));
    let few = grow(&root.join("a"), machines[0], hosts, &webhook).await?;
    let many = grow(&root.join("b"), machines[1], hosts, &webhook).await?;
    let clusters = [&few.0, &many.0];
    let used = || clusters.map(|cluster| [0, 1, 2].map(|member| cluster.cpu_time_of(member).as_secs_f64()));
    let (before, began) = (used(), Instant::now());
    tokio::time::sleep(rest).await;
    let (after, seconds) = (used(), began.elapsed().as_secs_f64());
    let (mut leader_core, mut follower_core) = ([0.0; 2], [0.0; 2]);
    for (cloud, cluster) in clusters.into_iter().enumerate() {
        let leader = cluster.leader().await.context("nobody leads")?;
        let share = |member: usize| (after[cloud][member % MEMBERS] - before[cloud][member % MEMBERS]) / seconds;
        (leader_core[cloud], follower_core[cloud]) = (share(leader), share(leader + 1).midpoint(share(leader + 2)));
    }
    WHOLE_STATE.into_iter().try_for_each(|words| populate::command(&many.0, words))?;
    let mut lock_hold_millis = 0.0_f64;
    // A scrape visits every machine too, and shows its own holds in the next one.
    for member in (0..MEMBERS).chain(0..MEMBERS) {
        lock_hold_millis = lock_hold_millis.max(1000.0 * longest_hold(&many.0, member)?);
    }
    for (cluster, fleet) in [few, many] {
        cluster.stop().await?;
        drop(fleet);
    }
    Ok(Idle { machines, leader_core, follower_core, lock_hold_millis })
}

async fn grow(root: &Path, machines: usize, hosts: usize, webhook: &str) -> Result<(Cluster, Fleet)> {
    let cluster = populate::start(Share::All, root, MEMBERS).await?;
    populate::prepare(&cluster, root, machines)?;
    let clients = (0..MEMBERS).map(|member| client(&cluster, member)).collect::<Result<Vec<_>>>()?;
    populate::create_networks(&clients[0], machines).await?;
    let mut fleet = Fleet::attach(&cluster, hosts, populate::capacity(machines, hosts)?).await?;
    fleet.beat(&cluster)?;
    populate::create(&clients, machines).await?;
    populate::at_rest(&cluster).await?;
    populate::place(&clients[0], machines).await?;
    populate::run(&fleet, machines).await?;
    let words: Vec<&str> = ["receiver", "create", "hook"].into_iter().chain(webhook.split(' ')).collect();
    populate::command(&cluster, &words)?;
    populate::at_rest(&cluster).await?;
    // The forecasts of the last changes belong to the cost of those.
    for client in &clients {
        forecast::until_current(client).await?;
    }
    Ok((cluster, fleet))
}

/// Returns seconds.
fn longest_hold(cluster: &Cluster, member: usize) -> Result<f64> {
    let (mut socket, mut text) = (UnixStream::connect(cluster.data(member).join("http.sock"))?, String::new());
    write!(socket, "GET /metrics HTTP/1.0\r\nauthorization: Bearer {}\r\n\r\n", cluster.access().token)?;
    socket.read_to_string(&mut text)?;
    let lines = text.lines().filter(|line| line.starts_with("trefoil_state_lock_hold_max_seconds"));
    lines.filter_map(|line| line.rsplit(' ').next()?.parse().ok()).reduce(f64::max).context("no metric of the lock")
}
