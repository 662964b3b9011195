//! Cursors: named read positions that a log stores for its readers.
//!
//! ```text
//!   commit   sets the position, in this log or in another one, and the generation
//!   claim    raises the generation, and returns the position in the same step
//!   delete   removes the cursor, if it exists and holds nothing
//! ```
//!
//! A commit is checked in this order:
//!
//! 1. If it repeats one of the cursor's last commits, nothing changes.
//! 2. `generation >= the cursor's generation`
//! 3. The cursor is at the expected position.
//! 4. `position <= the log's end`, for a position in this log
//! 5. The position can be [held](holds), if the cursor is to hold it.
//! 6. There is room for another cursor, and for another hold, if they are new. Each user has a [share] of it.
//!
//! An append can *carry* commits, so that a reader stores its results and its position atomically. These commits pass
//! checks 2 to 6, and take effect only if the append does.
//!
//! A cursor belongs to the user of its last commit or claim. So a program that gets a new login keeps its cursor.
//!
//! Without a hold, a position may lie before the log's start: trims do not move cursors. A read at
//! such a position fails and reports the start.
//!
//! # Invariant
//! The cursors are a function of the log's commands. They expire by log time and by the expiry
//! that the leader put into the command, and the bounds are constants. With other bounds, a
//! replica would create cursors that its peers refuse: changing a bound changes the format.

mod holds;
mod queues;
mod snapshot;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use prost::Message as _;
use quipu_formats::stored;
use quipu_formats::stored::commit_cursor::Expected;
use quipu_formats::stored::cursor_command::Action;
use quipu_protocol::{CursorName, CursorRefusal, LogId, Offset, OffsetRange, Timestamp};
use quipu_raft::types::{Cursor, CursorAnswer};

use super::queue::Queue;
use crate::share;

pub use holds::MAX_HOLDS;
pub use queues::MAX_QUEUES;
pub(super) use queues::QueueContext;

/// Maximum number of cursors of a log.
pub const MAX_CURSORS: usize = 1_000;

/// Maximum size of a cursor's user metadata in bytes.
pub const MAX_CURSOR_METADATA_BYTES: usize = 1_024;

/// Maximum number of commits that an append carries.
pub const MAX_CARRIED_COMMITS: usize = 16;

/// Upper bound of the size of an append's commits, on the wire and in an entry.
pub const MAX_CARRIED_BYTES: u64 =
    (MAX_CARRIED_COMMITS * (MAX_CURSOR_METADATA_BYTES + CursorName::MAX_BYTES + 128)) as u64;

/// Number of a cursor's commits that are remembered to detect repetitions.
pub const REMEMBERED_COMMITS: usize = 8;

/// Size of a cursor in the state without its name, its metadata and its owner, in bytes.
const FIXED_BYTES: u64 = 64;

/// The cursors of one log.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Cursors {
    /// All cursors, by name. `by_time`, `holding`, `queues` and `unfinished` are derived from them.
    known: BTreeMap<String, Known>,
    /// The names of all cursors, by the log time of their last commit.
    by_time: BTreeSet<(Timestamp, String)>,
    /// The names of the cursors with an active hold, by the log time at which it expires.
    holding: BTreeSet<(Timestamp, String)>,
    /// The names of the cursors that are the positions of queues.
    queues: BTreeSet<String>,
    /// Number of the unfinished jobs of all queues.
    unfinished: usize,
    /// Number of the last hold or queue.
    last_hold: u64,
    /// Size of the cursors in the state, in bytes.
    bytes: u64,
    /// Size of all commands ever applied, in bytes.
    written: u64,
}

/// A cursor, with the bookkeeping that clients do not see.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Known {
    cursor: Cursor,
    /// Request ids of the last commits, oldest first.
    recent: VecDeque<u64>,
    /// True if an append has ever carried a commit of this cursor.
    is_carried: bool,
    /// The queue whose position the cursor is.
    queue: Option<Box<Queue>>,
}

impl Known {
    /// Adds the id of an applied request to the recent ones, unless it is 0.
    fn remember(&mut self, request_id: u64) {
        if request_id == 0 {
            return;
        }
        if self.recent.len() == REMEMBERED_COMMITS {
            self.recent.pop_front();
        }
        self.recent.push_back(request_id);
    }
}

