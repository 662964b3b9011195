//! Finds what one log of a backup had at a point.
//!
//! A *point* is the offset or the time at which a restore ends a log. A time is compared with the clocks of the nodes:
//! with the time at which a record was appended, or a transaction was committed. The timestamps that producers set
//! count only where the archive no longer has the exact times.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use quipu_protocol::batch::BatchHeader;
use quipu_protocol::v1::{AppendTimes, TransactionCut};
use quipu_sdk::{Offset, Timestamp};

use super::Backups;
use super::transactions::{OpenTransactions, Transaction};
use crate::error::BackupError;
use crate::manifest::{Part, SavedLog};

/// Largest difference between two clocks that are both right, in ms.
const MAX_SKEW_MS: i64 = 60_000;

/// End of a restored log.
#[derive(Clone, Copy, Debug, Default)]
pub enum Point {
    /// The log ends where it ends in the backup.
    #[default]
    End,
    /// The log ends before this offset.
    Offset(Offset),
    /// The log ends after the last record that was appended by this time. Transactions that committed later are left
    /// out.
    Time(Timestamp),
}

/// A log as of a point.
#[derive(Default)]
pub(super) struct LogAtPoint {
    /// Offset after the last record that the log had.
    pub(super) end: u64,
    /// The batches before `end` whose transactions committed after the point, as a map from base offset to end offset.
    /// The restore replaces them by placeholders.
    pub(super) hidden: BTreeMap<u64, u64>,
    /// Time of the point. For an offset, it is the last moment before the record at that offset was appended. `None` if
    /// the point is at the end of the backup.
    ///
    /// A cursor or a checkpoint that changed after this time does not belong to the point.
    pub(super) time: Option<i64>,
    /// True if the timestamps of records have decided the end.
    pub(super) is_by_timestamps: bool,
}

/// The reason for which a backup does not have a log as of a point.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Unrestorable {
    #[error("the backup has it only up to offset {end}")]
    AfterEnd { end: u64 },
    #[error("offset {end} is inside a transaction, which begins at {} and ends before {}", .offsets.start, .offsets.end)]
    InsideTransaction { end: u64, offsets: Range<u64> },
    #[error("it may have been compacted with a part of a transaction that ended after that point")]
    CompactedTransaction,
    #[error(
        "it was restored after that time, and lacks the times of earlier appends: choose an offset, or a backup of the \
         original"
    )]
    RestoredLater,
    #[error("the clock of its leader has jumped across that time: choose an offset")]
    ClockHasJumped,
    #[error("it was trimmed up to offset {start} after that time")]
    TrimmedLater { start: u64 },
    #[error(
        "offsets {start} to {end} were archived before they were copied, and their timestamps are not the times of their \
         appends: choose an offset"
    )]
    ImplausibleTimestamps { start: u64, end: u64 },
    #[error("it cannot end at offset {end}, because it was trimmed up to {earliest}")]
    Trimmed { end: u64, earliest: u64 },
    #[error("it cannot end at offset {end}, because it was compacted up to {earliest}")]
    Compacted { end: u64, earliest: u64 },
    #[error("it was trimmed, and all its checkpoints are from after that point")]
    NoCheckpoint,
}

