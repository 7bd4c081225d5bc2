//! State that all calls share: the replica and the telemetry. Also turns proposals and reads into replies or errors.

use std::{
    pin::Pin,
    sync::{Arc, Mutex, PoisonError, Weak},
    time::Duration,
};

use api::{
    error::{ApiError, ErrorCode},
    proto::ReadAt,
    share::{Backoff, Rate, Slots},
    tls::Credentials,
};
use model::{ControllerId, NetworkCache, State, Telemetry, TenantId};
use nix::time::{ClockId, clock_gettime};
use raft::{ProposeError, ReadError, Replica};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio_stream::Stream;
use tonic::metadata::{Ascii, MetadataValue};

mod archived_spans;
mod audit_index;
pub(crate) mod authority;
pub(crate) mod backup;
pub(crate) mod caller;
mod change;
pub(crate) mod cloud_keys;
#[cfg(test)]
pub(crate) mod delayed;
pub(crate) mod deliver;
pub(crate) mod downtime;
pub(crate) mod dry_run;
mod durations;
pub(crate) mod fair_queue;
pub(crate) mod forecast;
pub(crate) mod former;
pub(crate) mod history;
pub(crate) mod https;
pub(crate) mod imports;
pub(crate) mod offsite;
pub(crate) mod origin;
pub(crate) mod probe;
pub(crate) mod series;
pub(crate) mod transfer;
mod upgrade;
pub(crate) mod url;
pub(crate) mod use_ranking;
pub(crate) mod wakeups;

use authority::Authorities;
pub(crate) use change::{Make, Sender};
use probe::Probes;
use wakeups::Wakeups;

pub(crate) struct Core {
    pub replica: Replica,
    pub authorities: Authorities,
    pub credentials: Credentials,
    /// See [`crate::config::Config::trial`].
    pub is_trial: bool,
    /// It answers for the names of load balancers.
    pub serves_dns: bool,
    /// Addresses at which controllers from before a rebuilding answer.
    pub former: tokio::sync::watch::Sender<Vec<String>>,
    /// The alert about a host that obeys a later authority.
    pub outranked: tokio::sync::watch::Sender<Option<model::alert::Alert>>,
    /// The address in `controller.toml`. The quorum keeps the one of the join.
    pub advertise: Option<String>,
    pub telemetry: Mutex<Telemetry>,
    pub probes: Probes,
    pub series: series::Store,
    pub imports: imports::Imports,
    /// The digest of the token of this process's autoscaler.
    pub autoscaler: std::sync::OnceLock<model::Digest>,
    /// The URL of the HTTP port, and whether the cloud's own authority has signed its certificate.
    pub http_url: std::sync::OnceLock<(String, bool)>,
    pub wakeups: Wakeups,
    pub use_rankings: use_ranking::UseRankings,
    pub archived_spans: archived_spans::ArchivedSpans,
    pub audit_index: audit_index::AuditIndex,
    pub calls: durations::Calls,
    /// Limits how many sessions compute an assignment at once, so that a burst cannot starve other requests.
    pub turns: Semaphore,
    /// Lets one session at a time compare a resumed assignment that has probably not changed.
    pub resumed: Semaphore,
    /// Freed with the last session, so that only the leader holds it.
    network_cache: Mutex<Weak<NetworkCache>>,
    /// One permit for each report that is on its way through the log.
    reports: Semaphore,
    queues: change::Queues,
    #[cfg(test)]
    pub delayed: delayed::Delayed,
    /// Limits log lines about refused requests, by user: a refusal costs the caller nothing.
    pub refusals: Rate<String>,
    pub fair_queue: fair_queue::FairQueue,
    /// Slows down tenant users who keep exceeding a limit.
    pub backoff: Backoff<String>,
    /// Limits image transfers through this controller at a time, by tenant (all operators count as one).
    pub transfers: Slots<String>,
    /// Limits how often transfers begin, by tenant.
    pub begun: Rate<String>,
    pub watchers: Slots<String>,
    /// Limits the readers of consoles, by tenant.
    pub consoles: Slots<String>,
    /// Limits how often guests are called, by tenant.
    pub guest_calls: Rate<String>,
    /// Limits reads of the archive at a time, by tenant: each takes a thread and the disk.
    pub readers: Slots<String>,
    pub past: history::Cache,
    pub forecasts: forecast::Forecasts,
    /// Lets one copy of the state exist for dry runs.
    dry_run_turn: Arc<tokio::sync::Mutex<()>>,
    /// Limits how often the history is read, by tenant.
    pub past_reads: Rate<TenantId>,
    /// Limits changes per second, by tenant. Not replicated, because its purpose is to spare the log.
    pub changes: Rate<TenantId>,
    /// Limits changes by read-only users separately, so that they use none of their tenant's rate limit.
    pub sign_ins: Rate<String>,
    /// Caches the id and address of the last leader other than this controller. An id never changes its address, so the entry stays
    /// valid.
    pub leader: Mutex<Option<(ControllerId, MetadataValue<Ascii>)>>,
}

