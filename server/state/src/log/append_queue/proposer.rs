//! The task that turns a log's waiting appends and commands into entries, and answers them.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt as _;
use quipu_formats::stored;
use quipu_formats::stored::log_command::Command;
use quipu_protocol::environment::Clock;
use quipu_protocol::{Offset, Timestamp, WriterEpoch};
use quipu_raft::group::{Group, ProposeError, Role};
use quipu_raft::runtime::InFlight;
use quipu_raft::traces::{Proposal, Traces};
use quipu_raft::types::{BatchOutcome, CommandOutcome, LogReply, Outcome as _};
use quipu_storage::journal::{Journal, Urgency};

use super::append_times::AppendTimes;
use super::waiting::{self, CommandResponder, refuse};
use super::{AppendConditions, AppendQueue, AppendResponder, EXTRA_PATIENCE, LogOptions, QueuedAppend};
use crate::log::commands::Commands;
use crate::log::producers::Newcomers;
use crate::log::{AppendError, Appended, CommandError, LogMachine};
use crate::participant::MAX_OPEN_TRANSACTIONS;
use crate::rounds::Round;

/// The task that proposes the entries of one log, in the order of its queue.
pub(in crate::log) struct Proposer {
    pub(in crate::log) queue: Arc<AppendQueue>,
    pub(in crate::log) group: Group<LogMachine>,
    pub(in crate::log) journal: Journal,
    pub(in crate::log) clock: Arc<dyn Clock>,
    pub(in crate::log) encoder: Commands,
    pub(in crate::log) traces: Option<Traces>,
}

impl Proposer {
    /// Proposes until the group stops. The loop reacts to five events, in this order:
    ///
    /// 1. An entry in flight is answered, which makes room for another one.
    /// 2. The group stops. All waiting callers get an error.
    /// 3. Something waits, there is room, and it is the log's turn on its node. The next entry is proposed.
    /// 4. The wait for a late majority ends. Nothing is proposed during that wait, which only patient appends cause.
    /// 5. Nothing can be proposed for a long time. Callers that have waited as long get an error.
    pub(in crate::log) async fn run(self) {
        let Self { queue, group, journal, clock, .. } = &self;
        let options = queue.options();
        let mut in_flight = InFlight::new();
        let window = journal.window_bytes();
        let mut bytes_in_flight = 0;
        let mut stopped = std::pin::pin!(group.stopped());
        let mut patience = clock.sleep(options.patience);
        // Time from which on an entry may be proposed for commands alone.
        let mut turn = clock.monotonic();
        loop {
            queue.in_flight.store(in_flight.len(), Ordering::Relaxed);
            let is_full = in_flight.len() >= options.entries_in_flight || bytes_in_flight >= window;
            queue.refuse_if_majority_is_lost(group);
            let is_held = queue.waits_for_majority(group);
            tokio::select! {
                biased;
                Some(bytes) = in_flight.any() => bytes_in_flight -= bytes,
                reason = &mut stopped => {
                    queue.close(reason);
                    break;
                }
                round = queue.next_round(group, &**clock, turn), if !is_full && !is_held => {
                    // The append may have arrived just now, or the majority may have become late.
                    if queue.waits_for_majority(group) {
                        continue;
                    }
                    let taken = self.take_accepted(window).await;
                    let bytes: u64 = taken.iter().map(QueuedAppend::bytes).sum();
                    if let Some(answered) = self.propose(taken, round, &mut turn).await {
                        bytes_in_flight += bytes;
                        in_flight.push(Box::pin(answered.map(move |()| bytes)));
                    }
                }
                () = group.wait_for_late_majority(EXTRA_PATIENCE), if is_held => {}
                () = &mut patience, if is_full || is_held || (!in_flight.is_empty() && group.lacks_majority()) => {
                    queue.expire(clock.monotonic().saturating_sub(options.patience));
                    patience = clock.sleep(options.patience);
                }
            }
        }
        // The callers of the entries in flight still get their answers.
        while in_flight.any().await.is_some() {}
    }

    /// Takes the appends for the next entry from the queue. If nothing may be proposed now, fails them and the waiting
    /// commands instead, and returns none. A lack of space does not fail those that help to free some.
    async fn take_accepted(&self, max_bytes: u64) -> Vec<QueuedAppend> {
        let Self { queue, group, journal, .. } = self;
        let options = queue.options();
        let mut taken = queue.take(max_bytes);
        let follower_shortage = if taken.is_empty() { None } else { shortage_by_lag(group, journal, options).await };
        if let Some(error) = refused_for(group, journal, options).or(follower_shortage) {
            let is_refused =
                |waiting: &mut QueuedAppend| !may_use_reserve(journal, &error, &waiting.batch, &waiting.conditions);
            refuse(taken.extract_if(.., is_refused).map(|waiting| waiting.answer), &error);
            let lacks_space = matches!(error, CommandError::NoSpace { .. });
            queue.refuse_commands(&error, |command| lacks_space && waiting::passes_full_disk(group, command));
        }
        taken
    }

