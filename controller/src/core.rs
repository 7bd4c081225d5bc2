//! State that all calls share: the replica and the telemetry. Also turns proposals and reads into replies or errors.

use std::{
    pin::Pin,
    sync::{Arc, Mutex, PoisonError, Weak},
    time::Duration,
};

use api::{
    error::ApiError,
    proto::ReadAt,
    share::{Backoff, Rate, Slots},
    tls::Credentials,
};
use model::{
    Actor, Command, ControllerId, NetworkCache, Rejection, Reply, Request, State, Telemetry, TenantId, setting,
};
use nix::time::{ClockId, clock_gettime};
use raft::{Committed, Proposal, ProposeError, ReadError, Replica};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio_stream::Stream;
use tonic::metadata::{Ascii, MetadataValue};

pub(crate) mod authority;
pub(crate) mod caller;
mod durations;
pub(crate) mod history;
pub(crate) mod imports;
pub(crate) mod origin;
pub(crate) mod probe;
pub(crate) mod series;
pub(crate) mod transfer;
pub(crate) mod url;
pub(crate) mod wakeups;

use authority::Authorities;
use probe::Probes;
use wakeups::Wakeups;

pub(crate) struct Core {
    pub replica: Replica,
    pub authorities: Authorities,
    pub credentials: Credentials,
    pub telemetry: Mutex<Telemetry>,
    pub probes: Probes,
    pub series: series::Store,
    pub imports: imports::Imports,
    /// The digest of the token of this process's autoscaler.
    pub autoscaler: std::sync::OnceLock<model::Digest>,
    /// The URL of the HTTP port, and whether the cloud's own authority has signed its certificate.
    pub http_url: std::sync::OnceLock<(String, bool)>,
    pub wakeups: Wakeups,
    pub calls: durations::Calls,
    /// Limits how many sessions compute an assignment at once, so that a burst cannot starve other requests.
    pub turns: Semaphore,
    /// Freed with the last session, so that only the leader holds it.
    network_cache: Mutex<Weak<NetworkCache>>,
    /// One permit for each report that is on its way through the log.
    reports: Semaphore,
    /// Held while a change is made of a request and the present row.
    amending: tokio::sync::Mutex<()>,
    /// Limits log lines about refused requests, by user: a refusal costs the caller nothing.
    pub refusals: Rate<String>,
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
const MOST_TRANSFERS: usize = 128;
/// Limits one tenant's concurrent transfers. It equals a host's own limit per tenant, so more transfers would only wait there.
const TRANSFERS_OF_A_TENANT: usize = 8;
/// Limits the readers of consoles on one controller. Each has a connection to a host.
pub(crate) const MOST_CONSOLES: usize = 256;
/// Limits the console readers of one tenant, or of all operators. It is more than the windows that a team has open.
pub(crate) const CONSOLES_OF_A_TENANT: usize = 16;
/// Limits the watchers on one controller. Each costs a task, and a scan of the change window after every change.
pub(crate) const MOST_WATCHERS: usize = 1000;
/// Limits the watchers of one tenant, or of all operators. Two such groups at this limit still leave room for others. The first
/// watcher of each group is always accepted.
pub(crate) const WATCHERS_OF_A_TENANT: usize = 400;
/// Limits reads of the archive to a small part of the threads that may block.
const MOST_READERS: usize = 32;
/// Limits the hosts' reports that are proposed and not yet applied, to a fraction of a second's work. If all hosts report all their
/// machines at once, the log would otherwise be a minute behind: every proposal would time out, and every session end.
const MOST_REPORTS: u32 = 2048;
/// Limits how long a reply waits for this replica to apply the committed entry.
const CATCH_UP: Duration = Duration::from_secs(5);

/// A reply or a request body that comes in parts.
pub(crate) type Flow<T> = Pin<Box<dyn Stream<Item = Result<T, ApiError>> + Send>>;

/// Builds a command from a state. It is no type parameter, so that the code around it is compiled once for all calls.
pub(crate) type Make<'a> = &'a (dyn Fn(&State) -> Result<Command, ApiError> + Sync);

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
            telemetry: Mutex::default(),
            probes: Probes::default(),
            autoscaler: Default::default(),
            http_url: Default::default(),
            wakeups: Wakeups::default(),
            calls: Default::default(),
            turns: Semaphore::new(turns()),
            network_cache: Mutex::default(),
            reports: Semaphore::new(MOST_REPORTS as usize),
            amending: Default::default(),
            refusals: Rate::default(),
            backoff: Backoff::default(),
            transfers: Slots::new(MOST_TRANSFERS, TRANSFERS_OF_A_TENANT),
            begun: Rate::default(),
            watchers: Slots::new(MOST_WATCHERS, WATCHERS_OF_A_TENANT),
            consoles: Slots::new(MOST_CONSOLES, CONSOLES_OF_A_TENANT),
            guest_calls: Rate::default(),
            readers: Slots::new(MOST_READERS, MOST_READERS / 4),
            past: Default::default(),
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
            Freshness::AtLeast(index) => self.applied(index).await.map_err(|_| {
                ApiError::new("unavailable", format!("this controller has not come to log index {index} yet"))
            })?,
            Freshness::Stale => {}
        }
        let stale = matches!(freshness, Freshness::Stale);
        let age = if stale { self.replica.stale_age() } else { Some(Duration::ZERO) };
        let age_millis = age.map_or(u64::MAX, |age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX));
        Ok((None, ReadAt { stale, age_millis, ..ReadAt::default() }))
    }

    pub async fn linearize(&self) -> Result<(), ApiError> {
        self.replica.linearize().await.map(|_| ()).map_err(read_error)
    }

    /// Builds a command from the names in a request and proposes it.
    ///
    /// `command` runs on this replica's state, which may lag behind. If it fails, or if the quorum does not find a
    /// thing, it runs once more after a read-index round. A remembered request gets its first reply, even when its
    /// names no longer exist.
    pub async fn change(&self, actor: &Actor, request: Request, command: Make<'_>) -> Result<(u64, Reply), ApiError> {
        if let Actor::User { name, role } = actor
            && role.right() == model::Right::User
        {
            let too_fast = |_| ApiError::overloaded("who only reads may sign in or change tokens once a second");
            self.sign_ins.take(name.clone(), 1).map_err(too_fast)?;
        } else if let Some(tenant) = actor.tenant() {
            self.pace(tenant)?;
        }
        for fresh in [false, true] {
            if fresh {
                self.linearize().await?;
            }
            let (remembered, command) = self.replica.read_indexed(|state, index| {
                let seen = state
                    .requests()
                    .get(&request.id)
                    .map(|seen| (seen.body == request.body, seen.outcome.clone(), index));
                (seen, command(state))
            });
            match remembered {
                Some((true, outcome, index)) => return Ok((index, outcome?)),
                Some((false, ..)) => return Err(Rejection::RequestReused.into()),
                None => {}
            }
            let committed = match command {
                // This replica may lag behind, or the request may be done already: look again.
                Err(_) if !fresh => continue,
                Err(error) => return Err(error),
                // Refuse here, so that the command does not take up the log.
                Ok(command) if !actor.may(&command) => return Err(actor.forbidden().into()),
                Ok(command) => {
                    command.check()?;
                    match self.replica.read(|state| state.check_references(actor, &command)) {
                        Err(_) if !fresh => continue,
                        checked => checked?,
                    }
                    // The leader checks this too, but one of an older version could not even read the command.
                    let (needs, at) = (command.level(), self.replica.read(|state| state.quorum().level));
                    if needs > at && fresh {
                        return Err(propose_error(ProposeError::Level { needs, at }));
                    } else if needs > at {
                        continue;
                    }
                    self.propose(actor.clone(), Some(request), command).await?
                }
            };
            match committed.applied {
                Ok(reply) => return Ok((committed.index, reply)),
                Err(Rejection::NotFound { .. }) if !fresh => {}
                Err(rejection) => return Err(rejection.into()),
            }
        }
        Err(ApiError::internal("the second look at the state is always the last"))
    }

    /// Runs a `change` that copies values from the present row. It sees every acknowledged change, and this controller runs one at a
    /// time, so that it does not put back what another has just changed.
    pub async fn amend(
        &self,
        change: impl Future<Output = Result<(u64, Reply), ApiError>>,
    ) -> Result<(u64, Reply), ApiError> {
        self.replica.linearize().await.map_err(|error| match error {
            ReadError::NoQuorum => propose_error(ProposeError::NoQuorum),
            other => read_error(other),
        })?;
        let _turn = self.amending.lock().await;
        let (index, reply) = change.await?;
        self.applied(index).await.map(|()| (index, reply))
    }

    /// Limits a tenant's changes per second, so that no tenant takes the whole log.
    fn pace(&self, tenant: TenantId) -> Result<(), ApiError> {
        let per_second = self.replica.read(|state| state.setting(setting::TENANT_CHANGES));
        let refused = |wait: Duration| {
            ApiError::overloaded(format!(
                "{tenant} asks for more than {per_second} changes a second; nothing was changed, and the next may come in {} ms",
                wait.as_millis().max(1)
            ))
        };
        self.changes.take(tenant, per_second).map(|_| ()).map_err(refused)
    }

    pub async fn propose(
        &self,
        actor: Actor,
        request: Option<Request>,
        command: Command,
    ) -> Result<Committed, ApiError> {
        self.replica.propose(Proposal { request, actor, command }).await.map_err(propose_error)
    }

    /// Waits, in the order of arrival, until the log has room for so many reports. A longer list waits for all the room.
    pub async fn room_for_reports(&self, reports: usize) -> Option<SemaphorePermit<'_>> {
        self.reports.acquire_many(u32::try_from(reports).unwrap_or(u32::MAX).min(MOST_REPORTS)).await.ok()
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
            Ok(Err(_)) => Err(ApiError::new("unavailable", "this controller is stopping")),
            Err(_) => Err(ApiError::timeout("it is done, but this controller is too far behind to show it")),
        }
    }

    /// Reads a row of the archive from disk. Call it on a thread that may block.
    pub fn archived<T: serde::de::DeserializeOwned>(&self, key: model::archive::Key) -> Result<Option<T>, ApiError> {
        let bytes = self.replica.tables().archived(key).map_err(|error| ApiError::internal(error.to_string()))?;
        let row = bytes.map(|bytes| model::format::decode(&bytes)).transpose();
        row.map_err(|error| ApiError::new("damaged", format!("a row of the archive cannot be read: {error}")))
    }

    /// Returns the controllers' addresses from the state. Unlike the quorum's membership, they are known right after a start.
    pub fn addresses(&self) -> Vec<String> {
        let listed = |state: &State| {
            state.controllers().values().filter(|row| !row.removed).map(|row| row.address.clone()).collect()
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
        telemetry.clock = boottime();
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
        ReadError::Timeout => ApiError::new("unavailable", "the quorum did not confirm the read in time"),
        ReadError::Stopped => ApiError::new("unavailable", "this controller is stopping"),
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
            ApiError::new("too-large", format!("the request has {bytes} bytes, at most {limit} are allowed"))
        }
        ProposeError::Level { needs, at } => ApiError::new(
            "level-too-low",
            format!("it needs feature level {needs}, and the cloud is at {at}: 'trefoil quorum upgrade' raises it"),
        ),
        ProposeError::Stopped => ApiError::new("unavailable", "this controller is stopping; nothing was changed"),
    }
}

