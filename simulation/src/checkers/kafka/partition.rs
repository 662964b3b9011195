//! Batches that were sent to a partition, and records that were fetched from it. No partition is ever trimmed.

use std::collections::{BTreeMap, BTreeSet};

use crate::violation::Violation;

/// A batch of records.
#[derive(Clone, Debug)]
pub(crate) struct Batch {
    /// Its idempotent producer, or else its connection. The values of a stream increase.
    pub(crate) stream: u64,
    /// At least one.
    pub(crate) values: Vec<u64>,
    pub(crate) expected_offset: Option<u64>,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct PartitionHistory {
    /// Sent batches, keyed by their first value. The number counts the attempts that the node may have stored.
    batches: BTreeMap<u64, (Batch, u32)>,
    /// Offsets and values.
    acknowledged: BTreeSet<(u64, u64)>,
    fetched: BTreeSet<(u64, u64)>,
    end: u64,
}

impl PartitionHistory {
    /// Highest end that any answer has shown.
    pub(crate) fn end(&self) -> u64 {
        self.end
    }

    pub(crate) fn on_sent(&mut self, batch: &Batch) {
        self.batches.entry(batch.values[0]).or_insert_with(|| (batch.clone(), 0)).1 += 1;
    }

    pub(crate) fn on_refused(&mut self, batch: &Batch) {
        self.batches.get_mut(&batch.values[0]).expect("it was sent").1 -= 1;
    }

    pub(crate) fn on_acknowledged(&mut self, batch: &Batch, offset: u64) {
        self.acknowledged.extend((offset..).zip(batch.values.iter().copied()));
        self.end = self.end.max(offset + batch.values.len() as u64);
    }

    /// Records the answer to ListOffsets. `known` is the [end](Self::end) before the request.
    pub(crate) fn on_listed(&mut self, known: u64, end: u64) -> Result<(), Violation> {
        self.end = self.end.max(end);
        if end < known {
            return Err(Violation::new("kafka-end-covers-acknowledged", format!("the end is {end}, and was {known}")));
        }
        Ok(())
    }

    /// Records the answer to a fetch at `from`, with the high watermark `end`. Its first batch may begin earlier.
    pub(crate) fn on_fetched(&mut self, from: u64, records: &[(u64, u64)], end: u64) -> Result<(), Violation> {
        self.fetched.extend(records);
        self.end = self.end.max(end);
        let Some(&(first, _)) = records.first() else { return Ok(()) };
        let offsets = first..first + records.len() as u64;
        if !offsets.contains(&from) || offsets.end > end || !records.iter().map(|(offset, _)| *offset).eq(offsets) {
            let details = format!("a fetch at {from} got {records:?} (offset, value), and the end {end}");
            return Err(Violation::new("kafka-fetched-is-stored", details));
        }
        Ok(())
    }

    /// Compares all answers with the values that a replica has in the end.
    pub(super) fn judge(&self, stored: &[u64]) -> Result<(), Violation> {
        let records: BTreeSet<(u64, u64)> = (0..).zip(stored.iter().copied()).collect();
        if let Some((offset, value)) = self.acknowledged.difference(&records).next() {
            return Err(Violation::new("kafka-acknowledged-is-stored", format!("value {value} is not at {offset}")));
        }
        if let Some((offset, value)) = self.fetched.difference(&records).next() {
            return Err(Violation::new("kafka-fetched-is-stored", format!("value {value} is not at {offset}")));
        }
        if self.end > stored.len() as u64 {
            let details = format!("an answer had the end {}, but there are {} records", self.end, stored.len());
            return Err(Violation::new("kafka-fetched-is-stored", details));
        }
        self.judge_batches(stored)
    }

    fn judge_batches(&self, stored: &[u64]) -> Result<(), Violation> {
        let mut offset = 0;
        let mut seen = BTreeSet::new();
        let mut newest = BTreeMap::new();
        while let Some(value) = stored.get(offset) {
            let whole = self.batches.get(value).filter(|(batch, _)| stored[offset..].starts_with(&batch.values));
            let Some((batch, attempts)) = whole.filter(|_| seen.insert(value)) else {
                let details = format!("value {value} at {offset} is repeated, or begins no whole batch");
                return Err(Violation::new("kafka-batches-are-stored-once", details));
            };
            let details = || format!("{batch:?} is at {offset}");
            if *attempts == 0 {
                return Err(Violation::new("kafka-refused-is-not-stored", details()));
            }
            if batch.expected_offset.is_some_and(|expected| expected != offset as u64) {
                return Err(Violation::new("kafka-expected-offset-holds", details()));
            }
            if let Some(later) = newest.insert(batch.stream, value).filter(|before| *before > value) {
                return Err(Violation::new("kafka-batches-keep-their-order", format!("{}, after {later}", details())));
            }
            offset += batch.values.len();
        }
        Ok(())
    }
}
