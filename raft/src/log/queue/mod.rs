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
//! # Invariant
//! An append is reported as not applied only if openraft never received it, or refused it before
//! appending.

mod waiting;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use prost::Message as _;
use quipu_formats::stored;
use quipu_formats::stored::log_command::Command;
use quipu_protocol::environment::Clock;
use quipu_protocol::trace::TraceContext;
use quipu_protocol::{LogConfig, Offset, WriterEpoch};
use quipu_storage::journal::Journal;
use tokio::sync::{Notify, oneshot, watch};

use super::commands::{Commands, IssuedProducers};
use super::producers::Newcomers;
use super::{AppendError, Appended, CommandError, LogMachine};
use crate::clocks::NodeClock;
use crate::group::{Group, PeerSpace, ProposeError, Role, StopReason};
use crate::rounds::{Purpose, Round, RoundBudget};
use crate::traces::{Proposal, Traces};
use crate::types::{BatchOutcome, CommandOutcome, LogReply, Outcome as _};
use waiting::{CommandResponder, QueuedCommand};

/// Initial capacity for an entry's batches. It grows for entries with more.
const USUAL_BATCHES: usize = 64;

/// Limits and batching of a log's appends.
#[derive(Clone, Debug)]
pub struct LogOptions {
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
    /// Nothing is proposed while so many bytes wait for this node's disk. The entries in flight do
    /// not bound that: a majority of other nodes can commit entries that this disk has not
    /// written.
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
    /// Producer ids that are accepted; `None` accepts all.
    pub issued_producers: Option<IssuedProducers>,
    /// Budget that the log shares with the others of its node; `None` for a log without a node.
    pub rounds: Option<RoundBudget>,
    /// Free space on the disks of the other nodes; `None` if it is unknown.
    pub peer_space: Option<PeerSpace>,
}

/// Defaults, also of the settings of a node.
impl LogOptions {
    /// See [`append_queue_bytes`](Self::append_queue_bytes).
    pub const APPEND_QUEUE_BYTES: u64 = 128 << 20;
    /// See [`max_batch_bytes`](Self::max_batch_bytes).
    pub const MAX_BATCH_BYTES: u64 = 64 << 20;
    /// See [`staged_bytes`](Self::staged_bytes).
    pub const STAGED_BYTES: u64 = 256 << 20;
    /// See [`cursor_commit_interval`](Self::cursor_commit_interval).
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
            issued_producers: None,
            rounds: None,
            peer_space: None,
        }
    }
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
}

/// Sends the answer to one append.
type AppendResponder = oneshot::Sender<Result<Appended, AppendError>>;

struct QueuedAppend {
    batch: Bytes,
    conditions: AppendConditions,
    since: Duration,
    trace: Option<TraceContext>,
    answer: AppendResponder,
}

impl QueuedAppend {
    /// Size in an entry, in bytes.
    fn bytes(&self) -> u64 {
        self.batch.len() as u64 + carried_bytes(&self.conditions)
    }
}

/// Size of the commits that an append carries, in bytes.
fn carried_bytes(conditions: &AppendConditions) -> u64 {
    conditions.cursors.iter().map(|one| one.encoded_len() as u64).sum()
}

#[derive(Default)]
pub(super) struct Queue {
    waiting: VecDeque<QueuedAppend>,
    bytes: u64,
    pub(super) commands: VecDeque<QueuedCommand>,
    /// Earliest deadline of the waiting commands, if one has a deadline.
    pub(super) commands_due: Option<Duration>,
    pub(super) closed: Option<StopReason>,
}

/// Appends that wait to be proposed.
pub(super) struct AppendQueue {
    options: LogOptions,
    /// Current configuration of the log.
    settings: watch::Sender<LogConfig>,
    queue: Mutex<Queue>,
    pub(super) arrived: Notify,
    /// Number of entries that are proposed and not yet answered.
    in_flight: AtomicUsize,
}

/// Current values of what a log's [`LogOptions`] limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct QueueFootprint {
    pub(crate) commands: u64,
    pub(crate) batches: u64,
    pub(crate) bytes: u64,
    pub(crate) entries_in_flight: u64,
}

