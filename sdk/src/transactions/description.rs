//! Descriptions of transactions, for operators.

use std::fmt;
use std::time::Duration;

/// A transactional id with its last transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TransactionDescription {
    /// The id.
    pub transactional_id: String,
    /// Its present holder.
    pub producer: Option<TransactionHolder>,
    /// Number of the transaction, for [`abort_transaction`](crate::Client::abort_transaction).
    pub number: u64,
    /// State of the transaction.
    pub state: TransactionState,
    /// Time since it began; zero once it is complete.
    pub age: Duration,
    /// Time after which an open transaction is aborted.
    pub timeout: Duration,
    /// User of the producer; empty without a login.
    pub owner: String,
    /// Its logs until it is complete, as far as the caller may see them.
    pub logs: Vec<String>,
}

/// The producer that holds a transactional id. Its batches have this id and this epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TransactionHolder {
    /// Id of the producer.
    pub id: i64,
    /// Its epoch, from 0 to 32,766.
    pub epoch: i32,
}

/// State of the last transaction of an id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum TransactionState {
    /// The id has had no transaction.
    #[default]
    Empty,
    /// It has no outcome yet.
    Open,
    /// The commit is final, and some logs do not have it yet.
    Committing,
    /// The abort is final, and some logs do not have it yet.
    Aborting,
    /// All its logs have the commit.
    Committed,
    /// All its logs have the abort.
    Aborted,
    /// A state of a later release, which this client does not know.
    Unknown,
}

impl TransactionState {
    /// Returns true once the commit is decided, even if some logs do not have it yet.
    pub const fn commits(self) -> bool {
        matches!(self, Self::Committing | Self::Committed)
    }

    /// Returns true between the decision and the last marker.
    pub const fn is_ending(self) -> bool {
        matches!(self, Self::Committing | Self::Aborting)
    }

    /// Returns true while the transaction may hold up readers.
    pub const fn is_unfinished(self) -> bool {
        matches!(self, Self::Open | Self::Unknown) || self.is_ending()
    }
}

impl fmt::Display for TransactionState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Empty => "empty",
            Self::Open => "open",
            Self::Committing => "committing",
            Self::Aborting => "aborting",
            Self::Committed => "committed",
            Self::Aborted => "aborted",
            Self::Unknown => "unknown",
        })
    }
}