/// Number and size of a log's cursors.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CursorTotals {
    /// Number of cursors.
    pub count: u64,
    /// Size of the cursors in the log's state, in bytes.
    pub bytes: u64,
    /// Size of all cursor commands in the log's entries so far, in bytes.
    pub entry_bytes: u64,
}

impl Cursors {
    /// Removes the cursors whose last commit or claim is more than `expiry_ms` before the log time `now`. Cursors that
    /// are `named` or have an active hold stay. An `expiry_ms` of 0 disables the expiry.
    pub(crate) fn expire(&mut self, now: Timestamp, expiry_ms: u64, named: &BTreeSet<&str>) {
        let due = self.due(now, expiry_ms).filter(|name| !named.contains(name));
        let due: Vec<String> = due.map(str::to_owned).collect();
        for name in due {
            self.remove(&name);
        }
    }

    /// Returns true if a cursor would expire.
    pub(crate) fn is_due(&self, now: Timestamp, expiry_ms: u64) -> bool {
        self.due(now, expiry_ms).next().is_some()
    }

    /// Expired cursors, oldest first. A cursor does not expire while it holds records, or belongs to a queue.
    fn due(&self, now: Timestamp, expiry_ms: u64) -> impl Iterator<Item = &str> {
        let age = move |at: Timestamp| u64::try_from(now.get().saturating_sub(at.get())).unwrap_or_default();
        let is_over = move |(at, _): &&(Timestamp, String)| expiry_ms > 0 && age(*at) > expiry_ms;
        let old = self.by_time.iter().take_while(is_over).map(|(_, name)| name.as_str());
        old.filter(|name| !self.is_holding(name) && !self.belongs_to_queue(name))
    }

    /// Adapts the cursors to a recovered cluster. New holds and all queues get numbers above `number`.
    ///
    /// A position in another log is lowered to the end of that log in `ends`. The offsets of lost records will be used
    /// again, and a reader at the old position would skip the new records.
    pub(crate) fn recover(&mut self, number: u64, ends: &[stored::LogEnd]) {
        self.last_hold = self.last_hold.max(number);
        self.renumber_queues();
        for Known { cursor, .. } in self.known.values_mut() {
            if let Some(other) = ends.iter().find(|log_end| cursor.of == Some(LogId::new(log_end.log))) {
                cursor.position = cursor.position.map(|position| position.min(Offset::new(other.end)));
            }
        }
    }

    /// Adds the size of an applied cursor command to the statistics.
    pub(crate) fn count(&mut self, bytes: usize) {
        self.written += bytes as u64;
    }

    /// Executes a command of `user` at log time `now`, while the log has `range`. A refused command
    /// changes nothing.
    pub(crate) fn run(
        &mut self,
        name: String,
        action: Action,
        user: &str,
        range: OffsetRange,
        now: Timestamp,
    ) -> Result<CursorAnswer, CursorRefusal> {
        if self.queues.contains(&name) {
            return Err(CursorRefusal::OfQueue);
        }
        match action {
            Action::Queue(_) => unreachable!("commands to queues are passed to `run_queue`"),
            Action::Commit(commit) => {
                if self.repeats(&name, commit.request_id) {
                    return Ok(CursorAnswer::Committed);
                }
                self.check_commit(&name, &commit, range)?;
                let added_holds = usize::from(self.adds_hold(&name, &commit));
                self.check_room_for_holds(user, added_holds)?;
                let added_cursors = usize::from(!self.known.contains_key(&name));
                self.check_room_for_cursors(user, added_cursors)?;
                self.set(name, commit, user, now);
                Ok(CursorAnswer::Committed)
            }
            Action::Claim(stored::ClaimCursor { generation }) => {
                let current = self.known.get(&name).map_or(0, |known| known.cursor.generation);
                if generation < current {
                    return Err(CursorRefusal::Fenced { generation: current });
                }
                let added_cursors = usize::from(!self.known.contains_key(&name));
                self.check_room_for_cursors(user, added_cursors)?;
                let claimed = self.change(name, user, now, |known| known.cursor.generation = generation);
                Ok(CursorAnswer::Claimed(claimed))
            }
            Action::Delete(_) if self.is_holding(&name) => Err(CursorRefusal::Holds),
            Action::Delete(_) => {
                let removed = self.remove(&name);
                Ok(CursorAnswer::Deleted { existed: removed.is_some() })
            }
        }
    }

