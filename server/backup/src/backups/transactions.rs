//! Finds the transactions in the parts of a log. Does no I/O.
//!
//! A backup has only committed batches. Each belongs to the next commit marker of its producer.

use std::collections::BTreeMap;
use std::ops::Range;

use quipu_protocol::batch::{BatchHeader, BatchKind, Marker, producer_id_of};
use quipu_protocol::v1::TransactionCut;

/// The records of a committed transaction in one log.
#[derive(Default)]
pub(super) struct Transaction {
    /// The offsets of its batches that key compaction has not reached.
    pub(super) batches: Vec<Range<u64>>,
    /// True if its producer has compacted batches. Their markers are gone, so that some of them may be its own.
    pub(super) may_be_compacted: bool,
    /// Time of its commit, by the clock of its coordinator.
    pub(super) decided_at: i64,
}

/// The transactions whose markers a scan of a log has not reached yet.
pub(super) struct OpenTransactions {
    /// Offset up to which key compaction has changed the log.
    gaps_end: u64,
    by_producer: BTreeMap<i64, Transaction>,
}

impl Transaction {
    /// Returns the offsets from its first record to its last one.
    pub(super) fn offsets(&self) -> Range<u64> {
        match (self.batches.first(), self.batches.last()) {
            (Some(first), Some(last)) => first.start..last.end,
            _ => 0..0,
        }
    }
}

impl OpenTransactions {
    pub(super) fn new(gaps_end: u64) -> Self {
        Self { gaps_end, by_producer: BTreeMap::new() }
    }

    /// Takes the next batch of the log. Returns the transaction that it commits, if it is such a marker.
    pub(super) fn on_batch(&mut self, header: &BatchHeader, batch: &[u8]) -> Option<Transaction> {
        let producer = producer_id_of(batch);
        match header.kind {
            BatchKind::Transactional => {
                let transaction = self.by_producer.entry(producer).or_default();
                let base = header.base_offset.get();
                if base < self.gaps_end {
                    transaction.may_be_compacted = true;
                } else {
                    transaction.batches.push(base..header.end().get());
                }
                None
            }
            BatchKind::Control if Marker::is_commit(batch) => {
                let transaction = self.by_producer.remove(&producer)?;
                Some(Transaction { decided_at: header.max_timestamp.get(), ..transaction })
            }
            BatchKind::Plain | BatchKind::Control => None,
        }
    }

    /// Returns true if one of them may have a batch before `offset`.
    pub(super) fn may_begin_before(&self, offset: u64) -> bool {
        self.by_producer
            .values()
            .any(|transaction| transaction.may_be_compacted || transaction.offsets().start < offset)
    }

    /// Returns the transactions that are left at the end of the log.
    ///
    /// Their markers were compacted, or were still on their way during this backup or one from which the log was restored.
    /// The `cut` has the times of those that this backup has missed. The others count as committed before any point.
    pub(super) fn finish(self, cut: &TransactionCut) -> Vec<Transaction> {
        let committing = cut.coordinators.iter().flat_map(|coordinator| &coordinator.committing);
        let times: BTreeMap<i64, i64> = committing.map(|known| (known.producer_id, known.decided_at)).collect();
        let mut transactions = Vec::new();
        for (producer, transaction) in self.by_producer {
            let decided_at = times.get(&producer).copied().unwrap_or(i64::MIN);
            transactions.push(Transaction { decided_at, ..transaction });
        }
        transactions
    }
}
