//! The attempts of one call: where each goes, and how long it may take. Nothing here depends on the call's types, so it is
//! compiled once.

use std::{
    pin::Pin,
    sync::atomic::{AtomicUsize, Ordering},
    task::Context,
    time::Duration,
};

use model::RequestId;
use tokio::time::{Sleep, sleep};
use tonic::{Request, Status, metadata::MetadataMap, transport::Channel};

use super::{
    Client, LEADER_KEY,
    retry::{Asked, Retry, naming, unanswered},
};
use crate::{error::ApiError, proto::trefoil_client::TrefoilClient};

pub(super) struct Attempts<'c> {
    client: &'c Client,
    id: Option<RequestId>,
    /// The endpoint of the first attempt.
    first: usize,
    retry: Retry,
    /// The timeout of the current attempt, and its timer.
    limit: Duration,
    timer: Pin<Box<Sleep>>,
}

impl<'c> Attempts<'c> {
    pub(super) fn new(client: &'c Client, id: Option<RequestId>) -> Self {
        let mut retry = Retry::new(client.endpoints(), client.deadline, id.map_or(Asked::Read, Asked::Change));
        retry.patience = client.attempt;
        let (first, limit) = (start(client, id).load(Ordering::Relaxed), retry.limit());
        Self { client, id, first, retry, limit, timer: Box::pin(sleep(limit)) }
    }

    /// Returns the stub and the metadata of the next attempt, and starts its timer.
    pub(super) fn begin(&mut self) -> (TrefoilClient<Channel>, Request<()>) {
        self.limit = self.retry.limit();
        self.timer.set(sleep(self.limit));
        (self.client.stub(self.endpoint()), self.client.request(self.id, (), self.limit))
    }

    /// Returns whether the attempt has timed out. If not, the task is woken when it does.
    pub(super) fn is_late(&mut self, context: &mut Context<'_>) -> bool {
        self.timer.as_mut().poll(context).is_ready()
    }

    /// Notes where the next call should begin: at the leader that a change's reply names, or else where this one was answered.
    pub(super) fn answered(&self, reply: &MetadataMap) {
        let leader = self.id.and(reply.get(LEADER_KEY)).and_then(|leader| leader.to_str().ok());
        let known = leader.and_then(|leader| self.client.shared.endpoints.iter().position(|it| it.name == leader));
        start(self.client, self.id).store(known.unwrap_or(self.endpoint()), Ordering::Relaxed);
    }

    /// Works like [`Retry::failed`]. `None` means that the attempt has timed out.
    pub(super) fn failed(&mut self, status: Option<Status>) -> impl Future<Output = Result<(), ApiError>> {
        let name = &self.client.shared.endpoints[self.endpoint()].name;
        let error = status.map_or_else(|| unanswered(name, self.limit), |status| naming(name, status.into()));
        self.retry.failed(error)
    }

    fn endpoint(&self) -> usize {
        (self.first + self.retry.attempt()) % self.client.endpoints()
    }
}

fn start(client: &Client, id: Option<RequestId>) -> &AtomicUsize {
    if id.is_some() { &client.shared.leader } else { &client.shared.preferred }
}