    /// Checks the commits that an append carries. `range` is the range that the log would have after the append.
    /// Returns the name of the first cursor that refuses its commit, with the reason; `None` if all accept.
    pub(crate) fn refuses_carried(
        &self,
        carried: &[stored::CarriedCommit],
        user: &str,
        range: OffsetRange,
    ) -> Option<(String, CursorRefusal)> {
        let mut added_cursors = 0;
        let mut added_holds = 0;
        for stored::CarriedCommit { cursor, commit } in carried {
            added_cursors += usize::from(!self.known.contains_key(cursor));
            added_holds += usize::from(commit.as_ref().is_some_and(|commit| self.adds_hold(cursor, commit)));
            let check = || {
                if let Some(commit) = commit {
                    self.check_commit(cursor, commit, range)?;
                }
                self.check_room_for_holds(user, added_holds)?;
                self.check_room_for_cursors(user, added_cursors)
            };
            if let Err(refusal) = check() {
                return Some((cursor.clone(), refusal));
            }
        }
        None
    }

    /// Applies the commits of an append that was applied.
    pub(crate) fn commit_carried(&mut self, carried: Vec<stored::CarriedCommit>, user: &str, now: Timestamp) {
        for carried_commit in carried {
            self.count(carried_commit.encoded_len());
            if let Some(commit) = carried_commit.commit {
                quipu_protocol::point!("cursor-carried");
                self.set(carried_commit.cursor.clone(), commit, user, now);
                if let Some(known) = self.known.get_mut(&carried_commit.cursor) {
                    known.is_carried = true;
                }
            }
        }
    }

    /// Returns true if one of the cursor's last commits had this `request_id`. The id 0 means that the request has none.
    fn repeats(&self, name: &str, request_id: u64) -> bool {
        let known = self.known.get(name).filter(|_| request_id != 0);
        let repeats = known.is_some_and(|known| known.recent.contains(&request_id));
        if repeats {
            quipu_protocol::point!("cursor-commit-repeated");
        }
        repeats
    }

    /// Checks the generation of a commit, its expected position, and its new position.
    fn check_commit(&self, name: &str, commit: &stored::CommitCursor, range: OffsetRange) -> Result<(), CursorRefusal> {
        if self.queues.contains(name) {
            return Err(CursorRefusal::OfQueue);
        }
        let current = self.known.get(name).map(|known| &known.cursor);
        let generation = current.map_or(0, |cursor| cursor.generation);
        if commit.generation < generation {
            quipu_protocol::point!("cursor-fenced");
            return Err(CursorRefusal::Fenced { generation });
        }
        let position = current.and_then(|cursor| cursor.position);
        let other_log = current.and_then(|cursor| cursor.of);
        let is_at_expected_position = match commit.expected {
            None => true,
            Some(Expected::PositionIs(expected)) => {
                position == Some(Offset::new(expected)) && other_log == log(commit.of)
            }
            Some(Expected::NoPosition(_)) => position.is_none(),
        };
        if !is_at_expected_position {
            return Err(CursorRefusal::Mismatch { position, of: other_log });
        }
        let is_in_this_log = commit.of == 0;
        if is_in_this_log && commit.position > range.end().get() {
            return Err(CursorRefusal::BeyondEnd { end: range.end() });
        }
        self.check_hold(name, commit, range.start())
    }

    /// Fails if `added` further cursors exceed the log's limit, or the share of `user`.
    fn check_room_for_cursors(&self, user: &str, added: usize) -> Result<(), CursorRefusal> {
        if added == 0 {
            return Ok(());
        }
        let own = count_owned(self.known.values().map(|known| &known.cursor), user);
        if !share::has_room(MAX_CURSORS, self.known.len(), own, added) {
            return Err(CursorRefusal::TooMany { limit: MAX_CURSORS as u64 });
        }
        Ok(())
    }

