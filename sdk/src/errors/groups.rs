//! Errors of reader groups.

use std::error::Error;
use std::sync::Arc;

use quipu_protocol::{LogName, ReaderGroupName};

use super::{ReadError, RequestError};
use crate::ConfigError;

/// Error of an operation on a reader group, or of a change of a consumer group.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum GroupError {
    /// There is no such group.
    #[error("there is no reader group {group}: joining creates it")]
    UnknownGroup {
        /// The name.
        group: ReaderGroupName,
    },
    /// The group has members and another pattern.
    #[error(
        "reader group {group} shares the logs of {pattern:?}: join with that pattern, or with another one once it has \
         no members"
    )]
    OtherPattern {
        /// The group.
        group: ReaderGroupName,
        /// Its pattern.
        pattern: String,
    },
    /// No log matches the pattern.
    #[error("no log matches {pattern:?}: create one, or join and wait for logs")]
    NoMatchingLogs {
        /// The pattern.
        pattern: String,
    },
    /// A limit would be exceeded.
    #[error("{bound} is {limit}, and there would be {actual}")]
    TooMany {
        /// Name of the limit.
        bound: String,
        /// The limit.
        limit: u64,
        /// The number that there would be.
        actual: u64,
    },
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A log cannot be read.
    #[error("reading {log}")]
    Read {
        /// The log.
        log: LogName,
        /// The reason.
        #[source]
        error: ReadError,
    },
    /// The group's position in a log could not be claimed or committed.
    #[error("the group's position in {log}")]
    Position {
        /// The log.
        log: LogName,
        /// The reason.
        #[source]
        error: PositionError,
    },
    /// The request failed.
    #[error(transparent)]
    Request(#[from] RequestError),
}

impl GroupError {
    /// Returns the log that the error is about; `None` if it is about the group or the request.
    pub const fn log(&self) -> Option<&LogName> {
        match self {
            Self::Read { log, .. } | Self::Position { log, .. } => Some(log),
            Self::UnknownGroup { .. }
            | Self::OtherPattern { .. }
            | Self::NoMatchingLogs { .. }
            | Self::TooMany { .. }
            | Self::Config(_)
            | Self::Request(_) => None,
        }
    }

    /// True if the same call may succeed later.
    pub const fn is_retryable(&self) -> bool {
        match self {
            Self::Read { error, .. } => error.is_retryable(),
            Self::Position { error, .. } => error.is_retryable(),
            Self::Request(error) => error.is_retryable(),
            Self::UnknownGroup { .. }
            | Self::OtherPattern { .. }
            | Self::NoMatchingLogs { .. }
            | Self::TooMany { .. }
            | Self::Config(_) => false,
        }
    }

    /// True if it is certain that nothing was changed. A membership that was started and is not
    /// continued expires by itself.
    pub const fn has_no_side_effects(&self) -> bool {
        match self {
            Self::Position { error, .. } => error.has_no_side_effects(),
            Self::Request(error) => error.has_no_side_effects(),
            Self::Read { .. }
            | Self::UnknownGroup { .. }
            | Self::OtherPattern { .. }
            | Self::NoMatchingLogs { .. }
            | Self::TooMany { .. }
            | Self::Config(_) => true,
        }
    }
}

/// Error of claiming or committing a position.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PositionError {
    /// The position was claimed under a higher generation: another member has the log.
    #[error("it was claimed under a higher generation")]
    Fenced,
    /// The log was deleted.
    #[error("the log was deleted")]
    LogDeleted,
    /// A retry may succeed.
    #[error("it could not be claimed or committed yet")]
    Unavailable(#[source] Arc<dyn Error + Send + Sync>),
    /// A retry fails as well, unless somebody removes the cause.
    #[error("it could not be claimed or committed")]
    Failed(#[source] Arc<dyn Error + Send + Sync>),
}

impl PositionError {
    /// True if the same call may succeed later.
    pub const fn is_retryable(&self) -> bool {
        matches!(self, Self::Unavailable(_))
    }

    /// Always false: an earlier attempt of the same call may have been executed.
    pub const fn has_no_side_effects(&self) -> bool {
        false
    }
}
