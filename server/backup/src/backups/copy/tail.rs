//! Copies the records of a log from the end of its stable parts to an end after a cut.
//!
//! Any end after the cut will do. So if key compaction or a new checkpoint overtakes the copy, it takes a later one.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quipu_protocol::batch;
use quipu_protocol::v1::{self, TransactionCut};
use quipu_sdk::backups::{BackupCalls, config_to_message};
use quipu_sdk::{LogSummary, ReadError};

use super::parts::OpenPart;
use super::{Copier, MAX_EXPORTS, outrun, reference};
use crate::error::BackupError;
use crate::manifest::SavedLog;
use crate::records::invalid_batch;

/// A cut, as the copies need it.
pub(in crate::backups) struct Cut {
    pub(in crate::backups) transactions: TransactionCut,
    /// The offsets that consumer groups have in each log.
    group_offsets: BTreeMap<u64, BTreeSet<u64>>,
}

/// The state of a log after the cut.
pub(in crate::backups) struct Tail {
    state: v1::ExportLogResponse,
    /// The opaque state from before the cut; `None` if the log was not listed then.
    earlier_state: Option<Bytes>,
    /// True once the copy lacks a transaction that readers may get.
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
}

impl Copier<'_> {
    /// Takes the state of `log` after the cut. Returns `None` if it is a plain log, and was deleted.
    pub(in crate::backups) async fn begin_tail(&self, log: &LogSummary) -> Result<Option<Tail>, BackupError> {
        let earlier_state = self.logs.lock().get(&log.id.get()).map(|saved| saved.state.state.clone());
        let Some(state) = self.state_after_cut(log, earlier_state.clone()).await? else { return Ok(None) };
        if earlier_state.is_none() && state.bytes > self.backups.part_bytes as u64 {
            return Err(BackupError::Overtaken(format!("{} is new", log.name)));
        }
        Ok(Some(Tail { state, earlier_state, hides_transactions: false }))
    }

    pub(in crate::backups) async fn copy_tail(
        &self,
        log: &LogSummary,
        mut tail: Tail,
        cut: &Cut,
    ) -> Result<(), BackupError> {
        for _ in 0..MAX_EXPORTS {
            self.adopt_state(log, &tail.state, cut)?;
            let has_records = self.copy_tail_records(log, &mut tail, cut).await?;
            if has_records && tail.hides_transactions {
                // A newer checkpoint may include a hidden transaction. Those from before the cut stay instead.
                return self.change(log, keep_earlier_checkpoints);
            }
            if has_records && self.copy_checkpoints(log).await? {
                return Ok(());
            }
            let Some(state) = self.state_after_cut(log, tail.earlier_state.clone()).await? else { return Ok(()) };
            tail.state = state;
        }
        Err(outrun(log))
    }

    async fn state_after_cut(
        &self,
        log: &LogSummary,
        earlier_state: Option<Bytes>,
    ) -> Result<Option<v1::ExportLogResponse>, BackupError> {
        let state = self.state_of(log, v1::ExportLogRequest { earlier_state, ..Default::default() }).await?;
        // The next round leaves out its whole topic.
        if state.is_none() && log.name.as_partition().is_some() {
            return Err(BackupError::Overtaken(format!("{} was deleted", log.name)));
        }
        Ok(state)
    }

    /// Makes `state` that of the copy. The copy keeps its start from before the cut, if it has the records from there on:
    /// the groups of the cut may not have read what was trimmed since.
    fn adopt_state(&self, log: &LogSummary, state: &v1::ExportLogResponse, cut: &Cut) -> Result<(), BackupError> {
        let is_overtaken = state.start > self.change(log, |saved| saved.tail_end());
        if is_overtaken && self.has_cursors_in(log) {
            return Err(BackupError::Overtaken(format!("{} was trimmed, and a cursor may need the records", log.name)));
        }
        self.change(log, |saved| {
            let copied = saved.state.start..saved.tail_end();
            if state.end < copied.end {
                return Err(BackupError::Overtaken(format!("{} has gone back to offset {}", log.name, state.end)));
            }
            saved.config = config_to_message(log.definition());
            if state.start <= copied.end {
                saved.state = v1::ExportLogResponse { start: copied.start, ..state.clone() };
                return Ok(());
            }
            let offsets = cut.group_offsets.get(&saved.id);
            if offsets.is_some_and(|offsets| offsets.range(copied.start..state.start).next().is_some()) {
                return Err(BackupError::Overtaken(format!("{} was trimmed past the offset of a group", log.name)));
            }
            saved.parts.clear();
            saved.tail.clear();
            saved.state = state.clone();
            Ok(())
        })
    }

    /// Returns true if any copy has a cursor with a position in `log`.
    fn has_cursors_in(&self, log: &LogSummary) -> bool {
        let id = log.id.get();
        let has_one = |saved: &SavedLog| {
            saved.state.cursors.iter().any(|cursor| cursor.of == id || (cursor.of == 0 && saved.id == id))
        };
        self.logs.lock().values().any(has_one)
    }

    /// Returns false if the state is outdated.
    async fn copy_tail_records(&self, log: &LogSummary, tail: &mut Tail, cut: &Cut) -> Result<bool, BackupError> {
        let start = self.change(log, |saved| saved.state.start);
        let end = tail.state.end;
        let mut open = OpenPart::new(self.change(log, |saved| saved.tail_end()));
        while open.end < end {
            let from = open.end;
            let request =
                v1::ExportRecordsRequest { from, end, cut: Some(cut.transactions.clone()), ..Default::default() };
            let page = match BackupCalls::new(self.client).export_records(reference(log), request).await {
                Err(ReadError::BelowStart { .. } | ReadError::UnknownLog { .. }) => break,
                page => page?,
            };
            let compaction = page.compaction.unwrap_or_default();
            if page.is_overtaken || compaction.tombstones_from > from {
                return Err(BackupError::Overtaken(format!("{} was archived faster than it was copied", log.name)));
            }
            if compaction.gaps_end > from {
                self.change(log, |saved| saved.gaps_end = saved.gaps_end.max(compaction.gaps_end));
            }
            tail.hides_transactions |= page.hides_transactions;
            for batch in batch::split(page.batches) {
                let (header, batch) = batch.map_err(invalid_batch)?;
                if header.base_offset.get() < open.end && open.end > start {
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
        Ok(self.change(log, |saved| saved.tail_end() == end && saved.gaps_end <= end))
    }

    async fn add_tail_part(&self, log: &LogSummary, open: &mut OpenPart) -> Result<(), BackupError> {
        if let Some(part) = self.store_part(log, open).await? {
            self.change(log, |saved| saved.tail.push(part));
        }
        Ok(())
    }
}

/// Keeps the checkpoints from before the cut that the copy can still use. Fails if the log needs one, and none is left.
fn keep_earlier_checkpoints(log: &mut SavedLog) -> Result<(), BackupError> {
    let earliest = log.state.start.max(log.gaps_end);
    log.checkpoints.retain(|checkpoint| !checkpoint.root.is_empty() && checkpoint.offset >= earliest);
    if log.checkpoints.is_empty() && !log.state.checkpoints.is_empty() && log.state.start > 0 {
        return Err(BackupError::Overtaken(format!("{} has only checkpoints from after the cut", log.name)));
    }
    Ok(())
}
