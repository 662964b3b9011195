//! The transactions that are open in one participant: a log, or the consumer groups of a coordinator.
//!
//! Each write and each marker has the number that the transaction's coordinator has issued.
//!
//! Invariants:
//! - A marker ends only the transaction with its number, so that a late one has no effect.
//! - A write that arrives after its transaction's marker is refused. If the participant has forgotten that marker, the
//!   write opens the transaction again. The participant's leader later asks the coordinator about it, and ends it.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use quipu_formats::stored::{self, EndedTransaction, OpenTransaction};
use quipu_protocol::v1::TransactionKey;
use quipu_protocol::{Timestamp, point};

use crate::share;

/// Maximum number of open transactions in one log.
pub(crate) const MAX_OPEN_TRANSACTIONS: usize = 4_096;
/// Number of producers whose last marker is remembered.
const REMEMBERED_MARKERS: usize = 1_024;

/// The outcome of a transaction, as its markers carry it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// The transaction is committed, and its writes become visible.
    Commit {
        /// Time of the decision, in ms since 1970 by the clock of the coordinator's leader.
        at: Timestamp,
    },
    /// The transaction is aborted, and its writes are discarded.
    Abort,
}

/// The open transactions of one participant, and its last markers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Participant {
    /// The open transactions by producer id. A producer has at most one.
    open: BTreeMap<i64, OpenTransaction>,
    /// The highest number that a marker has named, for each of the most recent producers. The oldest comes first.
    ended: VecDeque<EndedTransaction>,
}

impl Participant {
    pub(crate) fn open(&self) -> &BTreeMap<i64, OpenTransaction> {
        &self.open
    }

    /// Returns true if this participant has ever taken part in a transaction.
    pub(crate) fn is_used(&self) -> bool {
        !self.open.is_empty() || !self.ended.is_empty()
    }

    /// Keys of the transactions that are open here, in the order of their producer ids.
    pub fn keys(&self) -> Vec<TransactionKey> {
        self.open.values().filter_map(|open| open.key.clone()).collect()
    }

    /// Number of the open transaction that has the id and the producer of `key`.
    pub fn number_of(&self, key: &TransactionKey) -> Option<u64> {
        let open = self.open.get(&key.producer_id())?.key.as_ref()?;
        let has_same_sender = open.transactional_id == key.transactional_id && open.producer == key.producer;
        has_same_sender.then_some(open.number)
    }

    /// Returns true if the transaction `key` may write here. It may not if its marker has already arrived, or if
    /// another transaction of its producer is still open here.
    pub(crate) fn admits(&self, key: &TransactionKey) -> bool {
        if self.open.contains_key(&key.producer_id()) {
            return self.number_of(key) == Some(key.number);
        }
        let is_late = self.ended.iter().any(|ended| ended.producer == key.producer_id() && key.number <= ended.number);
        if is_late {
            point!("write-after-its-marker");
        }
        !is_late
    }

    /// Returns true if `user` may open one more transaction in a log.
    pub(crate) fn has_room_for(&self, user: &str) -> bool {
        let own = self.open.values().filter(|open| !user.is_empty() && open.user == user).count();
        share::has_room(MAX_OPEN_TRANSACTIONS, self.open.len(), own, 1)
    }

    /// Records a write that was [admitted](Self::admits).
    pub(crate) fn on_write(&mut self, key: TransactionKey, first_offset: u64, user: String) -> &mut OpenTransaction {
        self.open.entry(key.producer_id()).or_insert(OpenTransaction {
            key: Some(key),
            first_offset,
            groups: Vec::new(),
            user,
            checksum_before: 0,
        })
    }

    /// Applies a marker. Returns the transaction if it was open.
    pub(crate) fn end(&mut self, key: &TransactionKey) -> Option<OpenTransaction> {
        self.remember_marker(key.producer_id(), key.number);
        if self.number_of(key) != Some(key.number) {
            return None;
        }
        self.open.remove(&key.producer_id())
    }

    /// Makes `producer` the most recent one in `ended`. A late marker does not lower its number.
    fn remember_marker(&mut self, producer: i64, mut number: u64) {
        if let Some(position) = self.ended.iter().rposition(|ended| ended.producer == producer) {
            number = number.max(self.ended[position].number);
            self.ended.remove(position);
        }
        self.ended.push_back(EndedTransaction { producer, number });
        if self.ended.len() > REMEMBERED_MARKERS {
            self.ended.pop_front();
        }
    }

    /// Adapts the open transactions to a log that keeps only `offsets`. A transaction that began earlier now begins at
    /// their start. One that would then begin at or after their end is removed.
    pub(crate) fn limit_to(&mut self, offsets: Range<u64>) {
        for open in self.open.values_mut() {
            open.first_offset = open.first_offset.max(offsets.start);
        }
        self.open.retain(|_, open| offsets.contains(&open.first_offset));
    }

    pub(crate) fn snapshot(&self) -> Option<stored::Participant> {
        (*self != Self::default()).then(|| stored::Participant {
            open: self.open.values().cloned().collect(),
            ended: self.ended.clone().into(),
        })
    }

    pub(crate) fn from_snapshot(snapshot: Option<stored::Participant>) -> Self {
        let stored::Participant { open, ended } = snapshot.unwrap_or_default();
        let mut by_producer = BTreeMap::new();
        for transaction in open {
            if let Some(key) = &transaction.key {
                by_producer.insert(key.producer_id(), transaction);
            }
        }
        Self { open: by_producer, ended: ended.into() }
    }
}

#[cfg(test)]
mod tests {
    use quipu_protocol::v1::TransactionalProducer;

    use super::*;

    #[test]
    fn open_transactions_of_one_user_leave_room_for_those_of_another() {
        let mut participant = Participant::default();
        let mut ids = 1..;
        while participant.has_room_for("ann") {
            let producer = ids.next().map(|id| TransactionalProducer { id, epoch: 0 });
            participant.on_write(TransactionKey { producer, ..TransactionKey::default() }, 0, "ann".to_owned());
        }
        assert_eq!(participant.open.len(), MAX_OPEN_TRANSACTIONS / 2);
        assert!(participant.has_room_for("bob"));
    }
}
