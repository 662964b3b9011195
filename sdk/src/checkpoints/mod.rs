//! Checkpoints: a user's state as of an offset, kept beside its log.
//!
//! ```text
//!   state ─▶ Chunker ─▶ hashes ─▶ the leader names the missing ones ─▶ their data ─▶ commit
//!   state ◀─ chunks of an older copy, and the others from any replica ◀─ lists ◀─ root
//! ```

mod chunker;
mod download;
mod upload;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use quipu_protocol::chunk_list::ChunkSize;
use quipu_protocol::v1::checkpoint_refused::Reason;
use quipu_protocol::v1::checkpoints_client::CheckpointsClient;
use quipu_protocol::v1::error::Kind;
use quipu_protocol::{Checkpoint, CheckpointId, LogId, LogName, Offset, OffsetRange, WriterEpoch, v1};

use crate::cluster::{CallError, Cluster, NodeResponse, Target};
use crate::{CheckpointError, Client, LogRef, RequestError};

pub use download::CheckpointDownload;
pub(crate) use download::Transfer;
pub use upload::{CheckpointUpload, UploadedCheckpoint};

/// The checkpoints of a log.
///
/// The first use binds it to the log that has the name then. Cheap to clone.
///
/// ```no_run
/// # use quipu_sdk::{CheckpointError, Client, LogName, Offset};
/// # async fn example(client: &Client, log: &LogName, state: &[u8], next: Offset) -> Result<(), CheckpointError> {
/// let checkpoints = client.checkpoints(log);
/// checkpoints.put(next, state).await?;
/// if let Some(newest) = checkpoints.list().await?.pop() {
///     let mut copy = Vec::new();
///     checkpoints.download(newest).write_to(&mut copy).await?;
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, derive_more::Debug)]
#[debug("Checkpoints {{ log: {log:?}, .. }}")]
pub struct Checkpoints {
    cluster: Arc<Cluster>,
    log: LogName,
    /// Id of the log; 0 before it is known. Shared by all clones.
    log_id: Arc<AtomicU64>,
    chunk_size: ChunkSize,
    /// The writer epoch that changes carry.
    writer_epoch: Option<u64>,
}

/// A log's checkpoints and its readable offsets, at one moment.
pub(crate) struct Listed {
    pub(crate) log: LogId,
    pub(crate) checkpoints: Vec<Checkpoint>,
    pub(crate) range: OffsetRange,
    /// Key compaction has removed no tombstone from here on.
    pub(crate) tombstones_from: Offset,
}

impl Client {
    /// Returns a handle to the checkpoints of a log. Sends no request.
    pub fn checkpoints<'a>(&self, log: impl Into<LogRef<'a>>) -> Checkpoints {
        let log: LogRef<'_> = log.into();
        let cluster = Arc::clone(self.cluster());
        let log_id = Arc::new(log.id_on_wire().into());
        Checkpoints { cluster, log: log.name().clone(), log_id, chunk_size: ChunkSize::default(), writer_epoch: None }
    }
}

impl Checkpoints {
    /// Sets the average size of the chunks of uploads. Default: 256 KiB. Smaller chunks share more of
    /// a state with scattered changes, but each is a file with its own fsync. Checkpoints of
    /// different chunk sizes share almost nothing.
    #[must_use]
    pub fn with_chunk_size(self, chunk_size: ChunkSize) -> Self {
        Self { chunk_size, ..self }
    }

    /// Makes uploads, aborts and deletions carry the writer epoch `epoch`. A primary should always do so: once it was
    /// replaced, they fail with [`CheckpointError::WriterFenced`], and its running uploads end. Default: none.
    #[must_use]
    pub fn with_writer_epoch(self, epoch: WriterEpoch) -> Self {
        Self { writer_epoch: Some(epoch.get()), ..self }
    }

    /// Returns the checkpoints from the lowest offset to the highest. Includes every checkpoint that
    /// was acknowledged before.
    pub async fn list(&self) -> Result<Vec<Checkpoint>, CheckpointError> {
        Ok(self.listed().await.map_err(|error| CheckpointError::of_harmless(&self.log, error))?.checkpoints)
    }

    /// Stores `state`, which includes the records before `offset`, as a checkpoint. See
    /// [`upload`](Self::upload) for a state that is not in memory.
    pub async fn put(&self, offset: Offset, state: &[u8]) -> Result<UploadedCheckpoint, CheckpointError> {
        let mut upload = self.upload(offset).await?;
        upload.write(state).await?;
        upload.finish().await
    }

    /// Begins the upload of a state that includes the records before `offset`. The log keeps its
    /// records from there on, as long as the upload and then the checkpoint exist.
    pub async fn upload(&self, offset: Offset) -> Result<CheckpointUpload, CheckpointError> {
        let begun = self.begin(self.log_id().await?, offset, None).await;
        begun.map_err(|error| CheckpointError::of_harmless(&self.log, error))
    }

    /// Begins the log's only upload. Returns `None` if the log has a checkpoint at or after `unless_from`.
    pub(crate) async fn upload_exclusively(
        &self,
        offset: Offset,
        unless_from: Offset,
    ) -> Result<Option<CheckpointUpload>, CheckpointError> {
        let is_not_needed =
            |kind: &Kind| matches!(kind, Kind::CheckpointRefused(refused) if refused.reason() == Reason::NotNeeded);
        match self.begin(self.log_id().await?, offset, Some(unless_from)).await {
            Ok(upload) => Ok(Some(upload)),
            Err(CallError::Refused { refusal, .. }) if refusal.error.kind.as_ref().is_some_and(is_not_needed) => {
                Ok(None)
            }
            Err(error) => Err(CheckpointError::of_harmless(&self.log, error)),
        }
    }

