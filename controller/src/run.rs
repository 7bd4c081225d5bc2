//! `trefoil controller run`: opens the replica, listens, and hands leadership over before it stops.

use std::{
    future::Future,
    net::SocketAddr,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    pin::Pin,
    sync::Arc,
    time::Duration,
};

use anyhow::{Context, Result, bail};
use api::{
    listen::everywhere,
    proto::{
        drill_lease_server::DrillLeaseServer, join_server::JoinServer, node_session_server::NodeSessionServer,
        series_peer_server::SeriesPeerServer,
    },
    session::MAX_FRAME_BYTES,
    tls::{self, CertificateAuthority, Credentials, Identity},
};
use raft::{Fenced, Replica};
use tokio::net::{TcpListener, UdpSocket, UnixListener};
use tonic::transport::{Server, server::Router};

use crate::{
    auth::oidc::SignOn,
    config::{Config, FENCED, random},
    console,
    core::{
        Core,
        authority::{self, Authorities, certified_by},
        fair_queue::{self, FairQueue},
        former, history, probe, series, wakeups,
    },
    hosts::{
        admit::{Admission, MAX_JOIN_BYTES},
        heartbeats,
        session::Sessions,
    },
    http,
    leader::{autoscaler, fitness, plan_loop},
    listen::{acceptor, health},
    service,
    setup::{init::replica_config, rebuild},
    threads::Threads,
};

pub struct RunArgs {
    pub data: PathBuf,
    /// Address for the web console, HTTP/JSON and metrics; `None`: only `DATA/http.sock` serves them.
    pub http: Option<SocketAddr>,
    /// The URL at which users reach that address or the socket; `None`: the advertised host and that port.
    pub http_url: Option<String>,
    /// PEM files with the certificate chain and the key for that address; `None`: the controller's own.
    pub certificate: Option<(PathBuf, PathBuf)>,
    /// File with the OpenID provider and the rules of single sign-on.
    pub oidc: Option<PathBuf>,
    /// Where to answer DNS queries for the names of load balancers.
    pub dns: Option<std::net::SocketAddr>,
}

/// Time for an answer at this controller's own address. Its own machine refuses at once.
const OWN_ADDRESS: Duration = Duration::from_secs(1);
/// Time for open calls to end when the controller stops.
const DRAIN: Duration = Duration::from_secs(2);
/// Flow-control window per stream. An image upload at 10 Gbit/s and 1 ms has about 1.25 MB in flight.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
/// Threads for consensus: while one applies a batch, the other replies. A third thread reduced write throughput by a sixth, with 64
/// clients on two cores.
const QUORUM_THREADS: usize = 2;
/// A client that vanished keeps its resources for the keepalive interval plus the keepalive timeout. Nothing else depends on this
/// time.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(20);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Calls that one connection may have open; more wait in the client.
const CALLS_PER_CONNECTION: u32 = 2048;
/// Limits a call's metadata. Fifty labels of the largest size, in characters of four bytes, take 101 KiB there.
const MAX_METADATA_BYTES: u32 = 128 << 10;

/// Runs until `shutdown` is ready, then hands leadership over, lets open calls end and stops.
///
/// # Errors
/// When the data directory is not a controller's, an address cannot be listened on, or the replica cannot open.
pub async fn run(args: RunArgs, shutdown: impl Future<Output = ()> + Send + 'static) -> Result<()> {
    boxed(args, Box::pin(shutdown)).await
}

/// Takes no type parameter, so the server is compiled and optimised in this crate, not in the program's.
fn boxed(
    args: RunArgs,
    shutdown: Pin<Box<dyn Future<Output = ()> + Send>>,
) -> Pin<Box<dyn Future<Output = Result<()>> + Send>> {
    Box::pin(serve(args, shutdown))
}

