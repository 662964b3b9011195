//! A log's readable range, in half-open offsets.
//!
//! ```text
//!   trimmed │ readable             │ next append
//!   0 … 41  │ 42 … 97              │ 98
//!           └ start                └ end
//! ```
//!
//! Independent of Raft: only committed records have offsets.

use serde::{Deserialize, Serialize};

use crate::{ClusterId, LogId};

/// Position of a record in its log; contiguous from 0.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, derive_more::Display,
)]
#[serde(transparent)]
pub struct Offset(u64);

impl Offset {
    /// The first offset of every log.
    pub const ZERO: Self = Self(0);

    /// Wraps a number from the network, a disk or a command line.
    pub const fn new(value: u64) -> Self {
        Self(value)
    }

    /// The number, for the network, a disk or a text.
    pub const fn get(self) -> u64 {
        self.0
    }

    /// The offset of the record after this one.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0 + 1)
    }

    /// The offset `count` records further on.
    #[must_use]
    pub const fn advance(self, count: u64) -> Self {
        Self(self.0 + count)
    }

    /// Number of records in `earlier..self`.
    pub const fn since(self, earlier: Self) -> u64 {
        debug_assert!(earlier.0 <= self.0, "an offset counts from an earlier one");
        self.0 - earlier.0
    }
}

/// Place of a reader in one log. Save this instead of an offset: an offset alone would also fit a
/// later log of the same name, a log of another cluster, or records that replaced lost ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Position {
    /// Id of the cluster.
    pub cluster: ClusterId,
    /// Id of the log.
    pub log: LogId,
    /// Offset of the next record to read.
    pub next: Offset,
}

/// The records `start..end`; empty when both are equal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, derive_more::Display)]
#[display("{start}..{end}")]
pub struct OffsetRange {
    start: Offset,
    end: Offset,
}

impl OffsetRange {
    /// The range `start..end`.
    ///
    /// # Panics
    /// If `end < start`, which is a programming error.
    pub const fn new(start: Offset, end: Offset) -> Self {
        assert!(start.0 <= end.0, "a range ends where it starts or later");
        Self { start, end }
    }

    /// The first offset inside.
    pub const fn start(self) -> Offset {
        self.start
    }

    /// The first offset after it.
    pub const fn end(self) -> Offset {
        self.end
    }

    /// Number of records in the range.
    pub const fn count(self) -> u64 {
        self.end.since(self.start)
    }

    /// Returns true if the range contains no record.
    pub const fn is_empty(self) -> bool {
        self.start.0 == self.end.0
    }

    /// Returns true if the range contains the record at `offset`.
    pub const fn contains(self, offset: Offset) -> bool {
        self.start.0 <= offset.0 && offset.0 < self.end.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saved_position_has_a_stable_form() {
        let position = Position { cluster: ClusterId::new(0xab), log: LogId::new(7), next: Offset::new(42) };
        let saved = r#"{"cluster":"00000000000000ab","log":7,"next":42}"#;
        assert_eq!(serde_json::to_string(&position).unwrap(), saved);
        assert_eq!(serde_json::from_str::<Position>(saved).unwrap(), position);
    }
}
