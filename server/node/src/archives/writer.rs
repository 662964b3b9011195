//! Writes and commits the next archive of a log.

use std::collections::VecDeque;

use bytes::Bytes;
use quipu_formats::stored::{self, Span};
use quipu_objects::StoreError;
use quipu_protocol::batch::BatchHeader;
use quipu_protocol::chunk_list::MAX_CHUNK_BYTES;
use quipu_protocol::environment::BoxFuture;
use quipu_protocol::{Digest, LogConfig, point};
use quipu_raft::types::RewriteId;
use quipu_state::catalog::StoreId;
use quipu_state::log::{Archive, LogReplica};

use super::error::ArchiveError;
use super::index::{self, Extent, Index};
use super::store::Witnesses;
use super::{Archives, CHECK_INTERVAL};
use crate::chunks::{ChunkError, Room};

/// Maximum number of objects of a rewrite that the store has not confirmed yet.
const MAX_UNCONFIRMED: usize = 4;

/// Number of times that a chunk waits for slow replicas, before the rewrite is given up.
const MAX_WAITS: u32 = 20;

/// Retention deletes whole extents. One covers at most this fraction of the retention time.
const EXTENTS_PER_RETENTION: u64 = 8;

/// Size of the chunks of a rewrite that yields to appends. Their fsyncs wait for the disk behind that of a chunk.
const PACED_CHUNK_BYTES: usize = 128 << 10;

type Upload = BoxFuture<'static, Option<Result<Digest, StoreError>>>;

/// A rewrite that has begun. Until it ends, no other one changes the archive.
pub(super) struct ArchiveWriter<'a> {
    owner: &'a Archives,
    log: &'a LogReplica,
    pub(super) config: LogConfig,
    pub(super) id: RewriteId,
    pub(super) before: Archive,
    pub(super) extents: Vec<Extent>,
    /// True while the rewrite yields to appends.
    pub(super) is_paced: bool,
    /// True if new extents become objects.
    uses_store: bool,
    /// Set before the first object is written.
    store: Option<StoreId>,
    /// Names of the objects of this rewrite.
    objects: Vec<String>,
    /// The batches of the next extent.
    open: Option<(Span, Vec<u8>)>,
    /// Each with the position of its extent.
    unconfirmed: VecDeque<(usize, Upload)>,
}

impl<'a> ArchiveWriter<'a> {
    pub(super) async fn begin(owner: &'a Archives, log: &'a LogReplica) -> Result<Self, ArchiveError> {
        let config = log.settings();
        Self::begin_with(owner, log, config, config.is_tiered()).await
    }

    /// Begins a rewrite that writes objects, even if the log has no local retention any more.
    pub(super) async fn begin_in_store(owner: &'a Archives, log: &'a LogReplica) -> Result<Self, ArchiveError> {
        Self::begin_with(owner, log, log.settings(), true).await
    }

    async fn begin_with(
        owner: &'a Archives,
        log: &'a LogReplica,
        config: LogConfig,
        uses_store: bool,
    ) -> Result<Self, ArchiveError> {
        if uses_store {
            owner.store()?;
        }
        let id = log.begin_rewrite(stored::BeginRewrite { may_write_objects: uses_store }).await?;
        point!("rewrite-begun");
        Ok(Self {
            owner,
            log,
            config,
            id,
            before: log.archive(),
            extents: Vec::new(),
            is_paced: false,
            uses_store,
            store: None,
            objects: Vec::new(),
            open: None,
            unconfirmed: VecDeque::new(),
        })
    }

    /// Size of a new extent, unless one batch is larger.
    pub(super) fn extent_bytes(&self) -> u64 {
        let bytes = self.owner.options().step_bytes;
        if self.uses_store { bytes } else { bytes.min(MAX_CHUNK_BYTES as u64) }
    }

    /// Adds an extent of the last archive.
    pub(super) async fn keep(&mut self, extent: &Extent) -> Result<(), ArchiveError> {
        self.close_extent().await?;
        self.extents.push(extent.clone());
        Ok(())
    }

    /// Adds batches that were appended at the `times` of that span.
    pub(super) async fn add(&mut self, batches: &[Bytes], times: Span) -> Result<(), ArchiveError> {
        let longest = self.config.retention_ms.map_or(u64::MAX, |ms| ms / EXTENTS_PER_RETENTION);
        for batch in batches {
            let header = BatchHeader::parse_sparse(batch)?;
            let next = Span {
                start: header.base_offset.get(),
                end: header.end().get(),
                bytes: batch.len() as u64,
                newest: header.max_timestamp.get(),
                ..times
            };
            let is_full = |(span, _): &(Span, _)| {
                span.bytes + next.bytes > self.extent_bytes()
                    || (next.time > span.time && next.time.abs_diff(span.first_time) > longest)
            };
            if self.open.as_ref().is_some_and(is_full) {
                self.close_extent().await?;
            }
            let (span, data) = self.open.get_or_insert_with(|| (Span { bytes: 0, ..next }, Vec::new()));
            *span = index::joined(*span, next);
            data.extend_from_slice(batch);
        }
        Ok(())
    }

