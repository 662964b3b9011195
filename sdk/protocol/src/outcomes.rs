//! Outcomes that a log decides and a client receives unchanged.

use crate::v1::cursor_refused::Reason;
use crate::{LogId, Offset, OffsetRange, v1};

/// The common ending of the error messages about the limits of cursors and of holds.
pub(crate) const SHARE: &str = "and a user may have as many as are still free. `quipu cursor list` names the owners";

/// Final outcome of an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resolution {
    /// The records were appended, at these offsets.
    Appended(OffsetRange),
    /// The records were not appended, and never will be.
    NotAppended,
    /// The outcome is no longer known: the producer has expired, or has appended too much since.
    Forgotten,
}

/// Reason why a cursor rejected a change. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CursorRefusal {
    /// The cursor was claimed under a higher generation, so that it belongs to another client.
    #[error("it was claimed under generation {generation}, which is higher")]
    Fenced {
        /// The cursor's generation.
        generation: u64,
    },
    /// The cursor is not at the expected position: another client has moved it.
    #[error("it is at {}, and not where it was expected to be", or_nowhere(*.position))]
    Mismatch {
        /// Its position; `None` if it has none or does not exist.
        position: Option<Offset>,
        /// The log that the position belongs to, if it is not the cursor's own.
        of: Option<LogId>,
    },
    /// The position lies beyond the log's end.
    #[error("the position lies beyond the log's end, which is {end}")]
    BeyondEnd {
        /// The end.
        end: Offset,
    },
    /// The log, or the user in it, has as many cursors as it may have. Delete some, or wait until some expire.
    #[error("the log cannot have another one: max_cursors is {limit}, {SHARE}")]
    TooMany {
        /// Maximum number of cursors.
        limit: u64,
    },
    /// The cursor would hold records that are trimmed already.
    #[error("it cannot hold trimmed records: the log starts at {start}")]
    HoldBeforeStart {
        /// The log's start.
        start: Offset,
    },
    /// The cursor would hold a position in another log. Hold it with a cursor of that log.
    #[error("it can hold only the log that stores it")]
    HoldOfOtherLog,
    /// The log, or the user in it, has as many active holds as it may have.
    #[error("the log cannot have another hold: max_holds is {limit}, {SHARE}")]
    TooManyHolds {
        /// Maximum number of active holds.
        limit: u64,
    },
    /// A cursor with an active hold cannot be deleted.
    #[error("it holds records: release its hold first")]
    Holds,
    /// The cursor is the position of a queue.
    #[error("it is the position of a queue: use `quipu queue seek` or `quipu queue delete`")]
    OfQueue,
}

impl v1::CursorRefused {
    /// Returns the reason; `None` if this version does not know it.
    pub fn refusal(&self) -> Option<CursorRefusal> {
        Some(match self.reason? {
            Reason::Fenced(v1::CursorFenced { generation }) => CursorRefusal::Fenced { generation },
            Reason::Mismatch(v1::CursorMismatch { position, of }) => CursorRefusal::Mismatch {
                position: position.map(Offset::new),
                of: Some(of).filter(|of| *of != 0).map(LogId::new),
            },
            Reason::BeyondEnd(v1::CursorBeyondEnd { end }) => CursorRefusal::BeyondEnd { end: Offset::new(end) },
            Reason::TooMany(v1::TooManyCursors { limit }) => CursorRefusal::TooMany { limit },
            Reason::HoldBeforeStart(log) => CursorRefusal::HoldBeforeStart { start: Offset::new(log.start) },
            Reason::HoldOfOtherLog(_) => CursorRefusal::HoldOfOtherLog,
            Reason::TooManyHolds(v1::TooManyHolds { limit }) => CursorRefusal::TooManyHolds { limit },
            Reason::Holds(_) => CursorRefusal::Holds,
            Reason::OfQueue(_) => CursorRefusal::OfQueue,
        })
    }
}

impl v1::Error {
    /// Returns the error with which a node refuses a command for `cursor`.
    pub fn of_cursor(cursor: &str, refusal: CursorRefusal) -> Self {
        let reason = match refusal {
            CursorRefusal::Fenced { generation } => Reason::Fenced(v1::CursorFenced { generation }),
            CursorRefusal::Mismatch { position, of } => {
                let position = position.map(Offset::get);
                let of = of.map_or(0, LogId::get);
                Reason::Mismatch(v1::CursorMismatch { position, of })
            }
            CursorRefusal::BeyondEnd { end } => Reason::BeyondEnd(v1::CursorBeyondEnd { end: end.get() }),
            CursorRefusal::TooMany { limit } => Reason::TooMany(v1::TooManyCursors { limit }),
            CursorRefusal::HoldBeforeStart { start } => {
                Reason::HoldBeforeStart(v1::HoldBeforeStart { start: start.get() })
            }
            CursorRefusal::HoldOfOtherLog => Reason::HoldOfOtherLog(v1::HoldOfOtherLog {}),
            CursorRefusal::TooManyHolds { limit } => Reason::TooManyHolds(v1::TooManyHolds { limit }),
            CursorRefusal::Holds => Reason::Holds(v1::CursorHolds {}),
            CursorRefusal::OfQueue => Reason::OfQueue(v1::CursorOfQueue {}),
        };
        Self::cursor_refused(cursor, reason)
    }
}

fn or_nowhere(position: Option<Offset>) -> String {
    position.map_or_else(|| "no position".to_owned(), |position| position.to_string())
}