/// Error of the search for a point in one log.
#[derive(Debug, thiserror::Error)]
pub(super) enum PointError {
    /// The restore may go on without this log.
    #[error(transparent)]
    Unrestorable(#[from] Unrestorable),
    /// A part cannot be read.
    #[error(transparent)]
    Backup(#[from] BackupError),
}

/// The end of the records that were appended by some time.
struct EndAtTime {
    end: u64,
    /// True if `end` was found by the timestamps of records, because the exact times of the appends are unknown.
    is_by_timestamps: bool,
}

impl LogAtPoint {
    /// Returns true if the point is known to lie before the time `changed_at`.
    pub(super) fn is_before(&self, changed_at: i64) -> bool {
        self.time.is_some_and(|time| time < changed_at)
    }

    /// Keeps the checkpoints of `log` that it had at `point`. Fails if a trimmed log loses its last one.
    pub(super) fn reduce_checkpoints(&self, log: &mut SavedLog, point: Point) -> Result<(), Unrestorable> {
        let had_checkpoints = !log.checkpoints.is_empty();
        // A checkpoint after a hidden batch may include that batch's transaction.
        let first_hidden = self.hidden.keys().next().copied();
        let valid_offsets = log.earliest_end()..=first_hidden.unwrap_or(self.end);
        log.checkpoints.retain(|checkpoint| valid_offsets.contains(&checkpoint.offset));
        if matches!(point, Point::Time(_)) {
            log.checkpoints.retain(|checkpoint| !self.is_before(checkpoint.created_at));
        }

        let has_lost_all = had_checkpoints && log.checkpoints.is_empty();
        if has_lost_all && log.state.start > 0 && !matches!(point, Point::End) {
            return Err(Unrestorable::NoCheckpoint);
        }
        Ok(())
    }
}

impl Backups {
    /// Returns what `log` had at `point`. The caller has moved the log's tail to its parts.
    pub(super) async fn log_at(
        &self,
        log: &SavedLog,
        point: Point,
        cut: &TransactionCut,
    ) -> Result<LogAtPoint, PointError> {
        assert!(log.tail.is_empty(), "{} has {} parts in its tail, which no search reads", log.name, log.tail.len());
        let at_point = match point {
            Point::End => return Ok(LogAtPoint { end: log.state.end, ..LogAtPoint::default() }),
            Point::Offset(offset) => self.log_at_offset(log, offset.get(), cut).await?,
            Point::Time(time) => self.log_at_time(log, time.get(), cut).await?,
        };
        check_is_kept(log, at_point.end)?;
        Ok(at_point)
    }

    /// Checks that `end` splits no transaction, and finds the time until which the log ended there.
    async fn log_at_offset(&self, log: &SavedLog, end: u64, cut: &TransactionCut) -> Result<LogAtPoint, PointError> {
        if end > log.state.end {
            return Err(Unrestorable::AfterEnd { end: log.state.end }.into());
        }
        let Some(part) = log.parts.iter().find(|part| part.end > end) else {
            return Ok(LogAtPoint { end, ..LogAtPoint::default() });
        };

        let mut split_offsets = None;
        let mut may_split_compacted = false;
        self.for_each_transaction(log, end, part.appended_until, cut, |transaction| {
            let offsets = transaction.offsets();
            if offsets.start < end && end < offsets.end {
                split_offsets = Some(offsets);
            } else if transaction.may_be_compacted && end < offsets.end {
                may_split_compacted = true;
            }
        })
        .await?;
        if let Some(offsets) = split_offsets {
            return Err(Unrestorable::InsideTransaction { end, offsets }.into());
        }
        if may_split_compacted {
            return Err(Unrestorable::CompactedTransaction.into());
        }

        let records = self.read_records(part).await.map_err(BackupError::from)?;
        let next_append = records.spans().into_iter().find(|span| span.end > end);
        let time = next_append.map(|span| span.earliest.saturating_sub(1));
        Ok(LogAtPoint { end, time, ..LogAtPoint::default() })
    }

    /// Returns what `log` had at `time`.
    ///
    /// 1. Find the end of the records that were appended by then.
    /// 2. Move that end past each transaction that was committed by then.
    /// 3. Hide the batches before the end whose transactions were committed later.
    async fn log_at_time(&self, log: &SavedLog, time: i64, cut: &TransactionCut) -> Result<LogAtPoint, PointError> {
        if log.state.restored_at > time {
            return Err(Unrestorable::RestoredLater.into());
        }
        let appended = self.end_at_time(log, time).await?;

        let mut end = appended.end;
        let mut hidden = BTreeMap::new();
        let mut may_hide_compacted = false;
        self.for_each_transaction(log, appended.end, time, cut, |transaction| {
            if transaction.decided_at <= time {
                // The clock of the log's leader may have been ahead of that of the coordinator.
                end = end.max(transaction.offsets().end);
                return;
            }
            may_hide_compacted |= transaction.may_be_compacted;
            for batch in transaction.batches {
                hidden.insert(batch.start, batch.end);
            }
        })
        .await?;
        if may_hide_compacted {
            return Err(Unrestorable::CompactedTransaction.into());
        }
        hidden.retain(|base, _| *base < end);
        Ok(LogAtPoint { end, hidden, time: Some(time), is_by_timestamps: appended.is_by_timestamps })
    }

    /// Returns the end of the records that were appended by `time`.
    async fn end_at_time(&self, log: &SavedLog, time: i64) -> Result<EndAtTime, PointError> {
        let whole_log = EndAtTime { end: log.state.end, is_by_timestamps: false };
        if log.state.appended_at <= time {
            return Ok(whole_log);
        }
        let found = match part_at_time(&log.parts, time)? {
            Some(part) => self.end_in_part(part, time).await?,
            None => whole_log,
        };

        let start = log.state.start;
        // The last trimmed records may be from after the point, too.
        if found.end <= start && start > 0 && log.state.trimmed_at > time {
            return Err(Unrestorable::TrimmedLater { start }.into());
        }
        Ok(EndAtTime { end: found.end.max(start), ..found })
    }

    async fn end_in_part(&self, part: &Part, time: i64) -> Result<EndAtTime, PointError> {
        let records = self.read_records(part).await.map_err(BackupError::from)?;
        let mut end = part.start;
        for span in records.spans() {
            if span.earliest > time {
                break;
            }
            if span.latest > time {
                let end = end_by_timestamps(&records.split()?, end, span, time)?;
                return Ok(EndAtTime { end, is_by_timestamps: true });
            }
            end = span.end;
        }
        Ok(EndAtTime { end, is_by_timestamps: false })
    }

    /// Calls `visit` with each committed transaction of `log` that can matter for the offset `end`, which the log
    /// reached at about `time`. It may visit later transactions too.
    ///
    /// The scan stops once it is past `end`, is later than `time` by more than clocks can differ, and no open
    /// transaction may have begun before `end`.
    async fn for_each_transaction(
        &self,
        log: &SavedLog,
        end: u64,
        time: i64,
        cut: &TransactionCut,
        mut visit: impl FnMut(Transaction),
    ) -> Result<(), BackupError> {
        let mut open = OpenTransactions::new(log.gaps_end);
        for part in &log.parts {
            if !part.has_transactions {
                continue;
            }
            let records = self.read_records(part).await?;
            for (header, batch) in records.split()? {
                if let Some(committed) = open.on_batch(&header, &batch) {
                    visit(committed);
                }
            }
            let is_far_beyond = part.end >= end && part.appended_until > time.saturating_add(MAX_SKEW_MS);
            if is_far_beyond && !open.may_begin_before(end) {
                return Ok(());
            }
        }
        for without_marker in open.finish(cut) {
            visit(without_marker);
        }
        Ok(())
    }
}

/// Returns the first of `parts` that has a record which was appended after `time`. Fails if their times are not in order
/// around that time.
fn part_at_time(parts: &[Part], time: i64) -> Result<Option<&Part>, Unrestorable> {
    let position = parts.partition_point(|part| part.appended_until <= time);
    let (earlier, later) = parts.split_at(position);
    let has_late_part_before = earlier.iter().any(|part| part.appended_until > time.saturating_add(MAX_SKEW_MS));
    let has_early_part_after = later.iter().any(|part| part.appended_until < time.saturating_sub(MAX_SKEW_MS));
    if has_late_part_before || has_early_part_after {
        return Err(Unrestorable::ClockHasJumped);
    }
    Ok(later.first())
}

/// Returns the end at `time` among the batches of `span`, which begins at the offset `start`.
///
/// The archive has kept only the earliest and the latest time of these appends, and `time` lies between them. So the
/// timestamps of the batches decide, provided that they look like the times of their appends.
fn end_by_timestamps(
    batches: &[(BatchHeader, Bytes)],
    start: u64,
    span: AppendTimes,
    time: i64,
) -> Result<u64, Unrestorable> {
    let mut headers: Vec<&BatchHeader> = batches.iter().map(|(header, _)| header).collect();
    headers.retain(|header| start < header.end().get() && header.end().get() <= span.end);
    let first_later = headers.iter().position(|header| header.max_timestamp.get() > time);
    let later_headers = &headers[first_later.unwrap_or(headers.len())..];

    let plausible = span.earliest.saturating_sub(MAX_SKEW_MS)..=span.latest.saturating_add(MAX_SKEW_MS);
    let are_plausible = headers.iter().all(|header| plausible.contains(&header.max_timestamp.get()));
    let are_in_order =
        later_headers.iter().all(|header| header.max_timestamp.get() >= time.saturating_sub(MAX_SKEW_MS));
    if !are_plausible || !are_in_order {
        return Err(Unrestorable::ImplausibleTimestamps { start, end: span.end });
    }
    Ok(later_headers.first().map_or(span.end, |header| header.base_offset.get()))
}

/// Fails if a trim or key compaction has removed records that `log` had when it ended at `end`.
fn check_is_kept(log: &SavedLog, end: u64) -> Result<(), Unrestorable> {
    let earliest = log.earliest_end();
    if end < log.state.start {
        return Err(Unrestorable::Trimmed { end, earliest });
    }
    if end < earliest {
        return Err(Unrestorable::Compacted { end, earliest });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{self, plain};
    use crate::manifest::SavedCheckpoint;

    const MINUTE: i64 = 60_000;

    /// Returns the end at minute 15 of one-record batches with these timestamps, appended from minute 10 to minute 20.
    fn end_at_minute_15(minutes: &[i64]) -> Result<u64, Unrestorable> {
        let batches: Vec<_> =
            (0..).zip(minutes).map(|(offset, minute)| plain(offset..offset + 1, minute * MINUTE)).collect();
        let span = AppendTimes { end: minutes.len() as u64, earliest: 10 * MINUTE, latest: 20 * MINUTE };
        end_by_timestamps(&batches, 0, span, 15 * MINUTE)
    }

    #[test]
    fn timestamps_decide_the_end_only_if_they_look_like_times_of_appends() {
        assert_eq!(end_at_minute_15(&[10, 15, 16, 20]), Ok(2));
        assert_eq!(end_at_minute_15(&[10, 11]), Ok(2));
        let implausible = Err(Unrestorable::ImplausibleTimestamps { start: 0, end: 3 });
        assert_eq!(end_at_minute_15(&[8, 15, 20]), implausible, "one is from before the span");
        assert_eq!(end_at_minute_15(&[10, 16, 12]), implausible, "one is out of order");
    }

    #[test]
    fn clock_that_has_jumped_across_the_point_is_refused() {
        let position_at_minute_15 = |minutes: &[i64]| {
            let part =
                |(start, minute): (u64, &i64)| Part { start, appended_until: minute * MINUTE, ..Part::default() };
            let parts: Vec<Part> = (0..).zip(minutes).map(part).collect();
            part_at_time(&parts, 15 * MINUTE).map(|found| found.map(|part| part.start))
        };
        assert_eq!(position_at_minute_15(&[10, 15, 20]), Ok(Some(2)));
        assert_eq!(position_at_minute_15(&[10, 15]), Ok(None));
        assert_eq!(position_at_minute_15(&[10, 20, 12]), Err(Unrestorable::ClockHasJumped));
    }

    #[test]
    fn log_cannot_end_among_trimmed_or_compacted_records() {
        let mut log = fixtures::copy("run", 3);
        log.state.start = 5;
        log.gaps_end = 10;
        assert_eq!(check_is_kept(&log, 4), Err(Unrestorable::Trimmed { end: 4, earliest: 10 }));
        assert_eq!(check_is_kept(&log, 9), Err(Unrestorable::Compacted { end: 9, earliest: 10 }));
        assert_eq!(check_is_kept(&log, 10), Ok(()));
    }

    #[test]
    fn checkpoints_after_the_time_or_a_hidden_batch_are_dropped() {
        let checkpoint = |offset, created_at| SavedCheckpoint { offset, created_at, ..SavedCheckpoint::default() };
        let mut log = fixtures::copy("run", 3);
        log.checkpoints = vec![checkpoint(10, 100), checkpoint(11, 101), checkpoint(21, 100)];
        let at_point = LogAtPoint { end: 30, hidden: [(20, 21)].into(), time: Some(100), is_by_timestamps: false };
        let point = Point::Time(Timestamp::new(100));
        assert_eq!(at_point.reduce_checkpoints(&mut log, point), Ok(()));
        assert_eq!(log.checkpoints, [checkpoint(10, 100)]);

        log.state.start = 11;
        assert_eq!(at_point.reduce_checkpoints(&mut log, point), Err(Unrestorable::NoCheckpoint));
    }
}
