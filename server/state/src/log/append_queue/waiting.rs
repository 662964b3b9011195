//! Cursor commands that wait to be proposed, and their answers.
//!
//! They wait in the log's [queue](super). A log gets at most one entry for these commands per
//! `cursor_commit_interval`, unless an entry with appends includes them or one of them has an
//! earlier deadline. They are proposed in the order of the calls: of several changes of the same
//! thing, the last one wins.

use std::collections::VecDeque;
use std::time::Duration;

use quipu_formats::stored;
use quipu_protocol::CURSOR_EXPIRY_MS;
use quipu_raft::clocks::{NodeClock, Stamp};
use quipu_raft::group::{Group, StopReason};
use quipu_raft::types::CommandOutcome;
use tokio::sync::oneshot;

use super::{AppendQueue, Queue};
use crate::log::{CommandError, LogMachine};

/// Maximum size of the commands in one entry in bytes, except for a single larger one. They are
/// added to a batch that may be as large as an entry can be.
const ENTRY_BYTES: u64 = 256 << 10;

/// Sends the answer to one command.
pub(in crate::log) type CommandResponder = oneshot::Sender<Result<CommandOutcome, CommandError>>;

pub(in crate::log) struct QueuedCommand {
    pub(in crate::log) command: stored::CursorCommand,
    pub(in crate::log) since: Duration,
    /// Deadline for the proposal, by the monotonic clock; `None` if there is none.
    pub(in crate::log) due: Option<Duration>,
    pub(in crate::log) answer: CommandResponder,
}

impl AppendQueue {
    /// Adds a command to the queue immediately, and returns a future of its outcome. It is
    /// proposed at `due` at the latest.
    pub(in crate::log) fn push_command(
        &self,
        command: stored::CursorCommand,
        now: Duration,
        due: Option<Duration>,
    ) -> impl Future<Output = Result<CommandOutcome, CommandError>> + Send + use<> {
        let outcome = self.try_push_command(command, now, due);
        async move {
            match outcome?.await {
                Ok(outcome) => outcome,
                // The proposer ended while it handled the command.
                Err(_) => Err(CommandError::OutcomeUnknown),
            }
        }
    }

    fn try_push_command(
        &self,
        command: stored::CursorCommand,
        now: Duration,
        due: Option<Duration>,
    ) -> Result<oneshot::Receiver<Result<CommandOutcome, CommandError>>, CommandError> {
        let limit = self.options().waiting_commands;
        let (answer, outcome) = oneshot::channel();
        {
            let mut queue = self.lock();
            if let Some(reason) = &queue.closed {
                return Err(CommandError::Stopped(reason.clone()));
            }
            // Commands without a waiting caller make room.
            if queue.commands.len() >= limit {
                queue.commands.retain(|waiting| !waiting.answer.is_closed());
            }
            if queue.commands.len() >= limit {
                return Err(CommandError::Overloaded { bound: "waiting_commands", limit: limit as u64 });
            }
            queue.commands_due = earlier(queue.commands_due, due);
            queue.commands.push_back(QueuedCommand { command, since: now, due, answer });
        }
        self.arrived.notify_one();
        Ok(outcome)
    }

    /// Removes the commands for the next entry from the queue, as many as fit.
    pub(in crate::log) fn take_commands(&self) -> Vec<QueuedCommand> {
        let mut queue = self.lock();
        let mut bytes = 0;
        let mut taken = Vec::new();
        while let Some(next) = queue.commands.front() {
            bytes += prost::Message::encoded_len(&next.command) as u64;
            if !taken.is_empty() && bytes > ENTRY_BYTES {
                break;
            }
            let waiting = queue.commands.pop_front().expect("the queue has a first command");
            // A command without a waiting caller is dropped. It was never proposed.
            if !waiting.answer.is_closed() {
                taken.push(waiting);
            }
        }
        queue.commands_due = queue.commands.iter().fold(None, |due, waiting| earlier(due, waiting.due));
        taken
    }

