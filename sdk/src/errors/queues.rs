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
        /// has got it.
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
    /// The queue or one of the two logs cannot be described.
    #[error(transparent)]
    Queue(#[from] QueueError),
    /// The cursor that says which dead letters were sent back cannot be read.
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
            Self::NoDeadLetterLog => false,
            Self::Queue(error) => error.is_retryable(),
            Self::Cursor(error) => error.is_retryable(),
            Self::Read(error) => error.is_retryable(),
            Self::Append(error) => error.is_retryable(),
        }
    }

    /// True if it is certain that no dead letter was sent back.
    pub const fn has_no_side_effects(&self) -> bool {
        matches!(self, Self::NoDeadLetterLog | Self::Queue(_) | Self::Cursor(_))
    }
}
