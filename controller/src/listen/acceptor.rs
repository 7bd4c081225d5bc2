//! Accepts connections. Limits how many TLS handshakes run at once, and serves the quorum's connections separately from all
//! others.
//!
//! ```text
//!   connect ──► whom does it ask for? ──┬── a peer ────► handshake ──► the quorum's own threads
//!                                       └── the cloud ──► handshake ──► everybody else's
//! ```
//!
//! A handshake is the most expensive work that an unauthenticated client can cause. After a failover every host connects at once.
//! If all handshakes ran together, each would time out and be retried. The quorum's messages would wait behind them until its
//! members considered each other dead. A connection above the limit is closed at once; its client retries after a pause.

use std::{io, sync::Arc, time::Duration};

use api::tls::{HANDSHAKE_TIMEOUT, Holder, PEER_NAME};
use model::ControllerId;
use nix::sys::resource::{Resource, getrlimit};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpStream, UnixListener, UnixStream},
    runtime::Handle,
    sync::{Semaphore, mpsc},
    time::{sleep, timeout},
};
use tokio_rustls::{TlsAcceptor, rustls::server::Acceptor, server::TlsStream};
use tokio_stream::wrappers::ReceiverStream;

mod coalesce;
mod connection;

use connection::Connection;

/// Limits concurrent TLS handshakes to what one core does in a tenth of a second. A finished one counts until the server takes its
/// connection. Otherwise a busy server would take only connections whose clients have long given up.
const HANDSHAKES: usize = 256;
/// Limits connections that have not sent their first message yet.
const CALLERS: usize = 1024;
/// Limits connections from other controllers: far more than they ever open.
const PEERS: usize = 1024;
/// Limits connections to the TCP port, in percent of the open-file limit. The next constant does so for the local socket. The
/// remaining files are for the quorum and the disk.
const PERCENT_OF_PORT: u64 = 75;
const PERCENT_OF_SOCKET: u64 = 10;
/// Pause after the system refused a connection (too many open files): it would refuse the next one too.
const REFUSED_PAUSE: Duration = Duration::from_millis(50);
/// Maximum size of a TLS ClientHello. It normally has a few hundred bytes and arrives whole; otherwise the rest is read after
/// `REST_OF_HELLO`.
const HELLO_BYTES: usize = 16 << 10;
const REST_OF_HELLO: Duration = Duration::from_millis(5);

/// Connections whose handshake is done.
pub(crate) type Incoming<S> = ReceiverStream<io::Result<Connection<TlsStream<S>>>>;

/// Listens until `stopped`. Returns two streams: connections of other controllers, which run on the quorum's threads,
/// and all others.
pub(crate) fn open(
    listener: TcpListener,
    tls: &TlsAcceptor,
    quorum: Handle,
    stopped: impl Future<Output = ()> + Send + 'static,
) -> (Incoming<TcpStream>, Incoming<TcpStream>) {
    let (peers, others) = (Port::new(tls, PEERS), Port::new(tls, files_in(PERCENT_OF_PORT)));
    let (peers_in, others_in) = (ReceiverStream::new(peers.1), ReceiverStream::new(others.1));
    let let_in = let_in(listener, Arc::new(peers.0), Arc::new(others.0), quorum);
    tokio::spawn(async move {
        tokio::select! {
            () = stopped => {}
            () = let_in => {}
        }
    });
    (peers_in, others_in)
}

/// Listens like `open`, on the local socket. Other controllers never use that socket.
pub(crate) fn open_unix(
    listener: UnixListener,
    tls: &TlsAcceptor,
    stopped: impl Future<Output = ()> + Send + 'static,
) -> Incoming<UnixStream> {
    let (port, incoming) = Port::new(tls, files_in(PERCENT_OF_SOCKET));
    let port = Arc::new(port);
    let let_in = async move {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => port.shake_hands(stream, |_| true),
                Err(error) => refused(&error).await,
            }
        }
    };
    tokio::spawn(async move {
        tokio::select! {
            () = stopped => {}
            () = let_in => {}
        }
    });
    ReceiverStream::new(incoming)
}

async fn let_in(listener: TcpListener, peers: Arc<Port<TcpStream>>, others: Arc<Port<TcpStream>>, quorum: Handle) {
    let callers = Arc::new(Semaphore::new(CALLERS));
    loop {
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                refused(&error).await;
                continue;
            }
        };
        let Ok(caller) = callers.clone().try_acquire_owned() else { continue };
        let (peers, others, quorum) = (peers.clone(), others.clone(), quorum.clone());
        tokio::spawn(async move {
            let asked = timeout(HANDSHAKE_TIMEOUT, asked_name(&stream)).await;
            drop(caller);
            match asked {
                Ok(Some(name)) if name == PEER_NAME => {
                    let Ok(stream) = stream.into_std() else { return };
                    quorum.spawn(async move {
                        if let Ok(stream) = TcpStream::from_std(stream) {
                            peers.shake_hands(stream, |stream| {
                                holder_of(stream).is_some_and(|name| is_controller(&name))
                            });
                        }
                    });
                }
                Ok(Some(_)) => others.shake_hands(stream, |_| true),
                // The client sent no handshake, sent nothing, or hung up.
                Ok(None) | Err(_) => {}
            }
        });
    }
}

