//! Append queue of one log: it combines waiting appends into Raft entries.
//!
//! ```text
//!   callers ─▶ waiting (bounded) ─▶ one entry of all that waits, up to
//!                                   entry_bytes ─▶ in flight (bounded)
//! ```
//!
//! A busy log needs one round of consensus for many callers, and an idle one adds no delay.
//! Entries are proposed in the order of the calls, several before the first is committed.
//!
//! Cursor commands wait beside the appends (`waiting`). The next entry with appends
//! includes them. Without appends, all of them are proposed as one entry, about once per
//! `cursor_commit_interval`.
//!
//! A leader refuses what waits once its majority is late, so that the callers look for another leader. But while a
//! *patient* append waits, the whole queue waits for the majority, for up to [`EXTRA_PATIENCE`].
//!
//! # Invariant
//! An append is reported as not applied only if openraft never received it, or refused it before
//! appending.

mod append_times;
mod proposer;
mod waiting;

use std::collections::VecDeque;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message as _;
use quipu_formats::stored;
use quipu_protocol::environment::Clock;
use quipu_protocol::trace::TraceContext;
use quipu_protocol::v1::TransactionKey;
use quipu_protocol::{LogConfig, Offset, Timestamp, UserName, WriterEpoch};
use quipu_raft::clocks::NodeClock;
use quipu_raft::group::{Group, PeerSpace, StopReason};
use quipu_raft::machine::NodeLevel;
use tokio::sync::{Notify, oneshot, watch};
use waiting::QueuedCommand;

use super::commands::IssuedProducers;
use super::producers::Newcomers;
use super::{AppendError, Appended, CommandError, LogMachine};
use crate::rounds::{Purpose, Round, RoundBudget};

pub(super) use proposer::{Proposer, may_use_reserve, result_of, space_shortage};

/// Initial capacity for an entry's batches. It grows for entries with more.
const USUAL_BATCHES: usize = 64;

/// Time by which a [patient](AppendConditions::is_patient) append waits longer than others before it is refused.
pub const EXTRA_PATIENCE: Duration = Duration::from_secs(5);

/// Limits and batching of a log's appends.
#[derive(Clone, Debug)]
pub struct LogOptions {
    /// Access to the archive. The node sets it.
    pub archives: super::ArchiveAccess,
    /// Access to the dead-letter logs of queues. The node sets it.
    pub dead_letters: super::DeadLetterAccess,
    /// The decoded records of queues, which the log shares with the others of its node.
    pub job_pages: super::JobPages,
    /// The logs that their queues must not trim for now, because a backup copies them.
    pub trim_pauses: super::TrimPauses,
    /// Maximum size of the waiting batches in bytes. A single batch may always wait.
    pub append_queue_bytes: u64,
    /// Maximum number of waiting batches.
    pub append_queue_batches: usize,
    /// Maximum size of the batches in one entry in bytes, unless a single batch has more.
    pub entry_bytes: u64,
    /// Maximum size of a batch in bytes. It has to fit into an entry of the journal.
    pub max_batch_bytes: u64,
    /// Maximum number of entries that are proposed and not yet answered.
    pub entries_in_flight: usize,
    /// Nothing is proposed while at least this many bytes wait to be written to this node's disk. `entries_in_flight`
    /// does not bound that amount, because a majority of other nodes can commit entries that this disk has not written.
    pub staged_bytes: u64,
    /// Interval between entries that contain only cursor commands.
    pub cursor_commit_interval: Duration,
    /// Maximum number of waiting cursor commands.
    pub waiting_commands: usize,
    /// Maximum time that an append waits to be proposed while earlier ones get no answer.
    pub patience: Duration,
    /// Initial configuration of the log.
    pub settings: LogConfig,
    /// True if the log requires a writer epoch. Set when the log is created.
    pub exclusive: bool,
    /// Clock for the stamps and the retention of a log that this node leads; `None` for the clock
    /// of a node without peers.
    pub clock: Option<NodeClock>,
    /// Level of the node, which each command carries.
    pub level: NodeLevel,
    /// Producer ids that are accepted; `None` accepts all.
    pub issued_producers: Option<IssuedProducers>,
    /// Budget that the log shares with the others of its node; `None` for a log without a node.
    pub rounds: Option<RoundBudget>,
    /// Free space on the disks of the other nodes; `None` if it is unknown.
    pub peer_space: Option<PeerSpace>,
}

