//! Uploads, commits and reads of checkpoints.
//!
//! ```text
//!   begin ─▶ put chunks, … ─▶ commit: a majority pins and fsyncs all chunks below the root ─▶ command in the log
//! ```
//!
//! The [chunks](crate::chunks) of a checkpoint are copied outside of Raft. The log's command contains only the hash of
//! the root chunk.
//!
//! Invariant: A checkpoint is proposed only after a majority of the voters has fsynced all its chunks.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use quipu_formats::peer::secure_chunks_request::{Chunks, Whole};
use quipu_formats::stored;
use quipu_formats::stored::checkpoint_command::Action;
use quipu_protocol::{
    Checkpoint, CheckpointId, Digest, KEPT_CHECKPOINTS, LogConfig, MAX_KEPT_CHECKPOINTS, WriterEpoch, point,
};
use quipu_raft::group::{BarrierError, ProposeError, Role};
use quipu_raft::types::CheckpointRefusal;
use quipu_state::log::{CommandError, LogReplica, LogView, WriterCommandError};

use crate::chunks::{ChunkError, ChunkReplication, Room};
use crate::context::NodeContext;
use crate::table::ReplicaTable;

/// Interval at which a leader looks for uploads to end.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(500);

/// Error of an operation on a checkpoint or an upload.
#[derive(Debug, thiserror::Error)]
pub enum CheckpointError {
    /// The log's state does not allow it.
    #[error(transparent)]
    Refused(#[from] CheckpointRefusal),
    /// Chunks cannot be read or stored. An upload ends if a disk has no space for them.
    #[error(transparent)]
    Chunks(ChunkError),
    /// This replica has failed to confirm that it leads.
    #[error(transparent)]
    Barrier(#[from] BarrierError),
    /// A command has failed, and its outcome may be unknown.
    #[error(transparent)]
    Command(#[from] CommandError),
    /// A command under a writer epoch was fenced, or has failed.
    #[error(transparent)]
    WriterCommand(#[from] WriterCommandError),
}

/// Uploads and reads checkpoints. A call with an `epoch` is refused unless that is the log's writer epoch.
#[derive(derive_new::new)]
#[new(visibility = "pub(crate)")]
pub struct Checkpoints {
    context: Arc<NodeContext>,
    table: Arc<ReplicaTable>,
    replication: Arc<ChunkReplication>,
}

impl Checkpoints {
    /// Begins an upload of the state before `offset`. A repeated `request_id` gets the same upload.
    ///
    /// # Errors
    /// If the offset is out of range, or the disk is nearly full.
    pub async fn begin_upload(
        &self,
        log: &LogReplica,
        epoch: Option<WriterEpoch>,
        request: stored::BeginUpload,
    ) -> Result<CheckpointId, CheckpointError> {
        if let Some(shortage) = log.space_shortage() {
            return Err(shortage.into());
        }
        Ok(log.run_checkpoint_as_writer(epoch, Action::Begin(request)).await??)
    }

    /// Stores chunks of `upload` on a majority, and pins them. A chunk without data is only pinned. Returns the
    /// positions in `chunks` of the chunks without data that this node lacks, so that the client can send them.
    ///
    /// # Errors
    /// The call may be repeated, unless the upload has ended for lack of space.
    pub async fn put_chunks(
        &self,
        log: &LogReplica,
        epoch: Option<WriterEpoch>,
        upload: CheckpointId,
        chunks: Vec<(Digest, Option<Bytes>)>,
    ) -> Result<Vec<u32>, CheckpointError> {
        renew(log, epoch, upload).await?;
        let stored = self.replication.store_on_majority(log, upload.into(), chunks, Room::Spare).await;
        handle_chunk_error(log, epoch, upload, stored).await
    }

    /// Turns `upload` into a checkpoint with this `root` and a size of `bytes`. Returns `None` while replicas are still
    /// copying or checking chunks: the caller repeats the call.
    ///
    /// # Errors
    /// The call may be repeated, whatever the outcome of the first attempt.
    pub async fn commit_checkpoint(
        &self,
        log: &LogReplica,
        epoch: Option<WriterEpoch>,
        upload: CheckpointId,
        (root, bytes): (Digest, u64),
    ) -> Result<Option<Checkpoint>, CheckpointError> {
        // Without a majority, the caller gets an error instead of waiting for chunks.
        log.linearizable_range().await?;
        if let Err(error) = renew(log, epoch, upload).await {
            // An earlier attempt may have committed it.
            return match log.local_checkpoints().get(upload) {
                Some(checkpoint) if checkpoint.root == root && checkpoint.bytes == bytes => Ok(Some(checkpoint)),
                _ => Err(error),
            };
        }
        let _same_voters = log.voters_lock().read_owned().await;
        let before = log.group().status();
        let whole = Chunks::Whole(Whole { pin: upload.get(), root: root.to_bytes(), bytes });
        let secured = self.replication.secure_on_majority(log, &before.membership, whole).await;
        let is_secured = handle_chunk_error(log, epoch, upload, secured).await?;
        // The leader of another term may have changed the voters.
        if !is_secured || log.group().status().term != before.term {
            point!("checkpoint-commit-postponed");
            return Ok(None);
        }
        let commit = commit_command(&log.settings(), upload, root, bytes);
        Ok(Some(log.run_checkpoint_as_writer(epoch, Action::Commit(commit)).await??))
    }

    /// Ends `upload`. Returns true if it was running.
    ///
    /// # Errors
    /// If it has become a checkpoint. The call may be repeated, whatever the outcome of the first attempt.
    pub async fn abort_upload(
        &self,
        log: &LogReplica,
        epoch: Option<WriterEpoch>,
        upload: CheckpointId,
    ) -> Result<bool, CheckpointError> {
        Ok(log.run_checkpoint_as_writer(epoch, Action::Abort(upload.get())).await??)
    }

    /// Deletes a checkpoint. Returns true if it existed.
    ///
    /// # Errors
    /// If `id` is a running upload. The call may be repeated, whatever the outcome of the first attempt.
    pub async fn delete_checkpoint(
        &self,
        log: &LogReplica,
        epoch: Option<WriterEpoch>,
        id: CheckpointId,
    ) -> Result<bool, CheckpointError> {
        Ok(log.run_checkpoint_as_writer(epoch, Action::Delete(id.get())).await??)
    }

    /// Returns a chunk of `checkpoint` of the log of `view`. Gets it from a peer if this node has no
    /// intact copy. Does not wake the log.
    ///
    /// # Errors
    /// If the checkpoint was deleted, or no replica that answers has the chunk.
    pub async fn read_chunk(
        &self,
        view: &LogView,
        checkpoint: CheckpointId,
        hash: Digest,
    ) -> Result<Bytes, CheckpointError> {
        let mut fetcher = self.replication.fetcher(view.key().group);
        if let Ok(Some(data)) = fetcher.read_here(hash).await {
            return Ok(data);
        }
        // The order matters: a running upload can still become a checkpoint, and one that has ended cannot.
        if view.has_upload_ended(checkpoint) && view.local_checkpoints().get(checkpoint).is_none() {
            return Err(CheckpointRefusal::Gone.into());
        }
        point!("chunk-read-from-a-peer");
        Ok(fetcher.fetch_or_read_again(hash).await?)
    }

    /// Aborts expired uploads in the logs that this node leads, and all uploads of a log that lacks space. Never
    /// completes.
    pub(crate) async fn expire_uploads(self) {
        let clock = self.context.clock();
        loop {
            clock.sleep(EXPIRY_INTERVAL).await;
            let mut logs: Vec<LogReplica> =
                self.table.lock().active().values().filter_map(|here| here.state.log().cloned()).collect();
            logs.retain(|log| !log.uploads().is_empty());
            if logs.is_empty() {
                continue;
            }
            // The next round repeats the commands that have not been committed by then.
            let _ = clock.timeout(EXPIRY_INTERVAL, join_all(logs.iter().map(end_futile_uploads))).await;
        }
    }
}

fn commit_command(config: &LogConfig, upload: CheckpointId, root: Digest, bytes: u64) -> stored::CommitCheckpoint {
    // A restore deletes nothing. The original may have had more records and checkpoints than its settings keep.
    let is_restoring = config.restoring.is_some();
    let keep = if is_restoring { MAX_KEPT_CHECKPOINTS } else { config.keep_checkpoints.unwrap_or(KEPT_CHECKPOINTS) };
    let trim = config.trim_to_checkpoint && !is_restoring;
    stored::CommitCheckpoint { upload: upload.get(), bytes, root: root.to_bytes(), keep, trim }
}

/// Returns the `outcome` of an operation on the chunks of `upload`. If a chunk is missing because the upload has ended,
/// reports that end instead. If a disk has no space, aborts the upload.
async fn handle_chunk_error<T>(
    log: &LogReplica,
    epoch: Option<WriterEpoch>,
    upload: CheckpointId,
    outcome: Result<T, ChunkError>,
) -> Result<T, CheckpointError> {
    match outcome {
        // A chunk may be missing because its upload has ended. `renew` then fails with the more helpful error.
        Err(ChunkError::Missing(_)) => {
            log.linearizable_range().await?;
            renew(log, epoch, upload).await?;
        }
        // The end of the upload frees the space of its chunks.
        Err(ChunkError::NoSpace(_)) => {
            point!("upload-without-space");
            log.run_checkpoint::<bool>(Action::Abort(upload.get())).await??;
        }
        _ => {}
    }
    Ok(outcome?)
}

/// Ends the uploads that have expired, as the leader. While appends lack space, ends all of them.
async fn end_futile_uploads(log: &LogReplica) {
    let uploads = log.uploads();
    if log.group().status().role != Role::Leader {
        return;
    }
    let lacks_space = log.space_shortage().is_some();
    for (upload, _) in uploads.into_iter().filter(|(_, time_left)| lacks_space || time_left.is_zero()) {
        if log.run_checkpoint::<bool>(Action::Abort(upload.get())).await.is_err() {
            return;
        }
    }
}

/// Fails if `upload` has ended, or if `epoch` is fenced. Proposes a renewal unless this replica
/// leads and the upload was renewed recently. On a follower, that proposal fails with the leader's name.
async fn renew(log: &LogReplica, epoch: Option<WriterEpoch>, upload: CheckpointId) -> Result<(), CheckpointError> {
    // The fence has ended the upload too. But its writer has to stop, and not to begin another one.
    if let Some(epoch) = epoch {
        log.check_not_fenced(epoch)?;
    }
    if log.has_upload_ended(upload) {
        return Err(CheckpointRefusal::Gone.into());
    }
    if log.group().status().role != Role::Leader || !log.is_upload_fresh(upload) {
        log.run_checkpoint_as_writer::<CheckpointId>(epoch, Action::Renew(upload.get())).await??;
    }
    Ok(())
}

impl From<ChunkError> for CheckpointError {
    fn from(error: ChunkError) -> Self {
        match error {
            ChunkError::UnknownLog => CheckpointRefusal::Gone.into(),
            ChunkError::Barrier(error) => error.into(),
            error => Self::Chunks(error),
        }
    }
}

impl From<ProposeError> for CheckpointError {
    fn from(error: ProposeError) -> Self {
        Self::Command(error.into())
    }
}