pub(crate) async fn refused(error: &io::Error) {
    tracing::warn!(%error, "a connection could not be accepted");
    sleep(REFUSED_PAUSE).await;
}

/// Peeks at the server name (SNI) in the TLS ClientHello, without consuming the message. Returns an empty string if there is no
/// name, and `None` if the message is not a handshake.
async fn asked_name(stream: &TcpStream) -> Option<String> {
    stream.set_nodelay(true).ok()?;
    let mut hello = vec![0; HELLO_BYTES];
    loop {
        let length = stream.peek(&mut hello).await.ok().filter(|length| *length > 0)?;
        let mut acceptor = Acceptor::default();
        acceptor.read_tls(&mut &hello[..length]).ok()?;
        match acceptor.accept() {
            Ok(Some(accepted)) => return Some(accepted.client_hello().server_name().unwrap_or_default().to_owned()),
            Ok(None) if length < HELLO_BYTES => sleep(REST_OF_HELLO).await,
            Ok(None) | Err(_) => return None,
        }
    }
}

fn is_controller(name: &str) -> bool {
    name.parse::<ControllerId>().is_ok()
}

/// Returns the peer's name from its certificate, which was verified.
fn holder_of<S>(stream: &TlsStream<S>) -> Option<String> {
    stream
        .get_ref()
        .1
        .peer_certificates()?
        .first()
        .and_then(|certificate| Holder::of(certificate))
        .map(|holder| holder.name)
}

fn files_in(percent: u64) -> usize {
    // Most systems allow 1024; used when the limit cannot be read.
    let files = getrlimit(Resource::RLIMIT_NOFILE).map_or(1024, |(limit, _)| limit);
    usize::try_from(files / 100 * percent).unwrap_or(usize::MAX).min(Semaphore::MAX_PERMITS)
}

struct Port<S> {
    tls: TlsAcceptor,
    guests: Arc<Semaphore>,
    done: mpsc::Sender<io::Result<Connection<TlsStream<S>>>>,
}

