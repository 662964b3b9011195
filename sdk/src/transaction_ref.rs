//! The name of a transaction, and its outcome.

use serde::{Deserialize, Serialize};

/// Identifies one transaction of a transactional id. Save it before a commit, so that the outcome can be
/// [resolved](crate::Client::resolve_transaction) after a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransactionRef {
    /// Id of its producer.
    pub producer: i64,
    /// Its producer epoch.
    pub epoch: i16,
}

/// Final outcome of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionOutcome {
    /// Readers get all its records.
    Committed,
    /// Readers get none of them.
    Aborted,
    /// The transaction was committed or aborted, but the cluster no longer knows which: a later transaction of its id
    /// has begun, or the id has expired.
    Forgotten,
}
