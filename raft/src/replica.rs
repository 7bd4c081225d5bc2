//! One member of the quorum, from startup to shutdown.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use api::{
    session::Mark,
    tls::{Credentials, Holder, Judge, PEER_NAME, client_tls},
};
use model::{Command, ControllerId, NodeId, State};
use openraft::{BasicNode, errors::RaftError};
use storage::failure::{self, OnFailure};
use tokio::{
    sync::{mpsc, watch},
    task::JoinHandle,
};

use crate::{
    clock::{self, CloudClock},
    core::{Core, SharedCore},
    dialect::Raft,
    error::{MembershipError, OpenError, ProposeError, ReadError},
    feed::{Changes, Compacted},
    linear::{self, READ_QUEUE},
    log::LogAdapter,
    membership::Change,
    peer::Peers,
    propose::{
        Committed, InFlight, Proposal,
        append::{self, APPEND_QUEUE},
        forward::{self, FORWARD_QUEUE},
    },
    rollback::Rollback,
    serve::{self, PeerService},
    status::{Fenced, Leadership, QuorumStatus},
    succession::{self, BROKEN_STREAMS},
    trust::Trust,
    vitals, watcher,
};

mod opening;
mod settings;
mod time;

pub use settings::Timing;
use settings::settings;

/// Timeout for a quorum's first member to be elected. `HAND_OVER_DEADLINE` is the timeout for a stopping leader to hand over.
const FOUND_DEADLINE: Duration = Duration::from_secs(10);
const HAND_OVER_DEADLINE: Duration = Duration::from_secs(2);

pub struct ReplicaConfig {
    pub id: ControllerId,
    /// Data directory, with `raft-log`, `state-N`, `CURRENT` and `snapshots`.
    pub data: PathBuf,
    /// Certificate of this member. Its name must be `controller-N`, where N is `id`. It also carries the member's cluster epoch.
    pub credentials: Credentials,
    pub timing: Timing,
    /// Highest feature level that this version knows: `model::level::LATEST`, except in tests.
    pub knows: u32,
    /// Number of entries between two snapshots. As many older entries stay in the log, for members that were away.
    pub snapshot_every: u64,
    /// Addresses that replace those of the membership, by id.
    pub addresses: BTreeMap<u64, String>,
}

impl ReplicaConfig {
    /// A restart replays at most about this many entries: well below a second of work.
    pub const SNAPSHOT_EVERY: u64 = 10_000;
}

/// One member of the quorum. Cheap to clone; stops when [`Self::shutdown`] is called or the last clone is dropped.
#[derive(Clone)]
pub struct Replica {
    pub(crate) core: SharedCore,
    tasks: Arc<Tasks>,
}

/// The replica's background tasks.
struct Tasks(Mutex<Vec<JoinHandle<()>>>);

impl Drop for Tasks {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Tasks {
    fn stop(&self) -> Vec<JoinHandle<()>> {
        let tasks: Vec<_> = self.0.lock().unwrap_or_else(PoisonError::into_inner).drain(..).collect();
        tasks.iter().for_each(JoinHandle::abort);
        tasks
    }
}

impl Replica {
    /// Opens the data on disk, replays entries that were not flushed, and takes part again. A failing disk ends the process.
    ///
    /// # Errors
    /// When the directory is damaged or in use, or the configuration is not sound.
    pub fn open(config: ReplicaConfig) -> futures::future::BoxFuture<'static, Result<Self, OpenError>> {
        // The box makes this crate compile openraft's generic code once. Every crate that awaits an `async fn` compiles it again.
        Box::pin(Self::open_with(config, failure::abort()))
    }

