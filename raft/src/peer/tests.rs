//! Tests the transport's own timeouts, against a peer that keeps its connection alive and stops answering.

use api::tls::{AuthorityNumber, Credentials, PEER_NAME, RecoveryKey, acceptor, client_tls, incoming};
use tonic::{Response, transport::Server};

use super::*;
use crate::proto::peer_server::{Peer, PeerServer};

const LIMIT: Duration = Duration::from_millis(100);
/// Far beyond the transport's timeouts, also on a busy machine.
const NEVER: Duration = Duration::from_secs(60);

/// Answers this many requests of a stream, and never ends it.
struct Hanging(usize);

#[tonic::async_trait]
impl Peer for Hanging {
    type AppendStream = BoxStream<'static, Result<Frame, Status>>;

    async fn append(&self, request: Request<Streaming<Frame>>) -> Result<Response<Self::AppendStream>, Status> {
        let answers = request.into_inner().take(self.0).map(|_| Ok(wire::encode(&AppendAnswer::from(Ok(None)))));
        Ok(Response::new(Box::pin(answers.chain(stream::pending()))))
    }

    type ReadsStream = Self::AppendStream;

    async fn reads(&self, _: Request<Streaming<Frame>>) -> Result<Response<Self::ReadsStream>, Status> {
        future::pending().await
    }

    async fn call(&self, _: Request<Frame>) -> Result<Response<Frame>, Status> {
        future::pending().await
    }

    async fn snapshot(&self, _: Request<Streaming<Frame>>) -> Result<Response<Frame>, Status> {
        future::pending().await
    }
}

async fn connect(peer: Hanging, lane: Lane) -> Connection {
    let recovery = RecoveryKey::new([7; 32]);
    let authority = recovery.authority(&recovery.certificate("test").unwrap(), AuthorityNumber::first(0)).unwrap();
    let credentials = Credentials::new(authority.issue("controller-1").unwrap()).unwrap();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let connections = incoming(listener, acceptor(&credentials).unwrap());
    tokio::spawn(Server::builder().add_service(PeerServer::new(peer)).serve_with_incoming(connections));
    let peers = Peers::new(Arc::new(move |_| client_tls(&credentials).to(PEER_NAME)), LIMIT);
    // Connect first, so that no handshake counts towards a timeout.
    let mut client = peers.client(1, &address, lane).unwrap();
    while client.append(stream::empty()).await.is_err() {}
    Connection { peers: Peers { append_timeout: 10 * LIMIT, ..peers }, id: 1, address, lane, heartbeats: None }
}

fn request() -> AppendEntriesRequest<TypeConfig> {
    let vote = Vote::new_committed(1, 2);
    AppendEntriesRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None }
}

/// Polls the stream to its end, as openraft does. Returns for each item whether it is an answer.
async fn outcomes(
    mut connection: Connection,
    input: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
) -> Vec<bool> {
    let answers = connection.stream_append(input, RPCOption::new(LIMIT)).await.unwrap();
    timeout(NEVER, answers.map(|answer| answer.is_ok()).collect()).await.expect("the stream ends")
}

#[tokio::test]
async fn a_heartbeat_without_an_answer_fails() {
    assert_eq!(outcomes(connect(Hanging(0), Lane::Control).await, stream::iter([request()])).await, [false]);
}

#[tokio::test]
async fn replication_ends_when_entries_get_no_answer() {
    let input = stream::iter([request(), request()]).chain(stream::pending());
    assert_eq!(outcomes(connect(Hanging(1), Lane::Bulk).await, input).await, [true, false]);
}

#[tokio::test]
async fn stopped_replication_ends_although_the_peer_keeps_the_stream_open() {
    assert_eq!(outcomes(connect(Hanging(1), Lane::Bulk).await, stream::iter([request()])).await, [true, false]);
}

#[tokio::test]
async fn idle_replication_does_not_time_out() {
    let owed = Owed::default();
    let mut requests = owed.count(stream::iter([1]).chain(stream::pending()));
    let answers = stream::iter([Ok(requests.next().await)]).chain(stream::pending());
    let mut answers = Box::pin(owed.enforce(answers, Duration::from_millis(1)));
    assert!(answers.next().await.unwrap().is_ok());
    assert!(timeout(LIMIT, answers.next()).await.is_err());
}
