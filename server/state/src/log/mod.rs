//! A log's replica: appended to through a queue, read from the journal.
//!
//! ```text
//!   append ─▶ AppendQueue ─▶ one entry for all that waits ─▶ Group
//!                                                             │ applied
//!   read  ◀── journal's tail cache ◀── rows (offset → entry) ◀┘
//! ```
//!
//! Only the state machine assigns offsets, when it applies an entry. A read returns what this
//! replica has applied.

mod aborted;
mod activity;
mod append_queue;
mod archive;
mod archived;
mod checkpoint_requests;
mod checkpoints;
mod chunk_owners;
mod commands;
mod cursor_requests;
mod cursors;
mod dead_letter_access;
mod errors;
mod export;
mod forgotten;
mod isolation;
mod job_pages;
mod jobs;
mod machine;
mod markers;
mod offsets;
mod pins;
mod placing;
mod producers;
mod queue;
mod read;
mod retention;
mod rewrites;
mod seek;
mod settings;
mod times;
mod trim_pauses;
mod view;
mod waits;
mod writer;
mod writer_requests;

use std::ops::Deref;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quipu_formats::stored;
use quipu_formats::stored::log_command::Command as LogCommand;
use quipu_protocol::batch::Producer;
use quipu_protocol::environment::{Environment, Task};
use quipu_protocol::trace::TraceContext;
use quipu_protocol::{LogConfig, Offset, OffsetRange, Resolution, Timestamp, WriterEpoch};
use quipu_raft::clocks::NodeClock;
use quipu_raft::group::{BarrierError, Group, ProposeError, Resources, Staleness, StartError, Transport};
use quipu_raft::machine::GroupTime;
use quipu_raft::traces::Traces;
use quipu_raft::types::{ImportRefusal, Trimmed};
use tokio::sync::{Notify, RwLock};

use self::commands::Commands;
use crate::rounds::{Purpose, Round};

pub use quipu_raft::types::{Cursor, CursorHold, Hold, HoldState};

pub use activity::{Activity, KeepAwake};
pub use append_queue::QueueFootprint;
pub use append_queue::{AppendConditions, EXTRA_PATIENCE, LogOptions, Timestamps};
pub use archive::Archive;
pub use archived::ArchiveAccess;
pub use archived::ExtentSource;
pub use checkpoints::LogCheckpoints;
pub use chunk_owners::ChunkOwners;
pub use commands::recovery_command;
pub use commands::{IssuedProducers, ProducerBounds};
pub use cursors::{
    CursorTotals, MAX_CARRIED_BYTES, MAX_CARRIED_COMMITS, MAX_CURSOR_METADATA_BYTES, MAX_CURSORS, MAX_HOLDS,
    MAX_QUEUES, REMEMBERED_COMMITS,
};
pub use dead_letter_access::{DeadLetterAccess, DeadLetterCarrier, DeadLetterLog};
pub use errors::{AppendError, CommandError, CursorError, ReadError, TrimError, WriterCommandError};
pub use forgotten::ForgottenBatch;
pub use isolation::{Awaited, Isolation, LogRange};
pub use job_pages::JobPages;
pub use jobs::{AppliedStep, Delivered, DeliveredJob, QueueAction, QueueError};
pub use machine::{Due, Work};
pub use machine::{HoldUsage, LogMachine, Retained, Retention};
pub use offsets::read_offset_row;
pub use producers::{
    MAX_PRODUCER_SLOTS, Newcomers, PRODUCER_EXPIRY_MS, ProducerState, REMEMBERED_APPENDS, allocated_at,
    next_producer_id,
};
pub use queue::{Holder, Queue};
pub use read::ReadResult;
pub use seek::SeekResult;
pub use settings::{BatchRefusal, check_batch, limits_timestamps};
pub use trim_pauses::TrimPauses;
pub use view::{AppendTime, LogView};
pub use writer::{MAX_HOLDER_BYTES, REQUEST_ID_BYTES, WriterLease, WriterStatus};