    /// Does the same as [`Self::open`], with another reaction to a failing disk.
    pub(crate) async fn open_with(config: ReplicaConfig, on_failure: OnFailure) -> Result<Self, OpenError> {
        let settings = settings(&config)?;
        let own = opening::checked_identity(&config)?.authority.epoch;
        let (data, failed, knows) = (config.data.clone(), on_failure.clone(), config.knows);
        let opened = tokio::task::spawn_blocking(move || opening::open_storage(&data, &failed, knows)).await;
        let (log, tables, machine) = opened.map_err(|e| OpenError::Start(e.to_string()))??;
        let epoch = machine.read(|state, _| state.quorum().epoch);
        if epoch > own {
            return Err(OpenError::Epoch { state: epoch, own });
        }
        let fenced = watch::Sender::default();
        let trust = Trust::new(machine.clone(), config.credentials.clone(), own, fenced.clone());
        let (tls, judging) = (client_tls(&config.credentials).to(PEER_NAME), trust.clone());
        let tls = Arc::new(move |id| tls.clone().judged(judging.judge(ControllerId(id))));
        // A later answer to a heartbeat prevents no election.
        let mut peers = Peers::new(tls, Duration::from_millis(config.timing.election_max_millis));
        let began_with = log.last()?.map_or(0, |last| last.index).max(machine.applied());
        let log = LogAdapter::new(log, tables);
        (peers.elections, peers.addresses) = (log.elections.clone(), Arc::new(config.addresses));
        let watched = machine.clone();
        peers.is_upgrading = Arc::new(move || watched.level() < model::level::MIN_SERVED);
        let id = config.id.0;
        let raft = Raft::new(id, Arc::new(settings), peers.clone(), log.clone(), machine.clone()).await;
        let raft = raft.map_err(|e| OpenError::Start(e.to_string()))?;
        let (reads, readers) = mpsc::channel(READ_QUEUE);
        let (appends, to_append) = mpsc::channel(APPEND_QUEUE);
        let (forwards, to_forward) = mpsc::channel(FORWARD_QUEUE);
        let (broken, to_look_at) = mpsc::channel(BROKEN_STREAMS);
        let core = Arc::new(Core {
            // The low bits of a UUID are random.
            process: api::client::new_request_id().0 as u64 | 1,
            began_with,
            first_mark: log.mark(machine.applied()),
            rollback: machine.read(|state, _| Rollback::open(&config.data, state)),
            id,
            timing: config.timing,
            trust,
            knows: config.knows,
            fenced,
            raft,
            log,
            machine,
            peers,
            on_failure,
            leadership: watch::Sender::default(),
            reads,
            appends,
            forwards,
            in_flight: InFlight::new(),
            clock: CloudClock::begin(),
            broken,
            contact: Mutex::new(None),
            monitor: Default::default(),
            stopping: watch::Sender::new(false),
            began: Instant::now(),
        });
        let tasks = vec![
            tokio::spawn(linear::round_loop(core.clone(), readers)),
            tokio::spawn(append::append_loop(core.clone(), to_append)),
            tokio::spawn(forward::forward_loop(core.clone(), to_forward)),
            tokio::spawn(succession::succession_loop(core.clone(), to_look_at)),
            tokio::spawn(succession::silence_loop(core.clone())),
            tokio::spawn(vitals::link_loop(core.clone())),
            tokio::spawn(vitals::idle_sync_loop(core.clone())),
            tokio::spawn(crate::scrub::scrub_loop(core.clone())),
            tokio::spawn(watcher::leadership_loop(core.clone())),
            tokio::spawn(watcher::failure_loop(core.clone())),
            tokio::spawn(watcher::compare_loop(core.clone())),
            tokio::spawn(clock::confirm_loop(core.clone())),
        ];
        Ok(Self { core, tasks: Arc::new(Tasks(Mutex::new(tasks))) })
    }

    /// Returns the service that peers call, for the controller's server.
    pub fn service(&self) -> PeerService {
        serve::service(self.core.clone())
    }

    pub fn id(&self) -> ControllerId {
        ControllerId(self.core.id)
    }

    /// Reconnects to the peers. Call this after the member's certificate was replaced.
    pub fn reconnect(&self) {
        self.core.peers.reconnect();
    }

    /// Returns the certificate check for a connection to the member `id`, which accepts only that one.
    pub fn judge(&self, id: ControllerId) -> Judge {
        self.core.trust.judge(id)
    }

    /// Ends this controller's part: see [`Self::watch_fenced`].
    pub fn fence(&self, why: Fenced) {
        self.core.trust.fence(why);
    }

    /// Returns the mark of an entry that this replica has applied.
    pub fn mark(&self, index: u64) -> Mark {
        self.core.log.mark(index)
    }

    /// Returns whether the quorum surely lacks an entry that was committed before this call.
    ///
    /// # Errors
    /// When that takes a majority, and none answers.
    pub async fn lacks(&self, mark: Mark) -> Result<bool, ReadError> {
        self.core.lacks(mark).await
    }

    /// Returns what this replica knows of the quorum's having gone back.
    pub fn rollback(&self) -> &Rollback {
        &self.core.rollback
    }

    /// Returns the id of the member that holds this verified certificate.
    ///
    /// # Errors
    /// The reason why the holder is no member.
    pub fn member(&self, holder: &Holder) -> Result<ControllerId, String> {
        self.core.trust.member(holder)
    }

