//! Errors of transactions.

use quipu_protocol::LogName;
use quipu_protocol::batch::BatchError;

use super::RequestError;
use crate::TransactionRef;

/// Error of a transaction. After any error other than [`OutcomeUnknown`](Self::OutcomeUnknown), the call has certainly
/// committed nothing.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TransactionError {
    /// The transaction is aborted. If the producer is also fenced, its next `begin` reports that.
    #[error("the transaction was aborted, after a failed append, at its timeout or by another client: begin it again")]
    Aborted,
    /// The producer cannot begin another transaction.
    #[error("another producer has taken over the transactional id, or the id has expired")]
    Fenced,
    /// A commit has got no answer.
    #[error("the transaction may be committed: call Client::resolve_transaction before the next one begins")]
    OutcomeUnknown {
        /// The transaction.
        transaction: TransactionRef,
        /// The failure of the commit.
        source: RequestError,
    },
    /// The log does not exist.
    #[error("there is no log {log}")]
    UnknownLog {
        /// The name.
        log: LogName,
    },
    /// There are no records, or too many for a batch.
    #[error(transparent)]
    Batch(#[from] BatchError),
    /// The request failed.
    #[error(transparent)]
    Request(#[from] RequestError),
}

impl TransactionError {
    /// True if the same appends may succeed in a new transaction.
    pub const fn is_retryable(&self) -> bool {
        matches!(self, Self::Aborted) || matches!(self, Self::Request(error) if error.is_retryable())
    }

    /// True if it is certain that the call has committed nothing.
    pub const fn has_no_side_effects(&self) -> bool {
        !matches!(self, Self::OutcomeUnknown { .. })
    }
}
