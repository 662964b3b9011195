//! Applies the batches of an entry, and gives them their offsets.
//!
//! Each batch is checked in this order:
//!
//! 1. Its producer is remembered or new, and its producer epoch has not ended.
//! 2. A batch that repeats an applied one gets the first answer, even if the writer epoch has changed.
//! 3. Its transaction is open, and the writer epoch is current.
//! 4. The log ends at the expected offset.
//! 5. The cursors accept the commits that the batch carries. They are applied with the batch.
//! 6. The batch follows its producer's last one.
//!
//! Then the log's end becomes its base offset. No other place assigns offsets. In this order, a
//! batch that is refused for its writer epoch or for the log's end never repeats an applied one.
//!
//! Invariant: Writer epochs, expected ends and commits of cursors are checked when a batch is applied, not when it is
//! proposed: the leader may have changed in between.

use bytes::Bytes;
use quipu_formats::stored;
use quipu_protocol::batch::{BatchHeader, BatchKind};
use quipu_protocol::{OffsetRange, ProducerId, Timestamp, WriterEpoch};
use quipu_storage::journal::EntryId;

use super::{LogMachine, unknown};
use crate::log::offsets::{MAX_OFFSET, OffsetRow};
use crate::log::producers::Newcomers;
use crate::machine::MachineError;
use crate::types::{self, BatchOutcome};

impl LogMachine {
    pub(super) fn append(
        &mut self,
        id: EntryId,
        batches: &[Bytes],
        conditions: Vec<stored::AppendConditions>,
    ) -> Result<Vec<BatchOutcome>, MachineError> {
        let carried = conditions.iter().flat_map(|conditions| &conditions.cursors);
        if carried.clone().any(|one| one.commit.is_none()) {
            return Err(unknown("a commit that an append carries"));
        }
        let mut conditions = conditions.into_iter().peekable();
        let (base, position) = (self.end, self.bytes);
        let mut newest = Timestamp::new(i64::MIN);
        let mut skipped = Vec::new();
        let mut outcomes = Vec::with_capacity(batches.len());
        for (ordinal, batch) in (0..).zip(batches) {
            let header = BatchHeader::parse(batch);
            let conditions = conditions.next_if(|conditions| conditions.ordinal == ordinal).unwrap_or_default();
            let outcome = match &header {
                Ok(header) if header.kind == BatchKind::Control => {
                    self.append_marker(id.index, header, batch, conditions.transaction.as_ref())
                }
                Ok(header) => self.append_batch(header, conditions),
                Err(_) => BatchOutcome::Malformed,
            };
            if let (BatchOutcome::Appended(range), Ok(header)) = (&outcome, header) {
                assert_eq!(range.start(), self.end, "a batch starts at the end");
                assert_eq!(range.count(), u64::from(header.count), "each record gets one offset");
                self.end = range.end();
                self.bytes += batch.len() as u64;
                newest = newest.max(header.max_timestamp);
            } else {
                skipped.push(ordinal);
            }
            outcomes.push(outcome);
        }
        if self.end > base {
            let (records, time) = (self.end.since(base), self.time.now());
            let clock = self.time.by_clock(time);
            self.times.push(base, newest);
            self.rows.push(OffsetRow { entry: id, base, records, skipped, time, clock, position, newest });
        }
        match conditions.next() {
            // These conditions belong to no batch, so that nothing has checked them.
            Some(conditions) => {
                Err(MachineError::new("a log's command", format!("conditions of no batch: {}", conditions.ordinal)))
            }
            None => Ok(outcomes),
        }
    }

    fn append_batch(&mut self, header: &BatchHeader, conditions: stored::AppendConditions) -> BatchOutcome {
        // Without conditions, the check of the sequence finds repetitions.
        let has_conditions = self.exclusive
            || header.kind != BatchKind::Plain
            || conditions.transaction.is_some()
            || conditions.writer_epoch.is_some()
            || conditions.expected_end.is_some()
            || !conditions.cursors.is_empty();
        if let Some(answer) = has_conditions.then(|| self.answer_by_conditions(header, &conditions)).flatten() {
            return answer;
        }
        // Possible only if a snapshot contains such an end.
        if self.end.get() > MAX_OFFSET - u64::from(header.count) {
            return BatchOutcome::Malformed;
        }
        self.keep_open_producers();
        let outcome = match header.producer {
            Some(producer) => {
                self.producers.append(producer, header.count, self.end, self.time.now(), newcomers(&conditions))
            }
            None => BatchOutcome::Appended(types::range(self.end, header.count.into())),
        };
        if matches!(outcome, BatchOutcome::Appended(_)) {
            self.cursors.commit_carried(conditions.cursors, self.time.now());
            if let Some(key) = conditions.transaction {
                self.transactions.on_write(key, self.end.get());
            }
        }
        outcome
    }

    /// Checks the conditions of a batch, before its sequence. If its producer is forgotten or its
    /// producer epoch has ended, it is unknown if the batch repeats an applied one. A refused
    /// condition would wrongly say that it does not.
    fn answer_by_conditions(
        &self,
        header: &BatchHeader,
        conditions: &stored::AppendConditions,
    ) -> Option<BatchOutcome> {
        if let Some(producer) = header.producer {
            if let Some(unclear) = self.producers.unknown_outcome(producer, newcomers(conditions)) {
                return Some(unclear);
            }
            if let Some(range) = self.producers.find_repeated(producer, header.count) {
                return Some(BatchOutcome::Duplicate(range));
            }
        }
        if let Some(refusal) = self.refuses_transaction(header, conditions.transaction.as_ref()) {
            return Some(refusal);
        }
        let claimed = conditions.writer_epoch.map(WriterEpoch::new);
        let is_elsewhere = conditions.expected_end.is_some_and(|expected| expected != self.end.get());
        self.writer
            .refuses(claimed, self.exclusive)
            .or(is_elsewhere.then_some(BatchOutcome::OffsetMismatch { end: self.end }))
            .or_else(|| {
                let after = OffsetRange::new(self.start, self.end.advance(header.count.into()));
                let refused = self.cursors.refuses_carried(&conditions.cursors, after);
                refused.map(|(cursor, refusal)| BatchOutcome::CursorRefused { cursor, refusal })
            })
    }
}

fn newcomers(conditions: &stored::AppendConditions) -> Newcomers {
    conditions.resumes_below.map_or(Newcomers::Strict, |id| Newcomers::Resuming { below: ProducerId::new(id) })
}
