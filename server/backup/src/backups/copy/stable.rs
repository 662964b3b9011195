//! Copies a log up to its last stable offset, and checks that the log continues the parts that it already has.
//!
//! If all nodes go back to a snapshot of their machines, a log gets other records at the same offsets. So each copy
//! keeps a [`History`]: the checksum that the log had at one offset. The batches from there on must lead to the checksum
//! that the log has now. Otherwise the copy begins again.
//!
//! The parts also depend on markers after them, which have committed their transactions. So the checksum has to pass
//! through the one that the log had at its end, too.

use quipu_protocol::batch::{self, BatchHeader, LogChecksum};
use quipu_protocol::v1;
use quipu_sdk::backups::{BackupCalls, config_to_message};
use quipu_sdk::{LogSummary, Offset, OffsetRange, ReadError};

use super::parts::OpenPart;
use super::{Copier, MAX_EXPORTS, outrun, reference};
use crate::error::BackupError;
use crate::manifest::{History, SavedLog, size};
use crate::names::run_of;
use crate::records::invalid_batch;

/// Number of small parts at the end of a log that are copied again, as one.
const SMALL_PARTS: usize = 16;

impl Copier<'_> {
    /// Takes the present state of `log`. Returns the bytes that its copy lacks, about; `None` if it was deleted.
    pub(in crate::backups) async fn export(&self, log: &LogSummary) -> Result<Option<u64>, BackupError> {
        let request = v1::ExportLogRequest { delays_passes: true, ..Default::default() };
        let Some(state) = self.state_of(log, request).await? else { return Ok(None) };
        Ok(Some(self.change(log, |saved| {
            saved.name = log.name.to_string();
            saved.config = config_to_message(log.definition());
            saved.state = state;
            saved.tail.clear();
            self.drop_useless_parts(saved);
            let is_new =
                |checkpoint: &&v1::Checkpoint| saved.checkpoints.iter().all(|known| known.root != checkpoint.root);
            let new_checkpoints = saved.state.checkpoints.iter().filter(is_new);
            lacking_bytes(saved) + new_checkpoints.map(|checkpoint| checkpoint.bytes).sum::<u64>()
        })))
    }

    /// Copies the stable records and the checkpoints of the exported state. If that is outdated, takes a new one.
    pub(in crate::backups) async fn copy_stable(&self, log: &LogSummary) -> Result<(), BackupError> {
        for _ in 0..MAX_EXPORTS {
            if self.copy_records(log).await? && self.copy_checkpoints(log).await? {
                return Ok(());
            }
            let is_deleted = self.export(log).await?.is_none();
            if is_deleted {
                return Ok(());
            }
        }
        Err(outrun(log))
    }

    /// Returns false if the exported state is outdated, or if the parts were dropped.
    async fn copy_records(&self, log: &LogSummary) -> Result<bool, BackupError> {
        let (next, end) = self.change(log, |saved| (saved.next(), saved.state.stable_end));
        let (bytes, has_earlier) = self.change(log, |saved| (lacking_bytes(saved), !saved.parts.is_empty()));
        let mut history = self.change(log, |saved| saved.history);
        let offsets = OffsetRange::new(Offset::new(next), Offset::new(end));
        let mut reader =
            BackupCalls::new(self.client).batches(reference(log), offsets, bytes, has_earlier, !self.is_fast);
        let mut open = OpenPart::new(next);
        let has_ends_to_confirm = self.change(log, |saved| !saved.unconfirmed_ends.is_empty());
        while open.end < end {
            let (header, batch) = match reader.next().await {
                Ok(Some(batch)) => batch,
                Ok(None) | Err(ReadError::BelowStart { .. } | ReadError::UnknownLog { .. }) => break,
                Err(error) => return Err(error.into()),
            };
            let gaps_end = reader.gaps_end().get();
            let base = header.base_offset.get();
            if !has_earlier && open.end == next {
                self.change(log, |saved| note_lagging_replica(saved, gaps_end));
            } else if base < open.end && base < gaps_end.max(self.change(log, |saved| saved.gaps_end)) {
                // A replica that lags behind still has the whole of a batch that key compaction has changed.
                break;
            }
            if self.is_full(&open, &batch) {
                self.add_part(log, &mut open, history, gaps_end).await?;
            }
            open.push(&header, &batch);
            history = history.and_then(|history| advanced(history, &header, &batch, gaps_end));
            if has_ends_to_confirm {
                self.change(log, |saved| saved.unconfirmed_ends.retain(|end| Some(*end) != history));
            }
        }
        self.add_part(log, &mut open, history, reader.gaps_end().get()).await?;

        let is_complete = self.change(log, |saved| saved.next() == end && saved.gaps_end <= end);
        if !is_complete || !self.confirm_unstable_ends(log).await? {
            return Ok(false);
        }
        Ok(self.change(log, |saved| self.confirm_history(saved)))
    }

    /// Confirms the ends after the last stable offset through which the log's checksum passes. Returns false if the
    /// exported state is outdated.
    async fn confirm_unstable_ends(&self, log: &LogSummary) -> Result<bool, BackupError> {
        let mut history = self.change(log, |saved| present_history(saved));
        let last_end = self.change(log, |saved| saved.unconfirmed_ends.iter().map(|end| end.offset).max());
        let end = last_end.unwrap_or(0).min(self.change(log, |saved| saved.state.end));
        while history.offset < end {
            let request = v1::ExportRecordsRequest { from: history.offset, end, ..Default::default() };
            let page = match BackupCalls::new(self.client).export_records(reference(log), request).await {
                Err(ReadError::BelowStart { .. } | ReadError::UnknownLog { .. }) => return Ok(false),
                page => page?,
            };
            let gaps_end = page.compaction.unwrap_or_default().gaps_end;
            let before = history.offset;
            for batch in batch::split(page.batches) {
                let (header, batch) = batch.map_err(invalid_batch)?;
                let Some(later) = advanced(history, &header, &batch, gaps_end) else { return Ok(false) };
                history = later;
                self.change(log, |saved| saved.unconfirmed_ends.retain(|end| *end != history));
            }
            if history.offset == before {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn add_part(
        &self,
        log: &LogSummary,
        open: &mut OpenPart,
        history: Option<History>,
        gaps_end: u64,
    ) -> Result<(), BackupError> {
        let Some(part) = self.store_part(log, open).await? else { return Ok(()) };
        self.change(log, |saved| {
            saved.parts.push(part);
            saved.history = history;
            saved.gaps_end = saved.gaps_end.max(gaps_end);
        });
        Ok(())
    }

    /// Checks a copy that has reached the exported state. Drops its parts, and returns false, unless they are of that
    /// state's history.
    fn confirm_history(&self, log: &mut SavedLog) -> bool {
        let present = present_history(log);
        let is_confirmed = match log.history {
            Some(history) => history == present && log.unconfirmed_ends.is_empty(),
            // Key compaction has overtaken the copy. This run has read its own parts from the present history.
            None => !self.has_inherited_parts(log),
        };
        if is_confirmed {
            log.history = Some(present);
        } else {
            if log.history.is_some() {
                self.diverged.lock().insert(log.name.clone());
            }
            log.parts.clear();
        }
        is_confirmed
    }

    /// Drops the parts that the copy must not keep, or that it had better replace.
    fn drop_useless_parts(&self, log: &mut SavedLog) {
        let start = log.state.start;
        let compaction = log.state.compaction.unwrap_or_default();
        log.parts.retain(|part| part.end > start);

        let has_gone_back = log.history.is_some_and(|history| history.offset > log.state.stable_end)
            || log.parts.first().is_some_and(|first| first.start > start);
        if has_gone_back && !log.parts.is_empty() {
            self.diverged.lock().insert(log.name.clone());
        }
        let can_continue = (compaction.tombstones_from..=log.state.stable_end).contains(&log.next());
        // The parts of an earlier run may have the values of keys that were erased since.
        let is_outdated = self.has_inherited_parts(log) && (log.compaction != compaction || log.history.is_none());
        if has_gone_back || !can_continue || is_outdated {
            log.parts.clear();
        }

        if let Some(kept) = log.parts.len().checked_sub(SMALL_PARTS)
            && size(&log.parts[kept..]) < self.backups.part_bytes as u64 / 2
            && log.parts[..kept].last().is_none_or(|last| last.end >= compaction.tombstones_from)
            && log.history.is_some_and(|history| compaction.gaps_end <= history.offset)
        {
            log.parts.truncate(kept);
        }
        if log.parts.is_empty() {
            log.gaps_end = 0;
            log.unconfirmed_ends.clear();
            log.compaction = compaction;
            log.history = Some(present_history(log));
        }
    }

    fn has_inherited_parts(&self, log: &SavedLog) -> bool {
        log.parts.first().is_some_and(|first| run_of(&first.name) != self.run)
    }
}

fn present_history(log: &SavedLog) -> History {
    History { offset: log.state.stable_end, checksum: log.state.checksum }
}

/// Continues `history` with a batch, unless it includes that batch already. Returns `None` if key compaction has removed
/// batches that it needs: those before `gaps_end` may lack records.
fn advanced(history: History, header: &BatchHeader, batch: &[u8], gaps_end: u64) -> Option<History> {
    if header.end().get() <= history.offset {
        return Some(history);
    }
    if gaps_end > history.offset {
        return None;
    }
    let mut checksum = LogChecksum(history.checksum);
    checksum.add(header.base_offset, header, batch);
    Some(History { offset: header.end().get(), checksum: checksum.0 })
}

/// A follower may not have the last key compaction yet. The next run then copies the log again.
fn note_lagging_replica(log: &mut SavedLog, gaps_end: u64) {
    if log.state.start < log.compaction.gaps_end {
        log.compaction.gaps_end = log.compaction.gaps_end.min(gaps_end);
    }
}

fn lacking_bytes(log: &SavedLog) -> u64 {
    if log.next() == log.state.stable_end { 0 } else { log.state.bytes.saturating_sub(size(&log.parts)) }
}
