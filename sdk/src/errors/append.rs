//! Errors of appending.

use std::time::Duration;

use quipu_protocol::batch::BatchError;
use quipu_protocol::{CursorRefusal, LogName, Offset, WriterEpoch};

use super::{ClusterMismatch, Denial, FailedAttempt, Refusal};
use crate::AppendId;

/// Error of a producer that did not accept records. Nothing was sent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SendError {
    /// The batch has no records.
    #[error("there is nothing to append: a batch has at least one record")]
    Empty,
    /// The records exceed a limit. They do not fit later either.
    #[error("the batch has {actual} bytes where {bound} allows {limit}")]
    TooLarge {
        /// Name of the limit.
        bound: &'static str,
        /// The limit, in bytes.
        limit: usize,
        /// Size of the records, in bytes.
        actual: usize,
    },
    /// The records cannot be encoded.
    #[error("the records cannot be encoded as a batch")]
    Unencodable {
        /// The reason.
        #[source]
        reason: BatchError,
    },
    /// The producer was closed.
    #[error("the producer is closed")]
    Closed,
    /// Another producer has taken over the producer id. Create a new producer to continue.
    #[error("the producer is fenced: its id is in use under epoch {current_epoch}")]
    Fenced {
        /// The producer id's epoch now.
        current_epoch: i32,
    },
    /// An earlier append of this [gapless](crate::ProducerConfig::gapless) producer was not
    /// acknowledged. Its error contains the reason. Create a new producer to continue.
    #[error("an earlier append of this producer failed, and nothing after it is appended")]
    EarlierFailure,
}

/// Error of an append that was not acknowledged.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AppendError {
    /// The producer did not accept the records.
    #[error(transparent)]
    NotSent(#[from] SendError),
    /// There is no log of that name.
    #[error("there is no log {log}")]
    UnknownLog {
        /// The name.
        log: LogName,
    },
    /// The batch exceeds a limit of the log.
    #[error("the batch has {actual} bytes where {bound} allows {limit}")]
    TooLarge {
        /// Name of the limit.
        bound: String,
        /// The limit, in bytes.
        limit: u64,
        /// Size of the batch, in bytes.
        actual: u64,
    },
    /// The log's configuration does not allow the batch.
    #[error("the log rejected the batch ({setting}): {message}")]
    NotAccepted {
        /// The setting that rejects it, such as `codecs`.
        setting: String,
        /// The node's message.
        message: String,
    },
    /// The log rejected the batch. A retry cannot help.
    #[error("the log refused the batch: {message}")]
    Refused {
        /// The node's message.
        message: String,
    },
    /// Another producer has taken over the producer id.
    #[error("the producer is fenced: its id is in use under epoch {current_epoch}")]
    Fenced {
        /// The producer id's epoch now.
        current_epoch: i32,
    },
    /// Another writer has acquired the log's writer epoch. Appends under the older one fail from
    /// now on. To write again, acquire the epoch again: the result contains the log's end, and
    /// records below it may be new to this writer.
    #[error("the writer is fenced: {holder:?} holds epoch {current}")]
    WriterFenced {
        /// The writer epoch now.
        current: WriterEpoch,
        /// Name of its holder.
        holder: String,
    },
    /// The producer's writer epoch was never acquired for this log.
    #[error("that writer epoch was never acquired: the log's is {current}")]
    EpochAhead {
        /// The log's writer epoch; 0 if there is none.
        current: WriterEpoch,
    },
    /// The log requires a writer epoch, and the producer has none.
    #[error("this log requires a writer epoch")]
    WriterRequired,
    /// The log does not end at the expected offset.
    #[error("the log ends at {end}, and not at {expected}")]
    OffsetMismatch {
        /// The expected end.
        expected: Offset,
        /// The log's end when it processed the append.
        end: Offset,
    },
    /// A cursor rejected the commit that the append carries.
    #[error("cursor {cursor}: {refusal}")]
    CursorRefused {
        /// The cursor's name.
        cursor: String,
        /// The reason.
        refusal: CursorRefusal,
    },
    /// The client is not logged in, or may not append to the log.
    #[error("the batch was not appended: {0}")]
    Denied(Denial),
    /// The batch would have gone to another cluster.
    #[error("the batch was not appended: {0}")]
    ClusterMismatch(ClusterMismatch),
    /// No node accepted the batch in time. It was not appended.
    #[error("no node accepted the batch within {waited:.1?}: it was not appended")]
    Unavailable {
        /// Time since the call.
        waited: Duration,
        /// Failure of the last attempt.
        #[source]
        last: Option<FailedAttempt>,
    },
    /// The batch was sent, and its outcome is unknown. It may have been appended, or may still be,
    /// until the producer's next batch is appended.
    #[error("the records may or may not have been appended: no node confirmed it within {waited:.1?}")]
    OutcomeUnknown {
        /// Argument for [`resolve`](crate::Client::resolve), which settles the outcome. `None`
        /// without idempotence.
        append: Option<AppendId>,
        /// Time since the call.
        waited: Duration,
        /// Failure of the last attempt.
        #[source]
        last: Option<FailedAttempt>,
    },
}

impl SendError {
    /// Always false: the producer would reject the same records again.
    pub const fn is_retryable(&self) -> bool {
        false
    }

    /// Always true: nothing was sent.
    pub const fn has_no_side_effects(&self) -> bool {
        true
    }
}

impl AppendError {
    /// Converts a refusal without a variant of its own.
    pub(crate) fn refused(refusal: &Refusal) -> Self {
        Denial::of(&refusal.error)
            .map_or_else(|| Self::Refused { message: refusal.error.message.clone() }, Self::Denied)
    }

    /// True if the same append may succeed later. False after an unknown outcome, since another
    /// append could store the records twice.
    pub const fn is_retryable(&self) -> bool {
        matches!(self, Self::Unavailable { .. })
    }

    /// True if it is certain that nothing was appended.
    pub const fn has_no_side_effects(&self) -> bool {
        !matches!(self, Self::OutcomeUnknown { .. })
    }
}