impl AppendQueue {
    pub(super) fn new(options: LogOptions) -> Self {
        let settings = watch::channel(options.settings).0;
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
            queue.bytes += bytes;
            queue.waiting.push_back(QueuedAppend { batch, conditions, since: now, trace, answer });
        }
        self.arrived.notify_one();
        Ok(outcome)
    }

    /// Waits until there is something to propose, and then for the log's turn on its node.
    async fn next_round(&self, group: &Group<LogMachine>, clock: &dyn Clock, turn: Duration) -> Option<Round> {
        self.arrival(clock, turn).await;
        let budget = self.options.rounds.as_ref().filter(|_| !group.lacks_majority())?;
        // The proposer calls again as soon as an entry is answered.
        while self.in_flight.load(Ordering::Relaxed) > 0 && !self.fills_an_entry() && !budget.allows_pipelining() {
            self.arrived.notified().await;
        }
        Some(budget.begin(Purpose::Entry).await).filter(|_| !group.lacks_majority())
    }

    fn fills_an_entry(&self) -> bool {
        self.lock().bytes >= self.options.entry_bytes
    }

    /// Waits until there is a batch, or until commands are due. Commands without a deadline are
    /// due at `turn`.
    async fn arrival(&self, clock: &dyn Clock, turn: Duration) {
        loop {
            let (batches, commands_at) = {
                let queue = self.lock();
                (!queue.waiting.is_empty(), queue.commands_at(turn))
            };
            let left = commands_at.map(|at| at.saturating_sub(clock.monotonic()));
            if batches || left.is_some_and(|left| left.is_zero()) {
                return;
            }
            match left {
                Some(left) => drop(clock.timeout(left, self.arrived.notified()).await),
                None => self.arrived.notified().await,
            }
        }
    }

    /// Removes the batches for the next entry from the queue: at most `most_bytes`, or one. Returns
    /// none if no caller waits any more.
    fn take(&self, most_bytes: u64) -> Vec<QueuedAppend> {
        let mut queue = self.lock();
        let mut bytes = 0;
        let mut taken = Vec::with_capacity(queue.waiting.len().min(USUAL_BATCHES));
        while let Some(next) = queue.waiting.front() {
            let size = next.bytes();
            if !taken.is_empty() && bytes + size > most_bytes.min(self.options.entry_bytes) {
                break;
            }
            let waiting = queue.pop();
            // The append was not proposed and no caller waits: drop it.
            if !waiting.answer.is_closed() {
                bytes += size;
                taken.push(waiting);
            }
        }
        taken
    }

    /// Fails the appends and commands that arrived before `since`.
    fn expire(&self, since: Duration) {
        let mut queue = self.lock();
        while queue.waiting.front().is_some_and(|waiting| waiting.since < since) {
            let _ = queue.pop().answer.send(Err(CommandError::Unavailable.into()));
        }
        waiting::expire(&mut queue.commands, since);
    }

    /// Rejects queued and future appends.
    fn close(&self, reason: StopReason) {
        let mut queue = self.lock();
        while !queue.waiting.is_empty() {
            let _ = queue.pop().answer.send(Err(CommandError::Stopped(reason.clone()).into()));
        }
        waiting::close(&mut queue.commands, &reason);
        queue.closed = Some(reason);
    }

    pub(super) fn lock(&self) -> parking_lot::MutexGuard<'_, Queue> {
        self.queue.lock()
    }
}

impl Queue {
    fn pop(&mut self) -> QueuedAppend {
        let waiting = self.waiting.pop_front().expect("the queue is not empty");
        self.bytes -= waiting.bytes();
        waiting
    }
}

