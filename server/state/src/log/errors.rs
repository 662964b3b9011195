//! Errors of a log, by operation.

use std::sync::Arc;

use quipu_protocol::{CursorRefusal, NodeId, Offset, OffsetRange, ProducerEpoch, ReplicaId, Sequence, WriterEpoch};
use quipu_raft::group::{ProposeError, StopReason};
use quipu_raft::types::Hold;
use quipu_storage::KvError;
use quipu_storage::journal::{self, LowSpace};

use super::offsets::RowsError;
use super::producers::PRODUCER_ACTIVE_MS;

/// Errors that every command to a log can return.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    /// Another replica leads. Nothing was changed.
    #[error("another replica leads: {leader:?}")]
    NotLeader {
        /// The leader, if it is known here.
        leader: Option<(ReplicaId, NodeId)>,
    },
    /// A queue is full. Nothing was changed.
    #[error("overloaded: {bound} ({limit}) is reached")]
    Overloaded {
        /// Name of the limit.
        bound: &'static str,
        /// Value of the limit, in its unit.
        limit: u64,
    },
    /// The disk of the leader, or of a follower that it needs for a majority, is nearly full. Nothing
    /// was changed. Trims and releases of holds still work.
    #[error(
        "the disk is nearly full: {free} bytes are free, {bound} are required (low_space_bytes and a file of the journal)"
    )]
    NoSpace {
        /// Node of that follower; `None` for the leader's own disk.
        follower: Option<NodeId>,
        /// Free bytes.
        free: u64,
        /// Required free bytes.
        bound: u64,
    },
    /// No majority responded in time, and the command was not proposed. Nothing was changed.
    #[error("no majority of the replicas responds")]
    Unavailable,
    /// The command was proposed. It is unknown if it was applied or will be.
    #[error("the outcome is unknown: the command may have been applied")]
    OutcomeUnknown,
    /// The replica has stopped. Nothing was changed.
    #[error("the replica stopped: {0}")]
    Stopped(StopReason),
}

impl CommandError {
    /// Returns true if this call changed nothing and never will.
    pub fn has_no_side_effects(&self) -> bool {
        !matches!(self, Self::OutcomeUnknown)
    }
}

impl From<ProposeError> for CommandError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotLeader { leader } => Self::NotLeader { leader },
            ProposeError::OutcomeUnknown => Self::OutcomeUnknown,
            ProposeError::Stopped(reason) => Self::Stopped(reason),
        }
    }
}

impl From<LowSpace> for CommandError {
    fn from(LowSpace { free, bound }: LowSpace) -> Self {
        Self::NoSpace { follower: None, free, bound }
    }
}

/// Errors of an append. Nothing was changed, unless a [`CommandError`] leaves the outcome open.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AppendError {
    /// The append was not proposed, or its outcome is unknown.
    #[error(transparent)]
    Command(#[from] CommandError),
    /// The batch is larger than an entry may be.
    #[error("the batch has {actual} bytes: {bound} is {limit}")]
    TooLarge {
        /// Name of the limit.
        bound: &'static str,
        /// Value of the limit in bytes.
        limit: u64,
        /// Size of the batch in bytes.
        actual: u64,
    },
    /// Another holder has acquired the log's writer epoch.
    #[error("the writer is fenced: {holder:?} holds epoch {current}")]
    Fenced {
        /// Current epoch.
        current: WriterEpoch,
        /// Holder of the current epoch.
        holder: String,
    },
    /// The writer epoch has never been acquired.
    #[error("the writer epoch was never acquired: the log's current epoch is {current}")]
    EpochAhead {
        /// Current epoch; 0 if there is none.
        current: WriterEpoch,
    },
    /// The log requires a writer epoch.
    #[error("this log requires a writer epoch")]
    WriterRequired,
    /// The log does not end at the expected offset.
    #[error("the log ends at {end}")]
    OffsetMismatch {
        /// End of the log.
        end: Offset,
    },
    /// A cursor refused the commit that the append carries.
    #[error("cursor {cursor:?}: {refusal}")]
    CursorRefused {
        /// Name of the cursor.
        cursor: String,
        /// Reason for the refusal.
        refusal: CursorRefusal,
    },
    /// The producer id is in use under a newer epoch.
    #[error("the producer is fenced by epoch {current}")]
    ProducerFenced {
        /// Newer epoch.
        current: ProducerEpoch,
    },
    /// The batch neither follows the producer's last append nor repeats a remembered one.
    #[error("the batch is out of sequence: expected sequence {expected}")]
    OutOfSequence {
        /// Next expected sequence.
        expected: Sequence,
    },
    /// The log does not remember the producer.
    #[error("the log does not remember the producer")]
    UnknownProducer,
    /// The log has forgotten the producer since the batch was proposed. If the batch is sent again, the leader first
    /// searches the records for it.
    #[error("the log has just forgotten the producer, and may have this batch already: send it again")]
    NotSearched,
    /// The log remembers too many active producers, in all or of this user. The same batch is accepted once some of them
    /// are idle.
    #[error(
        "too many producers have appended to the log in the last {} minutes, in all or for this user (max_producers: \
         {limit} slots, 3 for a new producer): append more with each producer, or without idempotence",
        PRODUCER_ACTIVE_MS / 60_000
    )]
    TooManyProducers {
        /// Maximum number of slots. A remembered append takes one, and a producer two more.
        limit: u64,
    },
    /// The transaction has already ended in this log, or an earlier transaction of its producer is still open here. On
    /// a retry, the leader asks the coordinator.
    #[error("the transaction is not open in this log")]
    TransactionNotOpen,
    /// The batch's header cannot be decoded: it was not validated.
    #[error("the batch's header cannot be read")]
    Malformed,
}

