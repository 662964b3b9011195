//! The steps that key compaction and tiering share: to read a log from its start, and to keep extents as they are.
//!
//! ```text
//!   old archive  │ extent │ extent │ extent │  journal  │ entries … │
//!                    │ keep     │ read                       │ read
//!                    ▼          ▼                            ▼
//!   new archive  │ extent │ the batches that the caller adds to the writer │
//! ```

use std::ops::Range;

use bytes::Bytes;
use quipu_formats::stored::{self, Span};
use quipu_protocol::batch::{self, PlacedBatch};
use quipu_protocol::{LogId, Offset};
use quipu_state::Isolation;
use quipu_state::log::{LogReplica, ReadError};

use super::error::ArchiveError;
use super::index::{ArchiveIndex, Extent};
use super::pace::GrowthCredit;
use super::writer::ArchiveWriter;
use super::{Archives, CHECK_INTERVAL};

/// Size of one read from the journal.
const JOURNAL_READ_BYTES: u64 = 1 << 20;

/// A running rewrite, with the archive that it replaces.
pub(super) struct Rewrite<'a, 'w> {
    pub(super) archives: &'a Archives,
    pub(super) log: &'a LogReplica,
    pub(super) writer: &'a mut ArchiveWriter<'w>,
    old: &'a ArchiveIndex,
    credit: GrowthCredit,
}

/// The result of one read: an extent of the old archive, or some entries of the journal.
pub(super) struct Portion<'a> {
    pub(super) batches: Vec<Bytes>,
    /// End, size and times of the batches.
    pub(super) span: Span,
    /// The extent that was read; `None` for entries.
    pub(super) extent: Option<&'a Extent>,
}

impl<'a, 'w> Rewrite<'a, 'w> {
    pub(super) fn new(
        archives: &'a Archives,
        log: &'a LogReplica,
        old: &'a ArchiveIndex,
        writer: &'a mut ArchiveWriter<'w>,
    ) -> Self {
        Self { archives, log, writer, old, credit: GrowthCredit::new(log) }
    }

    /// Returns true if the log has no records from `offset` on in the old archive.
    pub(super) fn is_past_old_archive(&self, offset: Offset) -> bool {
        offset.max(self.log.range().start()) >= self.writer.before.end()
    }

    /// Reads the first portion of the `unread` offsets that is not trimmed, and moves their start past it. Returns `None`
    /// if none is left. Extents and batches are not cut, so that a portion can reach beyond both ends of `unread`.
    pub(super) async fn read_next(&mut self, unread: &mut Range<Offset>) -> Result<Option<Portion<'a>>, ArchiveError> {
        let portion = loop {
            self.writer.check_is_wanted()?;
            unread.start = unread.start.max(self.log.range().start());
            if unread.is_empty() {
                return Ok(None);
            }
            if let Some(extent) = self.old.extents_from(unread.start).first() {
                break read_extent(self.archives, self.log.key().group, extent).await?;
            }
            match read_entries(self.log, unread).await {
                Ok(portion) => break portion,
                // A trim has overtaken the read, which continues at the log's new start.
                Err(_) if unread.start < self.log.range().start() => {}
                Err(ReadError::Overloaded { .. }) => self.archives.context.clock().sleep(CHECK_INTERVAL).await,
                Err(error) => return Err(error.into()),
            }
        };
        unread.start = Offset::new(portion.span.end);
        self.yield_to_appends(portion.span.bytes).await;
        Ok(Some(portion))
    }

    /// Adds the old extents whose last record is among `offsets` to the new archive, apart from trimmed ones.
    pub(super) async fn keep_extents(&mut self, offsets: Range<Offset>) -> Result<(), ArchiveError> {
        let start = offsets.start.max(self.log.range().start());
        for extent in self.old.extents_ending_in(start..offsets.end) {
            self.writer.keep(extent).await?;
        }
        Ok(())
    }

    /// Like [`keep_extents`](Self::keep_extents), up to the end of the old archive.
    pub(super) async fn keep_extents_from(&mut self, start: Offset) -> Result<(), ArchiveError> {
        self.keep_extents(start..self.writer.before.end()).await
    }

    /// Stores the last extent and the index. Returns the archive, which is not committed yet.
    pub(super) async fn finish(&mut self) -> Result<stored::Archive, ArchiveError> {
        self.writer.finish(self.old).await
    }

    /// Finishes and commits a rewrite that has removed no record.
    pub(super) async fn commit_without_removals(mut self) -> Result<(), ArchiveError> {
        let archive = self.finish().await?;
        self.writer.commit(stored::CommitRewrite { archive: Some(archive), ..Default::default() }).await
    }

    /// Pauses after `bytes` were read, if the node is busy with appends.
    async fn yield_to_appends(&mut self, bytes: u64) {
        let pause = self.archives.pause_for(self.log, &mut self.credit, bytes);
        self.writer.is_paced = !pause.is_zero();
        if !pause.is_zero() {
            self.archives.context.clock().sleep(pause).await;
        }
    }
}

async fn read_extent<'a>(archives: &Archives, log: LogId, extent: &'a Extent) -> Result<Portion<'a>, ArchiveError> {
    let data = archives.load(log, extent).await?;
    let mut batches = Vec::new();
    for batch in batch::split(data) {
        let (_, batch) = batch?;
        batches.push(batch);
    }
    Ok(Portion { batches, span: extent.span, extent: Some(extent) })
}

/// Reads the first batches that begin before the end of `offsets` from the journal.
async fn read_entries(log: &LogReplica, offsets: &Range<Offset>) -> Result<Portion<'static>, ReadError> {
    // Key compaction relies on this isolation: an aborted record must not supersede a committed one.
    let mut read = log.read_as(Isolation::Committed, offsets.start, JOURNAL_READ_BYTES).await?;
    while let Some(Ok(base)) = read.batches.last().map(PlacedBatch::base_offset)
        && base >= offsets.end
    {
        read.batches.pop();
        read.next = base;
    }
    let first = log.times_of(Some(offsets.start))?;
    let last = log.times_of(Some(Offset::new(read.next.get() - 1)))?;
    let span = Span {
        end: read.next.get(),
        bytes: read.batches.iter().map(|batch| batch.len() as u64).sum(),
        first_time: first.log.get(),
        time: last.log.get(),
        clock: last.clock.get(),
        ..Span::default()
    };
    Ok(Portion { batches: read.batches.into_iter().map(PlacedBatch::into_bytes).collect(), span, extent: None })
}