/// Limits transfers: each holds up to 4 MB of chunks, even while nobody reads them.
const MAX_TRANSFERS: usize = 128;
/// Limits one tenant's concurrent transfers. It equals a host's own limit per tenant, so more transfers would only wait there.
const TRANSFERS_OF_A_TENANT: usize = 8;
/// Limits the readers of consoles on one controller. Each has a connection to a host.
pub(crate) const MAX_CONSOLES: usize = 256;
/// Limits the console readers of one tenant, or of all operators. It is more than the windows that a team has open.
pub(crate) const CONSOLES_OF_A_TENANT: usize = 16;
/// Limits the watchers on one controller. Each costs a task, and a scan of the change window after every change.
pub(crate) const MAX_WATCHERS: usize = 1000;
/// Limits the watchers of one tenant, or of all operators. Two such groups at this limit still leave room for others. The first
/// watcher of each group is always accepted.
pub(crate) const WATCHERS_OF_A_TENANT: usize = 400;
/// Limits reads of the archive to a small part of the threads that may block.
const MAX_READERS: usize = 32;
/// Limits the hosts' reports that are proposed and not yet applied, to a fraction of a second's work. If all hosts report all their
/// machines at once, the log would otherwise be a minute behind: every proposal would time out, and every session end.
const MAX_REPORTS: u32 = 2048;
/// Limits how long a reply waits for this replica to apply the committed entry.
const CATCH_UP: Duration = Duration::from_secs(5);
/// Limits the wait for a read-index round that an answer can do without.
const SHORT_ROUND: Duration = Duration::from_secs(1);

/// A reply or a request body that comes in parts.
pub(crate) type Flow<T> = Pin<Box<dyn Stream<Item = Result<T, ApiError>> + Send>>;

/// Required freshness of the state that a call reads.
#[derive(Clone, Copy)]
pub(crate) enum Freshness {
    Linearizable,
    /// The state at this log index or later.
    AtLeast(u64),
    Stale,
}

impl From<bool> for Freshness {
    fn from(stale: bool) -> Self {
        if stale { Self::Stale } else { Self::Linearizable }
    }
}

/// Number of assignments computed at once: half of the machine's threads, so that the other half does all other work.
fn turns() -> usize {
    std::thread::available_parallelism().map_or(1, |threads| threads.get().div_ceil(2))
}

impl Core {
    pub fn new(replica: Replica, authorities: Authorities, credentials: Credentials) -> Self {
        Self {
            series: series::Store::new(&authorities.data),
            imports: Default::default(),
            replica,
            authorities,
            credentials,
            is_trial: false,
            serves_dns: false,
            former: Default::default(),
            outranked: Default::default(),
            advertise: None,
            telemetry: Mutex::default(),
            probes: Probes::default(),
            autoscaler: Default::default(),
            http_url: Default::default(),
            wakeups: Wakeups::default(),
            use_rankings: Default::default(),
            archived_spans: Default::default(),
            audit_index: Default::default(),
            calls: Default::default(),
            turns: Semaphore::new(turns()),
            resumed: Semaphore::new(1),
            network_cache: Mutex::default(),
            reports: Semaphore::new(MAX_REPORTS as usize),
            queues: Default::default(),
            #[cfg(test)]
            delayed: Default::default(),
            refusals: Rate::default(),
            fair_queue: Default::default(),
            backoff: Backoff::default(),
            transfers: Slots::new(MAX_TRANSFERS, TRANSFERS_OF_A_TENANT),
            begun: Rate::default(),
            watchers: Slots::new(MAX_WATCHERS, WATCHERS_OF_A_TENANT),
            consoles: Slots::new(MAX_CONSOLES, CONSOLES_OF_A_TENANT),
            guest_calls: Rate::default(),
            readers: Slots::new(MAX_READERS, MAX_READERS / 4),
            past: Default::default(),
            forecasts: Default::default(),
            dry_run_turn: Default::default(),
            past_reads: Rate::default(),
            changes: Rate::default(),
            sign_ins: Rate::default(),
            leader: Mutex::default(),
        }
    }

    /// Reads the state with the required freshness, or the historical state that the call asks for. `ReadAt` says how current the
    /// state was.
    pub async fn read<T>(&self, freshness: Freshness, look: impl FnOnce(&State) -> T) -> Result<(T, ReadAt), ApiError> {
        Ok(match self.prepare_read(freshness).await? {
            (Some(past), at) => (look(&past.state), at),
            (None, at) => self
                .replica
                .read_indexed(|state, index| (look(state), ReadAt { index, time_millis: state.now().0, ..at })),
        })
    }

