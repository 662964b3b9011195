//! Requests to a log's leader about the log's [cursors](super::cursors).

use std::time::Duration;

use quipu_formats::stored;
use quipu_formats::stored::log_command::Command as LogCommand;
use quipu_protocol::OffsetRange;
use quipu_raft::group::{BarrierError, ProposeError, Role};
use quipu_raft::types::CursorAnswer;

use super::{CommandError, Cursor, CursorAction, CursorError, CursorView, LogReplica};

impl LogReplica {
    /// Executes a cursor command. Waiting commands are combined with the next append, or into one
    /// entry per second if there is none. A commit that begins a hold or moves one backward does not wait.
    ///
    /// # Errors
    /// A refused command changes nothing. A commit with a request id, a claim and a deletion can
    /// be repeated, whatever the outcome of the first attempt.
    pub async fn run_cursor(
        &self,
        name: String,
        action: CursorAction,
        user: String,
    ) -> Result<CursorAnswer, CursorError> {
        let status = self.inner.group.status();
        if status.role != Role::Leader {
            // The call fails now, instead of when the command would be proposed.
            return Err(CommandError::NotLeader { leader: status.leader }.into());
        }
        let now = self.inner.environment.clock.monotonic();
        let due = self.longest_wait(&name, &action).map(|wait| now.saturating_add(wait));
        let command = stored::CursorCommand { cursor: name, action: Some(action), user };
        match self.inner.queue.push_command(command, now, due).await?? {
            CursorAnswer::Claimed(cursor) => {
                let committed_at = self.local_cursors(|cursors| cursors.committed_at(&cursor));
                Ok(CursorAnswer::Claimed(Cursor { committed_at, ..cursor }))
            }
            answer => Ok(answer),
        }
    }

    /// Ends the active hold of `cursor` if the hold has this `number`. The number 0 matches any hold. Returns true if a
    /// hold was ended. The command is proposed at once, even if the disk is nearly full.
    ///
    /// # Errors
    /// Releasing the same number again is harmless, whatever the outcome of the first attempt.
    pub async fn release_hold(&self, cursor: String, number: u64) -> Result<bool, ProposeError> {
        let command = self.inner.commands.now(LogCommand::ReleaseHold(stored::ReleaseHold { cursor, number }));
        self.inner.group.outcome_of(command).await
    }

    /// Calls `look` with the log's cursors, and returns its result with the log's range. Both
    /// include everything that was acknowledged before the call. Only the leader can answer.
    pub async fn cursors<T>(&self, look: impl FnOnce(CursorView<'_>) -> T) -> Result<(T, OffsetRange), BarrierError> {
        self.barrier().await?;
        Ok(self.inner.group.view(|log| (look(CursorView::of(log)), log.range())))
    }

    /// Returns the longest time for which `action` may wait to share an entry with other commands.
    ///
    /// That is zero for a commit that begins a hold or moves one backward. For any other action on a cursor with an
    /// active hold, it is half of the time until the hold expires. Without a hold there is no deadline, and the result
    /// is `None`.
    fn longest_wait(&self, cursor: &str, action: &CursorAction) -> Option<Duration> {
        let stamp = self.inner.commands.clock().stamp();
        let (hold, now) = self.inner.group.view(|log| (log.cursors().hold_of(cursor), log.log_time().at(stamp)));
        let begins_or_extends = |commit: &stored::CommitCursor| {
            commit.hold_ms > 0 || hold.as_ref().is_some_and(|hold| commit.position < hold.offset.get())
        };
        if matches!(action, CursorAction::Commit(commit) if begins_or_extends(commit)) {
            return Some(Duration::ZERO);
        }
        let left = hold?.until.get().saturating_sub(now.get());
        Some(Duration::from_millis(u64::try_from(left).unwrap_or_default()) / 2)
    }
}
