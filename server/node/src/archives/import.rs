//! Fills a new log from a backup. The records go straight into its archive, which can have gaps and any start.

use bytes::Bytes;
use quipu_formats::stored::{self, Span};
use quipu_protocol::Offset;
use quipu_protocol::batch::{self, BatchError, BatchHeader};
use quipu_state::log::LogReplica;

use super::Archives;
use super::error::ArchiveError;
use super::writer::ArchiveWriter;

/// Upper bound of an imported offset. It leaves room for appends.
const MAX_OFFSET: u64 = 1 << 62;

/// Records from a backup.
#[derive(Debug)]
pub struct ImportedRecords {
    /// End of the log before these records.
    pub expected_end: u64,
    /// Start of the log in the backup.
    pub start: u64,
    /// Offsets below this one may have no record.
    pub gaps_end: u64,
    /// Whole batches, in order of their offsets.
    pub batches: Bytes,
}

impl Archives {
    /// Adds the batches of `records` if `log` ends at [`ImportedRecords::expected_end`], and otherwise adds nothing.
    /// Returns the log's end in both cases.
    ///
    /// # Errors
    /// The call may be repeated, whatever the outcome of the first attempt.
    pub async fn import(&self, log: &LogReplica, records: ImportedRecords) -> Result<Offset, ArchiveError> {
        let ImportedRecords { expected_end, start, gaps_end, .. } = records;
        let batches = self.compute(move || split_and_check(records)).await??;
        let _rewrite_lock = log.lock_for_rewrite().ok_or(ArchiveError::Overtaken)?;
        let _awake = log.activity().keep_awake();
        let mut writer = ArchiveWriter::begin(self, log).await?;
        if writer.before.end != expected_end {
            writer.abort().await;
            return Ok(log.range().end());
        }
        if let Err(error) = self.append_to_archive(log, &mut writer, &batches, start, gaps_end).await {
            writer.abort().await;
            return Err(error);
        }
        Ok(log.range().end())
    }

    /// Commits an archive with the present extents and `batches`. It begins at `start`, and may have gaps before `gaps_end`.
    async fn append_to_archive(
        &self,
        log: &LogReplica,
        writer: &mut ArchiveWriter<'_>,
        batches: &[Bytes],
        start: u64,
        gaps_end: u64,
    ) -> Result<(), ArchiveError> {
        let old = self.load_index(log.key().group, &writer.before).await?;
        writer.extents.clone_from(&old.extents);
        let now = log.times_of(None)?;
        let times = Span { first_time: now.log.get(), time: now.log.get(), clock: now.clock.get(), ..Span::default() };
        writer.add(batches, times).await?;
        let mut archive = writer.finish(&old).await?;
        archive.end = archive.end.max(start);
        if gaps_end > writer.before.compaction().gaps_end {
            archive.compaction.get_or_insert_default().gaps_end = gaps_end.min(archive.end);
        }
        writer
            .commit(stored::CommitRewrite { archive: Some(archive), compacts: false, imported_start: Some(start) })
            .await
    }
}

/// Splits the batches of `records`. Fails unless they are intact, continue the log, and have no gaps after `gaps_end`.
fn split_and_check(records: ImportedRecords) -> Result<Vec<Bytes>, ArchiveError> {
    let ImportedRecords { expected_end, start, gaps_end, batches: encoded } = records;
    let mut end = expected_end;
    let mut batches = Vec::new();
    for batch in batch::split(encoded) {
        let (header, batch) = batch?;
        BatchHeader::parse_intact(&batch)?;
        let base = header.base_offset.get();
        // The first batch may begin before the log's start, since a trim does not cut batches.
        let next = end.max(start);
        let has_gap = has_gap_after(&batch, next.max(gaps_end))?;
        let overlaps_previous = base < end;
        let has_no_new_record = header.end().get() <= next;
        let begins_after_gap = base > next.max(gaps_end);
        if overlaps_previous || has_no_new_record || begins_after_gap || has_gap {
            return Err(ArchiveError::Invalid(format!("the batch at offset {base} does not continue at {next}")));
        }
        end = header.end().get();
        batches.push(batch);
    }
    let log_end = end.max(start);
    if log_end > MAX_OFFSET {
        return Err(ArchiveError::Invalid(format!("offset {log_end} is above {MAX_OFFSET}")));
    }
    Ok(batches)
}

/// Returns true if `batch` lacks an offset from `first_required` on, before its last record.
fn has_gap_after(batch: &Bytes, first_required: u64) -> Result<bool, BatchError> {
    let mut required = first_required;
    let mut has_gap = false;
    batch::visit(batch, |record| {
        has_gap |= record.offset.get() > required;
        required = required.max(record.offset.next().get());
    })?;
    Ok(has_gap)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::archives::samples::batch_at;

    fn is_accepted(expected_end: u64, start: u64, gaps_end: u64, batches: &[Bytes]) -> bool {
        split_and_check(ImportedRecords { expected_end, start, gaps_end, batches: batches.concat().into() }).is_ok()
    }

    #[test]
    fn batches_have_to_continue_the_log() {
        assert!(is_accepted(4, 0, 0, &[batch_at(4, "a b"), batch_at(6, "c")]));
        assert!(!is_accepted(4, 0, 0, &[batch_at(3, "a b")]), "it overlaps the log");
        assert!(!is_accepted(4, 0, 0, &[batch_at(5, "a")]), "offset 4 is missing");
        assert!(is_accepted(0, 5, 0, &[batch_at(4, "a b")]), "the start lies inside the batch");
        assert!(!is_accepted(0, 6, 0, &[batch_at(4, "a b")]), "all of it is trimmed");
        assert!(!is_accepted(0, MAX_OFFSET + 1, 0, &[]));
    }

    #[test]
    fn gaps_are_accepted_only_before_their_declared_end() {
        let without_5 = batch::retain(&batch_at(4, "a b c"), 0, |record| record.offset.get() != 5).unwrap();
        assert!(is_accepted(0, 0, 6, &without_5));
        assert!(!is_accepted(0, 0, 5, &without_5));
    }
}