impl<S: AsyncRead + AsyncWrite + Send + Unpin + 'static> Port<S> {
    fn new(tls: &TlsAcceptor, guests: usize) -> (Self, mpsc::Receiver<io::Result<Connection<TlsStream<S>>>>) {
        let (done, ready) = mpsc::channel(HANDSHAKES);
        (Self { tls: tls.clone(), guests: Arc::new(Semaphore::new(guests)), done }, ready)
    }

    /// Runs the handshake in a task of its own. Closes the connection when a limit is reached or when `welcome`
    /// refuses the peer.
    fn shake_hands(&self, stream: S, welcome: impl Fn(&TlsStream<S>) -> bool + Send + 'static) {
        let Ok(place) = self.done.clone().try_reserve_owned() else {
            tracing::debug!("too many connections begin at once: one is turned away");
            return;
        };
        let Ok(stay) = self.guests.clone().try_acquire_owned() else {
            tracing::debug!("as many connections are open as may be: one is turned away");
            return;
        };
        let tls = self.tls.clone();
        tokio::spawn(async move {
            match timeout(HANDSHAKE_TIMEOUT, tls.accept(stream)).await {
                Ok(Ok(stream)) if welcome(&stream) => drop(place.send(Ok(Connection::new(stream, stay)))),
                Ok(Ok(_)) => tracing::debug!("a stranger came to the port of controllers"),
                Ok(Err(error)) => tracing::debug!(%error, "a handshake failed"),
                Err(_) => tracing::debug!("a handshake took too long"),
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use api::tls::{
        CertificateAuthority, ClientTls, Credentials, RecoveryKey, acceptor, client_tls, client_tls_ca, reach,
    };
    use tokio::io::AsyncReadExt;
    use tokio_stream::StreamExt;

    use super::*;

    fn shown(authority: &CertificateAuthority, name: &str) -> Credentials {
        Credentials::new(authority.issue(name).unwrap()).unwrap()
    }

    const SOON: Duration = Duration::from_secs(30);

    struct House {
        address: SocketAddr,
        authority: CertificateAuthority,
        peers: Incoming<TcpStream>,
        others: Incoming<TcpStream>,
    }

    async fn house(stopped: impl Future<Output = ()> + Send + 'static) -> House {
        let authority = CertificateAuthority::create("doors", &RecoveryKey::new([1; 32])).unwrap();
        let tls = acceptor(&shown(&authority, "controller-1")).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (peers, others) = open(listener, &tls, Handle::current(), stopped);
        House { address, authority, peers, others }
    }

    impl House {
        fn credentials(&self, name: &str) -> Credentials {
            shown(&self.authority, name)
        }

        /// Keeps trying to connect.
        fn knock(&self, tls: ClientTls) -> tokio::task::JoinHandle<bool> {
            let address = self.address.to_string();
            tokio::spawn(async move { reach(&address, &tls).await.is_ok() })
        }
    }

    #[tokio::test]
    async fn silent_strangers_take_their_places_and_no_more() {
        let mut house = house(std::future::pending()).await;
        let mut strangers = Vec::new();
        for _ in 0..=CALLERS {
            strangers.push(TcpStream::connect(house.address).await.unwrap());
        }
        let heard = timeout(SOON, strangers[CALLERS].read(&mut [0; 1])).await.expect("it is turned away at once");
        assert!(matches!(heard, Ok(0) | Err(_)));
        drop(strangers);
        let _knocking = house.knock(client_tls_ca(&house.authority.ca_pem));
        timeout(SOON, house.others.next()).await.expect("there is room again").unwrap().unwrap();
    }

    #[tokio::test]
    async fn controllers_have_a_door_of_their_own_and_nobody_else_comes_in_by_it() {
        let mut house = house(std::future::pending()).await;
        let as_peer = |tls: ClientTls| tls.to(PEER_NAME);
        let _host = house.knock(client_tls(&house.credentials("node-7")));
        let came = timeout(SOON, house.others.next()).await.unwrap().unwrap().unwrap();
        assert_eq!(holder_of(&came.stream).as_deref(), Some("node-7"));
        for stranger in [client_tls(&house.credentials("node-7")), client_tls_ca(&house.authority.ca_pem)] {
            let _knocking = house.knock(as_peer(stranger));
            assert!(timeout(Duration::from_millis(300), house.peers.next()).await.is_err());
        }
        let _peer = house.knock(as_peer(client_tls(&house.credentials("controller-2"))));
        let came = timeout(SOON, house.peers.next()).await.unwrap().unwrap().unwrap();
        assert_eq!(holder_of(&came.stream).as_deref(), Some("controller-2"));
    }

    #[tokio::test]
    async fn who_stays_keeps_a_place_until_the_connection_is_closed() {
        let authority = CertificateAuthority::create("doors", &RecoveryKey::new([1; 32])).unwrap();
        let tls = acceptor(&shown(&authority, "controller-1")).unwrap();
        let (port, mut ready) = Port::new(&tls, 1);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let knock = || {
            let (address, tls) = (address.clone(), client_tls_ca(&authority.ca_pem));
            tokio::spawn(async move { reach(&address, &tls).await.is_ok() })
        };
        let open = async || port.shake_hands(listener.accept().await.unwrap().0, |_| true);
        let _first = knock();
        open().await;
        let connection = timeout(SOON, ready.recv()).await.unwrap().unwrap();
        let second = knock();
        open().await;
        assert!(!timeout(SOON, second).await.unwrap().unwrap(), "it is turned away at once");
        drop(connection);
        let _third = knock();
        open().await;
        timeout(SOON, ready.recv()).await.expect("there is room again").unwrap().unwrap();
    }

    #[tokio::test]
    async fn no_handshake_begins_while_the_server_is_behind() {
        let mut house = house(std::future::pending()).await;
        let tls = client_tls_ca(&house.authority.ca_pem);
        // Clients that present no certificate are done before the server is, so count what arrives.
        let mut clients = Vec::new();
        while house.others.as_ref().len() < HANDSHAKES {
            let waiting = house.others.as_ref().len();
            clients.push(house.knock(tls.clone()));
            let arrives = async {
                while house.others.as_ref().len() == waiting {
                    sleep(Duration::from_millis(1)).await;
                }
            };
            timeout(SOON, arrives).await.unwrap();
        }
        assert!(!timeout(SOON, house.knock(tls.clone())).await.unwrap().unwrap(), "it is turned away at once");
        house.others.next().await.unwrap().unwrap();
        assert!(timeout(SOON, house.knock(tls)).await.unwrap().unwrap(), "there is room again");
    }

    #[tokio::test]
    async fn nobody_is_listened_to_once_it_is_closed() {
        let mut house = house(std::future::ready(())).await;
        assert!(timeout(SOON, house.others.next()).await.unwrap().is_none());
        assert!(TcpStream::connect(house.address).await.is_err());
    }
}
