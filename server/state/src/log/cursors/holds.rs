//! Holds: a cursor keeps the records of its log from its position on.
//!
//! ```text
//!   start        cursor "replica-7"            end
//!   │────────────│─────────────────────────────│
//!   └ trimmable ─┘ kept
//!
//!   commit with a duration ─▶ active ─┬▶ released
//!                              ▲   │  ├▶ expired         no commit or claim in time
//!          commit: it moves,   └───┘  ├▶ too many bytes  a trim reaches it above the log's limit
//!          and its time restarts      └▶ trimmed         a trim is forced, or its only user was deleted
//! ```
//!
//! An ended hold stays with its cursor, and shows why it has ended. Each commit with a duration begins a hold with a
//! new number. A release names that number, so that a delayed release cannot end a newer hold.
//!
//! # Invariant
//! `start <= position <= end` in the cursor's own log while its hold is active.

use quipu_formats::stored;
use quipu_protocol::{CursorRefusal, Offset, Timestamp, point};
use quipu_raft::types::{Cursor, CursorHold, Hold, HoldState};

use super::{Cursors, count_owned};
use crate::share;

/// Maximum number of active holds of a log.
pub const MAX_HOLDS: usize = 100;

/// Log time at which the hold of `cursor` expires, if it is active.
pub(super) fn expiry(cursor: &Cursor) -> Option<Timestamp> {
    let hold = cursor.hold.filter(|hold| hold.state == HoldState::Active)?;
    Some(Timestamp::new(cursor.committed_at.get().saturating_add_unsigned(hold.ms)))
}

/// Returns true if `cursor` holds records for a user other than `user`.
pub(super) fn holds_for_others(cursor: &Cursor, user: &str) -> bool {
    let active = cursor.hold.filter(|hold| hold.state == HoldState::Active);
    active.is_some_and(|hold| hold.is_shared || cursor.owner != user)
}

impl Cursors {
    /// The active holds, in the order of their expiry.
    pub(crate) fn holds(&self) -> impl Iterator<Item = Hold> {
        self.holding.iter().filter_map(|(_, name)| self.hold_of(name))
    }

    /// The hold of a cursor, if it is active.
    pub(crate) fn hold_of(&self, name: &str) -> Option<Hold> {
        let cursor = self.get(name)?;
        Some(Hold {
            until: expiry(cursor)?,
            offset: cursor.position?,
            cursor: name.to_owned(),
            owner: cursor.owner.clone(),
            is_shared: cursor.hold?.is_shared,
            is_checkpoint: false,
        })
    }

    /// Ends the holds that have expired by the log time `now`.
    pub(crate) fn expire_holds(&mut self, now: Timestamp) {
        while let Some((_, name)) = self.holding.first().filter(|(until, _)| *until <= now).cloned() {
            point!("hold-expired");
            self.end_hold(&name, HoldState::Expired);
        }
    }

    /// Ends the active hold of a cursor if the hold has this `number`. The number 0 matches any hold. Returns true if a
    /// hold was ended.
    pub(crate) fn release(&mut self, name: &str, number: u64) -> bool {
        let hold = self.get(name).and_then(|cursor| cursor.hold).filter(|hold| hold.state == HoldState::Active);
        let is_named_hold = hold.is_some_and(|hold| number == 0 || number == hold.number);
        if is_named_hold {
            self.end_hold(name, HoldState::Released);
        }
        is_named_hold
    }

    /// Ends the active hold of a cursor for the reason `state`.
    pub(crate) fn end_hold(&mut self, name: &str, state: HoldState) {
        let Some(mut known) = self.remove(name) else { return };
        known.cursor.hold = known.cursor.hold.map(|hold| CursorHold { state, ..hold });
        self.insert(name.to_owned(), known);
    }

    pub(super) fn is_holding(&self, name: &str) -> bool {
        self.get(name).and_then(expiry).is_some()
    }

    pub(super) fn new_hold(&mut self, ms: u64) -> CursorHold {
        CursorHold { number: self.new_number(), ms, state: HoldState::Active, is_shared: false }
    }

    /// Returns a number for a hold or a queue, which the log has never used.
    pub(super) fn new_number(&mut self) -> u64 {
        self.last_hold += 1;
        self.last_hold
    }

    /// Returns true if `commit` begins a hold on a cursor that has no active one.
    pub(super) fn adds_hold(&self, name: &str, commit: &stored::CommitCursor) -> bool {
        commit.hold_ms > 0 && !self.is_holding(name)
    }

    /// Fails if `added` further holds exceed the log's limit, or the share of `user`.
    pub(super) fn check_room_for_holds(&self, user: &str, added: usize) -> Result<(), CursorRefusal> {
        if added == 0 {
            return Ok(());
        }
        let own = count_owned(self.holding.iter().filter_map(|(_, name)| self.get(name)), user);
        if !share::has_room(MAX_HOLDS, self.holding.len(), own, added) {
            return Err(CursorRefusal::TooManyHolds { limit: MAX_HOLDS as u64 });
        }
        Ok(())
    }

    /// If the cursor has an active hold after `commit`, checks that the position can be held: it has to be in this log,
    /// and not before the log's `start`.
    pub(super) fn check_hold(
        &self,
        name: &str,
        commit: &stored::CommitCursor,
        start: Offset,
    ) -> Result<(), CursorRefusal> {
        if commit.hold_ms == 0 && !self.is_holding(name) {
            Ok(())
        } else if commit.of != 0 {
            Err(CursorRefusal::HoldOfOtherLog)
        } else if commit.position < start.get() {
            Err(CursorRefusal::HoldBeforeStart { start })
        } else {
            Ok(())
        }
    }
}
