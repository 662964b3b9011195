//! Loads indexes and extents from this node's disk, from its peers, or from the object store.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use quipu_objects::StoreError;
use quipu_protocol::environment::BoxFuture;
use quipu_protocol::{LogId, Offset, Timestamp, point};
use quipu_state::log::{Archive, ExtentSource, LogView, ReadError};
use quipu_storage::journal::ReplicaKey;

use super::Archives;
use super::cache::Cache;
use super::error::ArchiveError;
use super::index::{ArchiveIndex, Extent};
use super::store::{StoredObject, objects_from};

/// Longest time that a reader waits for an extent, since it may read other logs on the same stream. The load continues,
/// so that the reader's next attempt can find the extent in the cache.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// Number of extents that are loaded before a reader needs them.
const READ_AHEAD: usize = 3;

/// Estimated memory that one extent needs in a decoded index.
const INDEX_BYTES_PER_EXTENT: u64 = 200;

/// Each kind of value has its own cache, so that a store that hangs delays no other read.
pub(super) struct Caches {
    indexes: Cache<Arc<ArchiveIndex>>,
    chunks: Cache<Bytes>,
    objects: Cache<Bytes>,
}

impl Caches {
    pub(super) fn new(bytes: u64) -> Self {
        Self { indexes: Cache::new(bytes / 4), chunks: Cache::new(bytes / 8), objects: Cache::new(bytes / 8 * 5) }
    }

    fn for_extent(&self, extent: &Extent) -> &Cache<Bytes> {
        if extent.object.is_some() { &self.objects } else { &self.chunks }
    }
}

impl ExtentSource for Archives {
    fn extent(
        self: Arc<Self>,
        key: ReplicaKey,
        archive: Archive,
        from: Offset,
        since: Option<Timestamp>,
    ) -> BoxFuture<'static, Result<Option<Bytes>, ReadError>> {
        Box::pin(async move {
            let found = self.context.clock().timeout(READ_TIMEOUT, self.find(key.group, &archive, from, since)).await;
            match found {
                Ok(Ok(batches)) => Ok(batches),
                Ok(Err(error)) => Err(self.error_for_reader(key, &archive, from, error).await),
                Err(_) => Err(ReadError::unavailable(format!(
                    "the object store or a disk has not delivered offset {from} yet"
                ))),
            }
        })
    }
}

impl Archives {
    /// Loads the first extent that ends after `from` and has a record of the time `since` or later.
    async fn find(
        self: &Arc<Self>,
        log: LogId,
        archive: &Archive,
        from: Offset,
        since: Option<Timestamp>,
    ) -> Result<Option<Bytes>, ArchiveError> {
        let index = self.cached_index(log, archive).await?;
        let mut remaining = index.extents_from(from).iter();
        let Some(extent) = remaining.find(|extent| since.is_none_or(|since| extent.span.newest >= since.get())) else {
            return Ok(None);
        };
        let batches = self.cached_extent(log, extent).await?;
        // A reader that arrives at the first batch probably reads on.
        if since.is_none() && from.get() <= extent.span.start {
            for next in remaining.take(READ_AHEAD) {
                if self.caches.for_extent(next).has_capacity() {
                    // One poll starts the load, which continues without its caller.
                    self.cached_extent(log, next).now_or_never();
                }
            }
        }
        Ok(Some(batches))
    }

    /// The objects of a log with records that are not trimmed, in the order of their offsets.
    pub(crate) async fn objects_of(self: &Arc<Self>, log: &LogView) -> Result<Vec<StoredObject>, ArchiveError> {
        let archive = log.archive();
        if archive.stored_bytes == 0 {
            return Ok(Vec::new());
        }
        let index = self.cached_index(log.key().group, &archive).await?;
        Ok(objects_from(&index.extents, log.range().start()))
    }