/// Proposes the queued appends and commands until the group stops.
pub(super) async fn propose(
    queue: Arc<AppendQueue>,
    group: Group<LogMachine>,
    journal: Journal,
    (clock, encoder): (Arc<dyn Clock>, Commands),
    traces: Option<Traces>,
) {
    let AppendQueue { options, .. } = &*queue;
    let mut in_flight = FuturesUnordered::new();
    let (window, mut bytes_in_flight) = (journal.window_bytes(), 0);
    let mut stopped = std::pin::pin!(group.stopped());
    let mut patience = clock.sleep(options.patience);
    // Time from which on an entry may be proposed for commands alone.
    let mut turn = clock.monotonic();
    loop {
        queue.in_flight.store(in_flight.len(), Ordering::Relaxed);
        let full = in_flight.len() >= options.entries_in_flight || bytes_in_flight >= window;
        tokio::select! {
                    biased;
                    Some(bytes) = in_flight.next() => bytes_in_flight -= bytes,
                    reason = &mut stopped => {
                        queue.close(reason);
                        break;
                    }
                    round = queue.next_round(&group, &*clock, turn), if !full => {
                        let mut taken = queue.take(window);
                        let lag = if taken.is_empty() { None } else { shortage_by_lag(&group, &journal, options).await };
                        if let Some(error) = refused_for(&group, &journal, options).or(lag) {
                            refuse(taken.drain(..).map(|waiting| waiting.answer), &error);
                            let lacks_space = matches!(error, CommandError::NoSpace { .. });
                            queue.refuse_commands(&error, |command| lacks_space && waiting::advances_hold(&group, command));
                        }
                        let bytes: u64 = taken.iter().map(QueuedAppend::bytes).sum();
                        let asked = || taken.iter().filter_map(|waiting| Some((waiting.trace?, waiting.since)));
                        let traced = traces.as_ref().and_then(|traces| traces.proposed(asked()));
                        let conditions = conditions_of(&taken);
                        let (batches, answers): (Vec<_>, Vec<_>) =
                            taken.into_iter().map(|waiting| (waiting.batch, waiting.answer)).unzip();
                        // The callers of all batches may have gone.
                        let has_batches = !batches.is_empty();
                        let now = clock.monotonic();
                        let are_due = queue.lock().commands_at(turn).is_some_and(|at| at <= now);
                        let waiting = if has_batches || are_due { queue.take_commands() } else { Vec::new() };
                        let (commands, command_answers): (Vec<_>, Vec<_>) =
                            waiting.into_iter().map(|waiting| (waiting.command, waiting.answer)).unzip();
                        if !has_batches && commands.is_empty() {
                            continue;
                        }
                        if !commands.is_empty() {
                            let interval = queue.settings.borrow().cursor_commit_interval_ms;
                            turn = now + interval.map_or(options.cursor_commit_interval, Duration::from_millis);
                        }
                        let (stamp, expiry) = queue.cursor_expiry(&group, encoder.clock());
                        let append = stored::AppendBatches { batches, conditions, commands, cursor_expiry_ms: expiry };
                        let trace = traced.as_ref().map(Proposal::carried).unwrap_or_default();
                        match group.submit(encoder.at(stamp, Command::Append(append), trace)).await {
                            Ok(reply) => {
                                bytes_in_flight += bytes; let clock = &clock;
        // The delay of a log without followers says nothing about the others.
        let is_typical = !group.is_alone();
                                in_flight.push(async move {
                                    let reply = reply.await;
                                    if let Some(round) = round.filter(|_| is_typical && reply.is_ok()) { round.end_committed(clock.monotonic().saturating_sub(now)); }
                                    if let Some(traced) = traced {
                                        traced.answered(reply.as_ref().err().map(ToString::to_string));
                                    }
                                    answer(answers, command_answers, reply);
                                    bytes
                                });
                            }
                            Err(error) => answer(answers, command_answers, Err(error)),
                        }
                    }
                    () = &mut patience, if full || (!in_flight.is_empty() && group.lacks_majority()) => {
                        queue.expire(clock.monotonic().saturating_sub(options.patience));
                        patience = clock.sleep(options.patience);
                    }
                }
    }
    // Waits for the answers to the entries in flight.
    while in_flight.next().await.is_some() {}
}

/// Conditions of the batches that have any.
fn conditions_of(taken: &[QueuedAppend]) -> Vec<stored::AppendConditions> {
    let numbered = (0..).zip(taken).filter(|(_, waiting)| waiting.conditions != AppendConditions::default());
    let conditions = |(ordinal, waiting): (u32, &QueuedAppend)| stored::AppendConditions {
        ordinal,
        writer_epoch: waiting.conditions.writer_epoch.map(WriterEpoch::get),
        expected_end: waiting.conditions.expected_end.map(Offset::get),
        cursors: waiting.conditions.cursors.clone(),
        resumes_below: match waiting.conditions.newcomers {
            Newcomers::Strict => None,
            Newcomers::Resuming { below } => Some(below.get()),
        },
    };
    numbered.map(conditions).collect()
}