    /// Applies a commit that has passed all checks.
    fn set(&mut self, name: String, commit: stored::CommitCursor, user: &str, now: Timestamp) {
        quipu_protocol::point!("cursor-committed");
        let hold = if commit.hold_ms > 0 { Some(self.new_hold(commit.hold_ms)) } else { None };
        self.change(name, user, now, |known| {
            let cursor = &mut known.cursor;
            cursor.hold = hold.or(cursor.hold);
            cursor.position = Some(Offset::new(commit.position));
            cursor.of = log(commit.of);
            cursor.generation = commit.generation;
            cursor.metadata = commit.metadata;
            known.remember(commit.request_id);
        });
    }

    /// Applies `change` to a cursor, which is created if it does not exist. Also restarts the cursor's expiry, and
    /// makes `user` its owner. Returns the new state.
    fn change(&mut self, name: String, user: &str, now: Timestamp, change: impl FnOnce(&mut Known)) -> Cursor {
        let mut known = self.remove(&name).unwrap_or_default();
        let holds_for_others = holds::holds_for_others(&known.cursor, user);
        change(&mut known);
        if let Some(hold) = &mut known.cursor.hold {
            hold.is_shared = holds_for_others;
        }
        known.cursor.committed_at = now;
        user.clone_into(&mut known.cursor.owner);
        let cursor = known.cursor.clone();
        self.insert(name, known);
        cursor
    }

    fn insert(&mut self, name: String, known: Known) {
        self.bytes += bytes_of(&name, &known.cursor);
        self.by_time.insert((known.cursor.committed_at, name.clone()));
        if let Some(until) = holds::expiry(&known.cursor) {
            self.holding.insert((until, name.clone()));
        }
        if let Some(queue) = &known.queue {
            self.queues.insert(name.clone());
            self.unfinished += queue.unfinished();
        }
        self.known.insert(name, known);
        assert_eq!(self.known.len(), self.by_time.len(), "every cursor is in the order of times once");
    }

    fn remove(&mut self, name: &str) -> Option<Known> {
        let (name, known) = self.known.remove_entry(name)?;
        self.bytes -= bytes_of(&name, &known.cursor);
        if let Some(until) = holds::expiry(&known.cursor) {
            self.holding.remove(&(until, name.clone()));
        }
        if let Some(queue) = &known.queue {
            self.queues.remove(&name);
            self.unfinished -= queue.unfinished();
        }
        self.by_time.remove(&(known.cursor.committed_at, name));
        Some(known)
    }

    /// The cursor of that name.
    pub(crate) fn get(&self, name: &str) -> Option<&Cursor> {
        self.known.get(name).map(|known| &known.cursor)
    }

    /// Cursors whose names begin with `prefix` and come after `after`, by name.
    pub fn named<'a>(&'a self, prefix: &str, after: &str) -> impl Iterator<Item = (&'a str, &'a Cursor)> + use<'a> {
        let from = prefix.max(after);
        let range = self.known.range::<str, _>((std::ops::Bound::Included(from), std::ops::Bound::Unbounded));
        let after = after.to_owned();
        let following = range.filter(move |(name, _)| after.is_empty() || **name > after);
        let prefix = prefix.to_owned();
        following
            .take_while(move |(name, _)| name.starts_with(&prefix))
            .map(|(name, known)| (name.as_str(), &known.cursor))
    }

    pub(crate) fn totals(&self) -> CursorTotals {
        CursorTotals { count: self.known.len() as u64, bytes: self.bytes, entry_bytes: self.written }
    }
}

/// Number of the `cursors` that count against the share of `user`.
fn count_owned<'a>(cursors: impl Iterator<Item = &'a Cursor>, user: &str) -> usize {
    if user.is_empty() { 0 } else { cursors.filter(|cursor| cursor.owner == user).count() }
}

/// Converts a stored log id. 0 stands for the cursor's own log.
fn log(id: u64) -> Option<LogId> {
    (id != 0).then_some(LogId::new(id))
}

fn bytes_of(name: &str, cursor: &Cursor) -> u64 {
    FIXED_BYTES + (name.len() + cursor.metadata.len() + cursor.owner.len()) as u64
}

#[cfg(test)]
mod tests;