    async fn cached_index(self: &Arc<Self>, log: LogId, archive: &Archive) -> Result<Arc<ArchiveIndex>, ArchiveError> {
        let Some(root) = archive.root() else { return Ok(Arc::default()) };
        let archives = Arc::clone(self);
        let archive = archive.clone();
        let load = async move {
            let index = archives.load_index(log, &archive).await?;
            let bytes = index.extents.len() as u64 * INDEX_BYTES_PER_EXTENT;
            Ok((Arc::new(index), bytes))
        };
        self.caches.indexes.get(&self.context, (log, root.hash), load).await
    }

    /// Converts the `error` of a read at `from`. Records are reported as lost only if that is certain.
    async fn error_for_reader(
        &self,
        key: ReplicaKey,
        archive: &Archive,
        from: Offset,
        error: ArchiveError,
    ) -> ReadError {
        if let ArchiveError::Read(error) = error {
            return error;
        }
        if let ArchiveError::Store(error) = &error
            && let StoreError::Missing(name) | StoreError::Damaged(name) | StoreError::WrongKey(name) = error
        {
            return self.report_unreadable_object(key.group, name, error);
        }
        if error.is_missing() && self.is_newest(key, archive).await {
            return ReadError::storage(ArchiveError::Invalid(format!(
                "records from offset {from} on are lost: {error}"
            )));
        }
        ReadError::Unavailable(Arc::new(error))
    }

    /// Asks the [watch of the tiers](crate::tiers) to examine the object `name`, unless that has found it lost already.
    /// Returns the error for the reader.
    fn report_unreadable_object(&self, log: LogId, name: &str, error: &StoreError) -> ReadError {
        if let Some(offsets) = self.findings.lost_around(log, name) {
            return ReadError::Lost { offsets };
        }
        self.findings.suspect(log, name);
        let problem = self.findings.store_problem();
        ReadError::unavailable(problem.unwrap_or_else(|| format!("{error}, and this node is looking for the cause")))
    }

    /// Returns the batches of `extent` from the cache, and loads them if they are not there.
    async fn cached_extent(self: &Arc<Self>, log: LogId, extent: &Extent) -> Result<Bytes, ArchiveError> {
        let archives = Arc::clone(self);
        let owned = extent.clone();
        let load = async move { Ok((archives.load(log, &owned).await?, owned.span.bytes)) };
        // Extents of different archives may begin with the same chunk.
        let hash = quipu_protocol::Digest::of_fields(extent.hashes.iter().map(|hash| Some(&hash.as_bytes()[..])));
        self.caches.for_extent(extent).get(&self.context, (log, hash), load).await
    }

    /// Reads the batches of `extent` without using the cache.
    pub(super) async fn load(&self, log: LogId, extent: &Extent) -> Result<Bytes, ArchiveError> {
        if let Some(name) = &extent.object {
            point!("object-read");
            return Ok(self.store()?.get(name, extent.hashes[0]).await?);
        }
        let mut chunks = Vec::new();
        for hash in &extent.hashes {
            chunks.push(self.chunk_replication.chunk(log, *hash).await?);
        }
        Ok(if chunks.len() == 1 { chunks.remove(0) } else { chunks.concat().into() })
    }

    pub(super) async fn load_index(&self, log: LogId, archive: &Archive) -> Result<ArchiveIndex, ArchiveError> {
        ArchiveIndex::load(archive, |hash| self.chunk_replication.chunk(log, hash)).await
    }

    /// Returns true if a majority confirms that no rewrite has replaced `archive`.
    async fn is_newest(&self, key: ReplicaKey, archive: &Archive) -> bool {
        let Some(log) = self.table.state(key).and_then(|state| state.log().cloned()) else { return false };
        let rewrite = archive.rewrite();
        let confirmed = async move { log.group().barrier().await.is_ok() && log.archive().rewrite() == rewrite };
        let outcome = self.context.environment().tasks.start("archive-load", confirmed).await;
        outcome == Some(true)
    }
}
