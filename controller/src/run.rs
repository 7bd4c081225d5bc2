//! `trefoil controller run`: opens the replica, listens, and hands leadership over before it stops.

use std::{
    future::Future,
    io::Write,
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
    proto::{join_server::JoinServer, node_session_server::NodeSessionServer, series_peer_server::SeriesPeerServer},
    session::MAX_FRAME_BYTES,
    tls::{self, CertificateAuthority, Credentials, Identity},
};
use raft::Replica;
use tokio::{
    net::{TcpListener, UdpSocket, UnixListener},
    runtime::{Handle, Runtime},
};
use tonic::transport::{Server, server::Router};

use crate::{
    auth::oidc::SignOn,
    config::{Config, FENCED, random},
    console,
    core::{
        Core,
        authority::{self, Authorities, certified_by},
        history, probe, series, wakeups,
    },
    hosts::{
        admit::{Admission, MAX_JOIN_BYTES},
        heartbeats,
        session::Sessions,
    },
    http,
    leader::{autoscaler, plan_loop},
    listen::{acceptor, health},
    service,
    setup::{init::replica_config, rebuild},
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
}

/// Time for open calls to end when the controller stops.
const DRAIN: Duration = Duration::from_secs(2);
/// Flow-control window per stream. An image upload at 10 Gbit/s and 1 ms has about 1.25 MB in flight.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
/// Threads for consensus: while one applies a batch, the other replies. A third thread reduced write throughput by a sixth, with 64
/// clients on two cores.
const QUORUM_THREADS: usize = 2;
/// Time for the quorum's threads to end. A thread that hangs on a disk is left behind.
const LAST_THREADS: Duration = Duration::from_secs(5);
/// A client that vanished keeps its resources for the keepalive interval plus the keepalive timeout. Nothing else depends on this
/// time.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(20);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Calls that one connection may have open; more wait in the client.
const CALLS_PER_CONNECTION: u32 = 2048;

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
    let listen = everywhere(config.listen);
    let tcp = TcpListener::bind(listen).await.with_context(|| format!("cannot listen on {listen} (TCP)"))?;
    let udp = UdpSocket::bind(listen).await.and_then(heartbeats::Socket::new);
    let udp = udp.with_context(|| format!("cannot listen on {listen} (UDP)"))?;
    let unix = unix_listener(&args.data, "api.sock")?;
    let quorum = QuorumThreads::start()?;
    let opening = Replica::open(replica_config(&config, args.data.clone(), &credentials));
    let replica = quorum.handle().spawn(opening).await??;
    let core = Arc::new(Core::new(replica, authorities, credentials));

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
    tokio::spawn(heartbeats::listen(core.clone(), udp, nonce));
    tokio::spawn(plan_loop::lead(core.clone()));
    autoscaler::start(&core, &args.data.join("api.sock"))?;
    tokio::spawn(wakeups::run(core.clone()));
    tokio::spawn(history::trim(core.clone()));
    tokio::spawn(series::keep(core.clone()));
    tokio::spawn(probe::look(core.clone()));
    tokio::spawn(authority::follow(core.clone()));
    tracing::info!(controller = config.id, name = config.name, cluster = config.cluster, %listen, "running");

    let mut fenced = core.replica.watch_fenced();
    let fenced = async move { fenced.wait_for(Option::is_some).await.ok().and_then(|fenced| *fenced) };
    let fenced = tokio::select! {
        () = shutdown => None,
        fenced = fenced => fenced,
    };
    match &fenced {
        Some(fenced) => remember_fence(&args.data, &fenced.to_string())?,
        None => tracing::info!("stopping: leadership is handed over first"),
    }
    core.replica.shutdown().await;
    // Sessions with agents never end by themselves. Calls that are still open after `DRAIN` are broken off.
    let _ = stop.send(true);
    let _ = tokio::time::timeout(DRAIN, servers).await;
    series::close(&core).await;
    quorum.stop().await;
    tracing::info!("stopped");
    fenced.map_or(Ok(()), |fenced| bail!("{fenced}"))
}