async fn serve(args: RunArgs, shutdown: Pin<Box<dyn Future<Output = ()> + Send>>) -> Result<()> {
    let config = Config::load(&args.data)?;
    rebuild::must_be_whole(&args.data)?;
    rebuild::must_be_current(&args.data)?;
    must_not_be_fenced(&args.data)?;
    let identity = Identity::load(&args.data)?.with_context(|| format!("{} has no identity", args.data.display()))?;
    let authority =
        CertificateAuthority::load(&args.data)?.with_context(|| format!("{} has no authority", args.data.display()))?;
    let identity = certified_by(&authority, identity, &args.data)?;
    let authorities = Authorities::new(args.data.clone(), authority)?;
    let credentials = Credentials::new(identity)?;
    api::resolver::keep_in(&args.data);
    must_be_original(&config, &credentials).await?;
    let listen = everywhere(config.listen);
    let tcp = TcpListener::bind(listen).await.with_context(|| format!("cannot listen on {listen} (TCP)"))?;
    let beats = Threads::start("heartbeats", 1)?;
    // A socket is polled by the threads that open it.
    let udp = beats.handle().spawn(UdpSocket::bind(listen)).await?.and_then(heartbeats::Socket::new);
    let udp = udp.with_context(|| format!("cannot listen on {listen} (UDP)"))?;
    let dns = args.dns.map(crate::listen::dns::bind).transpose()?;
    let unix = unix_listener(&args.data, "api.sock")?;
    let quorum = Threads::start("quorum", QUORUM_THREADS)?;
    let opening = Replica::open(replica_config(&config, args.data.clone(), &credentials));
    let replica = quorum.handle().spawn(opening).await??;
    let mut core = Core::new(replica, authorities, credentials);
    (core.is_trial, core.advertise) = (config.trial, Some(config.advertise.clone()));
    core.serves_dns = dns.is_some();
    let tenants = Threads::start("tenants", fair_queue::thread_count())?;
    core.fair_queue = FairQueue::on(tenants.handle().clone());
    let core = Arc::new(core);

    let (stop, stopped) = tokio::sync::watch::channel(false);
    let until = |mut stopped: tokio::sync::watch::Receiver<bool>| async move {
        // An error means that `run` has ended, which stops the server too.
        let _ = stopped.wait_for(|stop| *stop).await;
    };
    let acceptor = tls::acceptor(&core.credentials)?;
    let (peers, others) = acceptor::open(tcp, &acceptor, quorum.handle().clone(), until(stopped.clone()));
    let unix = acceptor::open_unix(unix, &acceptor, until(stopped.clone()));
    let standard = health::services(&core)?;
    let for_peers =
        quorum.handle().spawn(router(&core, &standard).serve_with_incoming_shutdown(peers, until(stopped.clone())));
    let over_tcp = router(&core, &standard).serve_with_incoming_shutdown(others, until(stopped.clone()));
    let over_unix = router(&core, &standard).serve_with_incoming_shutdown(unix, until(stopped));
    let servers = tokio::spawn(async move { tokio::join!(over_tcp, over_unix, for_peers) });
    serve_http(&core, &args, &config.advertise).await?;
    let nonce = u64::from_le_bytes(random()?[..8].try_into().context("eight of 32 bytes")?) | 1;
    beats.handle().spawn(heartbeats::listen(core.clone(), udp, nonce));
    beats.handle().spawn(heartbeats::confirm(core.clone()));
    if !config.trial {
        tokio::spawn(plan_loop::lead(core.clone()));
        tokio::spawn(fitness::measure(core.clone()));
        // It must also work while the threads that serve calls do not.
        quorum.handle().spawn(fitness::resign_when_unfit(core.clone()));
        tokio::spawn(crate::leader::connection_probe::run(core.clone()));
        autoscaler::start(&core, &args.data.join("api.sock"))?;
        crate::unattended::start(&core);
        tokio::spawn(crate::core::cloud_keys::follow(core.clone()));
        tokio::spawn(probe::look(core.clone()));
        tokio::spawn(former::watch(core.clone()));
    }
    if let Some(socket) = dns {
        tokio::spawn(crate::listen::dns::serve(core.clone(), socket));
    }
    tokio::spawn(wakeups::run(core.clone()));
    tokio::spawn(history::trim(core.clone()));
    tokio::spawn(series::keep(core.clone()));
    tokio::spawn(authority::follow(core.clone()));
    tracing::info!(controller = config.id, name = config.name, cluster = config.cluster, %listen, "running");

    let mut fenced = core.replica.watch_fenced();
    let fenced = async move { fenced.wait_for(Option::is_some).await.ok().and_then(|fenced| fenced.clone()) };
    let fenced = tokio::select! {
        () = shutdown => None,
        fenced = fenced => fenced,
    };
    match &fenced {
        // The directory may be wanted once the other process has ended.
        Some(copy @ Fenced::Copy { .. }) => {
            tracing::error!(why = %copy, kind = "controller-unreachable", "alert: this controller runs twice, and stops here")
        }
        Some(fenced) => remember_fence(&args.data, &fenced.to_string())?,
        None => tracing::info!("stopping: leadership is handed over first"),
    }
    core.replica.shutdown().await;
    // Sessions with agents never end by themselves. Calls that are still open after `DRAIN` are broken off.
    let _ = stop.send(true);
    let _ = tokio::time::timeout(DRAIN, servers).await;
    series::close(&core).await;
    tenants.stop().await;
    beats.stop().await;
    quorum.stop().await;
    tracing::info!("stopped");
    match fenced {
        // A removal is no failure, so systemd starts nothing again.
        None | Some(Fenced::Removed { .. }) => Ok(()),
        Some(fenced) => bail!("{fenced}"),
    }
}

