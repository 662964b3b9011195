//! One running replica of one group.
//!
//! ```text
//!   propose ─▶ openraft ─▶ LogStore ─▶ journal
//!                 │
//!                 └ committed ─▶ MachineStore ─▶ view
//! ```
//!
//! Owns the handle to openraft and supervises it. A storage error or a panic stops the replica,
//! and [`Group::stopped`] returns the reason. Does not choose the members of the group.
//!
//! Invariants:
//! - A leader knows only from answers that a majority follows it, and an answer counts only for the request that it
//!   belongs to. Barriers and ages are based on this, not on a clock of openraft.
//! - Nothing relies on a leader's lease for safety. An election may start before the lease ends.
//! - The age that a replica reports is never too low: neither after a pause, nor after a delayed message, nor on an
//!   isolated leader.
//! - The first members of a group write its first entry to their journals before openraft starts. openraft's
//!   `initialize` is not used.

mod admission;
mod age;
mod barrier;
mod bootstrap;
mod claims;
mod compaction;
mod confirmation;
mod errors;
mod leader_wait;
mod lease;
mod membership_change;
mod options;
mod pacing;
mod peer_space;
mod purges;
mod quiet;
mod readers;
mod slow_votes;
mod space_gate;
mod spare;
mod staleness;
mod status;
mod succession;
mod transfer;
mod withheld;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bytes::Bytes;
use openraft::RaftNetworkFactory;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ClientWriteError, Fatal};
use openraft::impls::ProgressResponder;
use openraft::metrics::{RaftMetrics, RaftServerMetrics};
use openraft::network::NetSnapshot;
use openraft::type_config::alias::WatchReceiverOf;
use parking_lot::Mutex;
use quipu_protocol::environment::{Environment, Task};
use quipu_storage::journal::{EntryId, Journal, ReplicaKey};
use quipu_storage::{Kv, KvError};
use tokio::sync::{Notify, watch};

use crate::log_store::{Copies, LogStore};
use crate::machine::{CompactionPoint, Machine, MachineStore, Raft, Shared};
use crate::runtime::scope;
use crate::traces::Traces;
use crate::types::{self, Command, Outcome, TypeConfig};
use confirmation::{AckNetwork, AckTracker};
use purges::PendingPurge;
use slow_votes::SlowVotes;

pub use admission::ImplausibleRequest;
pub(crate) use admission::MAX_TERM_STEP;
pub use bootstrap::bootstrap;
pub use bootstrap::restart_alone;
pub(crate) use claims::PendingClaim;
pub use errors::{BarrierError, ProposeError, StartError, StopReason};
pub use membership_change::MembershipChange;
pub use options::{GroupOptions, OptionsError};
pub use pacing::Standing;
pub use peer_space::PeerSpace;
pub(crate) use readers::Readers;
pub use space_gate::NoSpace;
pub(crate) use spare::{Acknowledgement, SpareFollower};
pub use staleness::Staleness;
pub use status::{GroupStatus, Membership, Role};
pub use succession::{ElectionState, is_successor};
pub use withheld::{PauseCounters, Withheld};

/// One running replica. Clones are handles to the same one. The replica stops by
/// [`shutdown`](Self::shutdown) or when the last handle is dropped.
pub struct Group<M: Machine> {
    inner: Arc<Inner<M>>,
}

impl<M: Machine> Clone for Group<M> {
    fn clone(&self) -> Self {
        Self { inner: Arc::clone(&self.inner) }
    }
}

