//! Errors of work queues.

use quipu_protocol::v1::error::Kind;
use quipu_protocol::v1::queue_refused::Reason;
use quipu_protocol::{ClusterLevel, LogName, Offset, QueueName};

use super::operation::operation_error;
use super::{AppendError, CursorError, ReadError};

operation_error! {
    /// Error of an operation on a work queue, or on one of its jobs.
    QueueError on a log {
        /// The log has no such queue.
        #[error("{log} has no queue {:?}: see `quipu queue list {log}`, or run `quipu queue create`", queue.as_str())]
        UnknownQueue {
            /// The log.
            log: LogName,
            /// The queue's name.
            queue: QueueName,
        },
        /// The queue exists with other settings than those for its creation.
        #[error("queue {:?} of {log} exists with other settings: see `quipu queue describe`, or run `quipu queue alter`", queue.as_str())]
        OtherConfig {
            /// The log.
            log: LogName,
            /// The queue's name.
            queue: QueueName,
        },
        /// The cluster's upgrade to a release with queues is not finalized.
        #[error(
            "queues need level {}, and the cluster has level {level}: once all nodes run Quipu {} or later, run `quipu \
             upgrade finalize`",
            ClusterLevel::QUEUES,
            ClusterLevel::QUEUES.first_release()
        )]
        LevelTooLow {
            /// The cluster's level.
            level: ClusterLevel,
        },
        /// The job's lock had ended, so that the acknowledgement has changed nothing. Another worker may get the job, or
        /// has got it. If the acknowledgement had to be repeated after a failure, its first attempt may have succeeded.
        #[error("the lock of the job at offset {offset} has ended: renew it in time, or raise the queue's lock time")]
        LockLost {
            /// The job's offset.
            offset: Offset,
        },
        /// The worker's task has ended, because its runtime shuts down.
        #[error("the worker has ended")]
        Closed,
    }
}

impl QueueError {
    fn refused(log: &LogName, kind: &Kind) -> Option<Self> {
        match kind {
            Kind::LevelTooLow(low) => Some(Self::LevelTooLow { level: ClusterLevel::new(low.level) }),
            Kind::QueueRefused(refused) => {
                let queue = refused.queue.parse().ok()?;
                match refused.reason() {
                    Reason::UnknownQueue => Some(Self::UnknownQueue { log: log.clone(), queue }),
                    Reason::OtherConfig => Some(Self::OtherConfig { log: log.clone(), queue }),
                    _ => None,
                }
            }
            _ => None,
        }
    }
}

/// Error of reading dead letters, or of [sending them back](crate::Queue::retry_dead_letters). Some may have been sent
/// back then, and a further call continues behind them.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DeadLetterError {
    /// The queue discards its dead letters.
    #[error("the queue has no dead-letter log")]
    NoDeadLetterLog,
    /// The last dead letters were sent back from another log, or from the original of a restored one. So it is unknown which
    /// of this log's letters are new: see [`RetryOptions::from`](crate::RetryOptions#structfield.from).
    #[error(
        "it is unknown which of these dead letters were sent back, because a log was restored or changed. Look at `quipu \
         queue dead-letters`, and name the first one that is still to do with --from{}",
        position.map(|position| format!(". In an exact copy of the last retry's dead-letter log, that is `--from {position}`")).unwrap_or_default()
    )]
    OtherDeadLetterLog {
        /// The offset in the other log before which the letters were sent back; `None` if a restore has gone back to
        /// before the last retry.
        position: Option<Offset>,
    },
    /// The first letter that the call names is after the end of the dead-letter log.
    #[error("there is no dead letter {letter}, since their log ends at {end}: see `quipu queue dead-letters`")]
    UnknownLetter {
        /// The offset that the call has named.
        letter: Offset,
        /// The end of the dead-letter log.
        end: Offset,
    },
    /// The queue's log compacts its keys, so that an old job would replace the newer record of its key.
    #[error(
        "{log} compacts its keys, so an old job would replace a newer record: read the dead letters, and append those \
         that still apply"
    )]
    CompactedLog {
        /// The queue's log.
        log: LogName,
    },
    /// A dead letter is too large for the queue's log. The letters before it were sent back.
    #[error(
        "after {retried} others, dead letter {letter} needs a batch of {bytes} bytes: run `quipu log alter {log} \
         --max-batch-bytes {bytes}`, or skip it with `--from {}`",
        letter.next()
    )]
    TooLarge {
        /// The queue's log.
        log: LogName,
        /// Offset of the letter in the dead-letter log.
        letter: Offset,
        /// Size of a batch with its job.
        bytes: usize,
        /// Number of the letters that the call has sent back.
        retried: u64,
    },
    /// The queue or one of the two logs cannot be described.
    #[error(transparent)]
    Queue(#[from] QueueError),
    /// The cursor that says which dead letters were sent back cannot be read or moved.
    #[error(transparent)]
    Cursor(#[from] CursorError),
    /// The dead-letter log cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The queue's log does not take the dead letters, or another client has sent them back meanwhile.
    #[error(transparent)]
    Append(#[from] AppendError),
}

impl DeadLetterError {
    /// True if the same call may succeed later. Repeating it is safe.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::NoDeadLetterLog
            | Self::OtherDeadLetterLog { .. }
            | Self::UnknownLetter { .. }
            | Self::CompactedLog { .. }
            | Self::TooLarge { .. } => false,
            Self::Queue(error) => error.is_retryable(),
            Self::Cursor(error) => error.is_retryable(),
            Self::Read(error) => error.is_retryable(),
            Self::Append(error) => error.is_retryable(),
        }
    }

    /// True if it is certain that no dead letter was sent back.
    pub const fn has_no_side_effects(&self) -> bool {
        matches!(
            self,
            Self::NoDeadLetterLog
                | Self::OtherDeadLetterLog { .. }
                | Self::UnknownLetter { .. }
                | Self::CompactedLog { .. }
                | Self::TooLarge { retried: 0, .. }
                | Self::Queue(_)
        )
    }
}
