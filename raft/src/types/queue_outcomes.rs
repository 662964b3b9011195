//! Outcomes of commands to a work queue, as the state machine of its log reports them to the proposer.

use quipu_protocol::{CursorRefusal, Offset, OffsetRange, v1};

/// Result of a command to a queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QueueAnswer {
    /// The command was applied.
    Done {
        /// False if everything was as requested before.
        changed: bool,
    },
    /// A worker's step was applied.
    Worked(Worked),
}

/// Result of a worker's step.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Worked {
    /// Outcome of each acknowledgement.
    pub outcomes: Vec<v1::AcknowledgementOutcome>,
    /// The offsets that are locked for the worker's request, in order. Some may have no record.
    pub locked: Vec<LockedOffset>,
    /// Duration of these locks, in ms.
    pub lock_ms: u64,
    /// Number of deliveries after which a job becomes a dead letter.
    pub max_attempts: u32,
}

/// An offset that is locked for a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LockedOffset {
    /// The offset.
    pub offset: Offset,
    /// Number of this delivery, from 1.
    pub attempt: u32,
}

/// Reason why a command to a queue was refused. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QueueRefusal {
    /// There is no such queue.
    #[error("the log has no queue of that name: see `quipu queue list`, or run `quipu queue create`")]
    Unknown,
    /// The queue exists with other settings than those for its creation.
    #[error("it exists with other settings: see `quipu queue describe`, or run `quipu queue alter`")]
    OtherConfig,
    /// An ordinary cursor has the name of the queue's cursor.
    #[error("an ordinary cursor has the name that the queue needs for its position: delete it, or choose another name")]
    NameInUse,
    /// The log, or the user in it, has as many queues as it may have.
    #[error("the log cannot have another one: max_queues is {limit}, and a user may have as many as are still free")]
    TooMany {
        /// Maximum number of queues.
        limit: u64,
    },
    /// There is no room for the queue's cursor or its hold.
    #[error("it needs a cursor: {0}")]
    Cursor(CursorRefusal),
    /// The command would lose dead letters.
    #[error(
        "{count} dead letters are not in their log yet, and would be lost: try again, or see `quipu queue describe` for \
         the reason"
    )]
    UnstoredDeadLetters {
        /// Their number.
        count: u64,
    },
    /// The queue cannot begin at this offset.
    #[error("it cannot begin at offset {offset}: the log starts at {} and ends at {}", range.start(), range.end())]
    OutOfRange {
        /// The requested offset.
        offset: Offset,
        /// The log's range.
        range: OffsetRange,
    },
}

impl QueueRefusal {
    /// Returns the error with which a node refuses a request about `queue`.
    pub fn for_client(self, queue: &str) -> v1::Error {
        use v1::queue_refused::Reason;
        let reason = match self {
            Self::Unknown => Reason::UnknownQueue,
            Self::OtherConfig => Reason::OtherConfig,
            Self::NameInUse => Reason::NameInUse,
            Self::TooMany { .. } | Self::Cursor(_) => Reason::TooMany,
            Self::UnstoredDeadLetters { .. } => Reason::UnstoredDeadLetters,
            Self::OutOfRange { .. } => Reason::OutOfRange,
        };
        v1::Error::queue_refused(queue, reason, self)
    }
}