    /// Proposes `taken` and the waiting commands. Returns the future that answers them; `None` if there is no entry. An entry
    /// with commands postpones `turn`, the time at which commands may get an entry of their own.
    async fn propose<'a>(
        &'a self,
        taken: Vec<QueuedAppend>,
        round: Option<Round>,
        turn: &mut Duration,
    ) -> Option<impl Future<Output = ()> + use<'a>> {
        let Self { queue, group, clock, encoder, traces, .. } = self;
        let requesting_spans = || taken.iter().filter_map(|waiting| Some((waiting.trace?, waiting.since)));
        let traced = traces.as_ref().and_then(|traces| traces.proposed(requesting_spans()));
        let conditions = conditions_of(&taken);
        let (stamp, expiry) = queue.cursor_expiry(group, encoder.clock());
        let append_times = AppendTimes::of(&taken, stamp.at);
        let now = clock.monotonic();
        let waited = taken.first().map(|first| now.saturating_sub(first.since));
        let (batches, answers): (Vec<_>, Vec<_>) =
            taken.into_iter().map(|waiting| (waiting.batch, waiting.answer)).unzip();
        // The callers of all batches may have gone.
        let has_batches = !batches.is_empty();
        let are_commands_due = queue.lock().commands_at(*turn).is_some_and(|at| at <= now);
        let waiting = if has_batches || are_commands_due { queue.take_commands() } else { Vec::new() };
        let (commands, command_answers): (Vec<_>, Vec<_>) =
            waiting.into_iter().map(|waiting| (waiting.command, waiting.answer)).unzip();
        if !has_batches && commands.is_empty() {
            return None;
        }
        if !commands.is_empty() {
            let interval = queue.settings.borrow().cursor_commit_interval_ms;
            *turn = now + interval.map_or(queue.options.cursor_commit_interval, Duration::from_millis);
        }
        let mut append = stored::AppendBatches { batches, conditions, commands, cursor_expiry_ms: expiry };
        append_times.write_into(&mut append);
        let trace = traced.as_ref().map(Proposal::carried).unwrap_or_default();
        let reply = match group.submit(encoder.at(stamp, Command::Append(append), trace), waited).await {
            Ok(reply) => reply,
            Err(error) => {
                answer(answers, &append_times, command_answers, Err(error));
                return None;
            }
        };
        // The node's budget adapts to the delay of commits. A log without followers commits much faster than the
        // others, so its delay is not reported.
        let has_followers = !group.is_alone();
        Some(async move {
            let reply = reply.await;
            if let Some(round) = round.filter(|_| has_followers && reply.is_ok()) {
                let delay = clock.monotonic().saturating_sub(now);
                group.spare().on_commit(delay);
                round.end_committed(delay);
            }
            if let Some(traced) = traced {
                traced.answered(reply.as_ref().err().map(ToString::to_string));
            }
            answer(answers, &append_times, command_answers, reply);
        })
    }
}

/// Conditions of the batches that have any.
pub(super) fn conditions_of(taken: &[QueuedAppend]) -> Vec<stored::AppendConditions> {
    let numbered = (0..).zip(taken).filter(|(_, waiting)| waiting.conditions != AppendConditions::default());
    let conditions = |(ordinal, waiting): (u32, &QueuedAppend)| stored::AppendConditions {
        ordinal,
        writer_epoch: waiting.conditions.writer_epoch.map(WriterEpoch::get),
        expected_end: waiting.conditions.expected_end.map(Offset::get),
        cursors: waiting.conditions.cursors.clone(),
        transaction: waiting.conditions.transaction.as_deref().cloned(),
        user: waiting.conditions.user.as_ref().map(ToString::to_string).unwrap_or_default(),
        absent_at: waiting.conditions.absent_at.map(Timestamp::get),
        replaced_timestamp: None,
        resumes_below: match waiting.conditions.newcomers {
            Newcomers::Strict => None,
            Newcomers::Resuming { below } => Some(below.get()),
        },
    };
    numbered.map(conditions).collect()
}

