//! Applies the batches of an entry, and gives them their offsets.
//!
//! Each batch is checked in this order:
//!
//! 1. Its producer is remembered or new, and its producer epoch has not ended.
//! 2. A batch that repeats an applied one gets the first answer, even if the writer epoch has changed. It is
//!    refused if that one belongs to an earlier transaction.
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
use quipu_raft::machine::MachineError;
use quipu_raft::types::{self, BatchOutcome};
use quipu_storage::journal::EntryId;

use super::{LogMachine, unknown};
use crate::log::offsets::{MAX_OFFSET, OffsetRow};
use crate::log::producers::{MAX_SKEW_MS, Newcomers, PRODUCER_EXPIRY_MS, may_repeat_forgotten};

impl LogMachine {
    /// Applies the `batches` of the entry `id`, and adds one row for those that have got offsets.
    pub(super) fn append(
        &mut self,
        id: EntryId,
        batches: &[Bytes],
        conditions: Vec<stored::AppendConditions>,
    ) -> Result<Vec<BatchOutcome>, MachineError> {
        let mut carried = conditions.iter().flat_map(|conditions| &conditions.cursors);
        if carried.any(|carried_commit| carried_commit.commit.is_none()) {
            return Err(unknown("a commit that an append carries"));
        }
        let mut conditions = conditions.into_iter().peekable();
        let base = self.end;
        let position = self.bytes;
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
                self.history.checksum.add(self.end, &header, batch);
                self.has_append_times |= header.has_append_time;
                self.end = range.end();
                self.bytes += batch.len() as u64;
                newest = newest.max(header.max_timestamp);
            } else {
                skipped.push(ordinal);
            }
            outcomes.push(outcome);
        }
        if self.end > base {
            let records = self.end.since(base);
            let time = self.time.now();
            let clock = self.time.by_clock(time);
            self.history.appended_at = clock;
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

    /// Checks a batch with records. If it is accepted, applies its effects on producers, cursors and transactions.
    fn append_batch(&mut self, header: &BatchHeader, conditions: stored::AppendConditions) -> BatchOutcome {
        // Most batches have no conditions. They skip `answer_by_conditions`, because the check of the producer's
        // sequence below also detects a retry.
        let has_conditions = self.exclusive
            || header.kind != BatchKind::Plain
            || conditions.transaction.is_some()
            || conditions.writer_epoch.is_some()
            || conditions.expected_end.is_some()
            || !conditions.cursors.is_empty()
            || self.needs_search(header, &conditions);
        if has_conditions && let Some(answer) = self.answer_by_conditions(header, &conditions) {
            return answer;
        }
        // The offsets would overflow. Appends never get this far, but a corrupt snapshot could.
        if self.end.get() > MAX_OFFSET - u64::from(header.count) {
            return BatchOutcome::Malformed;
        }
        let outcome = match header.producer {
            Some(producer) => {
                let rule = newcomers(&conditions);
                let time = self.time.now();
                self.producers.append(producer, header.count, self.end, time, rule, &conditions.user)
            }
            None => BatchOutcome::Appended(types::range(self.end, header.count.into())),
        };
        if matches!(outcome, BatchOutcome::Appended(_)) {
            self.note_timestamps(header, conditions.replaced_timestamp);
            self.cursors.commit_carried(conditions.cursors, &conditions.user, self.time.now());
            if let Some(key) = conditions.transaction {
                let open = self.transactions.on_write(key, self.end.get(), conditions.user);
                if open.first_offset == self.end.get() {
                    open.checksum_before = self.history.checksum.0;
                }
            }
        }
        outcome
    }

    /// Checks a batch that has conditions. Returns its answer if it must not be appended, and `None` if the check of
    /// its sequence is next.
    ///
    /// The producer is checked first. If it is forgotten, or its epoch has ended, the batch may repeat an applied one.
    /// A refusal for a failed condition would then wrongly tell the client that the batch is not stored.
    fn answer_by_conditions(
        &self,
        header: &BatchHeader,
        conditions: &stored::AppendConditions,
    ) -> Option<BatchOutcome> {
        if let Some(producer) = header.producer {
            if let Some(outcome) = self.producers.unknown_outcome(producer, newcomers(conditions)) {
                return Some(outcome);
            }
            if self.needs_search(header, conditions) {
                return Some(BatchOutcome::NotSearched);
            }
            if let Some(range) = self.producers.find_repeated(producer, header.count) {
                let is_retry = !self.reuses_sequence(conditions, range.start());
                // A reused sequence is refused as `UnknownProducer`, after which Kafka's clients abort and take a new
                // epoch.
                return Some(if is_retry { BatchOutcome::Duplicate(range) } else { BatchOutcome::UnknownProducer });
            }
        }
        if let Some(refusal) = self.refuses_transaction(header, conditions) {
            return Some(refusal);
        }
        if let Some(refusal) = self.writer.refuses(conditions.writer_epoch.map(WriterEpoch::new), self.exclusive) {
            return Some(refusal);
        }
        if conditions.expected_end.is_some_and(|expected| expected != self.end.get()) {
            return Some(BatchOutcome::OffsetMismatch { end: self.end });
        }
        let range_after_append = OffsetRange::new(self.start, self.end.advance(header.count.into()));
        let (cursor, refusal) =
            self.cursors.refuses_carried(&conditions.cursors, &conditions.user, range_after_append)?;
        Some(BatchOutcome::CursorRefused { cursor, refusal })
    }

    /// If a stored batch has timestamps too far in the future, keeps its producer for longer: see
    /// `Producers::on_batch_ahead`. A timestamp that an append time has `replaced` counts, because a retry has it too.
    fn note_timestamps(&mut self, header: &BatchHeader, replaced: Option<i64>) {
        let Some(producer) = header.producer else { return };
        let now = self.time.now();
        let newest = replaced.unwrap_or(header.max_timestamp.get());
        let ahead_ms = newest.saturating_sub(self.time.by_clock(now).get());
        let delay_ms = ahead_ms.saturating_sub(MAX_SKEW_MS).min(PRODUCER_EXPIRY_MS);
        if delay_ms > 0 {
            self.producers.on_batch_ahead(producer.id, now, Timestamp::new(now.get().saturating_add(delay_ms)));
        }
    }

    /// Returns true if the batch may be the retry of a forgotten producer, and the leader has not ruled that out by a
    /// search since the producer's last possible append.
    fn needs_search(&self, header: &BatchHeader, conditions: &stored::AppendConditions) -> bool {
        let Some(last_append) = self.crowded_out_at(header) else { return false };
        may_repeat_forgotten(header) && conditions.absent_at.is_none_or(|absent_at| absent_at <= last_append.get())
    }

    /// Returns true if the producer `id` is unknown, and `rule` lets it begin at any sequence.
    pub(in crate::log) fn would_resume(&self, id: ProducerId, rule: Newcomers) -> bool {
        self.producers.would_resume(id, rule)
    }

    /// Returns the latest log time at which the batch's producer can have appended, if the log may have forgotten it
    /// early for lack of room.
    pub(in crate::log) fn crowded_out_at(&self, header: &BatchHeader) -> Option<Timestamp> {
        self.producers.crowded_out_at(header.producer?.id, self.time.now())
    }

    /// Returns true if the batch's timestamps prove that it is no retry of a batch whose producer the log has forgotten
    /// early.
    pub(in crate::log) fn is_unlike_forgotten(&self, header: &BatchHeader, user: &str) -> bool {
        let now = self.time.now();
        let ahead_ms = header.max_timestamp.get().saturating_sub(self.time.by_clock(now).get());
        let in_log_time = Timestamp::new(now.get().saturating_add(ahead_ms));
        self.producers.is_unlike_forgotten(user, in_log_time, now)
    }
}

fn newcomers(conditions: &stored::AppendConditions) -> Newcomers {
    conditions.resumes_below.map_or(Newcomers::Strict, |id| Newcomers::Resuming { below: ProducerId::new(id) })
}