    /// Returns false until this replica has founded a quorum or a leader has added it.
    pub async fn is_initialized(&self) -> bool {
        self.core.raft.is_initialized().await.unwrap_or(false)
    }

    /// Founds a quorum with this replica as its only member; others reach it at `address`. Returns when it leads.
    ///
    /// # Errors
    /// When it is in a quorum already, or does not come to lead.
    pub async fn initialize(&self, address: &str) -> Result<(), MembershipError> {
        // The first member of a quorum has nobody to ask for the time.
        self.core.clock.confirm();
        let members = BTreeMap::from([(self.core.id, BasicNode { addr: address.into() })]);
        self.core.raft.initialize(members).await.map_err(|error| match error {
            RaftError::APIError(error) => MembershipError::Refused(error.to_string()),
            RaftError::Fatal(_) => MembershipError::Stopped,
        })?;
        let mut leadership = self.core.leadership.subscribe();
        let leads = tokio::time::timeout(FOUND_DEADLINE, leadership.wait_for(|now| now.leading)).await;
        match leads {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(MembershipError::Stopped),
            Err(_) => Err(MembershipError::Timeout("the founder does not lead yet".into())),
        }
    }

    /// Has the leader append the proposal. Returns when it was applied there. Any replica may be asked. A proposal
    /// with a request id is tried again, through elections, for `propose::PROPOSE_DEADLINE`.
    ///
    /// # Errors
    /// See [`ProposeError`]: all but `Unknown` mean that nothing was proposed.
    pub async fn propose(&self, proposal: Proposal) -> Result<Committed, ProposeError> {
        self.core.propose(proposal).await
    }

    /// Proposes for a planner: the command is appended only if this replica still leads the term in which it was planned.
    ///
    /// # Errors
    /// As [`Self::propose`]; `NotLeader` when the term is over or the quorum is lost.
    pub async fn propose_as_leader(&self, term: u64, command: Command) -> Result<Committed, ProposeError> {
        self.propose_in_term(term, model::Actor::System, command).await
    }

    /// Does the same for any actor.
    ///
    /// # Errors
    /// As [`Self::propose_as_leader`].
    pub async fn propose_in_term(
        &self,
        term: u64,
        actor: model::Actor,
        command: Command,
    ) -> Result<Committed, ProposeError> {
        self.core.propose_in_term(term, actor, command).await
    }

