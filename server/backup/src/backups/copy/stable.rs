//! Copies a log up to its last stable offset. All transactions before that offset have ended.
//!
//! The copy keeps the parts of an earlier run, as long as the log [continues](super::continuation) them.

use quipu_protocol::batch;
use quipu_protocol::v1;
use quipu_sdk::backups::{BackupCalls, config_to_message};
use quipu_sdk::{LogSummary, Offset, OffsetRange, ReadError};

use super::continuation::{self, Continuity, advanced, present_history};
use super::parts::OpenPart;
use super::{Attempt, Copier, MAX_EXPORTS, outrun, reference};
use crate::error::BackupError;
use crate::manifest::{History, SavedLog, size};
use crate::records::invalid_batch;

impl Copier<'_> {
    /// Exports the present state of `log`. Returns an estimate of the bytes that its copy lacks, or `None` if the log was
    /// deleted.
    pub(in crate::backups) async fn export(&self, log: &LogSummary) -> Result<Option<u64>, BackupError> {
        let request = v1::ExportLogRequest { delays_rewrites: true, ..Default::default() };
        let Some(state) = self.state_of(log, request).await? else { return Ok(None) };
        let lacking_bytes = self.with_copy(log, |saved| {
            saved.name = log.name.to_string();
            saved.config = config_to_message(log.definition());
            saved.state = state;
            saved.tail.clear();
            self.drop_useless_parts(saved);
            lacking_record_bytes(saved) + lacking_checkpoint_bytes(saved)
        });
        Ok(Some(lacking_bytes))
    }

    /// Copies the stable records and the checkpoints of the exported state. If that is outdated, exports a new one.
    pub(in crate::backups) async fn copy_stable(&self, log: &LogSummary) -> Result<(), BackupError> {
        for _ in 0..MAX_EXPORTS {
            if self.copy_exported_state(log).await? == Attempt::Complete {
                return Ok(());
            }
            let is_deleted = self.export(log).await?.is_none();
            if is_deleted {
                return Ok(());
            }
        }
        Err(outrun(log))
    }

    /// Makes one attempt to copy the exported state.
    ///
    /// 1. Copy the records from the end of the parts to the last stable offset. Their batches advance the copy's history.
    /// 2. Confirm the ends that earlier runs have seen beyond that offset.
    /// 3. Confirm that the copy's history has arrived at the log's. Otherwise drop all parts.
    /// 4. Copy the checkpoints.
    async fn copy_exported_state(&self, log: &LogSummary) -> Result<Attempt, BackupError> {
        if self.copy_records(log).await? == Attempt::Outdated {
            return Ok(Attempt::Outdated);
        }
        if self.confirm_unstable_ends(log).await? == Attempt::Outdated {
            return Ok(Attempt::Outdated);
        }
        if self.with_copy(log, |saved| self.confirm_history(saved)) == Attempt::Outdated {
            return Ok(Attempt::Outdated);
        }
        self.copy_checkpoints(log).await
    }

    /// Adds parts up to the last stable offset. They stay even if the state turns out to be outdated.
    async fn copy_records(&self, log: &LogSummary) -> Result<Attempt, BackupError> {
        let start = self.with_copy(log, |saved| saved.parts_end());
        let end = self.with_copy(log, |saved| saved.state.stable_end);
        let lacking_bytes = self.with_copy(log, |saved| lacking_record_bytes(saved));
        let has_earlier_parts = self.with_copy(log, |saved| !saved.parts.is_empty());
        let has_ends_to_confirm = self.with_copy(log, |saved| !saved.unconfirmed_ends.is_empty());
        let mut history = self.with_copy(log, |saved| saved.history);

        let offsets = OffsetRange::new(Offset::new(start), Offset::new(end));
        let yields_on_busy_node = !self.is_fast;
        let mut reader = BackupCalls::new(self.client).batches(
            reference(log),
            offsets,
            lacking_bytes,
            has_earlier_parts,
            yields_on_busy_node,
        );
        let mut open = OpenPart::new(start);
        while open.end < end {
            let (header, batch) = match reader.next().await {
                Ok(Some(batch)) => batch,
                Ok(None) | Err(ReadError::BelowStart { .. } | ReadError::UnknownLog { .. }) => break,
                Err(error) => return Err(error.into()),
            };
            let gaps_end = reader.gaps_end().get();
            let base = header.base_offset.get();
            let is_first_batch = !has_earlier_parts && open.end == start;
            if is_first_batch {
                self.with_copy(log, |saved| continuation::note_lagging_replica(saved, gaps_end));
            } else if base < open.end {
                let copied_gaps_end = self.with_copy(log, |saved| saved.gaps_end);
                if base < gaps_end.max(copied_gaps_end) {
                    // A replica that lags behind still has the whole of a batch that key compaction has changed.
                    break;
                }
            }

            if self.is_full(&open, &batch) {
                self.add_part(log, &mut open, history, gaps_end).await?;
            }
            open.push(&header, &batch);
            history = history.and_then(|history| advanced(history, &header, &batch, gaps_end));
            if has_ends_to_confirm && let Some(history) = history {
                self.confirm_end(log, history);
            }
        }
        self.add_part(log, &mut open, history, reader.gaps_end().get()).await?;

        let is_complete = self.with_copy(log, |saved| saved.parts_end() == end && saved.gaps_end <= end);
        Ok(if is_complete { Attempt::Complete } else { Attempt::Outdated })
    }

    /// Reads the batches after the last stable offset, without storing them. Confirms each end that an earlier run has
    /// saved, if the checksum of these batches is the same at that offset.
    async fn confirm_unstable_ends(&self, log: &LogSummary) -> Result<Attempt, BackupError> {
        let mut history = self.with_copy(log, |saved| present_history(saved));
        let end = self.with_copy(log, |saved| {
            let last_unconfirmed = saved.unconfirmed_ends.iter().map(|end| end.offset).max();
            last_unconfirmed.unwrap_or(0).min(saved.state.end)
        });
        while history.offset < end {
            let from = history.offset;
            let request = v1::ExportRecordsRequest { from, end, ..Default::default() };
            let page = match BackupCalls::new(self.client).export_records(reference(log), request).await {
                Ok(page) => page,
                Err(ReadError::BelowStart { .. } | ReadError::UnknownLog { .. }) => return Ok(Attempt::Outdated),
                Err(error) => return Err(error.into()),
            };
            let gaps_end = page.compaction.unwrap_or_default().gaps_end;
            for batch in batch::split(page.batches) {
                let (header, batch) = batch.map_err(invalid_batch)?;
                let Some(next_history) = advanced(history, &header, &batch, gaps_end) else {
                    return Ok(Attempt::Outdated);
                };
                history = next_history;
                self.confirm_end(log, history);
            }
            if history.offset == from {
                return Ok(Attempt::Outdated);
            }
        }
        Ok(Attempt::Complete)
    }

    /// Confirms the saved end that has the same offset and checksum as `reached`, if there is one.
    fn confirm_end(&self, log: &LogSummary, reached: History) {
        self.with_copy(log, |saved| saved.unconfirmed_ends.retain(|end| *end != reached));
    }

    /// Stores `open` as the next part of the copy, unless it is empty. `history` and `gaps_end` are the values that
    /// hold after its last batch.
    async fn add_part(
        &self,
        log: &LogSummary,
        open: &mut OpenPart,
        history: Option<History>,
        gaps_end: u64,
    ) -> Result<(), BackupError> {
        let Some(part) = self.store_part(log, open).await? else { return Ok(()) };
        self.with_copy(log, |saved| {
            saved.parts.push(part);
            saved.history = history;
            saved.gaps_end = saved.gaps_end.max(gaps_end);
        });
        Ok(())
    }

    /// Checks that the parts belong to the history of the exported state, once they have reached its last stable
    /// offset. If they do not, or if that is unknown, drops them all, so that the next attempt copies the log from its
    /// start.
    fn confirm_history(&self, log: &mut SavedLog) -> Attempt {
        match continuation::continuity(log, self.run) {
            Continuity::Confirmed => {
                log.history = Some(present_history(log));
                return Attempt::Complete;
            }
            Continuity::Diverged => {
                self.diverged.lock().insert(log.name.clone());
            }
            Continuity::Unknown => {}
        }
        log.parts.clear();
        Attempt::Outdated
    }

    /// Drops the parts that are trimmed or no longer fit the newly exported state, and small parts that should be
    /// merged.
    fn drop_useless_parts(&self, log: &mut SavedLog) {
        continuation::drop_trimmed_parts(log);
        if continuation::has_gone_back(log) {
            self.diverged.lock().insert(log.name.clone());
            log.parts.clear();
        }
        if !continuation::can_continue(log, self.run) {
            log.parts.clear();
        }
        continuation::drop_small_parts(log, self.backups.part_bytes);
        if log.parts.is_empty() {
            continuation::begin_again(log);
        }
    }
}

/// Estimates the size of the stable records that are not copied yet.
fn lacking_record_bytes(log: &SavedLog) -> u64 {
    if log.parts_end() == log.state.stable_end {
        return 0;
    }
    log.state.bytes.saturating_sub(size(&log.parts))
}

/// Returns the size of the exported checkpoints that are not copied yet.
fn lacking_checkpoint_bytes(log: &SavedLog) -> u64 {
    let is_copied = |checkpoint: &v1::Checkpoint| log.checkpoints.iter().any(|copied| copied.root == checkpoint.root);
    let lacking = log.state.checkpoints.iter().filter(|checkpoint| !is_copied(checkpoint));
    lacking.map(|checkpoint| checkpoint.bytes).sum()
}
