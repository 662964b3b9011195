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
    /// True if the producer has batches in the compacted range of the log. Compaction has removed their commit markers,
    /// so some of them may belong to this transaction.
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
    /// Returns the offsets from the transaction's first record to its last one, or `0..0` if all its batches are
    /// compacted.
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

    /// Processes the next batch of the log. If it is the commit marker of an open transaction, returns that
    /// transaction.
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

    /// Returns true if an open transaction may have a batch before `offset`.
    pub(super) fn may_begin_before(&self, offset: u64) -> bool {
        self.by_producer
            .values()
            .any(|transaction| transaction.may_be_compacted || transaction.offsets().start < offset)
    }

    /// Returns the transactions that are left at the end of the log.
    ///
    /// These transactions are committed, but the backup lacks their markers. A marker may have been compacted. Or it
    /// was not yet written when this backup was made, or an earlier backup from which the log was restored.
    ///
    /// `cut` has the commit times of the transactions whose markers this backup has missed. All others get `i64::MIN`,
    /// so that they count as committed before any point.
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

#[cfg(test)]
mod tests {
    use quipu_protocol::v1::{CommittingTransaction, CoordinatorCut};

    use super::*;
    use crate::fixtures::{Batch, commit, plain, transactional};

    /// Returns the offsets and the time of each transaction that `batches` commit.
    fn scan(open: &mut OpenTransactions, batches: &[Batch]) -> Vec<(Range<u64>, i64)> {
        let mut committed = Vec::new();
        for (header, batch) in batches {
            if let Some(transaction) = open.on_batch(header, batch) {
                committed.push((transaction.offsets(), transaction.decided_at));
            }
        }
        committed
    }

    #[test]
    fn marker_commits_the_batches_of_its_own_producer() {
        let mut open = OpenTransactions::new(0);
        let batches =
            [transactional(1, 0..2), transactional(2, 2..3), plain(3..4, 0), transactional(1, 4..6), commit(1, 6, 500)];
        assert_eq!(scan(&mut open, &batches), [(0..6, 500)]);
        assert!(open.may_begin_before(3));
        assert!(!open.may_begin_before(2));
    }

    #[test]
    fn transaction_of_a_compacted_producer_may_begin_anywhere() {
        let mut open = OpenTransactions::new(5);
        scan(&mut open, &[transactional(1, 4..5), transactional(1, 8..9)]);
        assert!(open.may_begin_before(0));
    }

    #[test]
    fn transaction_without_a_marker_has_the_time_of_the_cut() {
        let mut open = OpenTransactions::new(0);
        scan(&mut open, &[transactional(1, 0..1), transactional(2, 1..2)]);
        let committing = vec![CommittingTransaction { producer_id: 2, decided_at: 700, ..Default::default() }];
        let cut = TransactionCut { coordinators: vec![CoordinatorCut { committing, ..Default::default() }] };
        let times: Vec<i64> = open.finish(&cut).iter().map(|transaction| transaction.decided_at).collect();
        assert_eq!(times, [i64::MIN, 700]);
    }
}
