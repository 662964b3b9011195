//! Replicated state machines.
//!
//! ```text
//!   propose ─▶ Proposer ═▶ the log ═▶ Follower ─▶ Applier ─▶ state ◀─ read, peek
//!      ▲          │ offsets                          │ outputs  ├─▶ checkpoints
//!      └──────────┴───────────── Waiters ◀───────────┘          └─▶ comparison
//! ```
//!
//! Every replica is a client of the log, and knows the others only by their [reports](reports). Any number of them may
//! propose.
//!
//! Invariant: No checkpoint is committed before it has been restored once, and another running replica has agreed.
//!
//! Invariant: `apply`, `restore`, `commit` and images of a user's state machine never block the async runtime. Reads
//! and outputs see a state only after its `commit`.

mod applier;
mod barriers;
mod blocking;
mod builder;
mod catch_up;
mod checkpointing;
mod comparison;
mod confirmation;
mod follower;
mod hashes;
mod health;
mod leadership;
mod machine;
mod progress;
mod proposer;
mod reports;
mod state_lock;
mod voters;
mod waiters;

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use quipu_protocol::environment::{Environment, StateStatus, Task};
use quipu_protocol::{Checkpoint, LogId, LogName, Offset};
use tokio::sync::{Notify, Semaphore, SetOnce, watch};

use self::waiters::Content;
use crate::election::LeaseState;
use crate::{
    Client, LogError, LogRef, Lost, ProducerConfig, ProposeError, ReplicaError, ResyncConfig, StateDivergence,
};
use barriers::SharedCalls;
use hashes::Hashes;
use health::Problems;
use proposer::Proposer;
use state_lock::{Locked, StateLock};
use voters::{Standing, Voters};
use waiters::Waiters;

pub use builder::ReplicaBuilder;
pub use checkpointing::CheckpointPolicy;
pub use comparison::ComparisonPolicy;
pub use leadership::Leadership;
pub use machine::{BoxError, Image, StateMachine, View};
pub use progress::Progress;
pub use reports::{StateReport, StateReportKind};

/// Largest number of a replica's batches that are sent and not applied yet.
const MAX_BATCHES: u8 = 64;

/// Longest time for which a replica that closes tries to withdraw its reports.
const WITHDRAWAL_TIMEOUT: Duration = Duration::from_secs(1);

/// A copy of a [`StateMachine`] that follows its log; see [`Client::replica`]. Cheap to clone. It stops
/// when the last clone and the last [`Leadership`] are dropped.
pub struct Replica<M: StateMachine> {
    inner: Arc<Inner<M>>,
}

struct Inner<M: StateMachine> {
    shared: Arc<Shared<M>>,
    proposer: Proposer<M>,
    tasks: Mutex<Vec<Task>>,
}

/// State that the handles and the tasks of a replica share.
struct Shared<M: StateMachine> {
    client: Client,
    log: LogName,
    log_id: LogId,
    name: String,
    /// The name under which this start of the replica votes in comparisons; see [`reports`].
    voter: String,
    producer: ProducerConfig,
    resync: ResyncConfig,
    view: StateLock<View<M>>,
    /// Highest offset that the state has reached. The state itself can go back, if the checkpoint that it is restoring
    /// is deleted and only an older one is left. Reads then wait until the state has reached this offset again.
    applied: watch::Sender<Offset>,
    /// Highest end of the log in any response.
    known_end: AtomicU64,
    /// Wakes the follower after an acknowledgement or a barrier.
    news: Notify,
    waiters: Mutex<Waiters<M::Output>>,
    /// [`MAX_BATCHES`] permits.
    batches: Arc<Semaphore>,
    barriers: SharedCalls<Result<TimedBarrier, LogError>>,
    progress: watch::Sender<Progress>,
    /// Notified for each new receiver of the progress.
    watched: Notify,
    /// Monotonic time before which the state includes everything that was acknowledged.
    current_at_micros: AtomicU64,
    /// Offset at which a checkpoint was last restored, written or not needed.
    checkpointed: AtomicU64,
    checkpoint_due: Notify,
    /// One permit, for the checkpoint that is being written.
    upload: Semaphore,
    /// False if the replica takes part in no comparison.
    is_compared: bool,
    /// Number of times that the state was replaced as a whole.
    generation: AtomicU64,
    /// The last hashes of the present generation.
    hashes: Mutex<Hashes>,
    /// Offset at which the present generation has had two different hashes.
    changed_at: Mutex<Option<Offset>>,
    voters: Mutex<Voters>,
    /// Time after its last report for which a silent replica still counts as running.
    absence_timeout: Duration,
    /// The divergence that nobody has resolved, as of the last comparison.
    divergence: watch::Sender<Option<StateDivergence>>,
    standing: Mutex<Standing>,
    /// Monotonic time at which this replica deleted the hashes of another voter with the same name. That voter may
    /// still be running.
    displaced_at: Mutex<Option<Duration>>,
    /// True if this replica has learned of a divergence since its last checkpoint.
    has_seen_divergence: AtomicBool,
    /// Monotonic time at which the follower began the change of the state that it is making or waiting for.
    changing_since: Mutex<Option<Duration>>,
    stall_timeout: Duration,
    problems: Mutex<Problems>,
    problem_changed: Notify,
    /// Notified if somebody wants to know whether the state is current.
    currency_asked: Notify,
    /// True from an answer that the log ends before the state, until the follower has noticed it.
    must_resync: AtomicBool,
    /// True from a call of `rebuild` until the follower has noticed it.
    must_rebuild: AtomicBool,
    /// The leaderships that this replica has won. They are ended if it stops or becomes unfit to lead.
    leases: Mutex<Vec<Weak<LeaseState>>>,
    is_closing: AtomicBool,
    /// The reason why the replica has stopped for good; unset while it runs.
    stopped: SetOnce<ReplicaError>,
}

