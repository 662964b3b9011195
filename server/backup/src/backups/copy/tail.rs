//! Copies the records of a log from the end of its stable parts to an end after a cut.
//!
//! These records are the *tail* of the copy. The [cut](Cut) decides which of their transactions the backup has, so the
//! tail may end at any offset that the log reaches after the cut. If key compaction or a new checkpoint makes the
//! exported state outdated, the log is exported again and the tail grows to the new end.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use quipu_protocol::batch;
use quipu_protocol::v1::{self, TransactionCut};
use quipu_sdk::backups::{BackupCalls, config_to_message};
use quipu_sdk::{LogSummary, ReadError};

use super::parts::OpenPart;
use super::{Attempt, Copier, MAX_EXPORTS, log_changed_too_fast, log_ref};
use crate::error::BackupError;
use crate::manifest::SavedLog;
use crate::records::invalid_batch;

/// The transactions that were committed at one moment, and the offsets that groups had then.
pub(in crate::backups) struct Cut {
    pub(in crate::backups) transactions: TransactionCut,
    /// The offsets that consumer groups have committed, by the id of the log.
    group_offsets: BTreeMap<u64, BTreeSet<u64>>,
}

/// The state of a log after the cut.
pub(in crate::backups) struct Tail {
    state: v1::ExportLogResponse,
    /// The log's opaque state from the export before the cut, or `None` if the log was not listed then. Later exports
    /// take their cursors from it, so that no cursor is ahead of the cut.
    earlier_state: Option<Bytes>,
    /// True once the cluster has replaced a transaction in the tail by placeholders, because it is not in the cut.
    hides_transactions: bool,
}

impl Cut {
    pub(in crate::backups) fn new(transactions: TransactionCut, groups: &[v1::GroupOffsets]) -> Self {
        let mut group_offsets: BTreeMap<u64, BTreeSet<u64>> = BTreeMap::new();
        for offset in groups.iter().flat_map(|group| &group.offsets) {
            group_offsets.entry(offset.log_id).or_default().insert(offset.offset);
        }
        Self { transactions, group_offsets }
    }

    /// Returns true if a consumer group has one of these `offsets` in the log with the id `log`.
    fn has_group_within(&self, log: u64, offsets: Range<u64>) -> bool {
        let Some(group_offsets) = self.group_offsets.get(&log) else { return false };
        group_offsets.range(offsets).next().is_some()
    }
}

