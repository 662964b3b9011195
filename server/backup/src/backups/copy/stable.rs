//! Copies a log up to its last stable offset. All transactions before that offset have ended.
//!
//! The copy keeps the parts of an earlier run, as long as the log [continues](super::continuation) them.
//!
//! - A *run* creates one backup. The *exported state* is the state of the log that the cluster last reported to it.
//! - A *part* is an object in the store with consecutive batches of the log.
//! - A [`History`] is an offset and the log's running checksum at that offset. The copy's history is `None` once key
//!   compaction has made that checksum impossible to compute.
//! - An *unconfirmed end* is the history that an earlier run saved at the log's end. It is confirmed, and removed from
//!   the list, when this run computes the same checksum at the same offset.
//! - A *gaps end* is the offset before which key compaction may have removed records. Replicas compact at different
//!   times, so the copy and the replica that is being read each have their own.
//!
//! ```text
//!   state.start          parts_end()           state.stable_end              state.end
//!        ├── already copied ──┼──── to be copied ─────┼── read only to confirm ends ──┤
//! ```

use quipu_protocol::batch;
use quipu_protocol::v1;
use quipu_sdk::backups::{BackupCalls, config_to_message};
use quipu_sdk::{LogSummary, Offset, OffsetRange, ReadError};

use super::continuation::{self, Continuity, history_after_batch, present_history};
use super::parts::OpenPart;
use super::{Attempt, Copier, MAX_EXPORTS, log_changed_too_fast, log_ref};
use crate::error::BackupError;
use crate::manifest::{History, SavedLog, size};
use crate::records::invalid_batch;