/// The end of a barrier, and the monotonic time at which it was requested.
#[derive(Clone, Copy)]
struct TimedBarrier {
    requested_at: Duration,
    end: Offset,
}

impl<M: StateMachine> Replica<M> {
    /// Appends `command` as the value of a record, and returns the output of its `apply`. By then it is on
    /// stable storage on a majority of the log's replicas, and applied here.
    ///
    /// A command is appended at most once. Concurrent commands share batches, in no promised order. If
    /// the cluster does not answer, the call waits until the outcome is known. If the future is dropped,
    /// the command is withdrawn, unless it has been sent already.
    ///
    /// # Errors
    /// The command was not appended and never will be, unless the error is
    /// [`OutputLost`](ProposeError::OutputLost) or [`OutcomeUnknown`](ProposeError::OutcomeUnknown).
    pub async fn propose(&self, command: impl Into<Bytes>) -> Result<M::Output, ProposeError> {
        self.inner.proposer.propose(None, Content::from(command)).await
    }

    /// Same as [`propose`](Self::propose), as a record with a key, for a compacted log. Without a value, it is a tombstone.
    pub async fn propose_keyed(&self, key: impl Into<Bytes>, value: Option<Bytes>) -> Result<M::Output, ProposeError> {
        self.inner.proposer.propose(None, Content { key: Some(key.into()), value }).await
    }

    /// Same as [`propose`](Self::propose), but only if the log ends at `expected`. With the
    /// [`next_offset`](View::next_offset) of a read, the command is applied to exactly the state that was
    /// read, or fails with [`ProposeError::OffsetMismatch`].
    pub async fn propose_at(&self, expected: Offset, command: impl Into<Bytes>) -> Result<M::Output, ProposeError> {
        self.inner.proposer.propose(Some(expected), Content::from(command)).await
    }

    /// Calls `look` with a state that includes every command that was acknowledged anywhere before this
    /// call. Costs one [barrier](Client::barrier), which concurrent reads share.
    ///
    /// `look` runs on the caller's task, and commands wait for it.
    pub async fn read<T>(&self, look: impl FnOnce(&View<M>) -> T) -> Result<T, ReplicaError> {
        self.inner.shared.barrier().await?;
        self.peek(look).await
    }

    /// Calls `look` with the local state, which may lack recent commands of other replicas. Sends no
    /// request, but waits for an `apply` or a `restore` that is running.
    ///
    /// # Errors
    /// Only if the replica has stopped in the middle of a change. Otherwise a stopped replica keeps its
    /// last state.
    pub async fn peek<T>(&self, look: impl FnOnce(&View<M>) -> T) -> Result<T, ReplicaError> {
        let view = self.inner.shared.valid_view().await?;
        Ok(look(&view))
    }

    /// Returns the progress, and its changes. While the receiver exists, a live replica reports four times
    /// a second, and requests one barrier a second. Like for any watch channel, release a `borrow`
    /// soon, and before calling this again.
    pub fn progress(&self) -> watch::Receiver<Progress> {
        let shared = &self.inner.shared;
        shared.report_lag();
        let progress = shared.progress.subscribe();
        shared.watched.notify_one();
        progress
    }

    /// Waits until the replica is [live](Progress::Live).
    pub async fn caught_up(&self) -> Result<(), ReplicaError> {
        self.inner.shared.caught_up().await
    }

