//! Errors of the log of a database cluster.

use quipu_sdk::{AppendError, ConfigError, CreateLogError, LogError, LogName, Offset, ReadError, WriterError};

use crate::wal::{Position, TimelineId};

/// Error of an operation on a [`WalLog`](super::WalLog).
#[derive(Debug, thiserror::Error)]
pub enum WalLogError {
    /// The log cannot be created.
    #[error(transparent)]
    Create(Box<CreateLogError>),
    /// The log cannot be found or described.
    #[error(transparent)]
    Log(#[from] LogError),
    /// A read failed.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The writer epoch cannot be described or acquired.
    #[error(transparent)]
    Writer(#[from] WriterError),
    /// An append failed.
    #[error(transparent)]
    Append(#[from] AppendError),
    /// The SDK rejected a setting.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The log accepts appends without a writer epoch.
    #[error("log {0} has shared writers, so it cannot fence a server: use a new log, or one with exclusive writers")]
    NotExclusive(LogName),
    /// The log has no records.
    #[error("log {0} contains no WAL: check its name, or start `receive`")]
    Empty(LogName),
    /// All records were trimmed, and with them the log's system identifier and its fence.
    #[error(
        "log {0} was trimmed to its end, so it cannot tell which server may continue it: \
         use a new log, and take a new base backup"
    )]
    FullyTrimmed(LogName),
    /// The last description was trimmed, so the log begins within its last segment.
    #[error("log {0} was trimmed into its last segment: restart `receive`, and take a new base backup")]
    DescriptionTrimmed(LogName),
    /// A record has another format.
    #[error("the record at offset {offset} has an invalid {part}: another program or a later version has written it")]
    Malformed {
        /// Its offset.
        offset: Offset,
        /// The invalid part.
        part: &'static str,
    },
    /// The WAL was trimmed, or is older than the log.
    #[error("the log lacks the WAL at {wanted}, and continues at {next}: use a later base backup")]
    Missing {
        /// The first missing byte.
        wanted: Position,
        /// The next position that the log has.
        next: Position,
    },
    /// No record has WAL of the timeline.
    #[error("the log has no WAL of timeline {0}: see `status`")]
    NoSuchTimeline(TimelineId),
    /// The timeline is not in the log's history.
    #[error("timeline {timeline} is neither the log's timeline {newest} nor one of its ancestors")]
    UnknownTimeline {
        /// The requested timeline.
        timeline: TimelineId,
        /// The log's newest timeline.
        newest: TimelineId,
    },
}

impl WalLogError {
    /// Returns true if the operation may succeed when it is started again, with a new writer epoch.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Create(error) => error.is_retryable(),
            Self::Log(error) => error.is_retryable(),
            Self::Read(error) => error.is_retryable(),
            Self::Writer(error) => error.is_retryable() || matches!(error, WriterError::EpochMismatch { .. }),
            // Acquiring a new epoch decides whether an append with an unknown outcome was stored, and comes with a new
            // producer. So only these errors would occur again.
            Self::Append(error) => !matches!(
                error,
                AppendError::UnknownLog { .. }
                    | AppendError::TooLarge { .. }
                    | AppendError::NotAccepted { .. }
                    | AppendError::Refused { .. }
                    | AppendError::WriterFenced { .. }
            ),
            _ => false,
        }
    }
}