    /// Fails the waiting commands with `error`. Those for which `is_kept` is true stay in the queue, in their order.
    pub(in crate::log) fn refuse_commands(
        &self,
        error: &CommandError,
        is_kept: impl Fn(&stored::CursorCommand) -> bool,
    ) {
        let waiting = std::mem::take(&mut self.lock().commands);
        let (mut kept, refused): (VecDeque<_>, VecDeque<_>) =
            waiting.into_iter().partition(|queued| is_kept(&queued.command));
        refuse(refused.into_iter().map(|waiting| waiting.answer), error);
        let mut queue = self.lock();
        kept.append(&mut queue.commands);
        queue.commands_due = kept.iter().fold(None, |due, waiting| earlier(due, waiting.due));
        queue.commands = kept;
    }

    /// Returns the stamp for the next entry, and the expiry of cursors that the entry is to carry, in ms. The expiry is
    /// 0, which disables it, if no cursor would expire or if the clock may be wrong.
    pub(in crate::log) fn cursor_expiry(&self, group: &Group<LogMachine>, clock: &NodeClock) -> (Stamp, u64) {
        let expiry = self.settings().borrow().cursor_expiry_ms.unwrap_or(CURSOR_EXPIRY_MS);
        let stamp = clock.stamp();
        let is_due = group.view(|log| log.cursors().is_due(log.log_time().at(stamp), expiry));
        (stamp, if is_due && !clock.is_untrusted() { expiry } else { 0 })
    }
}

impl Queue {
    /// Time at which the waiting commands are due; `None` if there are none. Commands without a
    /// deadline are due at `turn`.
    pub(in crate::log) fn commands_at(&self, turn: Duration) -> Option<Duration> {
        if self.commands.is_empty() {
            return None;
        }
        earlier(self.commands_due, Some(turn))
    }
}

/// Answers each command of an entry that was not proposed with `error`.
pub(super) fn refuse<T, E: From<CommandError>>(
    answers: impl IntoIterator<Item = oneshot::Sender<Result<T, E>>>,
    error: &CommandError,
) {
    for answer in answers {
        let _ = answer.send(Err(error.clone().into()));
    }
}

/// Returns true for a command that a full disk does not refuse.
///
/// Some help to free space: a commit that moves a hold forward, and any command to a queue that holds records or trims them.
/// The answers to other queues pass too, if they ask for no further jobs. Their locks would otherwise end.
pub(super) fn passes_full_disk(group: &Group<LogMachine>, command: &stored::CursorCommand) -> bool {
    use stored::cursor_command::Action;
    if let Some(Action::Queue(to_queue)) = &command.action {
        let only_answers =
            matches!(&to_queue.action, Some(stored::queue_command::Action::Work(work)) if work.max_jobs == 0);
        return only_answers
            || group.view(|log| log.cursors().queue(&command.cursor).is_some_and(crate::log::Queue::decides_space));
    }
    let stored::CursorCommand { cursor, action: Some(Action::Commit(commit)), .. } = command else {
        return false;
    };
    let is_ahead = |log: &LogMachine, held: u64| held < commit.position && commit.position <= log.range().end().get();
    group.view(|log| log.cursors().hold_of(cursor).is_some_and(|hold| is_ahead(log, hold.offset.get())))
}

fn earlier(one: Option<Duration>, other: Option<Duration>) -> Option<Duration> {
    one.into_iter().chain(other).min()
}

/// Fails the commands that arrived before `since`.
pub(in crate::log) fn expire(waiting: &mut VecDeque<QueuedCommand>, since: Duration) {
    while waiting.front().is_some_and(|waiting| waiting.since < since)
        && let Some(old) = waiting.pop_front()
    {
        let _ = old.answer.send(Err(CommandError::Unavailable));
    }
}

/// Rejects the waiting commands permanently.
pub(in crate::log) fn close(waiting: &mut VecDeque<QueuedCommand>, reason: &StopReason) {
    for command in waiting.drain(..) {
        let _ = command.answer.send(Err(CommandError::Stopped(reason.clone())));
    }
}

