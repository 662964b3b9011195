//! Calls to cursors and holds, with their answers.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Requests to a cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CursorCall {
    /// Moves it, or creates it.
    Commit {
        /// New position.
        position: u64,
        /// New generation. The commit is refused if that of the cursor is higher.
        generation: u64,
        /// Expected position, if it is compared: `Some(None)` for no position, or no cursor.
        expected: Option<Option<u64>>,
    },
    /// Claims it, or creates it without a position.
    Claim {
        /// New generation. The claim is refused if that of the cursor is higher.
        generation: u64,
    },
    /// Reads it.
    Get,
    /// Deletes it.
    Delete,
    /// The cursor may expire from here on. No client makes this call, and it has no answer.
    Expire,
}

/// Answers of a cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CursorAnswer {
    /// It was moved.
    Committed,
    /// It exists, after a claim or a read.
    Is {
        /// Its position, if it has one.
        position: Option<u64>,
        /// Its generation.
        generation: u64,
    },
    /// It does not exist.
    Missing,
    /// It was deleted.
    Deleted {
        /// True if it existed.
        existed: bool,
    },
    /// Refused: its generation is higher.
    Fenced {
        /// That generation.
        generation: u64,
    },
    /// Refused: it has another position.
    Mismatch {
        /// That position.
        position: Option<u64>,
    },
}

/// Requests that concern the hold of a cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HoldCall {
    /// Begins a hold with a new number, in place of any other.
    Begin {
        /// First offset to keep.
        offset: u64,
        /// True if the hold may expire during the run.
        ends: bool,
    },
    /// Commits the cursor, which moves its hold if that is active.
    Move {
        /// New position.
        offset: u64,
    },
    /// Releases the hold if it has this number.
    Release {
        /// Number of the hold.
        number: u64,
    },
    /// Reads it.
    Get,
    /// Trims the log, unless a cursor holds the records.
    Trim {
        /// First offset to keep.
        to: u64,
    },
}

/// Answers that concern the hold of a cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HoldAnswer {
    /// The cursor was committed.
    Committed,
    /// The hold is active.
    Active {
        /// Its number.
        number: u64,
        /// First offset that it keeps.
        offset: u64,
    },
    /// The cursor has no active hold.
    Inactive,
    /// The release was applied.
    Released {
        /// True if it has ended a hold.
        existed: bool,
    },
    /// The log was trimmed, since no cursor holds the records.
    Trimmed {
        /// The new start offset.
        start: u64,
    },
    /// The log was not trimmed: this cursor, among others, holds the records.
    Held {
        /// First offset that it keeps.
        offset: u64,
    },
}

impl fmt::Display for CursorCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Commit { position, generation, expected } => {
                write!(f, "commit {position} under generation {generation}")?;
                match expected {
                    None => Ok(()),
                    Some(None) => write!(f, " if it has no position"),
                    Some(Some(expected)) => write!(f, " if it is at {expected}"),
                }
            }
            Self::Claim { generation } => write!(f, "claim under generation {generation}"),
            Self::Get => write!(f, "where is it?"),
            Self::Delete => write!(f, "delete"),
            Self::Expire => write!(f, "may expire"),
        }
    }
}

impl fmt::Display for CursorAnswer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Committed => write!(f, "committed"),
            Self::Is { position: Some(position), generation } => write!(f, "at {position}, generation {generation}"),
            Self::Is { position: None, generation } => write!(f, "nowhere, generation {generation}"),
            Self::Missing => write!(f, "there is none"),
            Self::Deleted { existed: true } => write!(f, "deleted"),
            Self::Deleted { existed: false } => write!(f, "there was none"),
            Self::Fenced { generation } => write!(f, "refused: its generation is {generation}"),
            Self::Mismatch { position: Some(position) } => write!(f, "refused: it is at {position}"),
            Self::Mismatch { position: None } => write!(f, "refused: it has no position"),
        }
    }
}

impl fmt::Display for HoldCall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Begin { offset, ends: false } => write!(f, "hold from {offset}"),
            Self::Begin { offset, ends: true } => write!(f, "hold from {offset}, for a short time"),
            Self::Move { offset } => write!(f, "move to {offset}"),
            Self::Release { number } => write!(f, "release hold {number}"),
            Self::Get => write!(f, "is it active?"),
            Self::Trim { to } => write!(f, "trim to {to}"),
        }
    }
}

impl fmt::Display for HoldAnswer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Committed => write!(f, "committed"),
            Self::Active { number, offset } => write!(f, "hold {number} is active from {offset}"),
            Self::Inactive => write!(f, "not active"),
            Self::Released { existed: true } => write!(f, "released"),
            Self::Released { existed: false } => write!(f, "nothing was released"),
            Self::Trimmed { start } => write!(f, "trimmed to {start}"),
            Self::Held { offset } => write!(f, "refused: held from {offset}"),
        }
    }
}
