//! `trefoil agent`: joins a cloud once, then runs on the host and connects all parts of the agent.
//!
//! ```text
//!   session ── assignment ──► executor ── acts on ──► hypervisor, network, images, storage pools
//!      ▲                        │   │
//!      └──────── outbox ◄───────┘   └── view ──► beats (UDP, to every controller)
//!   data server: images and consoles, for controllers and other agents
//!   samplers: load of the host, usage of the guests, a summary every two minutes, a survey of the host
//!   supervisor: keeps the guard running, a separate process that outlives this one
//! ```
//!
//! Each part is a separate task, so that no part waits for another's disk IO. The agent exits when any task ends. Its guests keep
//! running, and the next agent finds them.

use std::{
    future::Future,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, Result, anyhow, bail};
use api::{
    beat::BeatKey,
    client::{self, Joined},
    error::ErrorCode,
    listen::everywhere,
    proto::node_data_server::NodeDataServer,
    tls::{Identity, KeyAndRequest, acceptor, incoming, make_key_and_csr},
};
use futures::future::BoxFuture;
pub use model::Accelerator;
use model::{Capacity, JoinRole, NodeId};
use offsite::s3::S3;
use storage::images::ImageStore;
use tokio::{
    net::TcpListener,
    sync::watch,
    task::{JoinError, JoinSet, spawn_blocking},
    time::{MissedTickBehavior, interval, sleep},
};
use tonic::transport::Server;

use crate::{
    beat::{AgentSender, BeatSender, Beats},
    clock,
    data::DataService,
    executor::Executor,
    guard::supervisor::{GuardProgram, Supervisor},
    host::{Host, Shutdown},
    host_pools::HostPools,
    hypervisor::{
        Hypervisor,
        simulated::{Simulated, SimulatedConfig},
    },
    images::{bucket::Buckets, pipeline::Pipelines, upkeep},
    journal::Journal,
    lease::Leases,
    membership::{DataDir, Membership, controllers_of},
    metadata,
    network::Network,
    outbox::Outbox,
    relay::{self, Arrivals},
    session::{Heard, Introduction, Session},
    shutdown,
    summary::Period,
    trust::{self, Trust},
    view::View,
};

mod console_logs;
mod network;

/// Disk space that images must leave free, so that guests' disks can grow a little and the host can write logs.
pub const DEFAULT_IMAGE_RESERVE_BYTES: u64 = 1 << 30;
/// Long enough for a quorum to elect a leader several times over.
const JOIN_DEADLINE: Duration = Duration::from_secs(30);
const SAMPLE_PERIOD: Duration = Duration::from_secs(5);
/// Longest time between two checks of whether simulated guests may run.
const GLANCE: Duration = Duration::from_millis(100);
/// Maximum size of one message of a transfer. A chunk is a fraction of this size.
const MAX_MESSAGE_BYTES: usize = 4 << 20;

#[derive(Clone, Debug)]
pub struct AgentConfig {
    /// The data directory, which `join` fills. It holds the identity, journal, images and guests.
    pub data: PathBuf,
    /// Address that the data server listens on.
    pub listen: SocketAddr,
    /// `host:port` at which others reach this host. `None`: the address that was given at the join.
    pub advertise: Option<String>,
    /// The local address of VXLAN tunnels. With a real hypervisor, a device of this host must have this address.
    pub underlay: IpAddr,
    /// Controllers to try besides those that are known from the join and from the quorum.
    pub controllers: Vec<String>,
    pub hypervisor: HypervisorChoice,
    pub image_reserve_bytes: u64,
    /// S3 bucket for this host's image replicas. `None`: the replicas are on the host's disk.
    pub bucket: Option<S3>,
    /// Shell command that reboots this host. `None`: remote reboots are refused.
    pub reboot: Option<String>,
    /// As `reboot`, to switch the host off.
    pub power_off: Option<String>,
    pub allows_drills: bool,
}

#[derive(Clone, Debug)]
pub enum HypervisorChoice {
    /// Runs guests through libvirt at `uri`, with networks in the kernel. `limit` caps the capacity that the host offers.
    Libvirt {
        uri: String,
        limit: Option<Capacity>,
        accelerator: Option<Accelerator>,
        lacks_watchdog: bool,
        guard: GuardProgram,
    },
    /// Simulates guests and networks. `SimulatedConfig` explains the two per-mille values.
    Simulated { capacity: Capacity, delay_permille: u64, failure_permille: u64, seed: u64, effects: Option<PathBuf> },
}

