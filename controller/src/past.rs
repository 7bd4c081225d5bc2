//! Answers reads from an earlier state (ADR 0071).
//!
//! The gate builds the state that a call asks for, and runs the call `within` it. `Core::read` then shows that state, and
//! `Core::hear` no telemetry. So each noun has one piece of code for the present and the past.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use api::{client::AT_KEY, error::ApiError, moment::moment_text};
use futures::{Stream, stream};
use hyper::HeaderMap;
use model::{State, Timestamp, history::At, setting};
use tokio::{sync::Mutex, task::spawn_blocking, time::sleep};

use crate::{access::Caller, core::Core};

/// Calls that read only tables with a history.
pub(crate) const CALLS: &[&str] = &[
    "GetVm",
    "ListVms",
    "StreamVms",
    "GetImage",
    "ListImages",
    "ListNetworks",
    "GetBalancer",
    "ListBalancers",
    "ListSecurityGroups",
    "ExplainTraffic",
    "ListFloatingIps",
    "ListGateways",
    "GetNode",
    "ListNodes",
    "ListTenants",
    "ListUsers",
    "ListFlavors",
    "ListSettings",
    "ListPrices",
];
/// Time for which a state stays in memory, for the next pages of a list.
const CACHED: Duration = Duration::from_secs(30);
const TRIM_EVERY: Duration = Duration::from_secs(600);
/// A client's clock may be this far ahead of the cloud's, in seconds.
const AHEAD: u64 = 60;

/// An earlier state.
pub(crate) struct Past {
    at: At,
    pub state: State,
    /// Log index of its last change.
    pub index: u64,
}

/// The state that was built last. Its lock lets one be built at a time.
pub(crate) type Cache = Arc<Mutex<Option<Arc<Past>>>>;

tokio::task_local! {
    static PAST: Option<Arc<Past>>;
}

/// Returns the earlier state that the running call reads.
pub(crate) fn current() -> Option<Arc<Past>> {
    PAST.try_with(Option::clone).ok().flatten()
}

pub(crate) fn within<F: Future>(past: Option<Arc<Past>>, call: F) -> impl Future<Output = F::Output> {
    PAST.scope(past, call)
}

/// Keeps the running call's state for a stream that outlives the call. A slow reader does not keep that state in memory.
pub(crate) fn carried<T>(parts: impl Stream<Item = Result<T, ApiError>>) -> impl Stream<Item = Result<T, ApiError>> {
    let (past, mut parts) = (current().as_ref().map(Arc::downgrade), Box::pin(parts));
    stream::poll_fn(move |context| match past.as_ref().map(Weak::upgrade) {
        Some(None) => Some(Err(ApiError::new("unavailable", "the earlier state was dropped: ask again"))).into(),
        past => PAST.sync_scope(past.flatten(), || parts.as_mut().poll_next(context)),
    })
}

/// Returns the earlier state that a call asks for, if any.
pub(crate) async fn asked(
    core: &Arc<Core>,
    caller: &Caller,
    method: &str,
    headers: &HeaderMap,
) -> Result<Option<Arc<Past>>, ApiError> {
    let Some(text) = headers.get(AT_KEY) else { return Ok(None) };
    let at: At = text.to_str().unwrap_or_default().parse().map_err(ApiError::invalid)?;
    if !CALLS.contains(&method) {
        let why = "only resources can be shown or listed as they were; parameters, bills and the quorum cannot";
        return Err(ApiError::invalid(format!("at is '{at}', but must be left out: {why}")));
    }
    Box::pin(state_at(core, caller, at)).await.map(Some)
}

async fn state_at(core: &Arc<Core>, caller: &Caller, at: At) -> Result<Arc<Past>, ApiError> {
    core.linearize().await?;
    let (index, time) = core.replica.read_indexed(|state, index| (index, state.now()));
    if at.includes(index + 1, core.replica.now().plus_millis(AHEAD * 1000)) {
        return Err(ApiError::invalid(format!(
            "at is '{at}', but must not be in the future: the log has come to {index}"
        )));
    }
    // More entries may still come in that second, so it is no key for the cache.
    let at = if at.includes(index, time) { At::Index(index) } else { at };
    core.applied(index).await?;
    let _place = core.readers.take(caller.share()).ok_or_else(busy)?;
    let mut cache = core.past.clone().lock_owned().await;
    if let Some(past) = cache.as_ref().filter(|past| past.at == at) {
        return Ok(past.clone());
    }
    pace(core, caller)?;
    let core = core.clone();
    // This goes on when the caller gives up, so that its next try finds the state.
    let built = spawn_blocking(move || {
        *cache = None;
        let found = core.replica.tables().frozen(|frozen| frozen.state_at(at)).map_err(damaged)?;
        let (state, index) = found.map_err(|begins| {
            ApiError::new("compacted", format!("at is '{at}', but the history begins at {} UTC", moment_text(begins.0)))
        })?;
        let past = cache.insert(Arc::new(Past { at, state, index })).clone();
        tokio::spawn(forget(core.past.clone(), at));
        Ok(past)
    });
    built.await.map_err(|_| ApiError::internal("a read of the history was cut short"))?
}

async fn forget(cache: Cache, at: At) {
    sleep(CACHED).await;
    let past = cache.lock().await.take_if(|past| past.at == at);
    spawn_blocking(move || drop(past));
}

/// Lets a tenant go through the history once a second.
pub(crate) fn pace(core: &Core, caller: &Caller) -> Result<(), ApiError> {
    caller.role.tenant().map_or(Ok(()), |tenant| core.past_reads.take(tenant, 1).map(drop).map_err(|_| busy()))
}

fn busy() -> ApiError {
    ApiError::overloaded("the history is read too often: ask again")
}

pub(crate) fn damaged(error: impl std::fmt::Display) -> ApiError {
    ApiError::new("damaged", format!("the history cannot be read: {error}"))
}

/// Keeps the history within its settings, until the process ends.
pub(crate) async fn trim(core: Arc<Core>) {
    loop {
        sleep(TRIM_EVERY).await;
        let [days, bytes] =
            core.replica.read(|state| [setting::HISTORY_DAYS, setting::HISTORY_BYTES].map(|name| state.setting(name)));
        let (tables, since) = (core.replica.tables().clone(), core.replica.now().0.saturating_sub(days * 86_400_000));
        if let Ok(Err(error)) = spawn_blocking(move || tables.trim_history(Timestamp(since), bytes)).await {
            tracing::warn!(%error, "the history was not trimmed");
        }
    }
}
