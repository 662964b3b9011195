//! Fills a new log from a backup. The records go straight into its archive, which can have gaps and any start.

use bytes::Bytes;
use quipu_formats::stored::{self, Span};
use quipu_protocol::Offset;
use quipu_protocol::batch::{self, BatchHeader};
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
    /// Adds the batches of `records` if `log` ends where it expects. Returns the log's end.
    ///
    /// # Errors
    /// The call may be repeated, whatever the outcome of the first attempt.
    pub async fn import(&self, log: &LogReplica, records: ImportedRecords) -> Result<Offset, ArchiveError> {
        let ImportedRecords { expected_end, start, gaps_end, .. } = records;
        let batches = self.compute(move || check(records)).await??;
        let _only = log.lock_for_rewrite().ok_or(ArchiveError::Overtaken)?;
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
        let (time, clock) = log.times_of(None)?;
        writer
            .add(batches, Span { first_time: time.get(), time: time.get(), clock: clock.get(), ..Span::default() })
            .await?;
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

fn check(records: ImportedRecords) -> Result<Vec<Bytes>, ArchiveError> {
    let mut end = records.expected_end;
    let mut batches = Vec::new();
    for batch in batch::split(records.batches) {
        let (header, batch) = batch?;
        BatchHeader::parse_intact(&batch)?;
        let base = header.base_offset.get();
        let next = end.max(records.start);
        let mut expected = next;
        let mut follows = base >= end && header.end().get() > next && base <= next.max(records.gaps_end);
        batch::visit(&batch, |record| {
            follows &= record.offset.get() <= expected.max(records.gaps_end);
            expected = expected.max(record.offset.next().get());
        })?;
        if !follows {
            return Err(ArchiveError::Invalid(format!("the batch at offset {base} does not continue at {next}")));
        }
        end = header.end().get();
        batches.push(batch);
    }
    match end.max(records.start) {
        0..=MAX_OFFSET => Ok(batches),
        offset => Err(ArchiveError::Invalid(format!("offset {offset} is above {MAX_OFFSET}"))),
    }
}
