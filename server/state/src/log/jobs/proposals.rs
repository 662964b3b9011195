//! Proposes commands to the queues of a log.

use std::sync::Arc;

use quipu_formats::stored;
use quipu_protocol::environment::Clock;
use quipu_protocol::{ClusterLevel, CursorName};
use quipu_raft::group::{Group, Role};
use quipu_raft::types::{CursorAnswer, QueueAnswer, QueueRefusal};

use crate::log::append_queue::AppendQueue;
use crate::log::{CommandError, CursorAction, LogMachine, ReadError};

/// A command to a queue.
pub type QueueAction = stored::queue_command::Action;

/// Errors of a request to a queue.
#[derive(Debug, thiserror::Error)]
pub enum QueueError {
    /// The queue refused the command. Nothing was changed.
    #[error(transparent)]
    Refused(#[from] QueueRefusal),
    /// The command was not proposed, or its outcome is unknown.
    #[error(transparent)]
    Command(#[from] CommandError),
    /// The records of the jobs cannot be read. The jobs were returned to the queue, or their locks will expire.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// This node may not write commands to queues yet. Nothing was changed.
    #[error("the node's data directory does not have level {} yet", ClusterLevel::QUEUES)]
    LevelTooLow,
}

/// The way of commands to a log's queues. They wait among its cursor commands, and share their entries with appends.
#[derive(Clone)]
pub(in crate::log) struct QueueCommands {
    pub(in crate::log) group: Group<LogMachine>,
    pub(in crate::log) waiting: Arc<AppendQueue>,
    pub(in crate::log) clock: Arc<dyn Clock>,
}

impl QueueCommands {
    /// Proposes a command of `user` to the queue of `cursor` with the log's next entry, and returns its outcome.
    pub(super) async fn run(&self, cursor: &str, action: QueueAction, user: &str) -> Result<QueueAnswer, QueueError> {
        assert!(cursor.starts_with(CursorName::QUEUES), "{cursor:?} cannot be the position of a queue");
        if self.waiting.options().level.get() < ClusterLevel::QUEUES {
            return Err(QueueError::LevelTooLow);
        }
        if !self.group.leads() {
            let status = self.group.status();
            if status.role != Role::Leader {
                return Err(CommandError::NotLeader { leader: status.leader }.into());
            }
        }
        let max_hold_ms = self.waiting.settings().borrow().max_hold_ms;
        let action = CursorAction::Queue(stored::QueueCommand { action: Some(action), max_hold_ms });
        let command = stored::CursorCommand { cursor: cursor.to_owned(), action: Some(action), user: user.to_owned() };
        let now = self.clock.monotonic();
        match self.waiting.push_command(command, now, Some(now)).await? {
            Ok(CursorAnswer::Queue(outcome)) => Ok(outcome?),
            other => unreachable!("{other:?} answers a command to a queue"),
        }
    }
}