/// An acknowledged append. A majority of the replicas has it on stable storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Appended {
    /// Offsets of the records.
    pub range: OffsetRange,
    /// True if this append repeats an earlier one that had been applied.
    pub duplicate: bool,
    /// The time that has replaced the timestamps of the records. For a duplicate, see [`LogView::append_time_of`].
    pub append_time: Option<Timestamp>,
}

/// A command to a cursor: commit, claim or delete.
pub type CursorAction = stored::cursor_command::Action;

/// Read access to a log's cursors.
pub struct CursorView<'a> {
    cursors: &'a cursors::Cursors,
    time: GroupTime,
}

impl<'a> CursorView<'a> {
    /// The cursors of `log`.
    fn of(log: &'a LogMachine) -> Self {
        Self { cursors: log.cursors(), time: log.log_time() }
    }

    /// Time of the cursor's last commit or claim, by the clock of the log's leader.
    pub fn committed_at(&self, cursor: &Cursor) -> Timestamp {
        self.time.by_clock(cursor.committed_at)
    }

    /// The cursor of that name.
    pub fn get(&self, name: &str) -> Option<&'a Cursor> {
        self.cursors.get(name)
    }

    /// Cursors whose names begin with `prefix` and come after `after`, by name.
    pub fn named(&self, prefix: &str, after: &str) -> impl Iterator<Item = (&'a str, &'a Cursor)> + use<'a> {
        self.cursors.named(prefix, after)
    }

    /// The queue whose position is the cursor of that name.
    pub fn queue(&self, name: &str) -> Option<&'a Queue> {
        self.cursors.queue(name)
    }

    /// Number and size of the cursors.
    pub fn totals(&self) -> CursorTotals {
        self.cursors.totals()
    }
}

/// Behaviour of a trim that would delete records that cursors hold.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HoldPolicy {
    /// The trim is refused and reports the holds, unless they all exceed the log's `max_hold_bytes`.
    Refuse,
    /// Ends each hold that only one of these deleted users has used. For all other holds, the policy is
    /// [`Refuse`](Self::Refuse).
    EndOf(Vec<String>),
    /// The trim is done and the holds end.
    End,
    /// Like [`End`](Self::End), but refused if it would delete other checkpoints than those with these ids.
    EndWithCheckpoints(Vec<u64>),
}

/// A running replica of a log; clones are handles to the same one.
#[derive(Clone)]
pub struct LogReplica {
    inner: Arc<Inner>,
}

/// A running replica offers everything that its view does.
impl Deref for LogReplica {
    type Target = LogView;

    fn deref(&self) -> &LogView {
        &self.inner.view
    }
}

/// A weak reference to a [`LogReplica`]. It keeps the replica neither running nor in memory.
pub struct WeakReplica(Weak<Inner>);

impl WeakReplica {
    /// True if the answers of a majority to this leader are overdue.
    pub fn lacks_majority(&self) -> bool {
        self.0.upgrade().is_some_and(|inner| inner.group.lacks_majority())
    }

    /// Returns the replica for another request; `None` if it has fallen asleep or is gone.
    pub fn upgrade(&self) -> Option<LogReplica> {
        self.0.upgrade().filter(|inner| inner.activity.touch()).map(|inner| LogReplica { inner })
    }
}

struct Inner {
    group: Group<LogMachine>,
    queue: Arc<append_queue::AppendQueue>,
    view: LogView,
    activity: Activity,
    environment: Environment,
    commands: Commands,
    _proposer: Task,
    /// The way of commands to the log's work queues.
    queues: jobs::QueueCommands,
    /// Reads the records of jobs.
    pages: Arc<job_pages::PageReader>,
    keeper: jobs::Keeper,
    /// Retention task. Runs once the log's configuration limits its size or age.
    retention: Mutex<Option<Task>>,
    /// Makes the retention task check the log at once.
    retention_due: Arc<Notify>,
    /// Keeps voters from being added while chunks are confirmed.
    voters_lock: Arc<RwLock<()>>,
    /// Held by the task that rewrites the archive.
    rewrite_lock: tokio::sync::Mutex<()>,
    /// Each reader that waits for the end of a transaction holds a clone, so that the reference count gives their
    /// number.
    held_up: Arc<()>,
    /// The place in the node's [budget](crate::rounds) that all barriers in flight share, because they share their
    /// heartbeats too.
    barrier_round: tokio::sync::Mutex<Weak<Round>>,
}

