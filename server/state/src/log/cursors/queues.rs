//! The cursors that are the positions of [work queues](crate::log::queue).
//!
//! Such a cursor is at its queue's first unfinished offset. So its lag, its hold, its owner and its place in a backup
//! need nothing new. It differs from other cursors in three ways: only its queue moves it, it keeps its first owner, and
//! it never expires, because a queue that began again would repeat finished jobs.

use quipu_formats::stored::{self, queue_command::Action};
use quipu_protocol::v1::{self, queue_start::At};
use quipu_protocol::{CursorName, Offset, Timestamp};
use quipu_raft::types::{Cursor, CursorHold, HoldState, QueueAnswer, QueueRefusal};

use super::{Cursors, Known, count_owned};
use crate::log::isolation::LogRange;
use crate::log::queue::{Queue, Supply};
use crate::share;

/// Maximum number of queues of a log.
pub const MAX_QUEUES: usize = 100;

/// Number of unfinished jobs that the queues of a log [share](crate::share).
const SHARED_UNFINISHED: usize = 55_000;

/// Number of unfinished jobs that each queue may have, whatever the others have.
const GUARANTEED_UNFINISHED: usize = 100;

/// The circumstances of a command to a queue.
#[derive(Clone, Copy)]
pub(crate) struct QueueContext<'a> {
    /// The caller; empty without access control, and for the leader's own commands.
    pub(crate) user: &'a str,
    pub(crate) range: LogRange,
    /// The log time.
    pub(crate) now: Timestamp,
    /// Time for which the command renews the queue's hold, in ms.
    pub(crate) hold_ms: u64,
}

impl Cursors {
    /// The queue whose position is the cursor `name`.
    pub(crate) fn queue(&self, name: &str) -> Option<&Queue> {
        self.known.get(name)?.queue.as_deref()
    }

    /// All queues, with the names of their cursors.
    pub(crate) fn queues(&self) -> impl ExactSizeIterator<Item = (&str, &Queue)> {
        self.queues.iter().map(|name| (name.as_str(), self.queue(name).expect("the cursor has a queue")))
    }

    /// Returns the bounds for new jobs of `queue`, in a log with this last stable offset.
    pub(in crate::log) fn supply(&self, queue: &Queue, stable_end: Offset) -> Supply {
        let own = queue.unfinished();
        let shared = share::room(SHARED_UNFINISHED, self.unfinished, own);
        Supply { stable_end, room: shared.max(GUARANTEED_UNFINISHED.saturating_sub(own)) }
    }

    /// Returns true if the cursor `name` is the position of a queue, or says up to where the dead letters of one were
    /// sent back.
    pub(super) fn belongs_to_queue(&self, name: &str) -> bool {
        match name.strip_prefix(CursorName::RETRIED) {
            Some(queue) => self.queues.contains(&format!("{}{queue}", CursorName::QUEUES)),
            None => self.queues.contains(name),
        }
    }

    /// Executes a command to the queue of the cursor `name`. A refused command changes nothing.
    pub(crate) fn run_queue(
        &mut self,
        name: &str,
        action: Action,
        context: QueueContext<'_>,
    ) -> Result<QueueAnswer, QueueRefusal> {
        let changed = match action {
            Action::Create(create) => self.create_queue(name, create, context)?,
            Action::Alter(alter) => self.alter_queue(name, alter, context)?,
            Action::Seek(seek) => self.seek_queue(name, &seek, context)?,
            Action::Delete(_) if self.queue(name).is_none() => false,
            Action::Delete(_) => {
                self.check_has_no_dead_letters(name)?;
                // A new queue of this name would take the position for one in its own dead letters.
                self.remove(&name.replacen(CursorName::QUEUES, CursorName::RETRIED, 1));
                self.remove(name).is_some()
            }
            Action::Work(work) => {
                let supply = self.supply(self.existing_queue(name)?, context.range.stable_end);
                let worked = self.use_queue(name, context, |queue| queue.work(&work, supply, context.now));
                return Ok(QueueAnswer::Worked(worked));
            }
            Action::Tend(_) => {
                self.existing_queue(name)?;
                self.use_queue(name, context, |queue| queue.expire(context.now));
                true
            }
            Action::DeadLettersStored(stored) => {
                let is_same_queue = self.existing_queue(name)?.number == stored.number;
                if is_same_queue {
                    self.use_queue(name, context, |queue| queue.finish_dead_letters(stored.end));
                }
                is_same_queue
            }
        };
        Ok(QueueAnswer::Done { changed })
    }

    /// Moves the queues that are before the log's new `start` to it. Their holds have ended.
    pub(crate) fn trim_queues(&mut self, start: Offset, now: Timestamp) {
        let passed = self.queues().filter(|(_, queue)| queue.position() < start);
        let passed: Vec<String> = passed.map(|(name, _)| name.to_owned()).collect();
        for name in passed {
            self.change_queue(&name, |queue, _| queue.on_trim(start, now));
        }
    }

    /// Gives each queue a new number. A log that has lost entries may use a sequence of dead letters again, and the
    /// dead-letter log must not take those letters for repeats.
    pub(super) fn renumber_queues(&mut self) {
        for name in self.queues.clone() {
            let number = self.new_number();
            self.change_queue(&name, |queue, _| queue.number = number);
        }
    }