/// The settings of a node have the same defaults.
impl LogOptions {
    /// Default of [`append_queue_bytes`](Self::append_queue_bytes).
    pub const APPEND_QUEUE_BYTES: u64 = 128 << 20;
    /// Default of [`max_batch_bytes`](Self::max_batch_bytes).
    pub const MAX_BATCH_BYTES: u64 = 64 << 20;
    /// Default of [`staged_bytes`](Self::staged_bytes).
    pub const STAGED_BYTES: u64 = 256 << 20;
    /// Default of [`cursor_commit_interval`](Self::cursor_commit_interval).
    pub const CURSOR_COMMIT_INTERVAL: Duration = Duration::from_secs(1);
}

impl Default for LogOptions {
    fn default() -> Self {
        Self {
            append_queue_bytes: Self::APPEND_QUEUE_BYTES,
            append_queue_batches: 8192,
            entry_bytes: 1 << 20,
            max_batch_bytes: Self::MAX_BATCH_BYTES,
            entries_in_flight: 4,
            staged_bytes: Self::STAGED_BYTES,
            cursor_commit_interval: Self::CURSOR_COMMIT_INTERVAL,
            waiting_commands: 4096,
            patience: Duration::from_secs(2),
            // Cursors never expire, as nothing else does by default.
            settings: LogConfig { cursor_expiry_ms: Some(0), ..LogConfig::default() },
            exclusive: false,
            clock: None,
            level: NodeLevel::default(),
            issued_producers: None,
            rounds: None,
            archives: super::ArchiveAccess::default(),
            dead_letters: super::DeadLetterAccess::default(),
            job_pages: super::JobPages::default(),
            trim_pauses: super::TrimPauses::default(),
            peer_space: None,
        }
    }
}

/// The timestamps that the records of an append get.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Timestamps {
    /// The records keep those of their producer.
    #[default]
    OfProducer,
    /// The producer relies on its own timestamps. A log with append times must not queue the batch.
    OnlyOfProducer,
    /// The records get the time at which their entry is proposed.
    OfAppend,
}

/// Conditions of an append, besides its producer's sequence.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AppendConditions {
    /// The log's current writer epoch.
    pub writer_epoch: Option<WriterEpoch>,
    /// End of the log before the append.
    pub expected_end: Option<Offset>,
    /// Commits of different cursors, at most [`MAX_CARRIED_COMMITS`](super::MAX_CARRIED_COMMITS).
    /// The append is refused if a cursor refuses its commit. They take effect together.
    pub cursors: Vec<stored::CarriedCommit>,
    /// Rule for a producer that the log does not know.
    pub newcomers: Newcomers,
    /// For the batch of a forgotten producer: the log time at which a search of the records has not found it.
    pub absent_at: Option<Timestamp>,
    /// Transaction of a transactional batch, or of a marker.
    pub transaction: Option<Box<TransactionKey>>,
    /// User whose shares of the log's limits a new producer, transaction or cursor uses.
    pub user: Option<UserName>,
    /// Source of the records' timestamps.
    pub timestamps: Timestamps,
    /// True if a refusal is costly, because the caller's later batches would be stored before the retry of this one.
    pub is_patient: bool,
    /// True if another log can be trimmed only after this append. It may then use a part of a nearly full disk's reserve.
    pub unblocks_trim: bool,
}

/// Sends the answer to one append.
type AppendResponder = oneshot::Sender<Result<Appended, AppendError>>;

struct QueuedAppend {
    batch: Bytes,
    conditions: AppendConditions,
    /// Monotonic time at which the append was queued.
    since: Duration,
    trace: Option<TraceContext>,
    answer: AppendResponder,
}

impl QueuedAppend {
    /// Size in an entry, in bytes.
    fn bytes(&self) -> u64 {
        self.batch.len() as u64 + carried_bytes(&self.conditions)
    }

    /// True if the append has waited for too long, given that an ordinary one has if it arrived before `since`.
    fn is_expired(&self, since: Duration) -> bool {
        let extra = if self.conditions.is_patient { EXTRA_PATIENCE } else { Duration::ZERO };
        self.since + extra < since
    }
}

/// Size of the commits and the transaction that an append carries, in bytes.
fn carried_bytes(conditions: &AppendConditions) -> u64 {
    let transaction = conditions.transaction.as_ref().map(|key| key.encoded_len() as u64);
    conditions.cursors.iter().map(|commit| commit.encoded_len() as u64).chain(transaction).sum()
}

/// The appends and cursor commands that wait, under the queue's lock.
#[derive(Default)]
pub(super) struct Queue {
    waiting: VecDeque<QueuedAppend>,
    /// Size of the `waiting` appends in an entry, in bytes.
    bytes: u64,
    /// Number of the `waiting` appends that are patient.
    patient: usize,
    pub(super) commands: VecDeque<QueuedCommand>,
    /// Earliest deadline of the waiting commands, if one has a deadline.
    pub(super) commands_due: Option<Duration>,
    /// Set once the replica has stopped.
    pub(super) closed: Option<StopReason>,
}