impl LogReplica {
    /// Starts a replica from what its journal and Kv hold.
    ///
    /// # Errors
    /// See [`Group::start`].
    pub async fn start<N: Transport>(resources: Resources<N>, log: LogOptions) -> Result<Self, StartError> {
        let key = resources.key;
        let journal = resources.journal.clone();
        let kv = Arc::clone(&resources.kv);
        let environment = &resources.environment.clone();
        let clock = log.clock.clone().unwrap_or_else(|| NodeClock::alone(Arc::clone(&environment.clock)));
        let machine = LogMachine::with_exclusive(log.exclusive).on(log.level.clone());
        let group = Group::start(resources, machine).await?;
        let view = LogView {
            state: Arc::clone(group.state()),
            journal: journal.clone(),
            kv,
            clock: clock.clone(),
            archives: log.archives.clone(),
            dead_letter_problems: Arc::default(),
        };
        let commands = Commands::new(clock, log.level.clone(), log.issued_producers.clone());
        let queue = Arc::new(append_queue::AppendQueue::new(log));
        let traces = Traces::of(key, environment);
        let proposer = append_queue::Proposer {
            queue: Arc::clone(&queue),
            group: group.clone(),
            journal,
            clock: Arc::clone(&environment.clock),
            encoder: commands.clone(),
            traces,
        };
        let proposer = environment.tasks.spawn("append-queue", Box::pin(proposer.run()));
        let queues = jobs::QueueCommands {
            group: group.clone(),
            waiting: Arc::clone(&queue),
            clock: Arc::clone(&environment.clock),
        };
        let pages =
            Arc::new(job_pages::PageReader::new(queue.options().job_pages.clone(), Arc::clone(&environment.tasks)));
        let keeper = jobs::Keeper::start(view.clone(), Arc::clone(&pages), queues.clone(), environment);
        let inner = Inner {
            queues,
            pages,
            keeper,
            group,
            queue,
            view,
            activity: Activity::new(Arc::clone(&environment.clock)),
            environment: environment.clone(),
            commands,
            _proposer: proposer,
            retention: Mutex::default(),
            retention_due: Arc::default(),
            voters_lock: Arc::default(),
            rewrite_lock: tokio::sync::Mutex::default(),
            held_up: Arc::default(),
            barrier_round: tokio::sync::Mutex::default(),
        };
        let log = Self { inner: Arc::new(inner) };
        log.start_retention();
        Ok(log)
    }

    /// Starts the retention task if retention is configured.
    fn start_retention(&self) {
        let Inner { group, queue, view, environment, commands, retention, retention_due, .. } = &*self.inner;
        let mut retention = retention.lock();
        if retention.is_none() && Retention::of(&queue.settings().borrow()).is_some() {
            let task = retention::RetentionTask {
                settings: queue.settings().subscribe(),
                group: group.clone(),
                kv: Arc::clone(&view.kv),
                clock: Arc::clone(&environment.clock),
                commands: commands.clone(),
                is_due: Arc::clone(retention_due),
            };
            *retention = Some(environment.tasks.spawn("log-retention", Box::pin(task.run())));
        }
    }

    /// Returns a handle that does not keep the replica in memory.
    pub fn downgrade(&self) -> WeakReplica {
        WeakReplica(Arc::downgrade(&self.inner))
    }

