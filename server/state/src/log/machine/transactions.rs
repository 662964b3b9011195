//! Transactional batches and markers in a log's state.
//!
//! Invariant: No trim and no rewrite of the archive goes beyond the last stable offset.

use quipu_formats::stored::{AbortedRow, AppendConditions};
use quipu_protocol::batch::{BatchHeader, BatchKind, Marker};
use quipu_protocol::v1::TransactionKey;
use quipu_protocol::{Index, Offset};
use quipu_raft::types::{self, BatchOutcome};

use super::LogMachine;
use crate::log::aborted::Aborted;
use crate::log::isolation::LogRange;
use crate::log::offsets::MAX_OFFSET;
use crate::log::producers::ProducerState;
use crate::participant::Participant;

impl LogMachine {
    /// The last stable offset: the first one of the oldest open transaction, or else the end.
    pub fn stable_end(&self) -> Offset {
        self.first_open().unwrap_or(self.end)
    }

    fn first_open(&self) -> Option<Offset> {
        self.transactions.open().values().map(|open| Offset::new(open.first_offset)).min()
    }

    pub(in crate::log) fn log_range(&self) -> LogRange {
        LogRange { offsets: self.range(), stable_end: self.stable_end() }
    }

    /// The log's part in transactions: those that are open in it, and its last markers.
    pub fn transactions(&self) -> &Participant {
        &self.transactions
    }

    pub(in crate::log) fn aborted(&self) -> &Aborted {
        &self.aborted
    }

    pub(in crate::log) fn producer_states(&self) -> Vec<ProducerState> {
        let open = self.transactions.open();
        let complete = |producer: ProducerState| ProducerState {
            last_append: self.time.by_clock(producer.last_append),
            transaction_start: open.get(&producer.id.get()).map(|open| Offset::new(open.first_offset)),
            ..producer
        };
        self.producers.states().map(complete).collect()
    }

    /// Returns the refusal for a batch whose transaction cannot write here, or whose kind does not fit its conditions.
    pub(super) fn refuses_transaction(
        &self,
        header: &BatchHeader,
        conditions: &AppendConditions,
    ) -> Option<BatchOutcome> {
        match (header.kind, &conditions.transaction) {
            (BatchKind::Plain, None) => None,
            (BatchKind::Transactional, Some(key)) if key.producer == header.producer.map(Into::into) => {
                if self.transactions.number_of(key).is_none() && !self.transactions.has_room_for(&conditions.user) {
                    return Some(BatchOutcome::TooManyTransactions);
                }
                (!self.transactions.admits(key)).then_some(BatchOutcome::TransactionNotOpen)
            }
            _ => Some(BatchOutcome::Malformed),
        }
    }

    /// Returns true if a batch that has the same sequences as the stored batch at `earlier` is nevertheless no retry,
    /// because it belongs to a later transaction.
    ///
    /// This happens with librdkafka: after an abort, it reuses the sequences of all batches that got no answer.
    pub(super) fn reuses_sequence(&self, conditions: &AppendConditions, earlier: Offset) -> bool {
        let Some(key) = conditions.transaction.as_ref().filter(|key| self.transactions.admits(key)) else {
            return false;
        };
        let open = self.transactions.open().get(&key.producer_id());
        open.is_none_or(|open| earlier.get() < open.first_offset)
    }

    /// Ends a transaction. Its marker takes an offset only if the transaction has records here.
    pub(super) fn append_marker(
        &mut self,
        entry: Index,
        header: &BatchHeader,
        batch: &[u8],
        key: Option<&TransactionKey>,
    ) -> BatchOutcome {
        let Some(key) = key.filter(|_| header.count == 1 && self.end.get() < MAX_OFFSET) else {
            return BatchOutcome::Malformed;
        };
        let Some(open) = self.transactions.end(key) else { return BatchOutcome::TransactionNotOpen };
        if !Marker::is_commit(batch) {
            let stable_end = self.first_open().unwrap_or(self.end.next()).get();
            let row = AbortedRow {
                producer: key.producer_id(),
                first_offset: open.first_offset,
                marker: self.end.get(),
                stable_end,
                previous: 0,
            };
            self.aborted.push(entry, row);
        }
        BatchOutcome::Appended(types::range(self.end, 1))
    }
}