    /// Stores the rest, and the chunks of the index that the `old` one lacks. Returns the archive to commit.
    pub(super) async fn finish(&mut self, old: &Index) -> Result<stored::Archive, ArchiveError> {
        self.close_extent().await?;
        self.confirm_all_but(0).await?;
        if let Some(store) = self.store {
            self.owner.confirm_present(&self.witnesses(), store, &self.objects).await?;
        }
        let extents = self.extents.clone();
        let (archive, mut chunks) = self.owner.compute(move || index::encode(&extents)).await?;
        chunks.retain(|(hash, _)| !old.chunks.contains(hash));
        for some in chunks.chunks(8) {
            self.store_chunks(some, Room::Reserve).await?;
        }
        Ok(stored::Archive {
            rewrite: self.id.get(),
            end: archive.end.max(self.before.end),
            compaction: self.before.compaction,
            tombstones: self.before.tombstones.clone(),
            ..archive
        })
    }

    pub(super) async fn commit(&mut self, commit: stored::CommitRewrite) -> Result<(), ArchiveError> {
        let _same_voters = self.log.voters_lock().read_owned().await;
        self.check_is_wanted()?;
        point!("archive-written");
        self.log.commit_rewrite(commit).await??;
        point!("archive-committed");
        Ok(())
    }

    /// Ends a rewrite that has failed, so that the replicas remove its chunks. Otherwise the next rewrite does.
    pub(super) async fn abort(self) {
        drop(self.unconfirmed);
        let _ = self.log.abort_rewrite(self.id).await;
    }

    pub(super) fn check_is_wanted(&self) -> Result<(), ArchiveError> {
        let is_wanted = self.log.settings() == self.config && self.log.running_rewrite() == Some(self.id);
        is_wanted.then_some(()).ok_or(ArchiveError::Overtaken)
    }

    async fn close_extent(&mut self) -> Result<(), ArchiveError> {
        let Some((span, data)) = self.open.take() else { return Ok(()) };
        let data = Bytes::from(data);
        if self.uses_store {
            return self.begin_upload(span, data).await;
        }
        let count = data.len().div_ceil(if self.is_paced { PACED_CHUNK_BYTES } else { MAX_CHUNK_BYTES });
        let cut = move || {
            data.chunks(data.len().div_ceil(count)).map(|chunk| (Digest::of(chunk), data.slice_ref(chunk))).collect()
        };
        let chunks: Vec<(Digest, Bytes)> = self.owner.compute(cut).await?;
        for one in chunks.chunks(1) {
            self.store_chunks(one, Room::Spare).await?;
        }
        self.extents.push(Extent { span, hashes: chunks.into_iter().map(|(hash, _)| hash).collect(), object: None });
        Ok(())
    }

    async fn begin_upload(&mut self, span: Span, data: Bytes) -> Result<(), ArchiveError> {
        if self.store.is_none() {
            self.store = Some(self.owner.prepare_writes(&self.witnesses()).await?);
        }
        self.confirm_all_but(MAX_UNCONFIRMED - 1).await?;

        let name = format!("{}/{}-{}", self.owner.directory_of(self.log.key().group), self.id, span.start);
        self.extents.push(Extent { span, hashes: Vec::new(), object: Some(name.clone()) });
        self.objects.push(name.clone());
        let store = self.owner.store()?.clone();
        let tasks = &self.owner.context.environment().tasks;
        let upload = tasks.start("archive-upload", async move { store.put(&name, data).await });
        self.unconfirmed.push_back((self.extents.len() - 1, upload));
        Ok(())
    }

    fn witnesses(&self) -> Witnesses {
        Witnesses::of(&self.log.membership())
    }

    async fn confirm_all_but(&mut self, count: usize) -> Result<(), ArchiveError> {
        while self.unconfirmed.len() > count
            && let Some((position, upload)) = self.unconfirmed.pop_front()
        {
            self.extents[position].hashes = vec![upload.await.ok_or(ArchiveError::Overtaken)??];
        }
        Ok(())
    }

    async fn store_chunks(&mut self, chunks: &[(Digest, Bytes)], room: Room) -> Result<(), ArchiveError> {
        let chunks: Vec<_> = chunks.iter().map(|(hash, data)| (*hash, Some(data.clone()))).collect();
        let mut waits = 0;
        loop {
            self.check_is_wanted()?;
            match self.owner.chunk_replication.store_on_majority(self.log, self.id.into(), chunks.clone(), room).await {
                Err(ChunkError::Unavailable(_)) if waits < MAX_WAITS => waits += 1,
                stored => return Ok(stored.map(drop)?),
            }
            self.owner.context.clock().sleep(CHECK_INTERVAL).await;
        }
    }
}
