//! Writes and commits the next archive of a log.
//!
//! 1. [`begin`](ArchiveWriter::begin) gets an id from the log, under which the replicas pin the new chunks.
//! 2. The caller [keeps](ArchiveWriter::keep) old extents and [adds](ArchiveWriter::add) batches, in the order of their
//!    offsets. Each full extent is stored at once: as chunks on a majority, or as an object.
//! 3. [`finish`](ArchiveWriter::finish) waits for the objects, has a majority look for them, and stores the index.
//! 4. [`commit`](ArchiveWriter::commit) proposes the archive. After an error, the caller [aborts](ArchiveWriter::abort).

use std::collections::VecDeque;

use bytes::Bytes;
use quipu_formats::stored::{self, Span};
use quipu_objects::StoreError;
use quipu_protocol::chunk_list::MAX_CHUNK_BYTES;
use quipu_protocol::environment::BoxFuture;
use quipu_protocol::{Digest, LogConfig, point};
use quipu_raft::types::RewriteId;
use quipu_state::catalog::StoreId;
use quipu_state::log::{Archive, LogReplica};

use super::cutting::{ExtentCutter, ExtentData, cut_into_chunks};
use super::error::ArchiveError;
use super::index::{self, ArchiveIndex, Extent};
use super::store::Witnesses;
use super::{Archives, CHECK_INTERVAL};
use crate::chunks::{ChunkError, Room};

/// Maximum number of objects of a rewrite that the store has not confirmed yet.
const MAX_UNCONFIRMED: usize = 4;

/// Number of times that storing a chunk is retried while the replicas are unavailable, before the rewrite fails.
const MAX_WAITS: u32 = 20;

/// Number of chunks of the index that are stored with one call to the replicas.
const INDEX_CHUNKS_PER_CALL: usize = 8;

/// Size of the chunks of a rewrite that yields to appends. The fsync of an append may wait for that of one chunk.
const PACED_CHUNK_BYTES: usize = 128 << 10;

/// An object that the store has not confirmed yet.
struct PendingObject {
    /// Position of its extent in the new archive.
    position: usize,
    /// Yields its hash; `None` if the node is ending.
    written: BoxFuture<'static, Option<Result<Digest, StoreError>>>,
}

/// The place of new extents.
#[derive(Clone, Copy, PartialEq)]
enum Destination {
    Replicas,
    Store,
}

/// A rewrite that has begun. Until it ends, no other one changes the archive.
pub(super) struct ArchiveWriter<'a> {
    owner: &'a Archives,
    log: &'a LogReplica,
    /// Configuration of the log at the beginning. A change ends the rewrite.
    pub(super) config: LogConfig,
    pub(super) id: RewriteId,
    /// The archive that this rewrite replaces.
    pub(super) before: Archive,
    /// The extents of the new archive so far.
    pub(super) extents: Vec<Extent>,
    /// True while the rewrite yields to appends.
    pub(super) is_paced: bool,
    destination: Destination,
    /// Id of the object store. It is set before the first object is written, and stays `None` if there is no such
    /// object.
    store: Option<StoreId>,
    /// Names of the objects of this rewrite.
    objects: Vec<String>,
    cutter: ExtentCutter,
    /// The uploads that have not been awaited yet, oldest first.
    unconfirmed: VecDeque<PendingObject>,
}

impl<'a> ArchiveWriter<'a> {
    /// Begins a rewrite. New extents go to the object store if the log is tiered, and otherwise to the replicas.
    pub(super) async fn begin(owner: &'a Archives, log: &'a LogReplica) -> Result<Self, ArchiveError> {
        let config = log.settings();
        let destination = if config.is_tiered() { Destination::Store } else { Destination::Replicas };
        Self::begin_with(owner, log, config, destination).await
    }

    /// Begins a rewrite that writes objects, even if the log has no local retention any more.
    pub(super) async fn begin_in_store(owner: &'a Archives, log: &'a LogReplica) -> Result<Self, ArchiveError> {
        Self::begin_with(owner, log, log.settings(), Destination::Store).await
    }

