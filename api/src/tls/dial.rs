//! Connections to controllers and hosts: which servers they accept, and how they are made.

use std::{
    fmt,
    future::Future,
    io,
    path::Path,
    pin::Pin,
    sync::{Arc, Mutex, PoisonError},
    task::{Context, Poll},
    time::Duration,
};

use hyper_util::rt::TokioIo;
use model::NodeId;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::UnixStream,
};
use tokio_rustls::{
    TlsConnector,
    client::TlsStream,
    rustls::{
        ClientConfig, DigitallySignedStruct, Error as RustlsError, SignatureScheme,
        client::{
            Resumption, WebPkiServerVerifier,
            danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        },
        pki_types::{CertificateDer, ServerName, UnixTime},
    },
};
use tonic::{
    codegen::{Service, http::Uri},
    transport::{Channel, Endpoint},
};

use super::{
    AuthorityNumber, CONNECT_TIMEOUT, Credentials, HOST_NAME, Holder, SERVER_NAME, TlsError,
    credentials::{NoClock, bad, provider, roots},
};

/// While a call is open, a peer that vanished without a FIN is noticed within `KEEPALIVE_INTERVAL` plus `KEEPALIVE_TIMEOUT`.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(3);
/// Keepalive interval of a host's session, which is always open. At `KEEPALIVE_INTERVAL`, ten thousand sessions took a fifth of a
/// core. Heartbeats reveal a new leader sooner anyway.
const SESSION_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// Flow control windows: an image stream over 10 Gbit/s and 1 ms in flight needs about 1.25 MB.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 8 << 20;
/// The largest HTTP/2 frame that is taken. Each frame of a disk's bytes costs a system call, and the default is 16 KiB.
pub const HTTP2_FRAME_BYTES: u32 = 128 << 10;

/// An extra check of a server, after its certificate was verified. `Err` says why the server is refused.
pub type Judge = Arc<dyn Fn(&Holder) -> Result<(), String> + Send + Sync>;

/// Returns a check that refuses certificates from a replaced authority, that is, one with a lower number than the highest seen so
/// far. Clones share that highest number.
pub fn none_of_the_past() -> Judge {
    let highest = Mutex::new(AuthorityNumber::default());
    Arc::new(move |holder| {
        let mut highest = highest.lock().unwrap_or_else(PoisonError::into_inner);
        if holder.authority < *highest {
            return Err(format!("authority {} has certified it, which {} has replaced", holder.authority, *highest));
        }
        *highest = holder.authority;
        Ok(())
    })
}

/// TLS settings of a client: the servers that it accepts, and the certificate that it presents.
#[derive(Clone)]
pub struct ClientTls {
    ca_pem: String,
    credentials: Option<Credentials>,
    server: String,
    judge: Option<Judge>,
}

/// Returns the settings for a controller or host that calls a controller. The caller presents its certificate, and only a
/// controller may answer.
pub fn client_tls(credentials: &Credentials) -> ClientTls {
    let ca_pem = credentials.identity().ca_pem;
    ClientTls { credentials: Some(credentials.clone()), ..client_tls_ca(&ca_pem) }
}

/// Returns the settings for a controller or host that calls a host. Only `host` may answer, or any host when that is `None`.
pub fn host_tls(credentials: &Credentials, host: Option<NodeId>) -> ClientTls {
    client_tls(credentials).to(&host.map_or_else(|| HOST_NAME.to_owned(), |host| host.to_string()))
}

/// Settings for a user or a joiner: verifies that a controller answers, and shows no certificate.
pub fn client_tls_ca(ca_pem: &str) -> ClientTls {
    ClientTls { ca_pem: ca_pem.into(), credentials: None, server: SERVER_NAME.into(), judge: None }
}

impl ClientTls {
    /// Requires this DNS name in the server's certificate.
    #[must_use]
    pub fn to(mut self, server: &str) -> Self {
        self.server = server.into();
        self
    }

    #[must_use]
    pub fn judged(mut self, judge: Judge) -> Self {
        self.judge = Some(judge);
        self
    }

