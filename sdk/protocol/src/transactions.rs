//! Methods of the messages of transactions.

use std::fmt;

use crate::batch::Producer;
use crate::v1::transaction_refused::Reason;
use crate::v1::{TransactionKey, TransactionState, TransactionalProducer};

impl TransactionKey {
    /// Id of its producer.
    pub fn producer_id(&self) -> i64 {
        self.producer.unwrap_or_default().id
    }
}

impl From<Producer> for TransactionalProducer {
    fn from(producer: Producer) -> Self {
        Self { id: producer.id.get(), epoch: producer.epoch.get().into() }
    }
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
        matches!(self, Self::Open) || self.is_ending()
    }
}

impl fmt::Display for TransactionState {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(&self.as_str_name().trim_start_matches("TRANSACTION_STATE_").to_lowercase())
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::UnknownId => "the transactional id is unknown, or has expired: create a new producer",
            Self::Fenced => {
                "the producer is fenced: its transaction was aborted, or another one has its transactional id"
            }
            Self::NotOpen => {
                "the producer has no open transaction that includes this log or group: abort, and begin again"
            }
            Self::Delayed => "the producer has used a newer connection since this request: send it again there",
        })
    }
}