    /// Returns its offset, its lag and its most severe problem, without a wait. It requests a barrier in the background, at
    /// most one a second, so that a later call can tell if the replica is cut off or lags.
    pub fn status(&self) -> StateStatus {
        self.inner.shared.own_status()
    }

    /// Declares that the program cannot work with this replica, or with `None` that it can again. The replica counts as
    /// [stalled](ReplicaBuilder::stall_timeout) meanwhile. The `obstacle` completes the sentence "This replica …".
    pub fn set_obstacle(&self, obstacle: Option<String>) {
        self.inner.shared.set_obstacle(obstacle);
    }

    /// Replaces the state by one that is built from the log again, for example after damage on the local disk.
    ///
    /// Returns at once, and ends a leadership. The state stays as it is until the cluster has answered. Reads then wait
    /// until the new one has caught up with it. The replica stops if the log cannot build a state.
    pub fn rebuild(&self) {
        let shared = &self.inner.shared;
        shared.must_rebuild.store(true, Ordering::SeqCst);
        shared.report_waiting();
        shared.end_leases(&Lost::Resigned);
        shared.news.notify_one();
    }

    /// Waits until the replica has stopped, and returns the reason.
    pub async fn stopped(&self) -> ReplicaError {
        self.inner.shared.stopped.wait().await.clone()
    }

    /// Waits until replicas of the log are found to have different states at the same offset. That is also logged as an
    /// error. All replicas continue, but none stores a checkpoint until [`Client::resolve_divergence`]. Each learns of it
    /// at its next [comparison](ReplicaBuilder::comparisons).
    pub async fn diverged(&self) -> StateDivergence {
        let mut divergence = self.inner.shared.divergence.subscribe();
        loop {
            if let Some(found) = divergence.borrow_and_update().clone() {
                return found;
            }
            // The sender is a part of `self`.
            let _ = divergence.changed().await;
        }
    }

    /// Writes a checkpoint of the local state, once the replica is live. Commands are applied meanwhile.
    /// Returns the log's newest checkpoint instead if that is at the same offset or later. Dropping the future does not
    /// end the upload.
    ///
    /// The checkpoint is stored only after a trial has restored it, and another replica has reported the same state. That
    /// takes a few seconds. After the crash of the last other replica, it takes about ten.
    ///
    /// # Errors
    /// [`ReplicaError::Unrestorable`], [`ReplicaError::Diverged`] or [`ReplicaError::Unconfirmed`] if that fails.
    /// [`CheckpointError::OtherUpload`](crate::CheckpointError::OtherUpload) while another one is being
    /// written, and for up to 2 minutes after its writer has died.
    pub async fn checkpoint(&self) -> Result<Checkpoint, ReplicaError> {
        let shared = &self.inner.shared;
        self.caught_up().await?;
        loop {
            if let Some(written) = shared.checkpoint(None).await? {
                return Ok(written);
            }
            if let Some(newest) = shared.client.checkpoints(shared.log()).list().await?.pop() {
                return Ok(newest);
            }
        }
    }

    /// Stops the replica, for all clones. It resigns a leadership, waits for proposals that were sent, and
    /// aborts a checkpoint, each for up to `request_timeout`. It also waits for a running method of the
    /// state machine, without a limit. The state is not changed after this call.
    pub async fn close(&self) {
        let shared = &self.inner.shared;
        let clock = &shared.environment().clock;
        let limit = shared.client.cluster().config.request_timeout;
        shared.is_closing.store(true, Ordering::SeqCst);
        let leases: Vec<_> = shared.leases.lock().iter().filter_map(Weak::upgrade).collect();
        // A release that fails is retried in the background.
        let _ = clock.timeout(limit, join_all(leases.iter().map(|lease| lease.resign()))).await;
        let _idle = clock.timeout(limit, shared.batches.acquire_many(MAX_BATCHES.into())).await;
        shared.stop(ReplicaError::Closed);
        let tasks = std::mem::take(&mut *self.inner.tasks.lock());
        join_all(tasks.into_iter().map(Task::abort)).await;
        // The lock is free once a running method of the state machine has returned.
        drop(shared.view.read().await);
        let _ = clock.timeout(limit, shared.upload.acquire()).await;
        // If this fails, the next checkpoint of another replica waits a little longer.
        let _ = clock.timeout(limit.min(WITHDRAWAL_TIMEOUT), shared.withdraw_reports()).await;
    }

    /// The log, with its id.
    pub fn log(&self) -> LogRef<'_> {
        self.inner.shared.log()
    }
}

impl<M: StateMachine> Clone for Replica<M> {
    fn clone(&self) -> Self {
        Self { inner: Arc::clone(&self.inner) }
    }
}

