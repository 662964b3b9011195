//! Fills one closed log of a restore: first its records, then its cursors and its writer, then its checkpoints.
//!
//! A *closed* log accepts only the requests of a restore. An interrupted attempt may already have filled a part of it.
//! The import continues from the log's present end and from its last checkpoint.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use quipu_protocol::batch::{self, BatchHeader, BatchKind, placeholder};
use quipu_protocol::v1;
use quipu_sdk::backups::BackupCalls;
use quipu_sdk::{Client, CursorName, LogRef, Offset};

use super::selection::Omissions;
use super::{Backups, Progress};
use crate::error::BackupError;
use crate::manifest::{SavedCheckpoint, SavedLog, size};
use crate::records::{Records, invalid_batch};

/// The new logs of a restore, by the ids of their originals.
pub(super) type RestoredLogs = BTreeMap<u64, v1::RestoredLog>;

/// The import of one log of a backup, `saved`, into the newly created `log`.
pub(super) struct Import<'a> {
    pub(super) backups: &'a Backups,
    pub(super) client: &'a Client,
    pub(super) log: LogRef<'a>,
    pub(super) saved: &'a SavedLog,
    pub(super) omissions: &'a Omissions,
    /// The prefix of the names of all restored logs.
    pub(super) prefix: &'a str,
    /// True if the restore does not bring the settings of groups.
    pub(super) lacks_group_settings: bool,
}

impl Import<'_> {
    pub(super) async fn run(&self, restored: &RestoredLogs) -> Result<(), BackupError> {
        let present = BackupCalls::new(self.client).export_log(self.log, v1::ExportLogRequest::default()).await?;
        self.import_records(present.end).await?;
        self.import_state(restored).await?;
        self.import_checkpoints(present.checkpoints.last()).await
    }

    /// Appends the records that follow `end`, the present end of the log.
    async fn import_records(&self, mut end: u64) -> Result<(), BackupError> {
        let saved = self.saved;
        let offsets = saved.state.start..saved.state.end;
        let max_batch_bytes = saved.config.max_batch_bytes.unwrap_or_default() as usize;
        for part in &saved.parts {
            let is_imported = end >= part.end.min(offsets.end);
            if !is_imported {
                let records = self.backups.read_records(part).await?;
                let batches = batches_within(&records, offsets.clone(), &self.omissions.hidden, max_batch_bytes)?;
                end = self.append(end, batches).await?;
            }
            (self.backups.report)(Progress::Bytes(part.bytes));
        }
        if end < offsets.start {
            // A log whose records were all trimmed has no parts. A request without batches moves it to its start.
            end = self.append(end, Bytes::new()).await?;
        }
        if end != offsets.end {
            return Err(BackupError::Overtaken(format!("{} ends at {end}, and not at {}", saved.name, offsets.end)));
        }
        Ok(())
    }

    /// Appends `batches` if the log ends at `expected_end`, and returns its end.
    async fn append(&self, expected_end: u64, batches: Bytes) -> Result<u64, BackupError> {
        let request = v1::ImportRecordsRequest {
            expected_end,
            batches,
            start: self.saved.state.start,
            gaps_end: self.saved.gaps_end,
            ..Default::default()
        };
        let response = BackupCalls::new(self.client).import_records(self.log, request).await?;
        Ok(response.end)
    }

    /// Sets the cursors, the writer and the owner. A cursor may have its position in another of the `restored` logs.
    async fn import_state(&self, restored: &RestoredLogs) -> Result<(), BackupError> {
        let state = &self.saved.state;
        let cursor_logs: BTreeSet<u64> = state.cursors.iter().map(|cursor| cursor.of).collect();
        let mut request = v1::ImportLogRequest {
            state: state.state.clone(),
            cursor_logs: cursor_logs.iter().filter_map(|id| restored.get(id)).copied().collect(),
            omitted_cursors: self.omissions.cursors.clone(),
            owner: state.owner.clone(),
            ..Default::default()
        };
        // Only queues need these fields, which a node without queues would refuse.
        if state.cursors.iter().any(|cursor| cursor.name.starts_with(CursorName::QUEUES)) {
            self.prefix.clone_into(&mut request.prefix);
            request.lacks_group_settings = self.lacks_group_settings;
        }
        BackupCalls::new(self.client).import_log(self.log, request).await?;
        Ok(())
    }

    /// Uploads the checkpoints that follow `last_present`, the newest one that the log has.
    async fn import_checkpoints(&self, last_present: Option<&v1::Checkpoint>) -> Result<(), BackupError> {
        let is_last_present = |checkpoint: &SavedCheckpoint| {
            last_present.is_some_and(|last| last.offset == checkpoint.offset && last.bytes == size(&checkpoint.parts))
        };
        let checkpoints = &self.saved.checkpoints;
        let imported_count = checkpoints.iter().position(is_last_present).map_or(0, |position| position + 1);
        for checkpoint in &checkpoints[imported_count..] {
            let mut upload = self.client.checkpoints(self.log).upload(Offset::new(checkpoint.offset)).await?;
            for part in &checkpoint.parts {
                let chunk = self.backups.read(part).await?;
                upload.write(&chunk).await?;
                (self.backups.report)(Progress::Bytes(part.bytes));
            }
            upload.finish().await?;
        }
        Ok(())
    }
}

