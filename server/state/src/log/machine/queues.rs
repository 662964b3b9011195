//! Applies commands to the log's work queues, and finds the work that they leave to the leader.

use std::time::Duration;

use quipu_formats::stored::{self, queue_command::Action};
use quipu_protocol::{ClusterLevel, CursorName, Offset, QueueName, Timestamp, v1};
use quipu_raft::clocks::Stamp;
use quipu_raft::machine::MachineError;
use quipu_raft::types::{Cursor, QueueAnswer, QueueRefusal};

use super::retention::milliseconds;
use super::{LogMachine, unknown};
use crate::log::cursors::QueueContext;
use crate::log::queue::{Holder, Queue};

/// Name of a command to a queue in errors.
const COMMAND: &str = "a command to a queue";

impl LogMachine {
    /// Applies a command of `user` to the queue whose position is the cursor `name`.
    pub(super) fn run_queue_command(
        &mut self,
        name: &str,
        command: stored::QueueCommand,
        user: &str,
    ) -> Result<Result<QueueAnswer, QueueRefusal>, MachineError> {
        if self.level.get() < ClusterLevel::QUEUES {
            return Err(MachineError::new(COMMAND, format!("the log has only level {}", self.level.get())));
        }
        let action = command.action.ok_or_else(|| unknown(COMMAND))?;
        check(name, &action).map_err(|error| MachineError::new(COMMAND, error.message))?;
        let trims = matches!(action, Action::Tend(stored::TendQueue { trims: true }));
        let hold_ms = command.max_hold_ms.unwrap_or(u64::MAX);
        let context = QueueContext { user, range: self.log_range(), now: self.time.now(), hold_ms };
        let outcome = self.cursors.run_queue(name, action, context);
        if trims && let Some(to) = self.finished_before() {
            self.trim(&stored::Trim { to: to.get(), on_holds: stored::OnHolds::Stop.into(), ..Default::default() });
        }
        Ok(outcome)
    }

    /// Returns the offset to which the queues trim the log; `None` if none trims, or nothing can be trimmed. All queues
    /// have finished the records before it, and no hold keeps them.
    pub(in crate::log) fn finished_before(&self) -> Option<Offset> {
        if !self.cursors.queues().any(|(_, queue)| queue.config().trim()) {
            return None;
        }
        let positions = self.cursors.queues().map(|(_, queue)| queue.position());
        let held = self.holds().into_iter().map(|hold| hold.offset);
        let to = positions.chain(held).fold(self.stable_end(), Offset::min);
        (to > self.start).then_some(to)
    }

    /// Returns the time until a lock or a delay of `queue` ends, by a leader's clock that shows `stamp`.
    pub(in crate::log) fn until_timer(&self, queue: &Queue, stamp: Stamp) -> Option<Duration> {
        let until = queue.next_timer()?;
        if self.time.is_put_back(stamp) {
            // Log time stands still until the next entry.
            return Some(Duration::ZERO);
        }
        Some(milliseconds(until.get().saturating_sub(self.time.at(stamp).get())))
    }

    /// Returns the time until the queues have work for a leader whose clock shows `stamp`; `None` if they are idle.
    pub(in crate::log) fn until_queue_work(&self, stamp: Stamp) -> Option<Duration> {
        let has_dead_letters = self.cursors.queues().any(|(_, queue)| queue.dead_letters().len() > 0);
        if has_dead_letters || self.finished_before().is_some() {
            return Some(Duration::ZERO);
        }
        self.cursors.queues().filter_map(|(_, queue)| self.until_timer(queue, stamp)).min()
    }

    /// Returns the number of jobs that a worker could get from the queue of `cursor`; `None` without such a queue.
    pub(in crate::log) fn available_jobs(&self, cursor: &CursorName) -> Option<u64> {
        let queue = self.cursors.queue(cursor.as_str())?;
        Some(queue.available(self.cursors.supply(queue, self.stable_end())))
    }

    /// Returns true if `holder` numbers its locks, and has some in the queue of `cursor`.
    pub(in crate::log) fn has_locks(&self, cursor: &CursorName, holder: Holder) -> bool {
        self.cursors.queue(cursor.as_str()).is_some_and(|queue| queue.has_locks_of(holder))
    }

    /// Describes the queues as far as the state knows them, for a clock that shows `stamp`.
    pub(in crate::log) fn describe_queues(&self, stamp: Stamp) -> Vec<v1::QueueDescription> {
        let now = self.time.at(stamp);
        let age_ms = |time: Timestamp| now.get().saturating_sub(time.get()).max(0).unsigned_abs();
        let mut descriptions = Vec::new();
        for (cursor, queue) in self.cursors.queues() {
            let name = cursor.strip_prefix(CursorName::QUEUES).unwrap_or(cursor);
            let retried = self.cursors.get(&format!("{}{name}", CursorName::RETRIED));
            let is_retried = retried.is_some_and(|retried| has_sent_all_back(retried, queue));
            let unretried_at = queue.last_dead_letter_at.filter(|_| !is_retried);
            descriptions.push(v1::QueueDescription {
                name: name.to_owned(),
                owner: self.cursors.get(cursor).map(|cursor| cursor.owner.clone()).unwrap_or_default(),
                is_holding: self.cursors.hold_of(cursor).is_some(),
                dead_letter_age_ms: unretried_at.map(age_ms),
                trimmed_age_ms: queue.last_trimmed_at.map(age_ms),
                ..queue.describe(self.cursors.supply(queue, self.stable_end()))
            });
        }
        descriptions
    }
}

/// Returns true if the last retry, whose cursor is `retried`, has left no dead letter of `queue` behind.
///
/// The time alone would miss a letter that was stored after the retry. The number alone would miss a letter of a restored
/// queue, which counts from an earlier number again.
fn has_sent_all_back(retried: &Cursor, queue: &Queue) -> bool {
    let count = str::from_utf8(&retried.metadata).ok().and_then(|count| count.parse::<u64>().ok());
    count >= Some(queue.dead_letter_end()) && Some(retried.committed_at) >= queue.last_dead_letter_at
}

/// Repeats the leader's checks of a command to the cursor `name`. Only a corrupt command fails them.
fn check(name: &str, action: &Action) -> Result<(), v1::Error> {
    match action {
        Action::Create(create) => {
            let queue = name.strip_prefix(CursorName::QUEUES).unwrap_or_default();
            queue.parse::<QueueName>().map_err(|error| v1::Error::invalid_argument("queue", error))?;
            let config = create.config.as_ref().filter(|config| config.is_complete());
            config.ok_or_else(|| v1::Error::invalid_argument("config", "a setting is missing"))?.check()
        }
        Action::Alter(alter) => alter.change.as_ref().map_or(Ok(()), v1::QueueConfig::check),
        Action::Work(work) => work.acknowledgements.iter().try_for_each(v1::Acknowledgement::check),
        Action::Seek(_) | Action::Delete(_) | Action::Tend(_) | Action::DeadLettersStored(_) => Ok(()),
    }
}
