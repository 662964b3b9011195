//! The cursors in a snapshot of their log. Decoding checks every bound.

use std::ops::RangeInclusive;

use quipu_formats::stored;
use quipu_protocol::{CursorName, LogId, Offset, OffsetRange, QueueName, Timestamp};
use quipu_raft::machine::MachineError;
use quipu_raft::types::{Cursor, CursorHold, HoldState};

use super::holds::{self, MAX_HOLDS};
use super::{Cursors, Known, MAX_CURSORS, MAX_QUEUES, REMEMBERED_COMMITS, log};
use crate::log::queue::Queue;

/// Upper bound of the size of a log's cursor commands. Larger values are corrupt.
const MAX_WRITTEN_BYTES: u64 = 1 << 62;

/// Upper bound of the number of a hold. Larger values are corrupt.
const MAX_HOLD_NUMBER: u64 = 1 << 62;

impl Cursors {
    /// Writes the cursors into a snapshot, by name.
    pub(crate) fn snapshot(&self, snapshot: &mut stored::LogState) {
        let cursor = |(name, Known { cursor, recent, is_carried, queue }): (&String, &Known)| stored::Cursor {
            name: name.clone(),
            position: cursor.position.map(Offset::get),
            of: cursor.of.map_or(0, LogId::get),
            generation: cursor.generation,
            metadata: cursor.metadata.clone(),
            committed_at: cursor.committed_at.get(),
            recent: recent.iter().copied().collect(),
            owner: cursor.owner.clone(),
            is_carried: *is_carried,
            queue: queue.as_deref().map(Queue::snapshot),
            hold: cursor.hold.map(|CursorHold { number, ms, state, is_shared }| stored::CursorHold {
                number,
                ms,
                state: state.into(),
                is_shared,
            }),
        };
        snapshot.cursors = self.known.iter().map(cursor).collect();
        snapshot.cursor_bytes = self.written;
        snapshot.last_hold = self.last_hold;
    }

    /// Takes the cursors out of a snapshot that contains the log's start and end.
    pub(crate) fn from_snapshot(state: &mut stored::LogState) -> Result<Self, MachineError> {
        let snapshot = std::mem::take(&mut state.cursors);
        let written = state.cursor_bytes;
        if snapshot.len() > MAX_CURSORS {
            return Err(refuse(format!("{} cursors", snapshot.len())));
        }
        if written > MAX_WRITTEN_BYTES {
            return Err(refuse(format!("{written} bytes of commands are more than there can be")));
        }
        let mut cursors = Self { written, last_hold: state.last_hold, ..Self::default() };
        for cursor in snapshot {
            if cursors.known.last_key_value().is_some_and(|(last, _)| *last >= cursor.name) {
                return Err(refuse(format!("{:?} is not in its place", cursor.name)));
            }
            if cursor.recent.len() > REMEMBERED_COMMITS {
                return Err(refuse(format!("{:?} has {} commits", cursor.name, cursor.recent.len())));
            }
            let decode = |hold: stored::CursorHold| match HoldState::try_from(hold.state) {
                Ok(state) => Ok(CursorHold { number: hold.number, ms: hold.ms, state, is_shared: hold.is_shared }),
                Err(error) => Err(refuse(format!("the hold of {:?}: {error}", cursor.name))),
            };
            let range = OffsetRange::new(Offset::new(state.start), Offset::new(state.end));
            let queue = cursor.queue.map(|queue| Queue::from_snapshot(queue, range)).transpose()?;
            let known = Known {
                queue: queue.map(Box::new),
                cursor: Cursor {
                    hold: cursor.hold.map(decode).transpose()?,
                    position: cursor.position.map(Offset::new),
                    of: log(cursor.of),
                    generation: cursor.generation,
                    metadata: cursor.metadata,
                    committed_at: Timestamp::new(cursor.committed_at),
                    owner: cursor.owner,
                },
                recent: cursor.recent.into(),
                is_carried: cursor.is_carried,
            };
            cursors.insert(cursor.name, known);
        }
        cursors.check_holds(state.start..=state.end)?;
        cursors.check_queues()?;
        Ok(cursors)
    }

    /// Checks that the queues of a snapshot agree with their cursors.
    fn check_queues(&self) -> Result<(), MachineError> {
        if self.queues.len() > MAX_QUEUES {
            return Err(refuse(format!("{} queues", self.queues.len())));
        }
        for (name, queue) in self.queues() {
            let cursor = &self.known[name].cursor;
            let is_named = name.strip_prefix(CursorName::QUEUES).is_some_and(|name| name.parse::<QueueName>().is_ok());
            let is_at_position = cursor.of.is_none() && cursor.position == Some(queue.position());
            if !is_named || !is_at_position || queue.number > self.last_hold {
                return Err(refuse(format!("{name:?} cannot be the position of the queue {}", queue.number)));
            }
        }
        Ok(())
    }

    /// Checks the holds of a snapshot whose log has these `positions`.
    fn check_holds(&self, positions: RangeInclusive<u64>) -> Result<(), MachineError> {
        if self.holding.len() > MAX_HOLDS || self.last_hold > MAX_HOLD_NUMBER {
            return Err(refuse(format!(
                "{} holds, the last one with the number {}",
                self.holding.len(),
                self.last_hold
            )));
        }
        for (name, cursor) in self.named("", "") {
            let is_numbered = cursor.hold.is_none_or(|hold| (1..=self.last_hold).contains(&hold.number));
            let is_inside = cursor.of.is_none() && cursor.position.is_some_and(|at| positions.contains(&at.get()));
            let is_active = holds::expiry(cursor).is_some();
            if !is_numbered || (is_active && !is_inside) {
                return Err(refuse(format!(
                    "{name:?} cannot have the hold {:?} at {:?}",
                    cursor.hold, cursor.position
                )));
            }
        }
        Ok(())
    }
}

fn refuse(reason: String) -> MachineError {
    MachineError::new("the cursors of a log's snapshot", reason)
}
