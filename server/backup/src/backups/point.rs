//! Finds what one log of a backup had at a point.
//!
//! A point in time is by the clocks of the nodes: the time at which a record was appended, and at which a transaction
//! was committed. The timestamps that producers set count only where the archive has lost the exact times.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use quipu_protocol::batch::{BatchHeader, BatchKind, Marker, producer_id_of};
use quipu_protocol::v1::{AppendTimes, TransactionCut};
use quipu_sdk::{Offset, Timestamp};

use super::Backups;
use crate::error::BackupError;
use crate::manifest::{Part, SavedLog};

/// Largest difference between two clocks that are both right, in ms.
const MAX_SKEW_MS: i64 = 60_000;

const COMPACTED_TRANSACTION: &str =
    "it may have been compacted with a part of a transaction that ended after that point";

/// End of a restored log.
#[derive(Clone, Copy, Debug, Default)]
pub enum Point {
    /// Its end in the backup.
    #[default]
    End,
    /// Before this offset.
    Offset(Offset),
    /// After the last record that was appended by this time, and without the transactions that committed later.
    Time(Timestamp),
}

/// A log as of a point.
#[derive(Default)]
pub(super) struct LogAtPoint {
    pub(super) end: u64,
    /// The end of each batch before `end` whose transaction committed after the point, by its base offset.
    pub(super) hidden: BTreeMap<u64, u64>,
    /// Time until which the log ended there. Later changes of its cursors and checkpoints are not of the point.
    pub(super) time: Option<i64>,
    /// True if the timestamps of records have decided the end.
    pub(super) is_by_timestamps: bool,
}

/// A result, or the reason for which the backup does not have the log as of the point.
pub(super) type Found<T> = Result<T, String>;

/// The records of a committed transaction in one log.
#[derive(Default)]
struct Transaction {
    /// Those that key compaction has not reached.
    batches: Vec<Range<u64>>,
    /// True if its producer has compacted batches. Their markers are gone, so that some of them may be its own.
    may_be_compacted: bool,
    decided_at: i64,
}

impl Backups {
    /// `log` has its tail among its parts.
    pub(super) async fn log_at(
        &self,
        log: &SavedLog,
        point: Point,
        cut: &TransactionCut,
    ) -> Result<Found<LogAtPoint>, BackupError> {
        let found = match point {
            Point::End => return Ok(Ok(LogAtPoint { end: log.state.end, ..LogAtPoint::default() })),
            Point::Offset(offset) => self.log_at_offset(log, offset.get(), cut).await?,
            Point::Time(time) => self.log_at_time(log, time.get(), cut).await?,
        };
        if let Ok(at_point) = &found
            && let Err(reason) = check_is_kept(log, at_point.end)
        {
            return Ok(Err(reason));
        }
        Ok(found)
    }

    async fn log_at_offset(
        &self,
        log: &SavedLog,
        end: u64,
        cut: &TransactionCut,
    ) -> Result<Found<LogAtPoint>, BackupError> {
        if end > log.state.end {
            return Ok(Err(format!("the backup has it only up to offset {}", log.state.end)));
        }
        let Some(part) = log.parts.iter().find(|part| part.end > end) else {
            return Ok(Ok(LogAtPoint { end, ..LogAtPoint::default() }));
        };
        let mut inside = None;
        let mut is_compacted = false;
        let note = |transaction: Transaction| {
            let offsets = transaction.offsets();
            if offsets.start < end && end < offsets.end {
                inside = Some(offsets);
            } else if transaction.may_be_compacted && end < offsets.end {
                is_compacted = true;
            }
        };
        self.for_each_transaction(log, end, part.appended_until, cut, note).await?;
        if let Some(Range { start, end: after }) = inside {
            return Ok(Err(format!(
                "offset {end} is inside a transaction, which begins at {start} and ends before {after}"
            )));
        }
        if is_compacted {
            return Ok(Err(COMPACTED_TRANSACTION.to_owned()));
        }
        let spans = self.read_records(part).await?.spans();
        let time = spans.iter().find(|span| span.end > end).map(|span| span.earliest.saturating_sub(1));
        Ok(Ok(LogAtPoint { end, time, ..LogAtPoint::default() }))
    }

    async fn log_at_time(
        &self,
        log: &SavedLog,
        time: i64,
        cut: &TransactionCut,
    ) -> Result<Found<LogAtPoint>, BackupError> {
        if log.state.restored_at > time {
            let reason = "it was restored after that time, and lacks the times of earlier appends: choose an offset, or \
                          a backup of the original";
            return Ok(Err(reason.to_owned()));
        }
        let mut at_point = LogAtPoint { end: log.state.end, time: Some(time), ..LogAtPoint::default() };
        if log.state.appended_at > time {
            match self.end_at_time(log, time).await? {
                Ok((end, is_by_timestamps)) => at_point = LogAtPoint { end, is_by_timestamps, ..at_point },
                Err(reason) => return Ok(Err(reason)),
            }
        }
        let appended_end = at_point.end;
        let mut is_compacted = false;
        let note = |transaction: Transaction| {
            if transaction.decided_at <= time {
                // The clock of the log's leader may have been ahead of that of the coordinator.
                at_point.end = at_point.end.max(transaction.offsets().end);
            } else {
                is_compacted |= transaction.may_be_compacted;
                at_point.hidden.extend(transaction.batches.iter().map(|batch| (batch.start, batch.end)));
            }
        };
        self.for_each_transaction(log, appended_end, time, cut, note).await?;
        if is_compacted {
            return Ok(Err(COMPACTED_TRANSACTION.to_owned()));
        }
        at_point.hidden.split_off(&at_point.end);
        Ok(Ok(at_point))
    }