    async fn begin_with(
        owner: &'a Archives,
        log: &'a LogReplica,
        config: LogConfig,
        destination: Destination,
    ) -> Result<Self, ArchiveError> {
        let may_write_objects = destination == Destination::Store;
        if may_write_objects {
            // A node without a store fails here, before it proposes anything.
            owner.store()?;
        }
        let extent_bytes = match destination {
            Destination::Store => owner.options().step_bytes,
            Destination::Replicas => owner.options().step_bytes.min(MAX_CHUNK_BYTES as u64),
        };
        let id = log.begin_rewrite(stored::BeginRewrite { may_write_objects }).await?;
        point!("rewrite-begun");
        Ok(Self {
            owner,
            log,
            config,
            id,
            before: log.archive(),
            extents: Vec::new(),
            is_paced: false,
            destination,
            store: None,
            objects: Vec::new(),
            cutter: ExtentCutter::new(extent_bytes, config.retention_ms),
            unconfirmed: VecDeque::new(),
        })
    }

    /// Size of a new extent, unless one batch is larger.
    pub(super) fn extent_bytes(&self) -> u64 {
        self.cutter.max_bytes()
    }

    /// Adds an extent of the old archive, without copying its batches.
    pub(super) async fn keep(&mut self, extent: &Extent) -> Result<(), ArchiveError> {
        self.close_extent().await?;
        self.push_extent(extent.clone());
        Ok(())
    }

    /// Adds batches, and stores each extent that fills up. Only the append times are taken from `times`.
    pub(super) async fn add(&mut self, batches: &[Bytes], times: Span) -> Result<(), ArchiveError> {
        for batch in batches {
            if let Some(full) = self.cutter.push(batch, times)? {
                self.store_extent(full).await?;
            }
        }
        Ok(())
    }

    /// Stores the open extent, waits for all uploads, and stores the chunks of the index that the `old` index lacks.
    /// Returns the archive to commit.
    pub(super) async fn finish(&mut self, old: &ArchiveIndex) -> Result<stored::Archive, ArchiveError> {
        self.close_extent().await?;
        self.confirm_all_but(0).await?;
        if let Some(store) = self.store {
            self.owner.confirm_present(&self.witnesses(), store, &self.objects).await?;
        }
        let extents = self.extents.clone();
        let (archive, mut chunks) = self.owner.compute(move || index::encode(&extents)).await?;
        chunks.retain(|(hash, _)| !old.chunks.contains(hash));
        for call in chunks.chunks(INDEX_CHUNKS_PER_CALL) {
            self.store_chunks(call, Room::Reserve).await?;
        }
        Ok(stored::Archive {
            rewrite: self.id.get(),
            end: archive.end.max(self.before.end),
            compaction: self.before.compaction,
            tombstones: self.before.tombstones.clone(),
            ..archive
        })
    }

    /// Replaces the archive of the log. No voter is added meanwhile, since it could lack the new chunks.
    pub(super) async fn commit(&mut self, commit: stored::CommitRewrite) -> Result<(), ArchiveError> {
        // Adding a voter takes this lock for writing, so a read guard prevents it.
        let _same_voters = self.log.voters_lock().read_owned().await;
        self.check_is_wanted()?;
        assert!(self.unconfirmed.is_empty(), "the store has confirmed all objects of an archive before its commit");
        point!("archive-written");
        // The outer error is a failed proposal. The inner one is a refusal by `LogMachine::commit_rewrite`.
        self.log.commit_rewrite(commit).await??;
        point!("archive-committed");
        Ok(())
    }

    /// Ends a rewrite that has failed, so that the replicas remove its chunks. An error is ignored, because the next
    /// rewrite also ends this one.
    pub(super) async fn abort(self) {
        drop(self.unconfirmed);
        let _ = self.log.abort_rewrite(self.id).await;
    }