#[cfg(test)]
mod tests {
    use model::{CloudCommand, ParameterCommand, RequestId, Role};

    use super::*;
    use crate::fixture::Fixture;

    #[tokio::test]
    async fn a_tenant_that_changes_too_much_waits_and_nobody_else_does() {
        let cloud = Fixture::new().await;
        cloud
            .operator(Command::Cloud(CloudCommand::SetSetting { name: setting::TENANT_CHANGES.into(), value: 1 }))
            .await;
        let ask = async |role, id: u128| {
            let actor = Actor::User { name: "somebody".into(), role };
            let (tenant, key, value) = (TenantId(9), "k".into(), "v".into());
            let command = Command::Parameter(ParameterCommand::Set { tenant, key, value, expected: None });
            let request = Request { id: RequestId(id), body: [0; 16], token: 0 };
            cloud.core.change(&actor, request, &|_| Ok(command.clone())).await.unwrap_err()
        };
        // The tenant does not exist, so a request that passes the limit gets `not-found`.
        let mut answers = Vec::new();
        while answers.len() < 100 && answers.last().is_none_or(|last: &ApiError| last.code == "not-found") {
            answers.push(ask(Role::Member(TenantId(7)), answers.len() as u128).await);
        }
        let refused = answers.last().unwrap();
        assert!(refused.code == "overloaded" && refused.message.contains("the next may come in "), "{refused}");
        assert!(answers.len() > 10, "ten seconds' worth comes at once");
        assert_eq!(ask(Role::Member(TenantId(8)), 200).await.code, "not-found");
        for id in 300..330 {
            assert_eq!(ask(Role::Operator, id).await.code, "not-found");
        }
    }

    #[tokio::test]
    async fn what_no_state_would_take_does_not_enter_the_log() {
        let cloud = Fixture::new().await;
        let before = cloud.index();
        let value = "x".repeat(60 << 10);
        let (tenant, key) = (TenantId(1), "k".to_owned());
        let command = Command::Parameter(ParameterCommand::Set { tenant, key, value, expected: None });
        let actor = Actor::User { name: "ann".into(), role: Role::Member(tenant) };
        let request = Request { id: RequestId(1), body: [0; 16], token: 0 };
        let refused = cloud.core.change(&actor, request, &|_| Ok(command.clone())).await.unwrap_err();
        assert_eq!((refused.code.as_str(), cloud.index()), ("invalid-argument", before));
    }

    #[test]
    fn what_was_half_done_is_not_called_undone() {
        let error = half_done("it is out", propose_error(ProposeError::NoQuorum));
        assert_eq!(error.code, "timeout");
        assert!(error.message.contains("it is out") && !error.message.contains("nothing was changed"), "{error}");
        assert_eq!(half_done("it is out", ApiError::not_found("x")).code, "not-found");
    }
}