struct Inner<M: Machine> {
    key: ReplicaKey,
    raft: Raft,
    shared: Arc<Shared<M>>,
    journal: Journal,
    environment: Environment,
    stopped: watch::Receiver<Option<StopReason>>,
    staleness: Mutex<staleness::StalenessTracker>,
    /// Notified after each heartbeat that reports the progress of a leader.
    heartbeats: Notify,
    missed_beats: pacing::MissedBeats,
    chances: pacing::Chances,
    /// Highest commit index in the heartbeats of leaders.
    reported_commit: AtomicU64,
    /// Number of missed heartbeats after which the first follower campaigns.
    beats_until_election: u64,
    timers: Mutex<pacing::Timers>,
    slow_votes: Arc<SlowVotes>,
    /// This receiver is kept, because each heartbeat reads the metrics.
    metrics: WatchReceiverOf<TypeConfig, RaftMetrics<TypeConfig>>,
    admission: admission::Admission,
    space_gate: Arc<space_gate::SpaceGate>,
    server_metrics: WatchReceiverOf<TypeConfig, RaftServerMetrics<TypeConfig>>,
    acks: Arc<AckTracker>,
    lease: lease::Lease,
    readers: Readers,
    spare: Arc<SpareFollower>,
    copies: Copies,
    /// Cached progress and claims, for the node's heartbeats.
    seen: claims::Seen,
    leader_node: Mutex<pacing::LeaderNode>,
    leader_wait: Mutex<leader_wait::LeaderWait>,
    transfer: Mutex<Option<transfer::Transfer>>,
    /// Longest wait for a majority. It is also the length of a leader's lease.
    quorum_timeout: Duration,
    _supervisor: Task,
    compaction: Mutex<Option<Task>>,
    compaction_idle_at: compaction::IdleAt,
    /// Closed once openraft's worker has ended.
    worker: watch::Receiver<()>,
}

/// Storage, network and options of a replica.
pub struct Resources<N> {
    /// The replica and its group.
    pub key: ReplicaKey,
    /// Holds its entries and its vote.
    pub journal: Journal,
    /// Holds its saved state.
    pub kv: Arc<dyn Kv>,
    /// Time, randomness and tasks.
    pub environment: Environment,
    /// Reaches the other replicas.
    pub network: N,
    /// Timeouts and limits.
    pub options: GroupOptions,
}

impl<M: Machine> Group<M> {
    /// Starts a replica from its journal and the key-value store. `machine` must not have applied anything.
    ///
    /// # Errors
    /// [`StartError::Damaged`] and
    /// [`LoadError::MetadataAhead`](crate::machine::LoadError::MetadataAhead) are permanent:
    /// the replica has to be replaced by one with a new id.
    pub async fn start<N: Transport>(resources: Resources<N>, machine: M) -> Result<Self, StartError> {
        let Resources { key, journal, kv, ref environment, network, options } = resources;
        let config = Arc::new(options.config()?);
        if let Some(damage) = journal.damage(key) {
            return Err(StartError::Damaged(damage));
        }
        let log_store = LogStore::new(key, journal.clone(), options.replication_bytes);
        let spare = Arc::<SpareFollower>::default();
        let log_store = log_store.traced(Traces::of(key, environment)).gated(Arc::clone(&spare) as _);
        let slow_votes = Arc::new(SlowVotes::new(Arc::clone(&environment.clock), options.control_deadline()));
        let log_store = log_store.with_vote_watcher(Arc::clone(&slow_votes) as _);
        let copies = log_store.copies();
        let shared = Shared::open(&log_store, machine, kv, options.save_state_bytes).await?;
        let store = MachineStore::of(Arc::clone(&shared));
        let worker = store.dropped();
        let acks = Arc::new(AckTracker::new(Arc::clone(&environment.clock)));
        let purges = Arc::new(PendingPurge::new(Arc::clone(&environment.clock)));
        let network = AckNetwork::new(network, Arc::clone(&acks), Arc::clone(&purges));
        let raft = scope(environment, Raft::new(key.replica.get(), config, network, log_store, store))
            .await
            .map_err(|error| StartError::Raft(error.to_string()))?;
        // This also waits for openraft's first metrics.
        scope(environment, lease::end_at_start(&raft, key.replica.get())).await;
        leader_wait::wake_for_roles_only(&raft);
        let (sender, stopped) = watch::channel(None);
        let supervisor = environment.tasks.spawn("group-supervisor", Box::pin(supervise(raft.clone(), key, sender)));
        let step = options.floor_step_bytes;
        let idle_at = compaction::IdleAt::default();
        let compaction =
            compaction::run(raft.clone(), purges, Arc::clone(&shared), environment.clone(), step, Arc::clone(&idle_at));
        let compaction = environment.tasks.spawn("group-compaction", Box::pin(compaction));
        let environment = environment.clone();
        let staleness = Mutex::new(staleness::StalenessTracker::new(environment.random.next()));
        let gate =
            space_gate::SpaceGate::new(key, journal.clone(), Arc::clone(&environment.clock), options.election_max);
        let inner = Inner {
            key,
            space_gate: Arc::new(gate),
            metrics: raft.metrics(),
            admission: admission::Admission::new(key, journal.clone(), shared.applied()),
            server_metrics: raft.server_metrics(),
            raft,
            shared,
            journal,
            environment,
            stopped,
            staleness,
            heartbeats: Notify::new(),
            missed_beats: pacing::MissedBeats::at_start(&options),
            chances: pacing::Chances::default(),
            reported_commit: AtomicU64::new(0),
            beats_until_election: options.beats_until_election(),
            timers: Mutex::default(),
            slow_votes,
            acks,
            leader_wait: Mutex::default(),
            lease: lease::Lease::default(),
            readers: Readers::default(),
            spare,
            copies,
            seen: claims::Seen::default(),
            leader_node: Mutex::default(),
            transfer: Mutex::default(),
            quorum_timeout: options.election_max,
            _supervisor: supervisor,
            compaction: Mutex::new(Some(compaction)),
            compaction_idle_at: idle_at,
            worker,
        };
        Ok(Self { inner: Arc::new(inner) })
    }