    /// Makes [`Self::read`] show everything that was acknowledged before this call. Returns the index.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn linearize(&self) -> Result<u64, ReadError> {
        self.core.linearize().await
    }

    /// Asks a majority whether this replica still leads. Returns true when it does and has applied everything that
    /// was in the log before the question. Returns false with another leader, without a majority, or without an
    /// answer in time.
    pub async fn confirm_leadership(&self) -> bool {
        self.core.confirm_leadership().await
    }

    /// Reads this replica's state, which may be old: see [`Self::linearize`] and [`Self::stale_age`]. Keep `f` short,
    /// because applying waits meanwhile.
    pub fn read<T>(&self, f: impl FnOnce(&State) -> T) -> T {
        self.core.machine.read(|state, _| f(state))
    }

    /// Does the same as [`Self::read`], and passes the applied index of the state.
    pub fn read_indexed<T>(&self, f: impl FnOnce(&State, u64) -> T) -> T {
        self.core.machine.read(f)
    }

    /// Returns how long readers have held the state's lock, and how long `apply` has.
    pub fn lock_holds(&self) -> [crate::LockHolds; 2] {
        self.core.machine.lock_holds()
    }

    /// Returns the tables on disk, for reading the archive. They hold all entries up to [`Self::watch_applied`].
    pub fn tables(&self) -> &storage::state::StateStore {
        self.core.machine.tables()
    }

    /// Watches for fencing. The process of a fenced replica must end.
    pub fn watch_fenced(&self) -> watch::Receiver<Option<Fenced>> {
        self.core.fenced.subscribe()
    }

    /// Watches for shutdown. The value becomes true when long-running tasks must end.
    pub fn watch_stopping(&self) -> watch::Receiver<bool> {
        self.core.stopping.subscribe()
    }

    pub fn is_leader(&self) -> bool {
        self.core.leadership().leading
    }

    pub fn leadership(&self) -> Leadership {
        self.core.leadership()
    }

    pub fn watch_leadership(&self) -> watch::Receiver<Leadership> {
        self.core.leadership.subscribe()
    }

    /// Watches the applied index. The state that [`Self::read`] shows is at least as new.
    pub fn watch_applied(&self) -> watch::Receiver<u64> {
        self.core.machine.watch_applied()
    }

    /// Returns up to about `most` changes after an index that match the filter `wanted`. They are the same on every replica.
    ///
    /// # Errors
    /// When they are not all kept any more.
    pub fn changes(
        &self,
        after: u64,
        most: usize,
        wanted: impl Fn(&model::state::Change) -> bool,
    ) -> Result<Changes, Compacted> {
        self.core.machine.changes(after, most, wanted)
    }

    /// See [`model::State::take_woken`]. Returns each node once.
    pub fn take_woken(&self) -> BTreeSet<NodeId> {
        self.core.machine.take_woken()
    }

    /// Waits until an entry has changed a node's row, or has added to [`Self::take_woken`]. Cancel-safe, and for one caller.
    pub async fn host_news(&self) {
        self.core.machine.host_news().await;
    }

    /// Returns the id and address of every member, learners too.
    pub fn members(&self) -> BTreeMap<ControllerId, String> {
        self.core.members().into_iter().map(|(id, address)| (ControllerId(id), address)).collect()
    }

    /// Returns what this replica knows, without asking others.
    pub fn status(&self) -> QuorumStatus {
        self.core.status()
    }

    /// Returns the cloud's feature level, as far as this replica has applied the log.
    pub fn level(&self) -> u32 {
        self.core.machine.level()
    }

    /// Asks every member, and returns what they report within a second.
    pub async fn survey(&self) -> QuorumStatus {
        self.core.survey().await
    }

    /// Makes a controller a member without a vote, and waits until it has caught up.
    ///
    /// # Errors
    /// See [`MembershipError`]. After `Timeout` it goes on catching up, and the same call waits on.
    pub async fn add_learner(&self, id: ControllerId, address: &str) -> Result<(), MembershipError> {
        self.core.change(Change::AddLearner { id, address: address.into() }).await
    }

    /// Gives a learner a vote.
    ///
    /// # Errors
    /// See [`MembershipError`].
    pub async fn promote(&self, id: ControllerId) -> Result<(), MembershipError> {
        self.core.change(Change::Promote { id }).await
    }

    /// Takes a member out, for ever. Refused when the rest would have no reachable majority. A leader that is removed
    /// hands over first.
    ///
    /// # Errors
    /// See [`MembershipError`].
    pub async fn remove(&self, id: ControllerId) -> Result<(), MembershipError> {
        self.core.change(Change::Remove { id }).await
    }

    /// Returns whether no membership change is unfinished. Only then is a majority of the voters in [`Self::members`] a quorum.
    pub fn membership_is_settled(&self) -> bool {
        self.core.membership_is_settled()
    }

    /// Completes an unfinished membership change. Only the leader can do that. Returns at once when there is none.
    ///
    /// # Errors
    /// See [`MembershipError`].
    pub async fn settle_membership(&self) -> Result<(), MembershipError> {
        self.core.settle_membership().await
    }

    /// Makes a voter the leader.
    ///
    /// # Errors
    /// See [`MembershipError`].
    pub async fn transfer(&self, to: ControllerId) -> Result<(), MembershipError> {
        self.core.change(Change::Transfer { to }).await
    }

    /// Transfers leadership to the voter with the longest log, if this replica leads.
    ///
    /// # Errors
    /// See [`MembershipError`].
    pub async fn hand_over(&self) -> Result<(), MembershipError> {
        self.core.hand_over().await
    }

    /// Hands leadership over if possible, then stops. Everything acknowledged is on disk already. May be called again.
    pub async fn shutdown(&self) {
        if self.core.leadership_is_mine() && self.core.voters().len() > 1 {
            // Wait for an unfinished membership change. Otherwise the remaining members may lack a majority of the old voters, and
            // could elect no leader.
            self.core.within_elections(|| self.core.membership_is_settled()).await;
            match tokio::time::timeout(HAND_OVER_DEADLINE, self.core.hand_over()).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::warn!(%error, "leadership was not handed over"),
                Err(_) => tracing::warn!("leadership was not handed over in time"),
            }
        }
        self.core.stopping.send_replace(true);
        if let Err(error) = self.core.raft.shutdown().await {
            tracing::error!(%error, "consensus did not stop cleanly");
        }
        for task in self.tasks.stop() {
            // The task was aborted, so its result says nothing.
            drop(task.await);
        }
        self.core.machine.flush().await;
    }
}

#[cfg(test)]
mod tests;