    /// Fails if the log's configuration has changed, or if this rewrite has ended.
    pub(super) fn check_is_wanted(&self) -> Result<(), ArchiveError> {
        if self.log.settings() != self.config || self.log.running_rewrite() != Some(self.id) {
            return Err(ArchiveError::Overtaken);
        }
        Ok(())
    }

    async fn close_extent(&mut self) -> Result<(), ArchiveError> {
        match self.cutter.close() {
            Some(extent) => self.store_extent(extent).await,
            None => Ok(()),
        }
    }

    async fn store_extent(&mut self, ExtentData { span, data }: ExtentData) -> Result<(), ArchiveError> {
        match self.destination {
            Destination::Replicas => self.store_as_chunks(span, data.into()).await,
            Destination::Store => self.begin_object(span, data.into()).await,
        }
    }

    async fn store_as_chunks(&mut self, span: Span, data: Bytes) -> Result<(), ArchiveError> {
        let max_bytes = if self.is_paced { PACED_CHUNK_BYTES } else { MAX_CHUNK_BYTES };
        let chunks = self.owner.compute(move || cut_into_chunks(&data, max_bytes)).await?;
        let mut hashes = Vec::new();
        for (hash, chunk) in chunks {
            self.store_chunks(&[(hash, chunk)], Room::Spare).await?;
            hashes.push(hash);
        }
        self.push_extent(Extent { span, hashes, object: None });
        Ok(())
    }

    /// Starts to write an object. Its extent gets its hash when the store has confirmed it.
    async fn begin_object(&mut self, span: Span, data: Bytes) -> Result<(), ArchiveError> {
        if self.store.is_none() {
            self.store = Some(self.owner.prepare_writes(&self.witnesses()).await?);
        }
        self.confirm_all_but(MAX_UNCONFIRMED - 1).await?;

        let name = self.owner.object_name(self.log.key().group, self.id, span.start);
        self.push_extent(Extent { span, hashes: Vec::new(), object: Some(name.clone()) });
        self.objects.push(name.clone());
        let store = self.owner.store()?.clone();
        let tasks = &self.owner.context.environment().tasks;
        let written = tasks.start("archive-upload", async move { store.put(&name, data).await });
        self.unconfirmed.push_back(PendingObject { position: self.extents.len() - 1, written });
        Ok(())
    }

    fn push_extent(&mut self, extent: Extent) {
        let Span { start, end, .. } = extent.span;
        let previous_end = self.extents.last().map_or(0, |previous| previous.span.end);
        assert!(
            previous_end <= start && start < end,
            "the extent {start}..{end} does not follow offset {previous_end}"
        );
        self.extents.push(extent);
    }

    fn witnesses(&self) -> Witnesses {
        Witnesses::of(&self.log.membership())
    }

    /// Waits for the oldest objects, until only `count` are unconfirmed.
    async fn confirm_all_but(&mut self, count: usize) -> Result<(), ArchiveError> {
        while self.unconfirmed.len() > count
            && let Some(PendingObject { position, written }) = self.unconfirmed.pop_front()
        {
            let hash = written.await.ok_or(ArchiveError::Overtaken)??;
            self.extents[position].hashes = vec![hash];
        }
        Ok(())
    }

    /// Stores `chunks` on a majority. Tries again while the replicas are slow.
    async fn store_chunks(&mut self, chunks: &[(Digest, Bytes)], room: Room) -> Result<(), ArchiveError> {
        let chunks: Vec<_> = chunks.iter().map(|(hash, data)| (*hash, Some(data.clone()))).collect();
        let mut waits = 0;
        loop {
            self.check_is_wanted()?;
            match self.owner.chunk_replication.store_on_majority(self.log, self.id.into(), chunks.clone(), room).await {
                Ok(_) => return Ok(()),
                Err(ChunkError::Unavailable(_)) if waits < MAX_WAITS => waits += 1,
                Err(error) => return Err(error.into()),
            }
            self.owner.context.clock().sleep(CHECK_INTERVAL).await;
        }
    }
}