    /// Group and id of this replica.
    pub fn key(&self) -> ReplicaKey {
        self.inner.key
    }

    /// Handle of openraft, for requests of peers. Use it inside [`scope`](Self::scope).
    pub fn raft(&self) -> &Raft {
        &self.inner.raft
    }

    /// Runs `future` with the task spawner and the random seed that every call to
    /// [`raft`](Self::raft) needs.
    pub fn scope<F: Future>(&self, future: F) -> impl Future<Output = F::Output> + use<F, M> {
        scope(&self.inner.environment, future)
    }

    /// The growth of this replica's log, and the next read of its copies to learners.
    pub(crate) fn copies(&self) -> &Copies {
        &self.inner.copies
    }

    /// Recent and waiting readers of this replica.
    pub fn readers(&self) -> &Readers {
        &self.inner.readers
    }

    /// State of the pauses in which this replica, as a leader, sends no appends to a follower that the majority does
    /// not need.
    pub fn spare(&self) -> &Arc<SpareFollower> {
        &self.inner.spare
    }

    pub(crate) fn environment(&self) -> &Environment {
        &self.inner.environment
    }

    /// Proposes a command and waits for its result. Has no deadline: a leader without a
    /// majority cannot determine the outcome.
    ///
    /// # Errors
    /// A caller that stops waiting must treat the outcome as unknown.
    pub async fn propose(&self, command: Command) -> Result<M::Reply, ProposeError> {
        self.submit(command, None).await?.await
    }

    /// Proposes a command whose outcome is a `T`, and waits for that outcome.
    pub async fn outcome_of<T: Outcome<M::Reply>>(&self, command: Command) -> Result<T, ProposeError> {
        self.propose(command).await.map(T::of)
    }