impl HypervisorChoice {
    /// Returns the receiver of incoming migrations. With libvirt, its sockets are below `/run`, at the same path on all hosts.
    /// Simulated guests need no sockets.
    fn arrivals(&self, data: &std::path::Path, cluster: &str) -> Arrivals {
        match self {
            Self::Libvirt { uri, .. } => Arrivals::new(relay::socket_dir(cluster), relay::control_socket(uri)),
            Self::Simulated { .. } => Arrivals::new(data.join("moving"), None),
        }
    }
}

/// Joins the cloud that issued `token`, and returns the host's id there.
///
/// `prepare` runs before the host asks to join: it puts into the directory what a member needs there.
///
/// # Errors
/// When the directory belongs to a member already, the token is refused, or no controller answers.
pub async fn join(
    token: &str,
    name: &str,
    address: &str,
    data: &std::path::Path,
    prepare: impl FnOnce() -> Result<()>,
) -> Result<NodeId> {
    api::address::check(address)?;
    let dir = DataDir::open(data)?;
    dir.must_be_free()?;
    api::resolver::keep_in(data);
    prepare()?;
    let request = make_key_and_csr()?;
    let joined = client::join(token, JoinRole::Agent, name, address, request.csr_der, JOIN_DEADLINE).await?;
    let member = admitted(&dir, joined, request.key_pem, name.into(), address.into())?;
    dir.save_membership(&member)?;
    Ok(member.node)
}

/// Lets a host rejoin its cloud after the recovery key was replaced, or after format 0 was converted: from now on it trusts the
/// issuer of `token`. Its id, machines and images stay. No agent may run meanwhile.
///
/// # Errors
/// When the host is no member, the quorum knows none of its keys, the token is refused, or no controller answers.
pub async fn rejoin(token: &str, data: &std::path::Path) -> Result<NodeId> {
    let dir = DataDir::open(data)?;
    let (name, address) = dir.name_and_address()?;
    let of_format_0 = Identity::key_of_format_0(data);
    if of_format_0.is_some() {
        dir.set_networks_of_format_0(true)?;
    } else {
        dir.membership()?;
    }
    // A quorum that was restored from a backup may know only one of the host's former keys.
    for key_pem in trust::identities(data).into_iter().map(|identity| identity.key_pem).chain(of_format_0) {
        let request = KeyAndRequest::of(&key_pem)?;
        let joined = match client::rejoin(token, request.csr_der, JOIN_DEADLINE).await {
            Err(error) if error.is(ErrorCode::NotFound) => continue,
            other => other?,
        };
        let member = admitted(&dir, joined, request.key_pem, name, address)?;
        dir.save_membership(&member)?;
        trust::forget_past(data)?;
        return Ok(member.node);
    }
    bail!(
        "the cloud that issued the token does not know this host by any of its keys. If that is the right cloud, move this \
         directory away, which has the guests' disks, and join with an empty one"
    )
}

/// Turns the quorum's reply into a membership, and saves the addresses of the controllers.
fn admitted(dir: &DataDir, joined: Joined, key_pem: String, name: String, address: String) -> Result<Membership> {
    let Joined::Agent(reply) = joined else { bail!("expected an agent's join reply, got a controller's") };
    let text =
        |bytes: &[u8], what: &str| String::from_utf8(bytes.to_vec()).with_context(|| format!("the {what} is not text"));
    let identity = Identity {
        ca_pem: text(&reply.ca_pem, "authority's certificate")?,
        cert_pem: text(&reply.certificate_pem, "certificate")?,
        key_pem,
    };
    let beat_key = BeatKey::from_bytes(&reply.beat_key).context("the key of the heartbeats has not 32 bytes")?;
    dir.save_controllers(&reply.controllers)?;
    Ok(Membership { cluster: reply.cluster, node: NodeId(reply.id), name, address, beat_key, identity })
}