/// Returns the encoded batches of `records` that overlap `offsets`.
///
/// A batch whose base offset is a key of `hidden` is replaced by a placeholder. A batch that crosses the end of `offsets` is
/// shortened to that end, and encoded again in at most `max_bytes`.
fn batches_within(
    records: &Records,
    offsets: Range<u64>,
    hidden: &BTreeMap<u64, u64>,
    max_bytes: usize,
) -> Result<Bytes, BackupError> {
    let mut kept = Vec::new();
    for (header, batch) in records.split()? {
        let base = header.base_offset.get();
        let end = header.end().get();
        if end <= offsets.start || base >= offsets.end {
            continue;
        }
        let crosses_end = end > offsets.end;
        if hidden.contains_key(&base) || (crosses_end && header.kind == BatchKind::Control) {
            kept.push(placeholder_in_place_of(header, &batch, offsets.end));
        } else if crosses_end {
            let shortened = batch::retain(&batch, max_bytes, |record| record.offset.get() < offsets.end);
            kept.extend(shortened.map_err(invalid_batch)?);
        } else {
            kept.push(batch);
        }
    }
    Ok(kept.concat().into())
}

/// Returns a placeholder that occupies the offsets of `batch` before `end`. If `batch` is a placeholder for lost records, so is
/// the result.
fn placeholder_in_place_of(header: BatchHeader, batch: &[u8], end: u64) -> Bytes {
    let offsets_before_end = u32::try_from(end - header.base_offset.get()).unwrap_or(u32::MAX);
    let span = header.span.min(offsets_before_end);
    if placeholder::is_loss(batch) {
        placeholder::for_loss(header.base_offset, span, header.max_timestamp)
    } else {
        placeholder::in_place_of(&BatchHeader { span, ..header })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{Batch, plain, transactional};

    /// Returns the offsets and the kind of each batch that a restore of `offsets` imports.
    fn imported(batches: &[Batch], offsets: Range<u64>, hidden: &[(u64, u64)]) -> Vec<(Range<u64>, BatchKind)> {
        let bytes: Vec<u8> = batches.iter().flat_map(|(_, batch)| batch.to_vec()).collect();
        let hidden = hidden.iter().copied().collect();
        let kept = batches_within(&Records::new(bytes.into(), &[]), offsets, &hidden, 1 << 20).unwrap();
        let kept = Records::new(kept, &[]).split().unwrap();
        kept.iter().map(|(header, _)| (header.base_offset.get()..header.end().get(), header.kind)).collect()
    }

    #[test]
    fn batch_is_shortened_at_the_end_and_whole_at_the_start() {
        let batches = [plain(0..3, 0), plain(3..6, 0), plain(6..9, 0), plain(9..12, 0)];
        assert_eq!(imported(&batches, 4..8, &[]), [(3..6, BatchKind::Plain), (6..8, BatchKind::Plain)]);
    }

    #[test]
    fn marker_takes_the_offsets_of_a_hidden_batch_up_to_the_end() {
        let batches = [transactional(1, 0..3), transactional(2, 3..6), transactional(1, 6..9)];
        let expected = [(0..3, BatchKind::Control), (3..6, BatchKind::Transactional), (6..7, BatchKind::Control)];
        assert_eq!(imported(&batches, 0..7, &[(0, 3), (6, 9)]), expected);
    }
}
