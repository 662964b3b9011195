//! Chooses the offsets at which a state is hashed. The choice depends on the records, so that replicas agree on it
//! without a message.

use std::collections::VecDeque;
use std::time::Duration;

use quipu_protocol::{Offset, Timestamp};
use tokio::sync::mpsc;

use super::{ComparisonPolicy, Fingerprint};
use crate::ReadRecord;

/// Finds the offsets at which a series of records has to end for a comparison.
pub(in crate::replica) struct ComparisonPoints {
    records: u64,
    pub(in crate::replica) fingerprints: mpsc::Sender<Fingerprint>,
    /// Timestamp of the last applied record.
    previous: Option<Timestamp>,
    /// Timestamp of the record at the last comparison. If the clocks of writers differ, the log may enter the same
    /// interval several times, and this keeps that interval from being compared again.
    compared: Option<Timestamp>,
}

impl ComparisonPoints {
    pub(in crate::replica) const fn new(policy: ComparisonPolicy, fingerprints: mpsc::Sender<Fingerprint>) -> Self {
        Self { records: policy.records, fingerprints, previous: None, compared: None }
    }

    /// Returns the next offset after `first` at which the state is compared: the next multiple of the policy's number
    /// of records, or earlier the offset after a record whose timestamp begins a new `interval`. Without an `interval`,
    /// timestamps are ignored.
    pub(in crate::replica) fn next(
        &self,
        first: Offset,
        records: &VecDeque<ReadRecord>,
        interval: Option<Duration>,
    ) -> Offset {
        let multiple = first.advance(self.records - first.get() % self.records);
        let Some(interval) = interval else { return multiple };
        let interval_ms = i64::try_from(interval.as_millis()).unwrap_or(i64::MAX).max(1);
        let interval_index_of = |time: Timestamp| time.get().div_euclid(interval_ms);
        let compared = self.compared.map(interval_index_of);
        let mut previous = self.previous.map(interval_index_of);
        for record in records.iter().take_while(|record| record.offset < multiple) {
            let number = interval_index_of(record.timestamp);
            if previous.is_some_and(|previous| number > previous) && Some(number) != compared {
                return record.offset.next();
            }
            previous = Some(number);
        }
        multiple
    }

    /// Stores the timestamp of the `last` record of a series. `is_at_point` is true if the series ends at a point.
    pub(in crate::replica) const fn on_applied(&mut self, last: Timestamp, is_at_point: bool) {
        self.previous = Some(last);
        if is_at_point {
            self.compared = Some(last);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The points among records with these timestamps, for intervals of 10 ms and for every 100 records.
    fn points(timestamps: &[i64]) -> Vec<u64> {
        let policy =
            ComparisonPolicy { records: 100, interval: Duration::from_millis(10), ..ComparisonPolicy::default() };
        let mut points = ComparisonPoints::new(policy, mpsc::channel(1).0);
        let mut found = Vec::new();
        for (offset, timestamp) in (0..).map(Offset::new).zip(timestamps.iter().copied().map(Timestamp::new)) {
            let record = ReadRecord { offset, timestamp, key: None, value: None, headers: Vec::new() };
            let is_at_point = points.next(offset, &[record].into(), Some(policy.interval)) == offset.next();
            points.on_applied(timestamp, is_at_point);
            if is_at_point {
                found.push(offset.next().get());
            }
        }
        found
    }

    #[test]
    fn each_interval_has_one_point_also_if_the_clocks_of_writers_differ() {
        assert_eq!(points(&[1, 9, 10, 19, 45]), [3, 5]);
        assert_eq!(points(&[8, 11, 9, 12, 9, 13, 21]), [2, 7]);
        assert_eq!(points(&[1, 9_000, 2, 12]), [2, 4], "one timestamp is from the future");
    }
}