    /// Waits until this replica is fresh enough. Returns the historical state, if the call asks for one.
    async fn prepare_read(&self, freshness: Freshness) -> Result<(Option<Arc<history::Past>>, ReadAt), ApiError> {
        if let Some(past) = history::current() {
            let at = ReadAt { index: past.index, time_millis: past.state.now().0, ..ReadAt::default() };
            return Ok((Some(past), at));
        }
        match freshness {
            Freshness::Linearizable => self.linearize().await?,
            Freshness::AtLeast(index) => self.applied_elsewhere(index).await.map_err(|_| {
                ErrorCode::Unavailable.error(format!("this controller has not come to log index {index} yet"))
            })?,
            Freshness::Stale => {}
        }
        let stale = matches!(freshness, Freshness::Stale);
        let age = if stale { self.replica.stale_age() } else { Some(Duration::ZERO) };
        let age_millis = age.map_or(u64::MAX, |age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX));
        Ok((None, ReadAt { stale, age_millis, ..ReadAt::default() }))
    }

    /// Waits until this replica has all that was acknowledged before now. The running call's token must have outlasted that.
    pub async fn linearize(&self) -> Result<(), ApiError> {
        #[cfg(test)]
        self.delayed.arrive().await;
        self.replica.linearize().await.map_err(read_error)?;
        caller::check_running(self)
    }

    /// Works like `linearize`, for an answer that is also given without a majority. It then comes from this replica as it is.
    pub async fn linearize_if_possible(&self) -> Result<(), ApiError> {
        if self.replica.leadership().leader.is_none() {
            return Ok(());
        }
        self.linearize_briefly().await.unwrap_or(Ok(()))
    }

    /// Returns `None` if this controller cannot learn at once what the quorum has acknowledged.
    pub async fn linearize_briefly(&self) -> Option<Result<(), ApiError>> {
        let result = tokio::time::timeout(SHORT_ROUND, self.linearize()).await.ok()?;
        Some(result.map(drop)).filter(|it| !it.as_ref().is_err_and(ApiError::is_retryable))
    }

    /// Refuses while the quorum is known to have gone back.
    pub fn must_not_be_halted(&self) -> Result<(), ApiError> {
        self.replica.rollback().proof().map_or(Ok(()), |proof| Err(propose_error(ProposeError::WentBack(proof.into()))))
    }

    /// Refuses what would connect a trial restore to a host or another controller.
    pub fn must_be_real(&self) -> Result<(), ApiError> {
        let trial =
            || ErrorCode::Precondition.error("this is a trial restore: it reaches no host, and nobody joins it");
        if self.is_trial { Err(trial()) } else { Ok(()) }
    }

    /// Waits, in the order of arrival, until the log has room for so many reports. A longer list waits for all the room.
    pub async fn room_for_reports(&self, reports: usize) -> Option<SemaphorePermit<'_>> {
        self.reports.acquire_many(u32::try_from(reports).unwrap_or(u32::MAX).min(MAX_REPORTS)).await.ok()
    }

    /// Returns the cache that the sessions share.
    pub fn network_cache(&self) -> Arc<NetworkCache> {
        let mut shared = self.network_cache.lock().unwrap_or_else(PoisonError::into_inner);
        let cache = shared.upgrade().unwrap_or_default();
        *shared = Arc::downgrade(&cache);
        cache
    }

    /// Waits until this replica has applied `index`, so that the reply shows the change.
    pub async fn applied(&self, index: u64) -> Result<(), ApiError> {
        let mut applied = self.replica.watch_applied();
        let caught_up = tokio::time::timeout(CATCH_UP, applied.wait_for(|at| *at >= index)).await;
        match caught_up {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(ErrorCode::Unavailable.error("this controller is stopping")),
            Err(_) => Err(ApiError::timeout("it is done, but this controller is too far behind to show it")),
        }
    }

    /// Works like `applied`, for an index that another controller gave. The leader sends a commit at once only if it was asked.
    async fn applied_elsewhere(&self, index: u64) -> Result<(), ApiError> {
        let ask = async {
            drop(Box::pin(self.replica.linearize()).await);
            std::future::pending().await
        };
        tokio::select! {
            biased;
            applied = self.applied(index) => applied,
            never = ask => never,
        }
    }

    /// Reads a row of the archive from disk. Call it on a thread that may block.
    pub fn archived<T: serde::de::DeserializeOwned>(&self, key: model::archive::Key) -> Result<Option<T>, ApiError> {
        let bytes = self.replica.tables().archived(key).map_err(|error| ApiError::internal(error.to_string()))?;
        let row = bytes.map(|bytes| model::format::decode(&bytes)).transpose();
        row.map_err(|error| ErrorCode::Damaged.error(format!("a row of the archive cannot be read: {error}")))
    }

    /// Returns the controllers' addresses from the state. Unlike the quorum's membership, they are known right after a start.
    pub fn addresses(&self) -> Vec<String> {
        // The members have the addresses that `controller.toml` replaces.
        let members = self.replica.members();
        let listed = |state: &State| {
            state
                .controllers()
                .values()
                .filter(|row| !row.removed)
                .map(|row| members.get(&row.id).unwrap_or(&row.address).clone())
                .collect()
        };
        self.replica.read(listed)
    }

    /// Returns the leader's address as gRPC metadata, if another controller leads.
    pub fn leader_elsewhere(&self) -> Option<MetadataValue<Ascii>> {
        let leader = self.replica.leadership().leader.filter(|id| *id != self.replica.id())?;
        let mut known = self.leader.lock().unwrap_or_else(PoisonError::into_inner);
        match &*known {
            Some((id, address)) if *id == leader => Some(address.clone()),
            _ => {
                let address: MetadataValue<Ascii> = self.replica.members().get(&leader)?.parse().ok()?;
                *known = Some((leader, address.clone()));
                Some(address)
            }
        }
    }

    /// Runs `look` on the telemetry, with its clock set to now. The lock is held for look-ups only, never across a wait.
    pub fn with_telemetry<T>(&self, look: impl FnOnce(&mut Telemetry) -> T) -> T {
        if history::current().is_some() {
            return look(&mut Telemetry::default());
        }
        let mut telemetry = self.telemetry.lock().unwrap_or_else(PoisonError::into_inner);
        telemetry.advance_to(boottime());
        look(&mut telemetry)
    }
}

