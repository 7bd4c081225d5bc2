//! Tests a follower's read index. The test takes the place of stopped members, so the leader can confirm nothing by a round.

use bytes::Bytes;
use model::{ControllerId, format};
use raft::ReadError;
use tonic::codegen::http::uri::PathAndQuery;

use super::{
    Append, Leader, Vote,
    support::{Quorum, STEADY},
};

/// Asks member 1 for a read index, as the member `id` that has this vote.
async fn ask(quorum: &Quorum, id: u64, term: u64, node_id: u64) -> Result<u64, ReadError> {
    let credentials = quorum.credentials(&ControllerId(id).to_string(), 0);
    let channel = api::tls::connect(&quorum.address(1), &api::tls::client_tls(&credentials)).unwrap();
    let mut client = tonic::client::Grpc::new(channel);
    client.ready().await.unwrap();
    // The request has only a vote, like an append without entries.
    let request = format::encode(&Append { vote: Vote { leader_id: Leader { term, node_id }, committed: true } });
    let requests = tonic::Request::new(futures::stream::iter([Bytes::from(request)]));
    let path = PathAndQuery::from_static("/trefoil.raft.v1.Peer/Reads");
    let answers = client.streaming(requests, path, tonic_prost::ProstCodec::<Bytes, Bytes>::default()).await;
    format::decode(&answers.unwrap().into_inner().message().await.unwrap().unwrap()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_voter_that_still_follows_the_leader_gets_a_read_index_without_a_round() {
    let mut quorum = Quorum::of_three_with(STEADY).await;
    quorum.start(4).await;
    let address = quorum.address(4);
    quorum.on(1, move |replica| async move { replica.add_learner(ControllerId(4), &address).await }).await.unwrap();
    let written = quorum.create_tenant(1, 0).await.unwrap().index;
    for id in [2, 3, 4] {
        assert_eq!(quorum.on(id, |replica| async move { replica.linearize().await }).await, Ok(written));
        assert_eq!(quorum.tenants(id), 1);
    }
    for id in [2, 3, 4] {
        quorum.kill(id).await;
    }
    let term = quorum.replica(1).leadership().term;
    assert_eq!(ask(&quorum, 2, term, 1).await, Ok(written));
    let (deposed, learner) = tokio::join!(ask(&quorum, 2, term + 1, 3), ask(&quorum, 4, term, 1));
    assert_eq!(deposed, Err(ReadError::NoQuorum), "2 and 3 may have committed more");
    assert_eq!(learner, Err(ReadError::NoQuorum), "a learner's vote elects nobody");
}