    /// Returns false if the queue exists already.
    fn create_queue(
        &mut self,
        name: &str,
        create: stored::CreateQueue,
        context: QueueContext<'_>,
    ) -> Result<bool, QueueRefusal> {
        if let Some(known) = self.known.get(name) {
            let config = known.queue.as_ref().ok_or(QueueRefusal::NameInUse)?.config();
            let is_as_requested = config.changed_by(&create.requested.unwrap_or_default()) == *config;
            return if is_as_requested { Ok(false) } else { Err(QueueRefusal::OtherConfig) };
        }
        let QueueContext { user, range, .. } = context;
        let config = create.config.unwrap_or_default();
        let start = offset_of(create.start, range)?;
        let own = count_owned(self.queues.iter().filter_map(|name| self.get(name)), user);
        if !share::has_room(MAX_QUEUES, self.queues.len(), own, 1) {
            return Err(QueueRefusal::TooMany { limit: MAX_QUEUES as u64 });
        }
        self.check_room_for_cursors(user, 1).map_err(QueueRefusal::Cursor)?;
        self.check_room_for_holds(user, config.hold().into()).map_err(QueueRefusal::Cursor)?;

        let id = self.queues().next().map_or(create.id, |(_, sibling)| sibling.id_for_sibling(create.id));
        let queue = Queue::new(self.new_number(), id, config, user, start);
        let cursor = Cursor { position: Some(start), owner: user.to_owned(), ..Cursor::default() };
        self.insert(name.to_owned(), Known { cursor, queue: Some(Box::new(queue)), ..Known::default() });
        self.use_queue(name, context, |_| ());
        Ok(true)
    }

    /// Returns false if the queue had these settings. Naming `hold` begins a hold also after an operator's release.
    fn alter_queue(
        &mut self,
        name: &str,
        alter: stored::AlterQueue,
        context: QueueContext<'_>,
    ) -> Result<bool, QueueRefusal> {
        let change = alter.change.unwrap_or_default();
        let queue = self.existing_queue(name)?;
        let begins_hold = change.hold() && !self.is_holding(name);
        let has_other_user = !change.dead_letter_log().is_empty() && queue.dead_letter_user() != context.user;
        let is_changed = begins_hold || has_other_user || queue.config().changed_by(&change) != *queue.config();
        if begins_hold {
            let owner = &self.known[name].cursor.owner;
            self.check_room_for_holds(owner, 1).map_err(QueueRefusal::Cursor)?;
        }
        if change.hold.is_some() {
            // The next use of the queue begins a new hold, if the setting asks for one.
            self.change_queue(name, |_, cursor| cursor.hold = None);
        }
        self.use_queue(name, context, |queue| queue.alter(&change, context.user));
        Ok(is_changed)
    }

    /// Returns false if the seek was applied before.
    fn seek_queue(
        &mut self,
        name: &str,
        seek: &stored::SeekQueue,
        context: QueueContext<'_>,
    ) -> Result<bool, QueueRefusal> {
        self.existing_queue(name)?;
        if self.repeats(name, seek.request_id) {
            return Ok(false);
        }
        self.check_has_no_dead_letters(name)?;
        let start = offset_of(seek.start, context.range)?;
        self.use_queue(name, context, |queue| queue.seek(start));
        self.known.get_mut(name).expect("the queue exists").remember(seek.request_id);
        Ok(true)
    }

    fn existing_queue(&self, name: &str) -> Result<&Queue, QueueRefusal> {
        self.queue(name).ok_or(QueueRefusal::Unknown)
    }

    fn check_has_no_dead_letters(&self, name: &str) -> Result<(), QueueRefusal> {
        match self.existing_queue(name)?.dead_letters().len() {
            0 => Ok(()),
            count => Err(QueueRefusal::UnstoredDeadLetters { count: count as u64 }),
        }
    }

    /// Applies `change` to a queue that exists, and renews its hold. If the hold has ended for another reason than a
    /// release, a new one begins.
    fn use_queue<T>(&mut self, name: &str, context: QueueContext<'_>, change: impl FnOnce(&mut Queue) -> T) -> T {
        let result = self.change_queue(name, |queue, cursor| {
            cursor.committed_at = context.now;
            if let Some(hold) = &mut cursor.hold {
                hold.ms = context.hold_ms;
            }
            change(queue)
        });
        let Known { cursor, queue: Some(queue), .. } = &self.known[name] else { unreachable!("the queue exists") };
        let needs_hold = cursor.hold.is_none_or(|hold| !matches!(hold.state, HoldState::Active | HoldState::Released));
        if queue.config().hold() && needs_hold && self.check_room_for_holds(&cursor.owner, 1).is_ok() {
            // The jobs belong to all workers. So the hold does not yield to a trim once its owner is deleted.
            let hold = CursorHold { is_shared: true, ..self.new_hold(context.hold_ms) };
            self.change_queue(name, |_, cursor| cursor.hold = Some(hold));
        }
        result
    }

    /// Applies `change` to a queue that exists, and to its cursor. The cursor then moves to the queue's position.
    fn change_queue<T>(&mut self, name: &str, change: impl FnOnce(&mut Queue, &mut Cursor) -> T) -> T {
        let mut known = self.remove(name).expect("the queue exists");
        let queue = known.queue.as_mut().expect("the cursor has a queue");
        let result = change(queue, &mut known.cursor);
        known.cursor.position = Some(queue.position());
        self.insert(name.to_owned(), known);
        result
    }
}

/// Returns the offset that `start` stands for in a log with `range`.
fn offset_of(start: Option<v1::QueueStart>, range: LogRange) -> Result<Offset, QueueRefusal> {
    match start.and_then(|start| start.at) {
        None => Ok(range.start()),
        Some(At::End(_)) => Ok(range.stable_end),
        Some(At::Offset(offset)) if range.admits(Offset::new(offset)) => Ok(Offset::new(offset)),
        Some(At::Offset(offset)) => Err(QueueRefusal::OutOfRange { offset: Offset::new(offset), range: *range }),
    }
}
