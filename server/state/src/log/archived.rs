//! Reads from a log's archive.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use quipu_protocol::batch::{self, PlacedBatch};
use quipu_protocol::environment::BoxFuture;
use quipu_protocol::{Offset, Timestamp};
use quipu_raft::machine::MachineError;
use quipu_storage::journal::ReplicaKey;

use super::archive::Archive;
use super::errors::ReadError;
use super::isolation::LogRange;
use super::read::ReadResult;
use super::seek::first_in;

/// The part of a node that loads extents.
pub trait ExtentSource: Send + Sync {
    /// Loads the batches of the first extent that ends after `from`. With `since`, extents that have only older records
    /// are skipped. Returns `None` if there is no such extent.
    ///
    /// A caller may stop polling the future for any time, as a fetch session does between two requests. That delays no
    /// other read.
    fn extent(
        self: Arc<Self>,
        key: ReplicaKey,
        archive: Archive,
        from: Offset,
        since: Option<Timestamp>,
    ) -> BoxFuture<'static, Result<Option<Bytes>, ReadError>>;
}

/// Access of a replica to its archive.
#[derive(Clone, Debug, Default)]
pub struct ArchiveAccess {
    /// The part of the node that loads extents. Without it, reads from the archive fail as unavailable.
    pub source: Option<Weak<dyn ExtentSource>>,
    /// Size in bytes that new records have to reach before a rewrite is worth its cost.
    pub step_bytes: u64,
}

/// A reader of one version of a replica's archive. `range` is the log's range at the moment at which that version was
/// current.
pub(super) struct Archived<'a> {
    pub(super) access: &'a ArchiveAccess,
    pub(super) key: ReplicaKey,
    pub(super) archive: Archive,
    pub(super) range: LogRange,
}

impl Archived<'_> {
    /// Reads about `max_bytes` of one extent, from the first batch that ends after `from`.
    pub(super) async fn read(&self, from: Offset, max_bytes: u64) -> Result<ReadResult, ReadError> {
        let mut read =
            ReadResult { batches: Vec::new(), next: from, range: self.range, compaction: self.archive.compaction };
        let mut bytes = 0;
        // A missing extent yields no batches, which is reported as an error below.
        let extent = self.extent(from, None).await?.unwrap_or_default();
        for batch in batch::split(extent) {
            let (header, batch) = batch.map_err(ReadError::storage)?;
            if header.end() <= from {
                continue;
            }
            bytes += batch.len() as u64;
            // Gaps are legitimate only before `gaps_end`, where key compaction has removed records. The read stops at
            // any other gap, instead of skipping records.
            let is_contiguous = header.base_offset.get() <= read.next.get().max(self.archive.compaction().gaps_end);
            if !is_contiguous || (bytes > max_bytes && !read.batches.is_empty()) {
                break;
            }
            // The batch is copied, because a slow reader would otherwise keep the whole extent in memory.
            read.batches.push(PlacedBatch::from(Bytes::copy_from_slice(&batch)));
            read.next = header.end();
        }
        if read.batches.is_empty() {
            return Err(ReadError::storage(MachineError::new("the archive", format!("it lacks offset {from}"))));
        }
        Ok(read)
    }

    /// Finds the first archived record at or after the time `at`.
    pub(super) async fn seek(
        &self,
        at: Timestamp,
        max_decompressed_bytes: usize,
    ) -> Result<Option<(Offset, Timestamp)>, ReadError> {
        let mut from = self.range.start();
        while self.archive.outline.iter().any(|span| span.end > from.get() && span.newest >= at.get())
            && let Some(extent) = self.extent(from, Some(at)).await?
        {
            for batch in batch::split(extent) {
                let (header, batch) = batch.map_err(ReadError::storage)?;
                if let Some(found) =
                    first_in(&batch, header.base_offset, header.span.into(), from, at, max_decompressed_bytes)
                {
                    return Ok(Some(found));
                }
                from = from.max(header.end());
            }
        }
        Ok(None)
    }

    async fn extent(&self, from: Offset, since: Option<Timestamp>) -> Result<Option<Bytes>, ReadError> {
        let Some(source) = self.access.source.as_ref().and_then(Weak::upgrade) else {
            return Err(ReadError::unavailable("the node has ended"));
        };
        source.extent(self.key, self.archive.clone(), from, since).await
    }
}
