//! Errors of the operations on whole logs.

use quipu_protocol::v1::error::Kind;
use quipu_protocol::{LogName, WriterEpoch, v1};

use super::operation::operation_error;
use super::{CallError, Refusal, RequestError};
use crate::wire::FromMessage;
use crate::{Hold, LogConfig};

operation_error! {
    /// Error of creating a log.
    CreateLogError {
        /// The log exists with another configuration.
        #[error("log {log} exists already with another configuration: {config}")]
        Exists {
            /// The log.
            log: LogName,
            /// Its configuration.
            config: Box<LogConfig>,
        },
        /// The cluster has fewer nodes than requested replicas.
        #[error("{replicas} replicas need as many nodes, and the cluster has {nodes}")]
        TooFewNodes {
            /// Requested number of replicas.
            replicas: u32,
            /// Number of nodes.
            nodes: u32,
        },
        /// A field of the configuration is invalid.
        #[error("invalid {field}: {reason}")]
        BadConfig {
            /// The field.
            field: String,
            /// The reason.
            reason: String,
        },
    }
}

impl CreateLogError {
    fn refused(log: &LogName, kind: &Kind) -> Option<Self> {
        match kind {
            Kind::LogExists(exists) => Some(Self::Exists {
                log: log.clone(),
                config: Box::new(LogConfig::of(exists.config.unwrap_or_default())),
            }),
            Kind::TooFewNodes(v1::TooFewNodes { replicas, nodes }) => {
                Some(Self::TooFewNodes { replicas: *replicas, nodes: *nodes })
            }
            Kind::InvalidArgument(v1::InvalidArgument { field, reason }) => {
                Some(Self::BadConfig { field: field.clone(), reason: reason.clone() })
            }
            _ => None,
        }
    }
}

operation_error! {
    /// Error of changing a log's configuration.
    AlterLogError on a log {
        /// A field of the change is invalid.
        #[error("invalid {field}: {reason}")]
        BadConfig {
            /// The field.
            field: String,
            /// The reason.
            reason: String,
        },
    }
}

impl AlterLogError {
    fn refused(_: &LogName, kind: &Kind) -> Option<Self> {
        match kind {
            Kind::InvalidArgument(v1::InvalidArgument { field, reason }) => {
                Some(Self::BadConfig { field: field.clone(), reason: reason.clone() })
            }
            _ => None,
        }
    }
}

operation_error! {
    /// Error of deleting a log. To repeat the call after another log may have been created under
    /// the name, name the log [by its id](crate::LogRef::new).
    DeleteLogError {
        /// There is no log of that name.
        #[error("there is no log {log}")]
        UnknownLog {
            /// The name.
            log: LogName,
        },
    }
}

impl DeleteLogError {
    fn refused(log: &LogName, kind: &Kind) -> Option<Self> {
        matches!(kind, Kind::UnknownLog(_)).then(|| Self::UnknownLog { log: log.clone() })
    }
}

operation_error! {
    /// Error of trimming a log.
    TrimError on a log, with WriterFenced {
        /// The trim would delete records that cursors hold.
        #[error("trim would delete held records: {}", list_holds(.holds, *.more))]
        RecordsHeld {
            /// The holds in the way, sorted by cursor. The node may leave some out.
            holds: Vec<Hold>,
            /// Number of holds that are left out.
            more: u64,
        },
        /// The call's writer epoch was never acquired for this log.
        #[error("that writer epoch was never acquired: the log's is {current}")]
        EpochAhead {
            /// The log's writer epoch; 0 if there is none.
            current: WriterEpoch,
        },
    }
}

impl TrimError {
    fn refused(_: &LogName, kind: &Kind) -> Option<Self> {
        match kind {
            Kind::RecordsHeld(v1::RecordsHeld { holds, more }) => {
                Some(Self::RecordsHeld { holds: holds.iter().cloned().map(FromMessage::of).collect(), more: *more })
            }
            Kind::EpochAhead(ahead) => Some(Self::EpochAhead { current: WriterEpoch::new(ahead.current_epoch) }),
            _ => None,
        }
    }
}

/// Lists `holds` for an error message. `more` is the number of holds that the node has left out.
fn list_holds(holds: &[Hold], more: u64) -> String {
    let name = |hold: &Hold| match &hold.owner {
        None => format!("{} (from offset {})", hold.cursor, hold.offset),
        Some(owner) => format!("{} of user {owner} (from offset {})", hold.cursor, hold.offset),
    };
    let named: Vec<String> = holds.iter().map(name).collect();
    let others = if more > 0 { format!(" and {more} more") } else { String::new() };
    named.join(", ") + &others
}

operation_error! {
    /// Error of acquiring a writer epoch, or of resolving an append.
    WriterError on a log {
        /// The log's epoch is not the one of [`if_epoch`](crate::AcquireWriter::if_epoch).
        #[error("the log's writer epoch is {current}, not the expected one; its holder is {holder:?}")]
        EpochMismatch {
            /// The log's epoch; 0 if it has none.
            current: WriterEpoch,
            /// Name of its holder; empty if there is none.
            holder: String,
        },
    }
}

impl WriterError {
    fn refused(_: &LogName, kind: &Kind) -> Option<Self> {
        let Kind::EpochMismatch(v1::EpochMismatch { current_epoch, holder }) = kind else { return None };
        Some(Self::EpochMismatch { current: WriterEpoch::new(*current_epoch), holder: holder.clone() })
    }
}

/// Error of a request that only reads about a log.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LogError {
    /// There is no log of that name.
    #[error("there is no log {log}")]
    UnknownLog {
        /// The name.
        log: LogName,
    },
    /// The request failed.
    #[error(transparent)]
    Request(#[from] RequestError),
}

impl LogError {
    /// True if the same call may succeed later.
    pub const fn is_retryable(&self) -> bool {
        matches!(self, Self::Request(error) if error.is_retryable())
    }

    /// Always true: the request changes nothing.
    pub const fn has_no_side_effects(&self) -> bool {
        true
    }

    /// Converts the error of a request about `log`.
    pub(crate) fn of(log: &LogName, error: CallError) -> Self {
        match error {
            CallError::Refused {
                refusal: Refusal { error: v1::Error { kind: Some(Kind::UnknownLog(_)), .. }, .. },
                ..
            } => Self::UnknownLog { log: log.clone() },
            other => other.into_request_error().into(),
        }
    }
}