/// Appends that wait to be proposed.
pub(super) struct AppendQueue {
    options: LogOptions,
    /// Current configuration of the log.
    settings: watch::Sender<LogConfig>,
    queue: Mutex<Queue>,
    /// Wakes the proposer when an append or a command is queued.
    pub(super) arrived: Notify,
    /// Number of entries that are proposed and not yet answered.
    in_flight: AtomicUsize,
}

/// Current values of what a log's [`LogOptions`] limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueueFootprint {
    /// Number of cursor commands that wait to be proposed.
    pub commands: u64,
    /// Number of batches that wait to be proposed.
    pub batches: u64,
    /// Size of the waiting batches in bytes.
    pub bytes: u64,
    /// Number of entries that are proposed and not yet answered.
    pub entries_in_flight: u64,
}

impl AppendQueue {
    pub(super) fn new(options: LogOptions) -> Self {
        let settings = watch::Sender::new(options.settings);
        Self { options, settings, queue: Mutex::default(), arrived: Notify::new(), in_flight: AtomicUsize::new(0) }
    }

    pub(super) fn settings(&self) -> &watch::Sender<LogConfig> {
        &self.settings
    }

    /// Maximum size of a batch in bytes.
    pub(super) fn max_batch_bytes(&self) -> u64 {
        let configured = self.settings.borrow().max_batch_bytes.map_or(u64::MAX, u64::from);
        self.options.max_batch_bytes.min(configured)
    }

    pub(super) fn options(&self) -> &LogOptions {
        &self.options
    }

    pub(super) fn footprint(&self) -> QueueFootprint {
        let queue = self.lock();
        QueueFootprint {
            commands: queue.commands.len() as u64,
            batches: queue.waiting.len() as u64,
            bytes: queue.bytes,
            entries_in_flight: self.in_flight.load(Ordering::Relaxed) as u64,
        }
    }

    /// Adds a batch to the queue immediately, and returns a future of its outcome. `trace` is the
    /// span that requests the append, if it is traced.
    pub(super) fn push(
        &self,
        batch: Bytes,
        conditions: AppendConditions,
        trace: Option<TraceContext>,
        clock: &dyn Clock,
    ) -> impl Future<Output = Result<Appended, AppendError>> + Send + use<> {
        let outcome = self.try_push(batch, conditions, trace, clock.monotonic());
        async move {
            match outcome?.await {
                Ok(outcome) => outcome,
                // The proposer ended while it handled the append.
                Err(_) => Err(CommandError::OutcomeUnknown.into()),
            }
        }
    }

    fn try_push(
        &self,
        batch: Bytes,
        conditions: AppendConditions,
        trace: Option<TraceContext>,
        now: Duration,
    ) -> Result<oneshot::Receiver<Result<Appended, AppendError>>, AppendError> {
        let options = &self.options;
        let bytes = batch.len() as u64;
        let limit = self.max_batch_bytes();
        if bytes > limit {
            return Err(AppendError::TooLarge { bound: "max_batch_bytes", limit, actual: bytes });
        }
        let bytes = bytes + carried_bytes(&conditions);
        let (answer, outcome) = oneshot::channel();
        {
            let mut queue = self.lock();
            if let Some(reason) = &queue.closed {
                return Err(CommandError::Stopped(reason.clone()).into());
            }
            if queue.waiting.len() >= options.append_queue_batches {
                let limit = options.append_queue_batches as u64;
                return Err(CommandError::Overloaded { bound: "append_queue_batches", limit }.into());
            }
            if !queue.waiting.is_empty() && queue.bytes + bytes > options.append_queue_bytes {
                let limit = options.append_queue_bytes;
                return Err(CommandError::Overloaded { bound: "append_queue_bytes", limit }.into());
            }
            queue.push(QueuedAppend { batch, conditions, since: now, trace, answer });
        }
        self.arrived.notify_one();
        Ok(outcome)
    }