/// Runs until `shutdown`, or until something fails that a restart may cure.
///
/// # Errors
/// When the host has not joined, a part cannot be opened, or the disk fails.
pub fn run(config: AgentConfig, shutdown: BoxFuture<'_, ()>) -> BoxFuture<'_, Result<()>> {
    // Boxed, so the agent is compiled and optimised in this crate, not in the caller's.
    Box::pin(serve(config, shutdown))
}

async fn serve(config: AgentConfig, shutdown: BoxFuture<'_, ()>) -> Result<()> {
    let dir = DataDir::open(&config.data)?;
    let member = dir.membership()?;
    api::resolver::keep_in(&config.data);
    let hypervisor = open_hypervisor(&config, &member).await?;
    let (network, _tasks) = network::open(&config, &dir, &member).await?;
    run_in(config, dir, member, hypervisor, network, shutdown).await
}

/// Shuts down the guests of this host before the host itself goes down, through the agent when one runs. `tell` gets
/// the number of guests that are still on whenever it changes.
///
/// # Errors
/// When the host has not joined, or some are still on in the end.
pub async fn stop_guests(
    config: AgentConfig,
    grace: Duration,
    mut tell: impl FnMut(usize) + Send + 'static,
) -> Result<()> {
    match shutdown::ask_agent(&config.data, grace, &mut tell).await {
        Ok(true) => return Ok(()),
        Ok(false) => tracing::warn!("no agent works here: the quorum does not hear that the guests are shut down"),
        Err(error) => tracing::error!(%error, "the agent did not shut the guests down"),
    }
    let member = DataDir::open(&config.data)?.membership()?;
    let hypervisor = open_hypervisor(&config, &member).await?;
    spawn_blocking(move || shutdown::stop_guests(&hypervisor, grace, tell)).await?
}

/// Runs like `run`, on the given hypervisor and network, so that tests can bring their own.
///
/// # Errors
/// Same as for `run`.
pub async fn run_in(
    config: AgentConfig,
    dir: DataDir,
    member: Membership,
    hypervisor: Arc<dyn Hypervisor>,
    network: Arc<dyn Network>,
    shutdown: impl Future<Output = ()>,
) -> Result<()> {
    let images = ImageStore::open(&dir.path, config.image_reserve_bytes)?;
    let journal = Journal::open(&dir.path).context("the journal cannot be read")?;
    let known = controllers_of(&dir.path)?;
    let leases = Arc::new(Leases::open(&dir.path).context("the page of the guard cannot be used")?);
    let (view, outbox) = (Arc::new(View::default()), Arc::new(Outbox::default()));
    view.attachment.vitals.start(&dir.path)?;
    let trust = Trust::open(&config.data, member.identity.clone())?;
    let address = config.advertise.unwrap_or(member.address);
    let buckets = Buckets::open(config.bucket, &member.cluster, member.node, &dir.path)?;
    let pools = match config.hypervisor {
        HypervisorChoice::Libvirt { .. } => HostPools::real(&config.data, hypervisor.clone(), leases.clone())?,
        HypervisorChoice::Simulated { delay_permille, .. } => HostPools::simulated(&config.data, delay_permille)?,
    };
    let local = pools.local.clone();
    let host = Arc::new(Host {
        cluster: member.cluster.clone(),
        node: member.node,
        trust: trust.clone(),
        data: config.data.clone(),
        underlay: config.underlay,
        hypervisor: hypervisor.clone(),
        network: network.clone(),
        pools,
        images,
        pipelines: Pipelines::new(address.clone()),
        buckets,
        view: view.clone(),
        leases: leases.clone(),
        arrivals: config.hypervisor.arrivals(&config.data, &member.cluster),
        shutdown: Shutdown {
            allows_drills: config.allows_drills,
            power_off: config.power_off,
            ..Shutdown::new(outbox.clone(), config.reboot)
        },
    });
    let heard = Heard {
        assignment: watch::Sender::new(None),
        incarnation: watch::Sender::new(0),
        unbroken_since: watch::Sender::new(0),
        beat_targets: watch::Sender::new(known.clone()),
        beat_key: watch::Sender::new(member.beat_key),
    };
    let (leads, leader) = watch::channel(None);
    let session = Session {
        data: config.data.clone(),
        attachment: view.attachment.clone(),
        trust,
        controllers: [config.controllers, known].concat(),
        introduction: Introduction { address, underlay: config.underlay, hypervisor, network, local },
        outbox: outbox.clone(),
        leases: leases.clone(),
        heard: heard.clone(),
        leader,
        standby: Default::default(),
        received: Default::default(),
    };
    let sender = AgentSender::new(view, leases.clone(), heard.incarnation.subscribe(), leads);
    let beats = Beats {
        node: member.node,
        key: heard.beat_key.subscribe(),
        sender: BeatSender::Agent(sender),
        targets: heard.beat_targets.subscribe(),
    };
    let executor = Executor::new(host.clone(), outbox.clone(), journal);
    let listen = everywhere(config.listen);
    let listener = TcpListener::bind(listen).await.with_context(|| format!("cannot listen on {listen}"))?;
    tracing::info!(node = %member.node, name = member.name, cluster = member.cluster, %listen, "the agent runs");

    let mut parts = JoinSet::new();
    let (assignments, incarnation) = (heard.assignment.subscribe(), heard.unbroken_since.subscribe());
    let work = executor.run_or_wait_for_disk(assignments, incarnation);
    parts.spawn(async move { work.await.context("the journal cannot be written") });
    let assigned = heard.assignment.subscribe();
    parts.spawn(metadata::serve(host.clone(), assigned.clone()));
    parts.spawn(async move { beats.run().await.context("heartbeats cannot be sent") });
    parts.spawn(async move {
        session.keep().await;
        Ok(())
    });
    parts.spawn(remember(dir, heard.beat_targets.subscribe(), heard.beat_key.subscribe()));
    parts.spawn(crate::survey::keep_networks(host.clone(), outbox.clone(), assigned.clone()));
    parts.spawn(sample_node(host.clone(), outbox.clone()));
    let is_real = matches!(config.hypervisor, HypervisorChoice::Libvirt { .. });
    parts.spawn(crate::stats::keep(host.clone(), assigned.clone(), is_real));
    parts.spawn(crate::uplink::watch(host.clone()));
    parts.spawn(console_logs::bound(host.clone()));
    parts.spawn(upkeep::run(host.images.clone(), host.buckets.clone(), host.view.errors.clone()));
    let mut unchosen = crate::survey::Unchosen::default();
    match config.hypervisor {
        HypervisorChoice::Libvirt { guard, accelerator, lacks_watchdog, .. } => {
            (unchosen.accelerator, unchosen.watchdog) = (accelerator.is_none(), lacks_watchdog);
            parts.spawn(crate::freezer::run(host.clone(), assigned));
            parts.spawn(upkeep::keep_disk_reserve(
                host.hypervisor.clone(),
                config.image_reserve_bytes,
                host.view.errors.clone(),
            ));
            let supervisor = Supervisor::new(config.data, guard, leases);
            parts.spawn(async move { supervisor.keep().await.context("the guard cannot be supervised") })
        }
        HypervisorChoice::Simulated { .. } => parts.spawn(guard_within(host.clone())),
    };
    parts.spawn(crate::survey::keep(host.clone(), outbox, unchosen));
    parts.spawn(shutdown::serve(host.clone()));
    parts.spawn(serve_data(host, listener));
    tokio::select! {
        () = shutdown => Ok(()),
        ended = parts.join_next() => Err(why_ended(ended)),
    }
}

/// Returns the reason why a task of the agent ended. No task should end while the agent runs.
fn why_ended(part: Option<Result<Result<()>, JoinError>>) -> anyhow::Error {
    match part {
        Some(Ok(Err(error))) => error,
        Some(Err(panic)) => anyhow::Error::new(panic).context("a part of the agent ended by a mistake in it"),
        Some(Ok(Ok(()))) | None => anyhow!("a part of the agent ended without a reason"),
    }
}

/// Serves images and consoles to the rest of the cloud for as long as it is polled.
///
/// # Errors
/// When the certificates are not usable, or the listener fails.
pub async fn serve_data(host: Arc<Host>, listener: TcpListener) -> Result<()> {
    let service = NodeDataServer::new(DataService::new(host.clone())).max_decoding_message_size(MAX_MESSAGE_BYTES);
    let connections = incoming(listener, acceptor(host.trust.credentials())?);
    Server::builder()
        .max_frame_size(api::tls::HTTP2_FRAME_BYTES)
        .http2_keepalive_interval(Some(relay::KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(relay::KEEPALIVE_TIMEOUT))
        .add_service(service)
        .serve_with_incoming(connections)
        .await
        .context("the data server failed")
}

async fn open_hypervisor(config: &AgentConfig, member: &Membership) -> Result<Arc<dyn Hypervisor>> {
    match &config.hypervisor {
        HypervisorChoice::Libvirt { uri, limit, accelerator, .. } => {
            open_libvirt(config, member, uri.clone(), *limit, accelerator.unwrap_or_default()).await
        }
        HypervisorChoice::Simulated { capacity, delay_permille, failure_permille, seed, effects } => {
            let simulated = SimulatedConfig {
                dir: config.data.clone(),
                cluster: member.cluster.clone(),
                host: member.name.clone(),
                capacity: *capacity,
                delay_permille: *delay_permille,
                failure_permille: *failure_permille,
                seed: *seed,
                effects: effects.clone(),
            };
            Ok(Arc::new(Simulated::open(simulated)?))
        }
    }
}

#[cfg(feature = "libvirt")]
async fn open_libvirt(
    config: &AgentConfig,
    member: &Membership,
    uri: String,
    limit: Option<Capacity>,
    accelerator: Accelerator,
) -> Result<Arc<dyn Hypervisor>> {
    use crate::hypervisor::libvirt::{Libvirt, LibvirtConfig};
    let libvirt = LibvirtConfig { uri, dir: config.data.clone(), cluster: member.cluster.clone(), limit };
    Ok(Arc::new(spawn_blocking(move || Libvirt::open(libvirt)).await??.with_accelerator(accelerator)))
}

#[cfg(not(feature = "libvirt"))]
async fn open_libvirt(
    _: &AgentConfig,
    _: &Membership,
    _: String,
    _: Option<Capacity>,
    _: Accelerator,
) -> Result<Arc<dyn Hypervisor>> {
    bail!("this build has no libvirt; it runs simulated guests only")
}

/// Saves new controller addresses and heartbeat keys, so that an agent that was away still finds the quorum.
async fn remember(
    dir: DataDir,
    mut targets: watch::Receiver<Vec<String>>,
    mut beat_key: watch::Receiver<BeatKey>,
) -> Result<()> {
    loop {
        tokio::select! {
            Ok(()) = targets.changed() => {
                let controllers = targets.borrow_and_update().clone();
                if !controllers.is_empty() {
                    dir.save_controllers(&controllers)?;
                }
            }
            Ok(()) = beat_key.changed() => {
                let key = beat_key.borrow_and_update().clone();
                dir.save_beat_key(&key)?;
            }
            else => return Ok(()),
        }
    }
}

/// Enforces leases on simulated guests inside the agent. These guests are not processes, so a separate guard could not stop them.
async fn guard_within(host: Arc<Host>) -> Result<()> {
    loop {
        let (permit, now) = (host.leases.permit(), clock::boottime_nanos());
        host.leases.page().write_sign(std::process::id(), now, 0);
        let left = permit.until.checked_sub(now).map_or(GLANCE, Duration::from_nanos);
        let hypervisor = host.hypervisor.clone();
        spawn_blocking(move || hypervisor.enforce(&permit, now)).await??;
        sleep(left.min(GLANCE)).await;
    }
}

async fn sample_node(host: Arc<Host>, outbox: Arc<Outbox>) -> Result<()> {
    let mut tick = ticks();
    let mut period = Period::default();
    loop {
        tick.tick().await;
        let hypervisor = host.hypervisor.clone();
        match spawn_blocking(move || hypervisor.node_status()).await? {
            Ok(mut status) => {
                let sign = host.leases.page().sign().filter(|sign| sign.is_fresh(clock::boottime_nanos()));
                status.watchdog = sign.is_some_and(|sign| sign.watchdog);
                if let Some(summary) = period.add(clock::boottime_millis(), clock::wall(), &status) {
                    outbox.summary(summary);
                }
                host.view.set_node(status);
            }
            Err(error) => tracing::debug!(%error, "the load of this host cannot be seen"),
        }
    }
}

fn ticks() -> tokio::time::Interval {
    let mut tick = interval(SAMPLE_PERIOD);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    tick
}

#[cfg(test)]
mod tests;