/// Returns the nanoseconds since this machine booted, sleep included. Leases and silence are measured on this clock.
pub(crate) fn boottime() -> u64 {
    let now = clock_gettime(ClockId::CLOCK_BOOTTIME).expect("every supported kernel has CLOCK_BOOTTIME");
    let seconds = u64::try_from(now.tv_sec()).unwrap_or(0);
    seconds * 1_000_000_000 + u64::try_from(now.tv_nsec()).unwrap_or(0)
}

/// Adapts the error of a call whose first step, `done`, has succeeded. The usual "nothing was changed" would be false.
pub(crate) fn half_done(done: &str, error: ApiError) -> ApiError {
    if !error.is_retryable() {
        return error;
    }
    ApiError::timeout(format!(
        "{done}, but what follows from it is not confirmed ({}): asking again is safe",
        error.code
    ))
}

pub(crate) fn read_error(error: ReadError) -> ApiError {
    match error {
        ReadError::NoQuorum => ApiError::no_quorum(
            "no majority of the controllers answers, so a current answer cannot be given (try --stale)",
        ),
        ReadError::Timeout => ErrorCode::Unavailable.error("the quorum did not confirm the read in time"),
        ReadError::Stopped => ErrorCode::Unavailable.error("this controller is stopping"),
    }
}

pub(crate) fn propose_error(error: ProposeError) -> ApiError {
    match error {
        ProposeError::NoQuorum | ProposeError::NotLeader => {
            ApiError::no_quorum("no majority of the controllers answers; nothing was changed")
        }
        ProposeError::Unknown => ApiError::timeout(
            "the quorum did not confirm the change in time; it may or may not happen (repeat it with the same request id)",
        ),
        ProposeError::Overloaded => ApiError::overloaded("too many changes are under way; nothing was changed"),
        ProposeError::TooLarge { bytes, limit } => {
            ErrorCode::TooLarge.error(format!("the request has {bytes} bytes, at most {limit} are allowed"))
        }
        ProposeError::Level { needs, at } => ErrorCode::LevelTooLow.error(format!("it needs feature level {needs}, and the cloud is at {at}: 'trefoil quorum upgrade' raises it"),
        ),
        ProposeError::WentBack(_) => ErrorCode::Precondition.error("the quorum has gone back to an older state, and changes nothing until an operator has rebuilt it: see 'trefoil alert list'",
        ),
        ProposeError::Stopped => ErrorCode::Unavailable.error("this controller is stopping; nothing was changed"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_half_done_is_not_called_undone() {
        let error = half_done("it is out", propose_error(ProposeError::NoQuorum));
        assert_eq!(error.code, "timeout");
        assert!(error.message.contains("it is out") && !error.message.contains("nothing was changed"), "{error}");
        assert_eq!(half_done("it is out", ApiError::not_found("x")).code, "not-found");
    }
}