    /// Waits until there is something to propose, and then until the node's [budget](crate::rounds) admits an entry of
    /// this log. Commands without a deadline are due at `turn`.
    ///
    /// Returns `None` if the entry does not count against the budget: there is no budget, or the log has no majority.
    async fn next_round(&self, group: &Group<LogMachine>, clock: &dyn Clock, turn: Duration) -> Option<Round> {
        self.arrival(clock, turn).await;
        let budget = self.options.rounds.as_ref().filter(|_| !group.lacks_majority())?;
        // On a busy node, a small entry waits for the log's earlier entries, and grows meanwhile. This wait needs no
        // wake-up for them: the proposer drops this future and calls again whenever an entry is answered.
        while self.in_flight.load(Ordering::Relaxed) > 0 && !self.fills_an_entry() && !budget.allows_pipelining() {
            self.arrived.notified().await;
        }
        let round = budget.begin(Purpose::Entry).await;
        // An entry without a majority would keep its round from the other logs of the node.
        if group.lacks_majority() { None } else { Some(round) }
    }

    /// True if nothing may be proposed now, because the late majority would get a patient append refused.
    fn waits_for_majority(&self, group: &Group<LogMachine>) -> bool {
        let has_patient = self.lock().patient > 0;
        has_patient && group.is_majority_late(EXTRA_PATIENCE)
    }

    /// Fails all appends if a patient one is among them, and the majority has not returned in time. Their callers then
    /// look for another leader, although the entries in flight leave no room to propose anything.
    fn refuse_if_majority_is_lost(&self, group: &Group<LogMachine>) {
        let has_patient = self.lock().patient > 0;
        if has_patient && group.is_majority_lost(EXTRA_PATIENCE) {
            self.lock().refuse_appends(&CommandError::NotLeader { leader: None });
        }
    }

    fn fills_an_entry(&self) -> bool {
        self.lock().bytes >= self.options.entry_bytes
    }

    /// Waits until there is a batch, or until commands are due. Commands without a deadline are
    /// due at `turn`.
    async fn arrival(&self, clock: &dyn Clock, turn: Duration) {
        loop {
            let (has_batches, commands_at) = {
                let queue = self.lock();
                (!queue.waiting.is_empty(), queue.commands_at(turn))
            };
            let left = commands_at.map(|at| at.saturating_sub(clock.monotonic()));
            if has_batches || left.is_some_and(|left| left.is_zero()) {
                return;
            }
            match left {
                Some(left) => {
                    let _ = clock.timeout(left, self.arrived.notified()).await;
                }
                None => self.arrived.notified().await,
            }
        }
    }

    /// Removes the batches for the next entry from the queue: as many as fit into `max_bytes` and `entry_bytes`, or a
    /// single larger one. Batches whose callers have gone are dropped, so the result may be empty.
    fn take(&self, max_bytes: u64) -> Vec<QueuedAppend> {
        let mut queue = self.lock();
        let mut bytes = 0;
        let mut taken = Vec::with_capacity(queue.waiting.len().min(USUAL_BATCHES));
        while let Some(next) = queue.waiting.front() {
            let size = next.bytes();
            if !taken.is_empty() && bytes + size > max_bytes.min(self.options.entry_bytes) {
                break;
            }
            let waiting = queue.pop();
            // An append without a waiting caller is dropped. It was never proposed.
            if !waiting.answer.is_closed() {
                bytes += size;
                taken.push(waiting);
            }
        }
        taken
    }

    /// Fails the appends and commands that arrived before `since`. Patient appends have more time.
    fn expire(&self, since: Duration) {
        let mut queue = self.lock();
        // Each append is taken from the front once, so those that stay keep their order.
        for _ in 0..queue.waiting.len() {
            let waiting = queue.pop();
            if waiting.is_expired(since) {
                let _ = waiting.answer.send(Err(CommandError::Unavailable.into()));
            } else {
                queue.push(waiting);
            }
        }
        waiting::expire(&mut queue.commands, since);
    }

    /// Rejects queued and future appends.
    fn close(&self, reason: StopReason) {
        let mut queue = self.lock();
        queue.refuse_appends(&CommandError::Stopped(reason.clone()));
        waiting::close(&mut queue.commands, &reason);
        queue.closed = Some(reason);
    }

    pub(super) fn lock(&self) -> parking_lot::MutexGuard<'_, Queue> {
        self.queue.lock()
    }
}

impl Queue {
    fn push(&mut self, waiting: QueuedAppend) {
        self.bytes += waiting.bytes();
        self.patient += usize::from(waiting.conditions.is_patient);
        self.waiting.push_back(waiting);
    }

    fn refuse_appends(&mut self, error: &CommandError) {
        while !self.waiting.is_empty() {
            let _ = self.pop().answer.send(Err(error.clone().into()));
        }
    }

    fn pop(&mut self) -> QueuedAppend {
        let waiting = self.waiting.pop_front().expect("the queue is not empty");
        self.bytes -= waiting.bytes();
        self.patient -= usize::from(waiting.conditions.is_patient);
        waiting
    }
}

#[cfg(test)]
mod tests;