/// The shortage that forbids appends: of this disk, or of one that a majority needs. `None` on a
/// follower, which refuses appends for not being the leader.
pub(super) fn space_shortage(
    group: &Group<LogMachine>,
    journal: &Journal,
    options: &LogOptions,
) -> Option<CommandError> {
    let (own, peers) = (journal.low_space(), options.peer_space.as_ref().filter(|space| space.is_any_low()));
    let status = (own.is_some() || peers.is_some()).then(|| group.status()).filter(|it| it.role == Role::Leader)?;
    let shortage = own.map(CommandError::from).or_else(|| {
        let (node, low) = peers?.needed_follower(&status.membership, group.key().replica, |_| true)?;
        Some(CommandError::NoSpace { follower: Some(node), free: low.free, bound: low.bound })
    });
    shortage.inspect(|_| quipu_protocol::point!("low-space-refused"))
}

/// The shortage of a follower that a majority needs because those with space do not catch up.
async fn shortage_by_lag(group: &Group<LogMachine>, journal: &Journal, options: &LogOptions) -> Option<CommandError> {
    let space = options.peer_space.as_ref().filter(|space| space.is_any_low());
    let space = space.filter(|_| space_shortage(group, journal, options).is_none())?;
    let (node, low) = Box::pin(group.wait_for_voters_with_space(space)).await?;
    Some(CommandError::NoSpace { follower: Some(node), free: low.free, bound: low.bound })
}

/// Reason why nothing can be proposed now, if there is one.
fn refused_for(group: &Group<LogMachine>, journal: &Journal, options: &LogOptions) -> Option<CommandError> {
    if let Some(shortage) = space_shortage(group, journal, options) {
        return Some(shortage);
    }
    if journal.stalled().is_some() {
        // The disk hangs, and another replica is about to lead. This one may not notice before its
        // disk responds again.
        return Some(CommandError::NotLeader { leader: None });
    }
    let limit = options.staged_bytes;
    (journal.staged_bytes() >= limit).then_some(CommandError::Overloaded { bound: "staged_bytes", limit })
}

/// Answers each command of an entry that was not proposed with `error`.
fn refuse<T, E: From<CommandError>>(
    answers: impl IntoIterator<Item = oneshot::Sender<Result<T, E>>>,
    error: &CommandError,
) {
    for answer in answers {
        let _ = answer.send(Err(error.clone().into()));
    }
}

/// Answers each append and each command of an entry with its outcome.
fn answer(appends: Vec<AppendResponder>, commands: Vec<CommandResponder>, reply: Result<LogReply, ProposeError>) {
    match reply.map(<(Vec<BatchOutcome>, Vec<CommandOutcome>)>::of) {
        Ok((of_batches, of_commands)) => {
            assert_eq!((of_batches.len(), of_commands.len()), (appends.len(), commands.len()), "each has an outcome");
            // A caller that has gone treats the outcome as unknown.
            commands.into_iter().zip(of_commands).for_each(|(answer, it)| drop(answer.send(Ok(it))));
            appends.into_iter().zip(of_batches).for_each(|(answer, it)| drop(answer.send(outcome(it))));
        }
        Err(error) => {
            refuse(commands, &error.clone().into());
            refuse(appends, &error.into());
        }
    }
}

fn outcome(outcome: BatchOutcome) -> Result<Appended, AppendError> {
    match outcome {
        BatchOutcome::Appended(range) => Ok(Appended { range, duplicate: false }),
        BatchOutcome::Duplicate(range) => Ok(Appended { range, duplicate: true }),
        BatchOutcome::Fenced { current, holder } => Err(AppendError::Fenced { current, holder }),
        BatchOutcome::EpochAhead { current } => Err(AppendError::EpochAhead { current }),
        BatchOutcome::WriterRequired => Err(AppendError::WriterRequired),
        BatchOutcome::OffsetMismatch { end } => Err(AppendError::OffsetMismatch { end }),
        BatchOutcome::CursorRefused { cursor, refusal } => Err(AppendError::CursorRefused { cursor, refusal }),
        BatchOutcome::ProducerFenced { current } => Err(AppendError::ProducerFenced { current }),
        BatchOutcome::OutOfSequence { expected } => Err(AppendError::OutOfSequence { expected }),
        BatchOutcome::UnknownProducer => Err(AppendError::UnknownProducer),
        BatchOutcome::TooManyProducers { limit } => Err(AppendError::TooManyProducers { limit }),
        BatchOutcome::Malformed => Err(AppendError::Malformed),
    }
}

#[cfg(test)]
mod tests;