#[cfg(test)]
mod tests {
    use quipu_formats::stored::cursor_command::Action;

    use super::*;
    use crate::log::append_queue::LogOptions;

    const NOW: Duration = Duration::from_secs(100);
    const SECOND: Duration = Duration::from_secs(1);

    fn commit(cursor: &str) -> stored::CursorCommand {
        with_metadata(cursor, 0)
    }

    fn with_metadata(cursor: &str, bytes: u64) -> stored::CursorCommand {
        let metadata = vec![0; usize::try_from(bytes).expect("small")].into();
        let action = Action::Commit(stored::CommitCursor { position: 1, metadata, ..stored::CommitCursor::default() });
        stored::CursorCommand { cursor: cursor.to_owned(), action: Some(action), user: String::new() }
    }

    fn queue() -> AppendQueue {
        AppendQueue::new(LogOptions { waiting_commands: 3, ..LogOptions::default() })
    }

    fn taken(queue: &AppendQueue) -> Vec<String> {
        let name = |waiting: QueuedCommand| waiting.command.cursor;
        queue.take_commands().into_iter().map(name).collect()
    }

    #[test]
    fn full_command_queue_refuses_until_an_abandoned_command_is_removed() {
        let queue = queue();
        let push = |command| queue.try_push_command(command, NOW, None);
        let _kept = [push(commit("a")), push(commit("b"))];
        drop(push(commit("c")));
        let _last = push(commit("d")).expect("c made room");
        let full = push(commit("e")).unwrap_err();
        assert_eq!(full, CommandError::Overloaded { bound: "waiting_commands", limit: 3 });
        assert_eq!(taken(&queue), ["a", "b", "d"]);
        assert_eq!(taken(&queue), [""; 0]);
    }

    #[test]
    fn entry_has_a_size_limit_and_at_least_one_command() {
        let queue = queue();
        let push = |command| queue.try_push_command(command, NOW, None).expect("there is room");
        let _kept = [push(commit("a")), push(with_metadata("b", ENTRY_BYTES)), push(commit("c"))];
        assert_eq!(taken(&queue), ["a"]);
        assert_eq!(taken(&queue), ["b"]);
        assert_eq!(taken(&queue), ["c"]);
    }

    #[test]
    fn waiting_commands_are_proposed_at_the_interval_or_the_earliest_deadline() {
        let queue = queue();
        let turn = NOW + 10 * SECOND;
        let at = || queue.lock().commands_at(turn);
        let push = |command, due| queue.try_push_command(command, NOW, due).expect("there is room");
        assert_eq!(at(), None);
        let _first = push(commit("a"), None);
        assert_eq!(at(), Some(turn));
        let _late = push(with_metadata("b", ENTRY_BYTES), Some(turn + SECOND));
        assert_eq!(at(), Some(turn));
        let _soon = push(commit("c"), Some(NOW + 2 * SECOND));
        assert_eq!(at(), Some(NOW + 2 * SECOND));
        // A command that does not fit into the entry keeps its deadline.
        assert_eq!((taken(&queue), at()), (vec!["a".to_owned()], Some(NOW + 2 * SECOND)));
        assert_eq!((taken(&queue), taken(&queue), at()), (vec!["b".to_owned()], vec!["c".to_owned()], None));
        let _next = push(commit("d"), None);
        assert_eq!(at(), Some(turn), "nobody is left who cannot wait");
    }

    #[test]
    fn expired_command_was_never_proposed() {
        let queue = queue();
        let mut old = queue.try_push_command(commit("a"), NOW, None).unwrap();
        let mut young = queue.try_push_command(commit("b"), NOW + SECOND, None).unwrap();
        expire(&mut queue.lock().commands, NOW + SECOND);
        assert_eq!(old.try_recv().unwrap(), Err(CommandError::Unavailable));
        close(&mut queue.lock().commands, &StopReason::Shutdown);
        assert_eq!(young.try_recv().unwrap(), Err(CommandError::Stopped(StopReason::Shutdown)));
    }
}