    async fn begin(
        &self,
        log_id: u64,
        offset: Offset,
        unless_from: Option<Offset>,
    ) -> Result<CheckpointUpload, CallError> {
        let request = v1::BeginUploadRequest {
            log: self.log.to_string(),
            log_id,
            offset: offset.get(),
            request_id: self.cluster.environment.random.next().max(1),
            unless_checkpoint_from: unless_from.map(Offset::get),
            writer_epoch: self.writer_epoch,
        };
        let call = |channel| async { CheckpointsClient::new(channel).begin_upload(request.clone()).await };
        let answer = self.cluster.call(self.leader(), call).await?;
        Ok(CheckpointUpload::new(self.clone(), CheckpointId::new(answer.value.upload)))
    }

    /// Returns a reader of the state of `checkpoint`. Sends no request yet.
    pub fn download(&self, checkpoint: Checkpoint) -> CheckpointDownload {
        CheckpointDownload::new(self.clone(), checkpoint, None)
    }

    /// Ends an upload of any client. Returns true if this attempt found it running. Works while the disk
    /// is full too. May be repeated.
    ///
    /// # Errors
    /// [`CheckpointError::AlreadyCommitted`] if it has become a checkpoint, which is kept.
    pub async fn abort_upload(&self, id: CheckpointId) -> Result<bool, CheckpointError> {
        let log_id = self.log_id().await?;
        let writer_epoch = self.writer_epoch;
        let request = || v1::AbortUploadRequest { log: self.log.to_string(), log_id, upload: id.get(), writer_epoch };
        let call = |channel| async { CheckpointsClient::new(channel).abort_upload(request()).await };
        let answer = self.cluster.call(self.leader(), call).await;
        Ok(answer.map_err(|error| CheckpointError::of(&self.log, error))?.value.aborted)
    }

    /// Deletes a checkpoint. Returns true if this attempt found it. Works while the disk is full too.
    /// May be repeated.
    ///
    /// # Errors
    /// [`CheckpointError::NotCommitted`] if `id` is a running upload: see [`abort_upload`](Self::abort_upload).
    pub async fn delete(&self, id: CheckpointId) -> Result<bool, CheckpointError> {
        let log_id = self.log_id().await?;
        let writer_epoch = self.writer_epoch;
        let request = || v1::DeleteCheckpointRequest { log: self.log.to_string(), log_id, id: id.get(), writer_epoch };
        let call = |channel| async { CheckpointsClient::new(channel).delete_checkpoint(request()).await };
        let answer = self.cluster.call(self.leader(), call).await;
        Ok(answer.map_err(|error| CheckpointError::of(&self.log, error))?.value.deleted)
    }

    pub(crate) async fn listed(&self) -> Result<Listed, CallError> {
        self.listed_by(self.leader()).await
    }

    /// Lists the checkpoints without a majority. The answer may be outdated.
    pub(crate) async fn listed_by_any_node(&self) -> Result<Listed, CallError> {
        self.listed_by(Target::Follower(self.log.clone())).await
    }

    async fn listed_by(&self, target: Target) -> Result<Listed, CallError> {
        let log_id = self.log_id.load(Ordering::Relaxed);
        let is_local = !matches!(target, Target::Leader(_));
        let request = || v1::ListCheckpointsRequest { log: self.log.to_string(), log_id, is_local };
        let call = |channel| async { CheckpointsClient::new(channel).list_checkpoints(request()).await };
        let NodeResponse { address, value } = self.cluster.call(target, call).await?;
        let v1::ListCheckpointsResponse { checkpoints, log_id, start, end, tombstones_from } = value;
        let is_inside = |checkpoint: &Checkpoint| (start..=end).contains(&checkpoint.offset.get());
        let checkpoints: Option<_> =
            checkpoints.into_iter().map(|checkpoint| checkpoint.parse().ok().filter(is_inside)).collect();
        let Some(checkpoints) = checkpoints.filter(|_| start <= end) else {
            let violation = format!("a checkpoint has no hash, or is outside of the offsets {start} to {end}");
            return Err(CallError::GivenUp(RequestError::Protocol { address, violation }));
        };
        // The first id stays, so that no call reaches a later log of the same name.
        let _ = self.log_id.compare_exchange(0, log_id, Ordering::Relaxed, Ordering::Relaxed);
        let range = OffsetRange::new(Offset::new(start), Offset::new(end));
        Ok(Listed { log: LogId::new(log_id), checkpoints, range, tombstones_from: Offset::new(tombstones_from) })
    }

    /// Returns the log's id. All calls name it, so that none can reach a later log of the same name.
    async fn log_id(&self) -> Result<u64, CheckpointError> {
        if self.log_id.load(Ordering::Relaxed) == 0 {
            self.list().await?;
        }
        Ok(self.log_id.load(Ordering::Relaxed))
    }

    fn leader(&self) -> Target {
        Target::Leader(self.log.clone())
    }
}