/// Returns the error for appends if this node's disk is nearly full, or the disk of a follower that the majority needs.
/// Returns `None` on a follower, which refuses appends because it does not lead.
pub(in crate::log) fn space_shortage(
    group: &Group<LogMachine>,
    journal: &Journal,
    options: &LogOptions,
) -> Option<CommandError> {
    let own = journal.low_space();
    let peers = options.peer_space.as_ref().filter(|space| space.is_any_low());
    if own.is_none() && peers.is_none() {
        return None;
    }
    let status = group.status();
    if status.role != Role::Leader {
        return None;
    }
    let shortage = match own {
        Some(low) => CommandError::from(low),
        None => {
            let (node, low) = peers?.needed_follower(&status.membership, group.key().replica, |_| true)?;
            CommandError::NoSpace { follower: Some(node), free: low.free, bound: low.bound }
        }
    };
    quipu_protocol::point!("low-space-refused");
    Some(shortage)
}

/// Returns true if `batch` may be appended in spite of `refusal`, because a full disk could not be freed without it. It has
/// to leave half of the disk's reserve, and the room for the journal's garbage collection.
pub(in crate::log) fn may_use_reserve(
    journal: &Journal,
    refusal: &CommandError,
    batch: &[u8],
    conditions: &AppendConditions,
) -> bool {
    let CommandError::NoSpace { free, bound, .. } = refusal else { return false };
    conditions.unblocks_trim && *free >= bound / 2 && journal.has_room(&[batch.len() as u64], Urgency::CanWait)
}

/// Returns the error for a follower that is short of space, if the majority needs that follower because the followers
/// with space do not catch up. May wait for them first.
async fn shortage_by_lag(group: &Group<LogMachine>, journal: &Journal, options: &LogOptions) -> Option<CommandError> {
    let space = options.peer_space.as_ref().filter(|space| space.is_any_low())?;
    if space_shortage(group, journal, options).is_some() {
        return None;
    }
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

/// Answers each append and each command of an entry with its outcome.
pub(super) fn answer(
    appends: Vec<AppendResponder>,
    append_times: &AppendTimes,
    commands: Vec<CommandResponder>,
    reply: Result<LogReply, ProposeError>,
) {
    match reply.map(<(Vec<BatchOutcome>, Vec<CommandOutcome>)>::of) {
        Ok((batch_outcomes, command_outcomes)) => {
            assert_eq!(
                (batch_outcomes.len(), command_outcomes.len()),
                (appends.len(), commands.len()),
                "each has an outcome"
            );
            // A caller that has gone treats the outcome as unknown.
            for (answer, command_outcome) in commands.into_iter().zip(command_outcomes) {
                drop(answer.send(Ok(command_outcome)));
            }
            for (ordinal, (answer, batch_outcome)) in appends.into_iter().zip(batch_outcomes).enumerate() {
                drop(answer.send(result_of(batch_outcome, append_times.time_of(ordinal))));
            }
        }
        Err(error) => {
            refuse(commands, &error.clone().into());
            refuse(appends, &error.into());
        }
    }
}

/// Converts the outcome of a batch to the result of its append. `append_time` is the time that was written into it.
pub(in crate::log) fn result_of(
    outcome: BatchOutcome,
    append_time: Option<Timestamp>,
) -> Result<Appended, AppendError> {
    match outcome {
        BatchOutcome::Appended(range) => Ok(Appended { range, duplicate: false, append_time }),
        BatchOutcome::Duplicate(range) => Ok(Appended { range, duplicate: true, append_time: None }),
        BatchOutcome::Fenced { current, holder } => Err(AppendError::Fenced { current, holder }),
        BatchOutcome::EpochAhead { current } => Err(AppendError::EpochAhead { current }),
        BatchOutcome::WriterRequired => Err(AppendError::WriterRequired),
        BatchOutcome::OffsetMismatch { end } => Err(AppendError::OffsetMismatch { end }),
        BatchOutcome::CursorRefused { cursor, refusal } => Err(AppendError::CursorRefused { cursor, refusal }),
        BatchOutcome::ProducerFenced { current } => Err(AppendError::ProducerFenced { current }),
        BatchOutcome::OutOfSequence { expected } => Err(AppendError::OutOfSequence { expected }),
        BatchOutcome::NotSearched => Err(AppendError::NotSearched),
        BatchOutcome::UnknownProducer => Err(AppendError::UnknownProducer),
        BatchOutcome::TooManyProducers { limit } => Err(AppendError::TooManyProducers { limit }),
        BatchOutcome::TransactionNotOpen => Err(AppendError::TransactionNotOpen),
        BatchOutcome::TooManyTransactions => {
            Err(CommandError::Overloaded { bound: "open_transactions", limit: MAX_OPEN_TRANSACTIONS as u64 }.into())
        }
        BatchOutcome::Malformed => Err(AppendError::Malformed),
    }
}