impl Copier<'_> {
    /// Exports the state of `log` after the cut. Returns `None` if it is a plain log, and was deleted.
    pub(in crate::backups) async fn begin_tail(&self, log: &LogSummary) -> Result<Option<Tail>, BackupError> {
        let earlier_state = self.logs.lock().get(&log.id.get()).map(|saved| saved.state.state.clone());
        let Some(state) = self.state_after_cut(log, earlier_state.clone()).await? else { return Ok(None) };
        // A large new log would be copied as a tail, on which no later backup builds. The next round copies it as parts.
        let is_new = earlier_state.is_none();
        if is_new && state.bytes > self.backups.part_bytes as u64 {
            return Err(BackupError::Overtaken(format!("{} is new", log.name)));
        }
        Ok(Some(Tail { state, earlier_state, hides_transactions: false }))
    }

    /// Completes the copy of `log` for `cut`.
    ///
    /// 1. Adopt the state after the cut.
    /// 2. Copy the records up to its end. The cluster replaces the batches of transactions outside the cut by placeholders.
    /// 3. Copy its checkpoints, unless a transaction was replaced.
    ///
    /// If the state is outdated, the steps are repeated with a later one.
    pub(in crate::backups) async fn copy_tail(
        &self,
        log: &LogSummary,
        mut tail: Tail,
        cut: &Cut,
    ) -> Result<(), BackupError> {
        for _ in 0..MAX_EXPORTS {
            self.adopt_state(log, &tail.state, cut)?;
            if self.copy_tail_records(log, &mut tail, cut).await? == Attempt::Complete {
                if tail.hides_transactions {
                    // A newer checkpoint may include a hidden transaction. Those from before the cut stay instead.
                    return self.with_copy(log, keep_earlier_checkpoints);
                }
                if self.copy_checkpoints(log).await? == Attempt::Complete {
                    return Ok(());
                }
            }
            let Some(state) = self.state_after_cut(log, tail.earlier_state.clone()).await? else { return Ok(()) };
            tail.state = state;
        }
        Err(log_changed_too_fast(log))
    }

    /// Exports `log` again. Returns `None` if it is a plain log and was deleted.
    async fn state_after_cut(
        &self,
        log: &LogSummary,
        earlier_state: Option<Bytes>,
    ) -> Result<Option<v1::ExportLogResponse>, BackupError> {
        let request = v1::ExportLogRequest { earlier_state, ..Default::default() };
        let state = self.state_of(log, request).await?;
        // A topic must not lack one partition. The next round leaves out the whole topic.
        if state.is_none() && log.name.as_partition().is_some() {
            return Err(BackupError::Overtaken(format!("{} was deleted", log.name)));
        }
        Ok(state)
    }

    /// Stores `state`, which was exported after the cut, in the copy of `log`.
    ///
    /// The log may have been trimmed since the cut, and the groups of the cut may not have read the trimmed records. So
    /// the copy keeps its earlier start if it has all of these records. Otherwise it drops its parts and starts where
    /// the log does. That fails the round if a cursor or a group may need the trimmed records.
    fn adopt_state(&self, log: &LogSummary, state: &v1::ExportLogResponse, cut: &Cut) -> Result<(), BackupError> {
        let copied = self.with_copy(log, |saved| saved.state.start..saved.tail_end());
        let is_trimmed_past_copy = state.start > copied.end;
        if is_trimmed_past_copy && self.has_cursors_in(log) {
            return Err(BackupError::Overtaken(format!("{} was trimmed, and a cursor may need the records", log.name)));
        }
        if state.end < copied.end {
            return Err(BackupError::Overtaken(format!("{} has gone back to offset {}", log.name, state.end)));
        }
        self.with_copy(log, |saved| saved.config = config_to_message(log.definition()));
        if !is_trimmed_past_copy {
            self.with_copy(log, |saved| saved.state = v1::ExportLogResponse { start: copied.start, ..state.clone() });
            return Ok(());
        }

        if cut.has_group_within(log.id.get(), copied.start..state.start) {
            return Err(BackupError::Overtaken(format!("{} was trimmed past the offset of a group", log.name)));
        }
        self.with_copy(log, |saved| {
            saved.parts.clear();
            saved.tail.clear();
            saved.state = state.clone();
        });
        Ok(())
    }

    /// Returns true if any copy has a cursor with a position in `log`.
    fn has_cursors_in(&self, log: &LogSummary) -> bool {
        for saved in self.logs.lock().values() {
            for cursor in &saved.state.cursors {
                // The id 0 stands for the log that stores the cursor.
                let tracked_log_id = if cursor.of == 0 { saved.id } else { cursor.of };
                if tracked_log_id == log.id.get() {
                    return true;
                }
            }
        }
        false
    }

    /// Adds parts to the tail of the copy, up to the end of the state in `tail`.
    async fn copy_tail_records(&self, log: &LogSummary, tail: &mut Tail, cut: &Cut) -> Result<Attempt, BackupError> {
        let start = self.with_copy(log, |saved| saved.state.start);
        let end = tail.state.end;
        let copied_end = self.with_copy(log, |saved| saved.tail_end());
        let mut open = OpenPart::new(copied_end);
        while open.end < end {
            let from = open.end;
            let request =
                v1::ExportRecordsRequest { from, end, cut: Some(cut.transactions.clone()), ..Default::default() };
            let page = match BackupCalls::new(self.client).export_records(log_ref(log), request).await {
                Err(ReadError::BelowStart { .. } | ReadError::UnknownLog { .. }) => break,
                Err(error) => return Err(error.into()),
                Ok(page) => page,
            };
            let compaction = page.compaction.unwrap_or_default();
            if page.is_overtaken || compaction.tombstones_from > from {
                return Err(BackupError::Overtaken(format!("{} was archived faster than it was copied", log.name)));
            }
            if compaction.gaps_end > from {
                self.with_copy(log, |saved| saved.gaps_end = saved.gaps_end.max(compaction.gaps_end));
            }
            tail.hides_transactions |= page.hides_transactions;
            for batch in batch::split(page.batches) {
                let (header, batch) = batch.map_err(invalid_batch)?;
                let overlaps_copy = header.base_offset.get() < open.end && open.end > start;
                if overlaps_copy {
                    // A new leader may still have the whole of a batch that key compaction has changed.
                    return Err(BackupError::Overtaken(format!("{} has changed its leader", log.name)));
                }
                if self.is_full(&open, &batch) {
                    self.add_tail_part(log, &mut open).await?;
                }
                open.push(&header, &batch);
            }
            if open.end <= from {
                break;
            }
        }
        self.add_tail_part(log, &mut open).await?;
        let is_complete = self.with_copy(log, |saved| saved.tail_end() == end && saved.gaps_end <= end);
        Ok(if is_complete { Attempt::Complete } else { Attempt::Outdated })
    }

    async fn add_tail_part(&self, log: &LogSummary, open: &mut OpenPart) -> Result<(), BackupError> {
        if let Some(part) = self.store_part(log, open).await? {
            self.with_copy(log, |saved| saved.tail.push(part));
        }
        Ok(())
    }
}

/// Keeps the checkpoints from before the cut that the copy can still use. Fails if the log needs one, and none is left.
fn keep_earlier_checkpoints(log: &mut SavedLog) -> Result<(), BackupError> {
    let earliest = log.earliest_end();
    log.checkpoints.retain(|checkpoint| !checkpoint.is_placeholder() && checkpoint.offset >= earliest);
    let needs_checkpoint = log.state.start > 0 && !log.state.checkpoints.is_empty();
    if needs_checkpoint && log.checkpoints.is_empty() {
        return Err(BackupError::Overtaken(format!("{} has only checkpoints from after the cut", log.name)));
    }
    Ok(())
}