impl Copier<'_> {
    /// Exports the present state of `log` into its copy, and drops the tail and the parts that no longer fit. Returns
    /// an estimate of the bytes that remain to be copied, or `None` if the log was deleted.
    pub(in crate::backups) async fn export(&self, log: &LogSummary) -> Result<Option<u64>, BackupError> {
        // The newest transactions should stay out of the archive: there, the node cannot tell which belong to the
        // backup.
        let request = v1::ExportLogRequest { delays_rewrites: true, ..Default::default() };
        let Some(state) = self.state_of(log, request).await? else { return Ok(None) };
        let missing_bytes = self.with_copy(log, |saved| {
            saved.name = log.name.to_string();
            saved.config = config_to_message(log.definition());
            saved.state = state;
            // The tail followed the last stable offset of the previous state.
            saved.tail.clear();
            self.drop_useless_parts(saved);
            missing_record_bytes(saved) + missing_checkpoint_bytes(saved)
        });
        Ok(Some(missing_bytes))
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
        Err(log_changed_too_fast(log))
    }

    /// Makes one attempt to copy the exported state.
    ///
    /// 1. Copy the records from the end of the parts to the last stable offset. Their batches advance the copy's history.
    /// 2. Confirm the ends that earlier runs have seen beyond that offset.
    /// 3. Verify that the copy's checksum equals the log's, and that no end is left unconfirmed.
    ///    Otherwise drop all parts.
    /// 4. Copy the checkpoints.
    async fn copy_exported_state(&self, log: &LogSummary) -> Result<Attempt, BackupError> {
        if self.copy_records(log).await? == Attempt::Outdated {
            return Ok(Attempt::Outdated);
        }
        if self.confirm_unstable_ends(log).await? == Attempt::Outdated {
            return Ok(Attempt::Outdated);
        }
        if self.with_copy(log, |saved| self.verify_history_or_drop_parts(saved)) == Attempt::Outdated {
            return Ok(Attempt::Outdated);
        }
        self.copy_checkpoints(log).await
    }

    /// Adds parts up to the last stable offset. They stay even if the state turns out to be outdated.
    async fn copy_records(&self, log: &LogSummary) -> Result<Attempt, BackupError> {
        let start = self.with_copy(log, |saved| saved.parts_end());
        let end = self.with_copy(log, |saved| saved.state.stable_end);
        let missing_bytes = self.with_copy(log, |saved| missing_record_bytes(saved));
        let has_earlier_parts = self.with_copy(log, |saved| !saved.parts.is_empty());
        let has_ends_to_confirm = self.with_copy(log, |saved| !saved.unconfirmed_ends.is_empty());
        let mut history = self.with_copy(log, |saved| saved.history);

        let offsets = OffsetRange::new(Offset::new(start), Offset::new(end));
        let yields_on_busy_node = !self.is_fast;
        let mut reader = BackupCalls::new(self.client).batches(
            log_ref(log),
            offsets,
            missing_bytes,
            has_earlier_parts,
            yields_on_busy_node,
        );
        let mut open_part = OpenPart::new(start);
        while open_part.end < end {
            let (header, batch) = match reader.next().await {
                Ok(Some(batch)) => batch,
                // The records have ended, or were trimmed or deleted since the export. The check below reports that.
                Ok(None) | Err(ReadError::BelowStart { .. } | ReadError::UnknownLog { .. }) => break,
                Err(error) => return Err(error.into()),
            };
            let replica_gaps_end = reader.gaps_end().get();
            let base = header.base_offset.get();
            let is_first_batch = !has_earlier_parts && open_part.end == start;
            if is_first_batch {
                self.with_copy(log, |saved| continuation::note_if_replica_lags(saved, replica_gaps_end));
            } else if base < open_part.end {
                let copied_gaps_end = self.with_copy(log, |saved| saved.gaps_end);
                if base < replica_gaps_end.max(copied_gaps_end) {
                    // The batch overlaps the copy where key compaction may have changed it. A replica that lags behind
                    // still has the whole batch, so the two versions may not fit together. Stop, and export again.
                    break;
                }
            }

            if self.is_full(&open_part, &batch) {
                self.add_part(log, &mut open_part, history, replica_gaps_end).await?;
            }
            open_part.push(&header, &batch);
            history = history.and_then(|history| history_after_batch(history, &header, &batch, replica_gaps_end));
            if has_ends_to_confirm && let Some(history) = history {
                self.confirm_end(log, history);
            }
        }
        self.add_part(log, &mut open_part, history, reader.gaps_end().get()).await?;

        // Gaps beyond `end` stem from a key compaction after the export. It may have removed a record in favour of a
        // newer one that the copy does not have.
        let is_complete = self.with_copy(log, |saved| saved.parts_end() == end && saved.gaps_end <= end);
        Ok(if is_complete { Attempt::Complete } else { Attempt::Outdated })
    }

    /// Reads the batches after the last stable offset, without storing them. Confirms each end that an earlier run has
    /// saved, if the checksum of these batches is the same at that offset.
    ///
    /// `Complete` means only that the batches were read. [`Self::verify_history_or_drop_parts`] judges the remaining
    /// ends.
    async fn confirm_unstable_ends(&self, log: &LogSummary) -> Result<Attempt, BackupError> {
        let mut history = self.with_copy(log, |saved| present_history(saved));
        let read_until = self.with_copy(log, |saved| {
            let last_unconfirmed = saved.unconfirmed_ends.iter().map(|saved_end| saved_end.offset).max();
            last_unconfirmed.unwrap_or(0).min(saved.state.end)
        });
        while history.offset < read_until {
            let from = history.offset;
            let request = v1::ExportRecordsRequest { from, end: read_until, ..Default::default() };
            let page = match BackupCalls::new(self.client).export_records(log_ref(log), request).await {
                Ok(page) => page,
                // The log was trimmed or deleted since the export.
                Err(ReadError::BelowStart { .. } | ReadError::UnknownLog { .. }) => return Ok(Attempt::Outdated),
                Err(error) => return Err(error.into()),
            };
            let gaps_end = page.compaction.unwrap_or_default().gaps_end;
            for batch in batch::split(page.batches) {
                let (header, batch) = batch.map_err(invalid_batch)?;
                let Some(next_history) = history_after_batch(history, &header, &batch, gaps_end) else {
                    return Ok(Attempt::Outdated);
                };
                history = next_history;
                self.confirm_end(log, history);
            }
            if history.offset == from {
                // The replica returned no new batch. Export again instead of repeating the same request.
                return Ok(Attempt::Outdated);
            }
        }
        Ok(Attempt::Complete)
    }

    /// Confirms the saved end that has the same offset and checksum as `reached`, if there is one.
    fn confirm_end(&self, log: &LogSummary, reached: History) {
        self.with_copy(log, |saved| saved.unconfirmed_ends.retain(|saved_end| *saved_end != reached));
    }

    /// Stores `open_part` as the next part of the copy, unless it is empty. `history` and `gaps_end` are the values
    /// that hold after its last batch.
    async fn add_part(
        &self,
        log: &LogSummary,
        open_part: &mut OpenPart,
        history: Option<History>,
        gaps_end: u64,
    ) -> Result<(), BackupError> {
        let Some(part) = self.store_part(log, open_part).await? else { return Ok(()) };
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
    fn verify_history_or_drop_parts(&self, saved: &mut SavedLog) -> Attempt {
        match continuation::continuity(saved, self.run) {
            Continuity::Confirmed => {
                saved.history = Some(present_history(saved));
                return Attempt::Complete;
            }
            Continuity::Diverged => {
                self.diverged.lock().insert(saved.name.clone());
            }
            Continuity::Unknown => {}
        }
        // The next export finds no parts, and resets the rest of the copy with `begin_again`.
        saved.parts.clear();
        Attempt::Outdated
    }

    /// Drops the parts that are trimmed or no longer fit the newly exported state, and small parts that should be
    /// merged.
    fn drop_useless_parts(&self, saved: &mut SavedLog) {
        continuation::drop_trimmed_parts(saved);
        if continuation::has_gone_back(saved) {
            self.diverged.lock().insert(saved.name.clone());
            saved.parts.clear();
        }
        if !continuation::can_continue(saved, self.run) {
            saved.parts.clear();
        }
        continuation::drop_small_parts(saved, self.backups.part_bytes);
        if saved.parts.is_empty() {
            continuation::begin_again(saved);
        }
    }
}

/// Estimates the size of the stable records that are not copied yet.
fn missing_record_bytes(saved: &SavedLog) -> u64 {
    if saved.parts_end() == saved.state.stable_end {
        return 0;
    }
    saved.state.bytes.saturating_sub(size(&saved.parts))
}

/// Returns the size of the exported checkpoints that are not copied yet.
fn missing_checkpoint_bytes(saved: &SavedLog) -> u64 {
    let is_copied = |checkpoint: &v1::Checkpoint| saved.checkpoints.iter().any(|copied| copied.root == checkpoint.root);
    let missing = saved.state.checkpoints.iter().filter(|checkpoint| !is_copied(checkpoint));
    missing.map(|checkpoint| checkpoint.bytes).sum()
}