    /// Submits a command, in order with other calls, and returns a future of its result. An error here means that
    /// nothing was proposed.
    ///
    /// `waited` is the time that the command's appends have spent in their queue, if it has any.
    pub async fn submit(
        &self,
        command: Command,
        waited: Option<Duration>,
    ) -> Result<impl Future<Output = Result<M::Reply, ProposeError>> + Send + use<M>, ProposeError> {
        self.renew_lease().await?;
        let patience = self.pace_followers(command.length() as u64, waited);
        let commit_is_late =
            patience.map(|patience| (self.inner.environment.clock.sleep(patience), Arc::clone(&self.inner.spare)));
        let (responder, answer) = ProgressResponder::complete_only();
        let sent = self.inner.raft.client_write_ff(command, Some(responder)).await;
        sent.map_err(|fatal| ProposeError::Stopped(stop_reason(&fatal)))?;
        Ok(async move {
            let hurry = async {
                if let Some((late, spare)) = commit_is_late {
                    late.await;
                    spare.on_late_commit();
                }
                std::future::pending().await
            };
            let answer = tokio::select! {
                biased;
                answer = answer => answer,
                never = hurry => never,
            };
            match answer {
                Ok(Ok(written)) => {
                    let reply = written.data.and_then(|reply| reply.downcast::<M::Reply>().ok());
                    Ok(*reply.expect("the group's machine has answered"))
                }
                // openraft returns this error only before it appends.
                Ok(Err(ClientWriteError::ForwardToLeader(forward))) => {
                    Err(ProposeError::NotLeader { leader: status::forwarded(&forward) })
                }
                // The entry was appended here, and another leader's log has overwritten it. Or the replica has
                // stopped before it could answer.
                Ok(Err(_)) | Err(_) => Err(ProposeError::OutcomeUnknown),
            }
        })
    }

    /// Reports the next entry to the [`SpareFollower`]. Returns the time after which its commit is late, if a follower
    /// may pause meanwhile.
    fn pace_followers(&self, bytes: u64, waited: Option<Duration>) -> Option<Duration> {
        if let Some(waited) = waited
            && let Some(followers) = self.settled_followers()
            && !self.is_transferring()
        {
            let now = self.inner.environment.clock.monotonic();
            return self.inner.spare.on_entry(spare::NextEntry { now, waited, bytes, followers });
        }
        self.inner.spare.release();
        None
    }

    /// Reads the applied state. Keep `look` short: it blocks the application of entries.
    pub fn view<T>(&self, look: impl FnOnce(&M) -> T) -> T {
        self.inner.shared.view(look)
    }

    /// The applied state. It does not keep the replica running.
    pub fn state(&self) -> &Arc<Shared<M>> {
        &self.inner.shared
    }

    /// Id of the last applied entry, and a notice of every later one. The state returned by
    /// [`view`](Self::view) is at least as new.
    pub fn applied(&self) -> watch::Receiver<Option<EntryId>> {
        self.inner.shared.applied()
    }

    /// Current status of the group, as this replica knows it.
    pub fn status(&self) -> GroupStatus {
        let state = self.inner.journal.replica(self.inner.key);
        let durable = self.inner.journal.durable(self.inner.key);
        let applied = self.inner.shared.last_applied();
        let metrics = self.inner.metrics.borrow_watched();
        GroupStatus::of(&metrics, state.and_then(|state| state.last), durable, applied)
    }

    /// True if this replica has another entry at the index at which a snapshot ends.
    pub(crate) fn diverges_from(&self, snapshot: Option<&types::RaftLogId>) -> bool {
        let Some(theirs) = snapshot.map(types::entry_id) else { return false };
        let own = self.inner.journal.entry_id(self.inner.key, theirs.index);
        own.is_ok_and(|own| own.is_some_and(|own| own != theirs))
    }

    /// Starts an election now instead of after the election timeout. The replica campaigns only
    /// if a majority would vote for it, so a live leader stays.
    pub async fn campaign(&self) {
        // This fails only if the replica has stopped, which [`Self::stopped`] reports.
        let _ = self.scope(self.inner.raft.trigger().elect(true)).await;
    }

    /// Writes the machine's state to the key-value store, as far as its entries are durable in
    /// the journal. The node calls this when a segment is sealed, to bound the number of
    /// entries that a restart applies again.
    ///
    /// # Errors
    /// If the key-value store fails. A later call writes the state.
    pub fn save_state(&self) -> Result<(), KvError> {
        self.inner.shared.save_state()
    }

