//! The part of a log that a reader sees while transactions are open.

use quipu_protocol::{Offset, OffsetRange};

/// The records of transactions that a reader gets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Isolation {
    /// Only records of committed transactions, up to the last stable offset.
    #[default]
    Committed,
    /// Also records of open and aborted transactions. In the archive, the aborted records are already gone. Only
    /// Kafka's clients can ask for this level.
    Uncommitted,
}

/// The offsets of a log: `start <= stable_end <= end`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Deref)]
pub struct LogRange {
    /// From the start to the end.
    #[deref]
    pub offsets: OffsetRange,
    /// The last stable offset: the first one of the oldest open transaction, or else the end.
    pub stable_end: Offset,
}

impl LogRange {
    /// Returns true if a read may begin at `offset`: from the start up to and including the end.
    pub fn admits(&self, offset: Offset) -> bool {
        (self.offsets.start()..=self.offsets.end()).contains(&offset)
    }

    /// Returns the offset at which a reader with this `isolation` has to wait.
    pub fn end_for(&self, isolation: Isolation) -> Offset {
        match isolation {
            Isolation::Committed => self.stable_end,
            Isolation::Uncommitted => self.offsets.end(),
        }
    }
}

/// The condition that ends the wait of a reader.
#[derive(Clone, Copy, Debug)]
pub struct Awaited {
    /// Offset of the next record that the reader wants.
    pub offset: Offset,
    /// Decides when that record can be read.
    pub isolation: Isolation,
    /// The log's range as the reader last saw it. If this is set, a change of the range also ends the wait.
    pub known_range: Option<LogRange>,
}

impl Awaited {
    /// Returns true if the wait ends in a log with this range.
    pub fn is_met_by(&self, range: LogRange) -> bool {
        let has_record = range.end_for(self.isolation) > self.offset;
        has_record || self.known_range.is_some_and(|known| known != range)
    }
}