impl AppendError {
    /// Returns true if this call did not append the batch and never will.
    pub fn has_no_side_effects(&self) -> bool {
        match self {
            Self::Command(error) => error.has_no_side_effects(),
            _ => true,
        }
    }
}

/// Errors of a cursor command.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CursorError {
    /// The cursor refused the command. Nothing was changed.
    #[error(transparent)]
    Refused(#[from] CursorRefusal),
    /// The command was not proposed, or its outcome is unknown.
    #[error(transparent)]
    Command(#[from] CommandError),
}

/// Errors of a command that may carry its caller's writer epoch.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WriterCommandError {
    /// Another holder has acquired the writer epoch. Nothing was changed.
    #[error("the writer is fenced: {holder:?} holds epoch {current}")]
    Fenced {
        /// The log's writer epoch.
        current: WriterEpoch,
        /// Name of its holder.
        holder: String,
    },
    /// The command's writer epoch was never acquired. Nothing was changed.
    #[error("that writer epoch was never acquired: the log's is {current}")]
    EpochAhead {
        /// The log's writer epoch; 0 if there is none.
        current: WriterEpoch,
    },
    /// The command was not proposed, or its outcome is unknown.
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

/// Errors of a trim.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TrimError {
    /// The trim would delete records that cursors hold. Nothing was changed.
    #[error("the trim would delete records that cursors hold")]
    Held(Vec<Hold>),
    /// The trim was fenced or not proposed, or its outcome is unknown.
    #[error(transparent)]
    Command(#[from] WriterCommandError),
}

/// Errors of a read.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ReadError {
    /// The offset is outside of `start..=end`.
    #[error("offset out of range: this replica has {range}")]
    OutOfRange {
        /// Offsets that this replica has.
        range: OffsetRange,
    },
    /// Too many client reads wait for this node's disk. Retry later.
    #[error("too many reads wait: {bound} is {limit}")]
    Overloaded {
        /// Name of the limit.
        bound: &'static str,
        /// Value of the limit, in reads.
        limit: u64,
    },
    /// The disk or the metadata store failed. Nothing is known to be damaged.
    #[error("the log cannot be read now: {0}")]
    Unavailable(#[source] Arc<dyn std::error::Error + Send + Sync>),
    /// The object store has lost the records.
    #[error("the object store has lost {offsets}")]
    Lost {
        /// All consecutive offsets that are lost.
        offsets: OffsetRange,
    },
    /// The stored data is not what was written.
    #[error("the log cannot be read: {0}")]
    Storage(#[source] Arc<dyn std::error::Error + Send + Sync>),
}

impl From<journal::ReadError> for ReadError {
    fn from(error: journal::ReadError) -> Self {
        match error {
            journal::ReadError::Overloaded { bound, limit } => Self::Overloaded { bound, limit },
            journal::ReadError::Disk(_)
            | journal::ReadError::Index(KvError::Closed | KvError::Engine { .. } | KvError::Lost) => {
                Self::Unavailable(Arc::new(error))
            }
            error => Self::storage(error),
        }
    }
}

impl From<RowsError> for ReadError {
    fn from(error: RowsError) -> Self {
        match error {
            RowsError::Kv(KvError::Closed | KvError::Engine { .. } | KvError::Lost) => {
                Self::Unavailable(Arc::new(error))
            }
            error => Self::storage(error),
        }
    }
}

impl ReadError {
    /// Returns the error for a read that fails now for `reason`, while nothing is known to be damaged.
    pub fn unavailable(reason: impl Into<String>) -> Self {
        Self::Unavailable(Arc::new(std::io::Error::other(reason.into())))
    }

    /// Returns the error for stored data that is not what was written, with `error` as its source.
    pub fn storage(error: impl std::error::Error + Send + Sync + 'static) -> Self {
        Self::Storage(Arc::new(error))
    }
}
