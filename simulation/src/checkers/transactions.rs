//! Judges transactions by what their producers and readers were told.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::violation::Violation;

/// A transaction, as its producer knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Known {
    Open,
    CommitSent,
    Committed,
    Aborted,
}

/// Partition and offset of a record.
pub(crate) type Place = (usize, u64);

/// Transactions and records are named by their positions here. A record's value is its position.
#[derive(Default)]
pub(crate) struct Ledger {
    transactions: Vec<Known>,
    /// The transaction of each record, and its place once that is known.
    records: Vec<(usize, Option<Place>)>,
    /// Transactions of which a reader has got a record or an offset.
    seen: BTreeSet<usize>,
    /// Transactions that have sent their number as the offset of a group.
    with_offset: BTreeSet<usize>,
    /// Places that a reader has passed without a record.
    skipped: Vec<Range<Place>>,
}

impl Ledger {
    pub(crate) fn begin(&mut self) -> usize {
        self.transactions.push(Known::Open);
        self.transactions.len() - 1
    }

    pub(crate) fn add_record(&mut self, transaction: usize) -> usize {
        self.records.push((transaction, None));
        self.records.len() - 1
    }

    pub(crate) fn add_offset(&mut self, transaction: usize) {
        self.with_offset.insert(transaction);
    }

    pub(crate) fn transaction_of(&self, record: usize) -> usize {
        self.records[record].0
    }

    pub(crate) fn on_stored(&mut self, record: usize, place: Place) -> Result<(), Violation> {
        match *self.records[record].1.get_or_insert(place) {
            first if first == place => Ok(()),
            first => Err(Violation::new(
                "transactions-are-stored-once",
                format!("record {record} is at {first:?} and at {place:?}"),
            )),
        }
    }

    pub(crate) fn on_known(&mut self, transaction: usize, known: Known) -> Result<(), Violation> {
        self.transactions[transaction] = known;
        if self.seen.contains(&transaction) { self.on_seen(transaction) } else { Ok(()) }
    }

    pub(crate) fn on_seen(&mut self, transaction: usize) -> Result<(), Violation> {
        self.seen.insert(transaction);
        match self.transactions[transaction] {
            Known::CommitSent | Known::Committed => Ok(()),
            known => {
                Err(Violation::new("no-aborted-read", format!("transaction {transaction} was read, and is {known:?}")))
            }
        }
    }

    /// A reader at the offset `from` has got this record next.
    pub(crate) fn on_read(&mut self, from: u64, record: usize, place: Place) -> Result<(), Violation> {
        if from < place.1 {
            self.skipped.push((place.0, from)..place);
        }
        self.on_stored(record, place).and(self.on_seen(self.transaction_of(record)))
    }

    /// The transactions that are known to be committed.
    pub(crate) fn committed(&self) -> BTreeSet<usize> {
        (0..self.transactions.len()).filter(|transaction| self.transactions[*transaction] == Known::Committed).collect()
    }

    /// Checks the records of a restored backup, after a last reader has read the original. The backup has to have the
    /// transactions that were `committed_before` it, and the one whose `offset` it has.
    pub(crate) fn judge_backup(
        &self,
        restored: &BTreeMap<Place, usize>,
        committed_before: &BTreeSet<usize>,
        offset: Option<usize>,
    ) -> Result<(), Violation> {
        let broken = |details| Err(Violation::new("backups-have-whole-transactions", details));
        let mut included = committed_before.clone();
        if let Some(offset) = offset {
            included.insert(offset);
        }
        for (place, record) in restored {
            let (transaction, original_place) = self.records[*record];
            if original_place != Some(*place) || !self.seen.contains(&transaction) {
                return broken(format!("record {record} at {place:?} is none that the original has committed there"));
            }
            included.insert(transaction);
        }
        if let Some(last) = included.intersection(&self.with_offset).last().filter(|last| Some(**last) > offset) {
            return broken(format!("transaction {last} lacks its offset: the group has {offset:?}"));
        }
        for (record, (transaction, place)) in self.records.iter().enumerate() {
            if included.contains(transaction) && place.and_then(|place| restored.get(&place)) != Some(&record) {
                return broken(format!("transaction {transaction} lacks record {record} at {place:?}"));
            }
        }
        Ok(())
    }

    /// Checks the records that a last reader has got.
    pub(crate) fn judge(&self, stored: &BTreeMap<Place, usize>) -> Result<(), Violation> {
        let broken = |details| Err(Violation::new("transactions-are-whole", details));
        for (record, (transaction, place)) in self.records.iter().enumerate() {
            let known = self.transactions[*transaction];
            if (known == Known::Committed || self.seen.contains(transaction))
                && place.and_then(|place| stored.get(&place)) != Some(&record)
            {
                return broken(format!("transaction {transaction} ({known:?}) lacks record {record} at {place:?}"));
            }
        }
        let missed = self.skipped.iter().find_map(|places| stored.range(places.clone()).next());
        missed.map_or(Ok(()), |(place, record)| broken(format!("a reader has skipped record {record} at {place:?}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_aborted_reads_duplicates_torn_transactions_and_skipped_records() {
        let mut ledger = Ledger::default();
        let transaction = ledger.begin();
        let [first, second] = [(); 2].map(|()| ledger.add_record(transaction));
        assert!(ledger.on_read(0, first, (0, 0)).is_err(), "open");
        assert!(ledger.on_known(transaction, Known::Aborted).is_err(), "aborted after a read");
        ledger.on_known(transaction, Known::CommitSent).unwrap();
        assert!(ledger.on_read(1, first, (0, 1)).is_err(), "duplicate");
        assert!(ledger.judge(&[((0, 0), first)].into()).is_err(), "torn");
        ledger.on_read(1, second, (0, 1)).unwrap();
        let both = [((0, 0), first), ((0, 1), second)].into();
        ledger.judge(&both).unwrap();
        ledger.on_read(0, second, (0, 1)).unwrap();
        assert!(ledger.judge(&both).is_err(), "skipped");
    }
}