/// Refuses to start while this controller answers at its address. The replica goes on checking that.
async fn must_be_original(config: &Config, credentials: &Credentials) -> Result<()> {
    let answer = tokio::time::timeout(OWN_ADDRESS, tls::reach(&config.advertise, &tls::client_tls(credentials))).await;
    match answer {
        Ok(Ok(holder)) if holder.key == credentials.identity().holder()?.key => {
            bail!("{}", Fenced::Copy { address: config.advertise.clone() })
        }
        _ => Ok(()),
    }
}

/// Serves HTTP/JSON and the web console in the background.
async fn serve_http(core: &Arc<Core>, args: &RunArgs, advertise: &str) -> Result<()> {
    let unix = unix_listener(&args.data, "http.sock")?;
    let mut api = http::Api::new(core, console::PAGES)?;
    if let Some(file) = &args.oidc {
        api.sign_on = Some(SignOn::new(core, file).await?);
        tokio::spawn(crate::auth::oidc::end_users_of_removed_rules(core.clone(), file.clone()));
    }
    let own = args.http.map(|address| match advertise.rsplit_once(':') {
        Some((host, _)) if address.ip().is_unspecified() => format!("https://{host}:{}", address.port()),
        _ => format!("https://{address}"),
    });
    let mut hosts = vec!["localhost".to_owned(), "127.0.0.1".to_owned()];
    hosts.extend(own.as_deref().and_then(host_of));
    if let Some(url) = &args.http_url {
        let wrong = || format!("--http-url is '{url}', but must be like https://cloud.example.org:7443");
        hosts.push(host_of(url).with_context(wrong)?);
    }
    if let Some(url) = args.http_url.clone().or(own) {
        core.http_url.get_or_init(|| (url, args.http.is_some() && args.certificate.is_none()));
    }
    let port = args.http.map(|address| http::Port { address, certificate: args.certificate.clone(), hosts });
    http::listen(api, unix, port).await
}

fn host_of(url: &str) -> Option<String> {
    let url = url.parse::<hyper::Uri>().ok().filter(|url| matches!(url.scheme_str(), Some("http" | "https")))?;
    Some(url.host()?.trim_matches(['[', ']']).to_owned())
}

fn must_not_be_fenced(data: &Path) -> Result<()> {
    match std::fs::read_to_string(data.join(FENCED)) {
        Ok(why) => bail!("this controller was fenced: {}", why.trim_end()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error).with_context(|| format!("cannot read {}", data.join(FENCED).display())),
    }
}

/// Records the fence before the controller stops, so that the next start refuses at once.
fn remember_fence(data: &Path, why: &str) -> Result<()> {
    tracing::error!(why, kind = "controller-unreachable", "alert: this controller is fenced and stops for good");
    Ok(durable::replace(&data.join(FENCED), format!("{why}\n").as_bytes(), 0o644)?)
}

fn router(core: &Arc<Core>, standard: &tonic::service::Routes) -> Router {
    let admission = JoinServer::new(Admission { core: core.clone() }).max_decoding_message_size(MAX_JOIN_BYTES);
    let sessions = NodeSessionServer::new(Sessions { core: core.clone() }).max_decoding_message_size(MAX_FRAME_BYTES);
    Server::builder()
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(tls::HTTP2_FRAME_BYTES)
        .max_concurrent_streams(CALLS_PER_CONNECTION)
        .http2_max_header_list_size(MAX_METADATA_BYTES)
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
        .add_routes(standard.clone())
        .add_service(service::server(core))
        .add_service(admission)
        .add_service(sessions)
        .add_service(DrillLeaseServer::new(crate::hosts::drill_lease::FaultLeases { core: core.clone() }))
        .add_service(SeriesPeerServer::new(series::Peer { core: core.clone() }))
        .add_service(core.replica.service())
}

/// Listens on a socket in `DATA`. It needs the same tokens as the TCP port, so anybody on the machine may connect.
fn unix_listener(data: &Path, name: &str) -> Result<UnixListener> {
    let path = data.join(name);
    match std::fs::remove_file(&path) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            return Err(error).with_context(|| format!("cannot remove the old {}", path.display()));
        }
        _ => {}
    }
    let listener = UnixListener::bind(&path).with_context(|| format!("cannot listen on {}", path.display()))?;
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o666))?;
    Ok(listener)
}

#[cfg(test)]
mod tests;