    /// True if both are handles to the same start of a replica.
    pub fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.inner, &other.inner)
    }

    /// Use of this replica by clients.
    pub fn activity(&self) -> &Activity {
        &self.inner.activity
    }

    /// Returns true if this leader has something to propose. A trim that is due begins now.
    pub fn has_proposals(&self) -> bool {
        let must_trim = match self.until_leader_has_work(&self.settings()) {
            Ok(left) => left == Some(Duration::ZERO),
            // Unreadable rows are being restored, and a trim may be due then.
            Err(_) => true,
        };
        if must_trim {
            self.inner.retention_due.notify_one();
        }
        must_trim || self.inner.queue.footprint() != QueueFootprint::default()
    }

    /// Raft group of this replica.
    pub fn group(&self) -> &Group<LogMachine> {
        &self.inner.group
    }

    /// Appends a validated batch. Batches are proposed in the order of the calls, not of the
    /// polls, and several may wait at once.
    ///
    /// Has no deadline: if the caller stops waiting, the outcome is unknown.
    pub fn append(&self, batch: Bytes) -> impl Future<Output = Result<Appended, AppendError>> + Send + use<> {
        self.append_for(batch, AppendConditions::default(), None)
    }

    /// Like [`append`](Self::append), but only if `conditions` hold. With a `trace`, the
    /// replica records spans for the append in the environment's
    /// [`Spans`](quipu_protocol::environment::Spans).
    pub fn append_for(
        &self,
        batch: Bytes,
        conditions: AppendConditions,
        trace: Option<TraceContext>,
    ) -> impl Future<Output = Result<Appended, AppendError>> + Send + use<> {
        let refuses =
            |shortage: &CommandError| !append_queue::may_use_reserve(&self.journal, shortage, &batch, &conditions);
        let pushed = match self.space_shortage().filter(refuses) {
            None => Ok(self.inner.queue.push(batch, conditions, trace, &*self.inner.environment.clock)),
            Some(shortage) => Err(shortage),
        };
        async move { pushed?.await }
    }

    /// The error for appends, if this replica leads and a disk that it needs is nearly full.
    pub fn space_shortage(&self) -> Option<CommandError> {
        append_queue::space_shortage(&self.inner.group, &self.journal, self.inner.queue.options())
    }

    /// Current size of the append queue, and the options that bound it.
    pub fn footprint(&self) -> (QueueFootprint, &LogOptions) {
        (self.inner.queue.footprint(), self.inner.queue.options())
    }

    /// Moves the log's start forward to `min(to, stable end)`. The start never moves back.
    ///
    /// # Errors
    /// Trimming again is harmless, whatever the outcome of the first attempt.
    pub async fn trim(&self, to: Offset, holds: HoldPolicy) -> Result<Trimmed, TrimError> {
        self.trim_as_writer(None, to, holds).await
    }

    /// Same as [`trim`](Self::trim), but refused if there is an `epoch`, and it is not the log's writer epoch.
    pub async fn trim_as_writer(
        &self,
        epoch: Option<WriterEpoch>,
        to: Offset,
        holds: HoldPolicy,
    ) -> Result<Trimmed, TrimError> {
        let group = &self.inner.group;
        let LogConfig { retention_bytes, max_hold_bytes, .. } = self.settings();
        let oversized_before =
            group.view(|log| log.over_before(to, retention_bytes, max_hold_bytes, &*self.kv, self.key()));
        // While rows are unreadable, every hold counts as within its limit.
        let past_before = oversized_before.unwrap_or_default().get();
        let mut trim = stored::Trim { to: to.get(), past_before, ..stored::Trim::default() };
        match holds {
            HoldPolicy::Refuse => {}
            HoldPolicy::EndOf(users) => trim.deleted_users = users,
            HoldPolicy::End => trim.set_on_holds(stored::OnHolds::End),
            HoldPolicy::EndWithCheckpoints(ids) => {
                trim.set_on_holds(stored::OnHolds::End);
                trim.deletable = Some(quipu_protocol::v1::CheckpointIds { ids });
            }
        }
        match self.run_as_writer(epoch, LogCommand::Trim(trim)).await? {
            Ok(Trimmed { range, ended }) => Ok(Trimmed { range, ended: self.all_by_clock(ended) }),
            Err::<_, Vec<Hold>>(holds) => Err(TrimError::Held(self.all_by_clock(holds))),
        }
    }

    /// Ends a restore. The inner error says why the state of the backup is invalid.
    ///
    /// # Errors
    /// The call may be repeated, whatever the outcome of the first attempt.
    pub async fn import(&self, import: stored::ImportLog) -> Result<Result<(), ImportRefusal>, ProposeError> {
        self.inner.keeper.expect_queues();
        self.inner.group.outcome_of(self.inner.commands.now(LogCommand::Import(import))).await
    }

    /// Returns the lock that orders the confirmation of chunks and the addition of voters.
    ///
    /// The lock is held for reading while chunks are confirmed or committed, and for writing while a voter is added. So
    /// either the chunks come first, and the new voter has to get them before it is added, or the voter comes first,
    /// and the chunks need a majority of the new voters.
    pub fn voters_lock(&self) -> Arc<RwLock<()>> {
        Arc::clone(&self.inner.voters_lock)
    }

    /// Settles the outcome of the append that begins with `append`'s sequence: if it was not
    /// applied, it never will be.
    ///
    /// # Errors
    /// Resolving again is harmless, whatever the outcome of the first attempt.
    pub async fn resolve(&self, append: Producer, user: String) -> Result<Resolution, AppendError> {
        let Inner { group, commands, .. } = &*self.inner;
        if !group.view(|log| log.has_room_to_resolve(append.id, &user)) {
            return Err(AppendError::TooManyProducers { limit: MAX_PRODUCER_SLOTS as u64 });
        }
        let resolved = group.outcome_of(commands.now(commands::resolve(append, user))).await;
        resolved.map_err(|error| AppendError::Command(error.into()))
    }

    /// Maximum size of a batch in bytes.
    pub fn max_batch_bytes(&self) -> u64 {
        self.inner.queue.max_batch_bytes()
    }

    /// Configuration of the log, as known on this node.
    pub fn settings(&self) -> LogConfig {
        *self.inner.queue.settings().borrow()
    }

    /// Makes the replica use `config` from now on. Starts the retention task if `config` needs it.
    pub fn follow(&self, config: LogConfig) {
        let has_changed =
            self.inner.queue.settings().send_if_modified(|current| std::mem::replace(current, config) != config);
        if has_changed {
            self.start_retention();
        }
    }

    /// Staleness of the ranges and records that this replica returns from now on. Its reach is the
    /// log's end.
    pub fn staleness(&self) -> Staleness {
        self.inner.group.staleness()
    }

    /// Readable range of the log. Includes everything that was acknowledged before the call. Only
    /// the leader can answer.
    pub async fn linearizable_range(&self) -> Result<OffsetRange, BarrierError> {
        self.barrier().await?;
        Ok(self.range())
    }

    /// Confirms the leadership with a majority, by a [`Group::barrier`]. The log does not fall asleep meanwhile.
    async fn barrier(&self) -> Result<(), BarrierError> {
        let _awake = self.inner.activity.keep_awake();
        let _round = self.barrier_round().await;
        self.inner.group.barrier().await
    }

    /// Waits until the node's budget admits a barrier of this log. A barrier that is already in flight shares its
    /// place. Returns `None` without a budget, or without a majority.
    async fn barrier_round(&self) -> Option<Arc<Round>> {
        let budget = self.inner.queue.options().rounds.as_ref().filter(|_| !self.inner.group.lacks_majority())?;
        let mut shared = self.inner.barrier_round.lock().await;
        let round = match shared.upgrade() {
            Some(round) => round,
            None => Arc::new(budget.begin(Purpose::Question).await),
        };
        *shared = Arc::downgrade(&round);
        Some(round)
    }

    /// Refuses further appends, stops the replica and saves its state.
    pub async fn shutdown(&self) {
        self.inner.group.shutdown().await;
    }
}