    /// The end of the records that were appended by `time`, and true if their timestamps have decided that.
    async fn end_at_time(&self, log: &SavedLog, time: i64) -> Result<Found<(u64, bool)>, BackupError> {
        let start = log.state.start;
        let position = log.parts.partition_point(|part| part.appended_until <= time);
        let (earlier, later) = log.parts.split_at(position);
        let is_misplaced = earlier.iter().any(|part| part.appended_until > time.saturating_add(MAX_SKEW_MS))
            || later.iter().any(|part| part.appended_until < time.saturating_sub(MAX_SKEW_MS));
        if is_misplaced {
            return Ok(Err("the clock of its leader has jumped across that time: choose an offset".to_owned()));
        }
        let found = match later.first() {
            Some(part) => self.end_in_part(part, time).await?,
            None => Ok((log.state.end, false)),
        };
        match found {
            // The last trimmed records may be from after the point, too.
            Ok((end, _)) if end <= start && start > 0 && log.state.trimmed_at > time => {
                Ok(Err(format!("it was trimmed up to offset {start} after that time")))
            }
            found => Ok(found.map(|(end, is_by_timestamps)| (end.max(start), is_by_timestamps))),
        }
    }

    async fn end_in_part(&self, part: &Part, time: i64) -> Result<Found<(u64, bool)>, BackupError> {
        let records = self.read_records(part).await?;
        let mut start = part.start;
        for span in records.spans() {
            if span.earliest > time {
                break;
            }
            if span.latest > time {
                return Ok(end_by_timestamps(&records.split()?, start, span, time).map(|end| (end, true)));
            }
            start = span.end;
        }
        Ok(Ok((start, false)))
    }

    /// Calls `look` with each transaction that has a batch before the offset `end`, or near the `time` of that offset.
    ///
    /// A backup has only committed batches. Each belongs to the next commit marker of its producer.
    async fn for_each_transaction(
        &self,
        log: &SavedLog,
        end: u64,
        time: i64,
        cut: &TransactionCut,
        mut look: impl FnMut(Transaction),
    ) -> Result<(), BackupError> {
        let mut open: BTreeMap<i64, Transaction> = BTreeMap::new();
        for part in &log.parts {
            if !part.has_transactions {
                continue;
            }
            for (header, batch) in self.read_records(part).await?.split()? {
                let producer = producer_id_of(&batch);
                match header.kind {
                    BatchKind::Transactional if header.base_offset.get() < log.gaps_end => {
                        open.entry(producer).or_default().may_be_compacted = true;
                    }
                    BatchKind::Transactional => {
                        open.entry(producer).or_default().batches.push(header.base_offset.get()..header.end().get());
                    }
                    BatchKind::Control if Marker::is_commit(&batch) => {
                        if let Some(transaction) = open.remove(&producer) {
                            look(Transaction { decided_at: header.max_timestamp.get(), ..transaction });
                        }
                    }
                    BatchKind::Plain | BatchKind::Control => {}
                }
            }
            let is_far_beyond = part.end >= end && part.appended_until > time.saturating_add(MAX_SKEW_MS);
            let begins_later =
                |transaction: &Transaction| !transaction.may_be_compacted && transaction.offsets().start >= end;
            if is_far_beyond && open.values().all(begins_later) {
                return Ok(());
            }
        }
        // These markers were compacted, or on their way during this backup or one from which the log was restored.
        let committing = cut.coordinators.iter().flat_map(|coordinator| &coordinator.committing);
        let times: BTreeMap<i64, i64> = committing.map(|known| (known.producer_id, known.decided_at)).collect();
        for (producer, transaction) in open {
            look(Transaction { decided_at: times.get(&producer).copied().unwrap_or(i64::MIN), ..transaction });
        }
        Ok(())
    }
}

impl Transaction {
    /// From its first record to its last one.
    fn offsets(&self) -> Range<u64> {
        let first = self.batches.first().map_or(0, |batch| batch.start);
        first..self.batches.last().map_or(first, |batch| batch.end)
    }
}

/// The end at `time` among the batches from `start` on that were appended within `span`, whose bounds include that time.
fn end_by_timestamps(batches: &[(BatchHeader, Bytes)], start: u64, span: AppendTimes, time: i64) -> Found<u64> {
    let headers = batches.iter().map(|(header, _)| header);
    let within: Vec<&BatchHeader> =
        headers.filter(|header| (start + 1..=span.end).contains(&header.end().get())).collect();
    let plausible = span.earliest.saturating_sub(MAX_SKEW_MS)..=span.latest.saturating_add(MAX_SKEW_MS);
    let is_later = |header: &&BatchHeader| header.max_timestamp.get() > time;
    let first_later = within.iter().position(is_later).unwrap_or(within.len());
    let is_far_earlier = |header: &&BatchHeader| header.max_timestamp.get() < time.saturating_sub(MAX_SKEW_MS);
    if within.iter().any(|header| !plausible.contains(&header.max_timestamp.get()))
        || within[first_later..].iter().any(is_far_earlier)
    {
        return Err(format!(
            "offsets {start} to {} were archived before they were copied, and their timestamps are not the times of \
             their appends: choose an offset",
            span.end
        ));
    }
    Ok(within.get(first_later).map_or(span.end, |header| header.base_offset.get()))
}

fn check_is_kept(log: &SavedLog, end: u64) -> Found<()> {
    let earliest = log.state.start.max(log.gaps_end);
    if end >= earliest {
        return Ok(());
    }
    let cause = if end < log.state.start { "trimmed" } else { "compacted" };
    Err(format!("it cannot end at offset {end}, because it was {cause} up to {earliest}"))
}
