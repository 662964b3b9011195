//! Reasons for which a receiver starts again or ends.

use quipu_sdk::{AppendError, WriterError};

use crate::client::{ConnectionError, SlotName};
use crate::log::WalLogError;
use crate::wal::{Lsn, Position, SystemId, TimelineId};
use crate::wire::{ServerError, WireError};

/// Reason why a server must not continue a log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The log belongs to another database cluster.
    #[error("the server has system identifier {server}, and the log has {log}: use one log per database cluster")]
    Foreign {
        /// The server's identifier.
        server: SystemId,
        /// The log's identifier.
        log: SystemId,
    },
    /// The server's timeline was fenced, or a later one has continued the log.
    #[error(
        "the server is on timeline {server}, and the log requires {required} or later: \
         this server was superseded, so rebuild it as a standby"
    )]
    Superseded {
        /// The server's timeline.
        server: TimelineId,
        /// The lowest timeline that the log accepts.
        required: TimelineId,
    },
    /// The server has lost WAL that it had sent.
    #[error("the server's WAL ends at {server}, before the log's end {log}: restore the server from the log")]
    Behind {
        /// End of the server's WAL.
        server: Lsn,
        /// End of the log.
        log: Position,
    },
    /// The server left the log's history, and the log has whole WAL records after that point.
    #[error(
        "the server's history switches to {switch}, but the log continues to {log} and may have acknowledged \
         commits there: restore the server from the log, or pass --force to abandon them"
    )]
    PromotedEarly {
        /// Start of the server's first own timeline.
        switch: Position,
        /// End of the log.
        log: Position,
    },
    /// The server was promoted at the log's end, but nobody has decided that it replaces the primary.
    #[error(
        "the server is on timeline {server}, and the primary of timeline {log} was not fenced: if it replaces that \
         primary, run `takeover`; if it is a copy, use a new log"
    )]
    NotFenced {
        /// The server's timeline.
        server: TimelineId,
        /// The timeline of the log's last writer.
        log: TimelineId,
    },
    /// The server's history or WAL contradicts the log's.
    #[error("the server's WAL differs from the log's before {log}: restore the server from the log, or use a new log")]
    Diverged {
        /// End of the log.
        log: Position,
    },
    /// Neither the server's WAL nor its slot shows that it has written the log's end.
    #[error(
        "the server has removed its WAL before the log's end {log}, and its slot {slot} does not show that it has \
         written the log: restore the server from the log, or use a new log"
    )]
    Unverified {
        /// End of the log.
        log: Position,
        /// The receiver's slot.
        slot: SlotName,
    },
}

/// Error of a receiver.
#[derive(Debug, thiserror::Error)]
pub enum ReceiveError {
    /// Another writer has acquired the log.
    #[error("fenced by {holder:?}: this receiver acknowledges no more commits")]
    Fenced {
        /// Name of that writer.
        holder: String,
    },
    /// The server must not continue the log.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The server no longer has the WAL at the log's end.
    #[error("the server has removed WAL that the log lacks: start a new log, and take a new base backup")]
    WalRemoved(#[source] ServerError),
    /// The server has invalidated the slot. Before PostgreSQL 18, that shows as [`Self::WalRemoved`].
    #[error(
        "the server has invalidated the slot {0}, and may have removed WAL that the log lacks: drop the slot, and \
         start again; if that fails, start a new log, and take a new base backup"
    )]
    SlotInvalidated(SlotName, #[source] ServerError),
    /// Another receiver is active. Retryable.
    #[error("another receiver uses the slot {0}: waiting for it to end; --take-over replaces it")]
    SlotInUse(SlotName),
    /// The log is empty, and the slot may belong to another log's receiver. Retryable.
    #[error(
        "the log is empty, but the slot {0} exists, and may belong to another log: waiting; pass another --slot, \
         drop it, or pass --adopt-slot"
    )]
    SlotExists(SlotName),
    /// The last receiver of this timeline has used another slot, and may be active. Retryable.
    #[error("the log's writer is {0:?}: waiting; use its slot, or pass --take-over to replace it")]
    OtherSlot(String),
    /// The server is a standby. A receiver for it would displace the primary's receiver. Retryable.
    #[error("the server is in recovery: waiting for its promotion")]
    InRecovery,
    /// The server skipped or repeated WAL.
    #[error("the server sent WAL from {actual}, expected {expected}")]
    Discontinuous {
        /// End of the previous piece.
        expected: Lsn,
        /// Start of this piece.
        actual: Lsn,
    },
    /// The connection to the server failed.
    #[error(transparent)]
    Connection(ConnectionError),
    /// An operation on the log failed.
    #[error(transparent)]
    Log(WalLogError),
}

impl ReceiveError {
    /// Converts the error of `START_REPLICATION` with `slot`.
    pub(super) fn of_start(error: ConnectionError, slot: &SlotName) -> Self {
        match error {
            error if error.has_code(ServerError::OBJECT_IN_USE) => Self::SlotInUse(slot.clone()),
            ConnectionError::Server(error) if error.code == ServerError::NOT_IN_PREREQUISITE_STATE => {
                Self::SlotInvalidated(slot.clone(), error)
            }
            error => error.into(),
        }
    }

    /// Returns true if the receiver waits for another one, or for a promotion.
    pub(super) const fn is_waiting(&self) -> bool {
        matches!(self, Self::SlotInUse(_) | Self::SlotExists(_) | Self::OtherSlot(_) | Self::InRecovery)
    }

    /// Returns true if a receiver starts again after this error.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::SlotInUse(_) | Self::SlotExists(_) | Self::OtherSlot(_) | Self::InRecovery => true,
            Self::Connection(error) => error.is_retryable(),
            Self::Log(error) => error.is_retryable(),
            Self::Fenced { .. }
            | Self::Refused(_)
            | Self::WalRemoved(_)
            | Self::SlotInvalidated(..)
            | Self::Discontinuous { .. } => false,
        }
    }
}

impl From<ConnectionError> for ReceiveError {
    fn from(error: ConnectionError) -> Self {
        match error {
            ConnectionError::Server(error) if error.code == ServerError::UNDEFINED_FILE => Self::WalRemoved(error),
            error => Self::Connection(error),
        }
    }
}

impl From<WalLogError> for ReceiveError {
    fn from(error: WalLogError) -> Self {
        match error {
            WalLogError::Append(AppendError::WriterFenced { holder, .. }) => Self::Fenced { holder },
            error => Self::Log(error),
        }
    }
}

impl From<WireError> for ReceiveError {
    fn from(error: WireError) -> Self {
        Self::Connection(error.into())
    }
}

impl From<AppendError> for ReceiveError {
    fn from(error: AppendError) -> Self {
        WalLogError::from(error).into()
    }
}

impl From<WriterError> for ReceiveError {
    fn from(error: WriterError) -> Self {
        WalLogError::from(error).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalidated_slot_is_fatal_and_a_busy_one_is_not() {
        let of_code = |code: &str| {
            let error = ConnectionError::Server(ServerError { code: code.to_owned(), ..ServerError::default() });
            ReceiveError::of_start(error, &"east".parse().expect("valid"))
        };
        assert_eq!(["55000", "58P01", "55006"].map(|code| of_code(code).is_retryable()), [false, false, true]);
        assert!(of_code("55000").to_string().contains("slot east"));
    }
}