    fn connector(&self) -> Result<TlsConnector, TlsError> {
        let chain = WebPkiServerVerifier::builder_with_provider(roots(&self.ca_pem)?, provider()).build();
        let verifier = Verifier { chain: chain.map_err(|e| bad(&e))?, judge: self.judge.clone() };
        let versions = ClientConfig::builder_with_details(provider(), Arc::new(NoClock));
        let versions = versions.with_safe_default_protocol_versions().map_err(|e| bad(&e))?;
        let config = versions.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match &self.credentials {
            Some(credentials) => config.with_client_cert_resolver(Arc::new(credentials.clone())),
            None => config.with_no_client_auth(),
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        // Disable resumption: a resumed session presents no certificate, and the original certificate may no longer be valid.
        config.resumption = Resumption::disabled();
        Ok(Arc::new(config).into())
    }
}

/// Runs the standard certificate verification, then the `Judge`.
struct Verifier {
    chain: Arc<WebPkiServerVerifier>,
    judge: Option<Judge>,
}

impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the verifier of servers")
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, RustlsError> {
        let verified = self.chain.verify_server_cert(leaf, between, name, ocsp, now)?;
        let Some(judge) = &self.judge else { return Ok(verified) };
        let nameless =
            "its certificate names nobody; if that controller is of format 0, use its own version as the client";
        let holder = Holder::of(leaf).ok_or_else(|| RustlsError::General(nameless.into()))?;
        judge(&holder).map(|()| verified).map_err(|why| RustlsError::General(format!("{}: {why}", holder.name)))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, RustlsError> {
        self.chain.verify_tls12_signature(message, leaf, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, RustlsError> {
        self.chain.verify_tls13_signature(message, leaf, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chain.supported_verify_schemes()
    }
}

/// Checks that a server with an accepted certificate answers: connects, completes the TLS handshake and disconnects. Returns
/// who answered.
///
/// # Errors
/// The reason why none does.
pub async fn reach(endpoint: &str, tls: &ClientTls) -> io::Result<Holder> {
    let mut dialer = Dialer::new(endpoint, tls).map_err(io::Error::other)?;
    let connected = tokio::time::timeout(CONNECT_TIMEOUT, dialer.call(Uri::default())).await;
    let stream = connected.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??;
    let leaf = stream.inner().get_ref().1.peer_certificates().and_then(<[_]>::first);
    leaf.and_then(|leaf| Holder::of(leaf)).ok_or_else(|| io::Error::other("its certificate names nobody"))
}

/// Returns a channel to `host:port` or `unix:/path`. It connects at its first call and again after each loss.
///
/// # Errors
/// When the endpoint is neither, or the certificates in `tls` are malformed.
pub fn connect(endpoint: &str, tls: &ClientTls) -> Result<Channel, TlsError> {
    connect_with(endpoint, tls, |it| tuned(it, KEEPALIVE_INTERVAL))
}

/// Like `connect`, with the keepalive interval for a host's session with its leader.
///
/// # Errors
/// As [`connect`].
pub fn connect_session(endpoint: &str, tls: &ClientTls) -> Result<Channel, TlsError> {
    connect_with(endpoint, tls, |it| tuned(it, SESSION_KEEPALIVE_INTERVAL))
}

/// Like `connect`, with timers that the caller chooses.
///
/// # Errors
/// As [`connect`].
pub fn connect_with(
    endpoint: &str,
    tls: &ClientTls,
    tune: impl FnOnce(Endpoint) -> Endpoint,
) -> Result<Channel, TlsError> {
    let dialer = Dialer::new(endpoint, tls)?;
    // The dialer opens the connection and does TLS itself, so the URI has neither the real address nor `https`.
    let transport = Endpoint::from_shared(format!("http://{}", tls.server)).map_err(|e| bad(&e))?;
    // A controller of 0.3.0 ignores the tenant of some calls if the user agent begins with `tonic/`.
    let transport = transport.user_agent("trefoil").map_err(|e| bad(&e))?;
    Ok(tune(transport).connect_with_connector_lazy(dialer))
}

fn tuned(endpoint: Endpoint, keepalive: Duration) -> Endpoint {
    endpoint
        .connect_timeout(CONNECT_TIMEOUT)
        .http2_keep_alive_interval(keepalive)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(HTTP2_FRAME_BYTES)
}

#[derive(Clone)]
enum Target {
    Tcp(Arc<str>),
    Unix(Arc<Path>),
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// Opens connections for tonic, whose built-in TLS cannot call a `Judge`.
#[derive(Clone)]
struct Dialer {
    target: Target,
    tls: TlsConnector,
    name: ServerName<'static>,
}

impl Dialer {
    fn new(endpoint: &str, tls: &ClientTls) -> Result<Self, TlsError> {
        let malformed = || TlsError::BadEndpoint(endpoint.into());
        let target = match endpoint.strip_prefix("unix:") {
            Some(path) if path.starts_with('/') => Target::Unix(Path::new(path).into()),
            Some(_) => return Err(malformed()),
            None => {
                let (host, port) = endpoint.rsplit_once(':').ok_or_else(malformed)?;
                let is_host = |host: &str| format!("http://{host}").parse::<Uri>().is_ok_and(|uri| uri.path() == "/");
                if host.is_empty() || host.contains(['@', '?', '#']) || !is_host(host) || port.parse::<u16>().is_err() {
                    return Err(malformed());
                }
                Target::Tcp(endpoint.into())
            }
        };
        let name = ServerName::try_from(tls.server.clone()).map_err(|e| bad(&e))?;
        Ok(Self { target, tls: tls.connector()?, name })
    }
}

impl Service<Uri> for Dialer {
    type Response = TokioIo<TlsStream<Box<dyn Stream>>>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let Self { target, tls, name } = self.clone();
        Box::pin(async move {
            let stream: Box<dyn Stream> = match target {
                Target::Unix(path) => Box::new(UnixStream::connect(path).await?),
                Target::Tcp(address) => {
                    let stream = crate::resolver::connect(&address).await?;
                    stream.set_nodelay(true)?;
                    Box::new(stream)
                }
            };
            tls.connect(name, stream).await.map(TokioIo::new)
        })
    }
}