impl<M: StateMachine> fmt::Debug for Replica<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Replica").field(&self.status()).finish()
    }
}

impl<M: StateMachine> Drop for Inner<M> {
    fn drop(&mut self) {
        self.shared.is_closing.store(true, Ordering::SeqCst);
        self.shared.stop(ReplicaError::Closed);
    }
}

impl<M: StateMachine> Shared<M> {
    fn log(&self) -> LogRef<'_> {
        LogRef::new(&self.log, self.log_id)
    }

    fn environment(&self) -> &Environment {
        &self.client.cluster().environment
    }

    fn now(&self) -> Duration {
        self.client.cluster().now()
    }

    fn known_end(&self) -> Offset {
        Offset::new(self.known_end.load(Ordering::Acquire))
    }

    fn raise_known_end(&self, end: Offset) {
        self.known_end.fetch_max(end.get(), Ordering::AcqRel);
    }

    /// Notifies the follower that the log has records up to `end`.
    fn on_end(&self, end: Offset) {
        self.raise_known_end(end);
        self.news.notify_one();
    }

    async fn caught_up(&self) -> Result<(), ReplicaError> {
        let mut progress = self.progress.subscribe();
        let live = async { drop(progress.wait_for(|progress| matches!(progress, Progress::Live { .. })).await) };
        self.unless_stopped(live).await
    }

    /// Requests the barriers that reads wait for.
    async fn request_barriers(self: Arc<Self>) {
        let request = || async {
            let requested_at = self.now();
            let applied = *self.applied.borrow();
            let end = self.client.barrier(self.log()).await?.end;
            self.check_end(applied, end);
            Ok(TimedBarrier { requested_at, end })
        };
        self.barriers.serve(request).await;
    }

    /// Starts a resync if the log's `end` in a response lies before `applied`, the state's offset when the request was
    /// sent. The log has then lost records, for example after a rollback of all its disks, and the resync session
    /// checks whether the state can continue.
    fn check_end(&self, applied: Offset, end: Offset) {
        if end < applied {
            self.report_waiting();
            self.must_resync.store(true, Ordering::SeqCst);
            self.news.notify_one();
        }
    }

    /// Waits until the state includes everything that was acknowledged before the call.
    async fn barrier(&self) -> Result<(), ReplicaError> {
        let applied = *self.applied.borrow();
        let TimedBarrier { requested_at, end } = self.unless_stopped(self.barriers.join()).await??;
        if end < applied {
            self.caught_up().await?;
        }
        self.apply_until(end).await?;
        self.on_current_at(requested_at);
        Ok(())
    }

    /// Waits until the records before `end` are applied.
    async fn apply_until(&self, end: Offset) -> Result<(), ReplicaError> {
        if *self.applied.borrow() >= end {
            return Ok(());
        }
        self.on_end(end);
        let mut applied = self.applied.subscribe();
        self.unless_stopped(async { drop(applied.wait_for(|next| *next >= end).await) }).await
    }

    fn on_applied(&self, next: Offset) {
        self.applied.send_modify(|highest| *highest = next.max(*highest));
    }

    /// Locks the state for a read. After an interrupted restore, waits for the next one.
    async fn valid_view(&self) -> Result<Locked<View<M>>, ReplicaError> {
        loop {
            let view = self.view.read().await;
            if view.is_valid && view.next >= *self.applied.borrow() {
                return Ok(view);
            }
            let mut applied = self.applied.subscribe();
            drop(view);
            let _ = self.unless_stopped(applied.changed()).await?;
        }
    }

    async fn unless_stopped<T>(&self, future: impl Future<Output = T>) -> Result<T, ReplicaError> {
        tokio::select! {
            biased;
            reason = self.stopped.wait() => Err(reason.clone()),
            output = future => Ok(output),
        }
    }

    /// Makes `lease` end with this replica.
    fn add_lease(&self, lease: &Arc<LeaseState>) {
        let mut leases = self.leases.lock();
        leases.retain(|lease| lease.strong_count() > 0);
        leases.push(Arc::downgrade(lease));
        if let Some(reason) = self.stopped.get() {
            lease.end(Lost::Stopped(reason.clone()));
        }
    }

    /// Stops the replica. The first reason stays.
    fn stop(&self, reason: ReplicaError) {
        if self.stopped.set(reason.clone()).is_err() {
            return;
        }
        self.end_leases(&Lost::Stopped(reason.clone()));
        if !matches!(reason, ReplicaError::Closed) {
            self.problem_changed.notify_one();
        }
        self.progress.send_replace(Progress::Stopped(reason));
        self.waiters.lock().stop();
    }
}