/// Serves HTTP/JSON and the web console in the background.
async fn serve_http(core: &Arc<Core>, args: &RunArgs, advertise: &str) -> Result<()> {
    let unix = unix_listener(&args.data, "http.sock")?;
    let mut api = http::Api::new(core, console::PAGES)?;
    if let Some(file) = &args.oidc {
        api.sign_on = Some(SignOn::new(core, file).await?);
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

/// Separate threads for consensus, so that requests of ten thousand hosts cannot delay its messages.
struct QuorumThreads(Option<Runtime>);

impl QuorumThreads {
    fn start() -> Result<Self> {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(QUORUM_THREADS).thread_name("quorum").enable_all().build();
        Ok(Self(Some(runtime.context("cannot start the quorum's threads")?)))
    }

    fn handle(&self) -> &Handle {
        self.0.as_ref().expect("it is taken at the end only").handle()
    }

    async fn stop(mut self) {
        let Some(runtime) = self.0.take() else { return };
        // Wait for the threads, because RocksDB must be closed before the process ends.
        let stopped = tokio::task::spawn_blocking(|| runtime.shutdown_timeout(LAST_THREADS)).await;
        stopped.unwrap_or_else(|error| tracing::warn!(%error, "the quorum's threads were not stopped"));
    }
}

impl Drop for QuorumThreads {
    fn drop(&mut self) {
        // After an error, do not wait for the threads.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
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
    tracing::error!(why, "alert: this controller is fenced and stops for good");
    let mut file = std::fs::File::create(data.join(FENCED))?;
    file.write_all(format!("{why}\n").as_bytes())?;
    file.sync_all()?;
    Ok(std::fs::File::open(data)?.sync_all()?)
}

fn router(core: &Arc<Core>, standard: &tonic::service::Routes) -> Router {
    let admission = JoinServer::new(Admission { core: core.clone() }).max_decoding_message_size(MAX_JOIN_BYTES);
    let sessions = NodeSessionServer::new(Sessions { core: core.clone() }).max_decoding_message_size(MAX_FRAME_BYTES);
    Server::builder()
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_concurrent_streams(CALLS_PER_CONNECTION)
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
        .add_routes(standard.clone())
        .add_service(service::server(core))
        .add_service(admission)
        .add_service(sessions)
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
mod tests {
    use super::*;
    use crate::{
        core::authority::{from_wire, to_wire},
        setup::init::{InitArgs, init},
    };
    use api::{
        client::{self, Client, Joined, new_request_id},
        error::ApiError,
        proto::{IssueJoinTokenRequest, ListRequest, join_client::JoinClient, node_session_client::NodeSessionClient},
        tls::{ClientTls, RecoveryKey, make_key_and_csr},
        token,
    };

    const PATIENCE: Duration = Duration::from_secs(30);

    /// Opens a session without a hello, and returns the error.
    async fn attached(address: &str, tls: ClientTls) -> ApiError {
        let mut sessions = NodeSessionClient::new(tls::connect(address, &tls).unwrap());
        sessions.attach(tokio_stream::empty()).await.expect_err("it said no hello").into()
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn people_are_known_by_their_tokens_and_hosts_by_their_certificates_on_the_port_and_the_socket() {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path().join("data");
        let listen: SocketAddr = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
        let founded = init(InitArgs {
            data: data.clone(),
            name: "c1".into(),
            listen,
            advertise: listen.to_string(),
            operator: "root".into(),
            timing: crate::Timing::Noisy,
            snapshot_every: None,
        });
        let founded = founded.await.unwrap();
        let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
        let running = tokio::spawn(run(
            RunArgs { data: data.clone(), http: None, http_url: None, certificate: None, oidc: None },
            async { drop(stopped.await) },
        ));

        let places = [listen.to_string(), format!("unix:{}", data.join("api.sock").display())];
        for (number, place) in places.into_iter().enumerate() {
            let known = Client::new(std::slice::from_ref(&place), &founded.ca_pem, &founded.operator_token).unwrap();
            let listed =
                known.read(ListRequest::default(), async |mut stub, r| stub.list_users(r).await).await.unwrap();
            assert_eq!(listed.users.len(), 1, "{place}");
            let made_up =
                Client::new(std::slice::from_ref(&place), &founded.ca_pem, &token::user_token([1; 32], 0)).unwrap();
            let refused = made_up.read(ListRequest::default(), async |mut stub, r| stub.list_users(r).await).await;
            assert_eq!(refused.unwrap_err().code, "unauthenticated", "{place}");

            let asked = IssueJoinTokenRequest { role: "agent".into(), valid_millis: 0 };
            let issue =
                async |mut stub: api::proto::trefoil_client::TrefoilClient<_>, r| stub.issue_join_token(r).await;
            let token = known.mutate(new_request_id(), asked, issue).await.unwrap().token;
            let request = make_key_and_csr().unwrap();
            let name = format!("host{number}");
            let joined =
                client::join(&token, model::JoinRole::Agent, &name, "192.0.2.1:7471", request.csr_der, PATIENCE)
                    .await
                    .unwrap();
            let Joined::Agent(joined) = joined else { panic!("the token is an agent's") };
            let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
            let (ca_pem, cert_pem) = (text(&joined.ca_pem), text(&joined.certificate_pem));
            let host = Credentials::new(Identity { ca_pem, cert_pem, key_pem: request.key_pem }).unwrap();
            assert_eq!(attached(&place, tls::client_tls(&host)).await.code, "invalid-argument", "{place}: no hello");
            let stranger = CertificateAuthority::load(&data).unwrap().unwrap().issue("node-1").unwrap();
            let stranger = Credentials::new(stranger).unwrap();
            for tls in [tls::client_tls(&stranger), tls::client_tls_ca(&founded.ca_pem)] {
                assert_eq!(attached(&place, tls).await.code, "unauthenticated", "{place}");
            }
        }

        // A controller that has just joined is not in the state yet. Its certificate is trusted until there is a
        // newer authority.
        let present = CertificateAuthority::load(&data).unwrap().unwrap();
        let lately = Credentials::new(present.issue("controller-9").unwrap()).unwrap();
        let share = async |authority: &CertificateAuthority| {
            let channel = tls::connect(&listen.to_string(), &tls::client_tls(&lately)).unwrap();
            JoinClient::new(channel).share_authority(to_wire(authority)).await.map_err(ApiError::from)
        };
        assert!(from_wire(share(&present).await.unwrap().into_inner()).unwrap() == present);
        let recovery = RecoveryKey::parse(&founded.recovery_key.unwrap()).unwrap();
        let next = recovery.authority(&present.ca_pem, present.number().unwrap().next()).unwrap();
        assert_eq!(share(&next).await.unwrap_err().code, "forbidden", "it was exchanged while the call was under way");
        stop.send(()).unwrap();
        running.await.unwrap().unwrap();
    }
}