    /// Calls [`save_state`](Self::save_state), but postpones a large state until the entries since the last save are
    /// as large.
    pub fn save_state_if_worthwhile(&self) -> Result<(), KvError> {
        if self.inner.shared.is_worth_saving() { self.save_state() } else { Ok(()) }
    }

    /// True if the key-value store may have lost rows of the machine. They are restored soon.
    pub fn lacks_rows(&self) -> bool {
        self.inner.shared.lacks_rows()
    }

    /// Compacts the log up to the last applied entry, however few bytes that frees. Does
    /// nothing if the machine has to keep applied entries.
    pub async fn purge_applied(&self) {
        if M::COMPACTION_POINT != CompactionPoint::Applied {
            return;
        }
        let Some(applied) = self.inner.shared.last_applied() else { return };
        // The snapshot is written here explicitly. After a start, openraft treats the state in memory as a
        // snapshot, and would not request one.
        match self.inner.shared.compact_to(applied).await {
            Ok(_) => self.scope(compaction::purge(self.inner.raft.clone(), applied)).await,
            Err(error) => tracing::warn!(key = %self.inner.key, %error, "cannot write the snapshot that a purge needs"),
        }
    }

    /// Makes the current state durable, so that no start of this replica returns to an older
    /// one.
    ///
    /// # Errors
    /// If the journal fails.
    pub async fn persist_state(&self) -> std::io::Result<()> {
        self.inner.shared.keep().await
    }

    /// True if the replica has stopped.
    pub fn is_stopped(&self) -> bool {
        self.inner.stopped.borrow().is_some()
    }

    /// Stops the replica and writes its machine's state to the key-value store.
    pub async fn shutdown(&self) {
        self.stop_and_save().await;
    }

    /// Stops openraft and saves the machine's state. Returns false if the state was not saved.
    async fn stop_and_save(&self) -> bool {
        self.inner.spare.release();
        // This fails only if openraft's task has already ended.
        let _ = self.scope(self.inner.raft.shutdown()).await;
        let saved = self.inner.shared.settle().await;
        if let Err(error) = &saved {
            let ReplicaKey { group, replica } = self.inner.key;
            tracing::warn!(%group, %replica, %error, "the state was not saved; the next start applies more entries again");
        }
        saved.is_ok()
    }

    /// Resolves with the reason once the replica has stopped.
    pub fn stopped(&self) -> impl Future<Output = StopReason> + Send + use<M> {
        let mut stopped = self.inner.stopped.clone();
        async move {
            match stopped.wait_for(Option::is_some).await {
                Ok(reason) => reason.clone().unwrap_or(StopReason::Panicked),
                // The supervisor ended without a reason.
                Err(_) => StopReason::Panicked,
            }
        }
    }
}

/// Connections of a replica to the other members of its group.
pub trait Transport: RaftNetworkFactory<TypeConfig, Network: NetSnapshot<TypeConfig, SnapshotData = Bytes>> {}

impl<N: RaftNetworkFactory<TypeConfig, Network: NetSnapshot<TypeConfig, SnapshotData = Bytes>>> Transport for N {}

/// Waits until openraft's core has ended, and reports the reason.
async fn supervise(raft: Raft, key: ReplicaKey, sender: watch::Sender<Option<StopReason>>) {
    let mut server = raft.server_metrics();
    let metrics = raft.metrics();
    // The handle would keep the core running.
    drop(raft);
    while server.changed().await.is_ok() {}
    let reason = match &metrics.borrow_watched().running_state {
        Err(fatal) => stop_reason(fatal),
        // The core ended without setting its state.
        Ok(()) => StopReason::Panicked,
    };
    if reason != StopReason::Shutdown {
        tracing::error!(group = %key.group, replica = %key.replica, %reason, "replica stopped");
    }
    sender.send_replace(Some(reason));
}

fn stop_reason(fatal: &Fatal<TypeConfig>) -> StopReason {
    match fatal {
        Fatal::StorageError(error) => StopReason::Storage(error.to_string()),
        Fatal::Panicked => StopReason::Panicked,
        Fatal::Stopped => StopReason::Shutdown,
    }
}
