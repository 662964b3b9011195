//! Checkpoints: uploads, the list, and reads of chunks.

use bytes::Bytes;
use quipu_protocol::chunk_list::{MAX_CHUNK_BYTES, MAX_CHUNKS_PER_CALL};
use quipu_protocol::v1::checkpoint_refused::Reason;
use quipu_protocol::v1::session::Phase;
use quipu_protocol::{Checkpoint, CheckpointId, Digest, LogId, Offset, OffsetRange, stored, v1};
use quipu_raft::{CheckpointError, CheckpointRefusal};

use super::log::{Log, LogRef};
use super::read_buffers::Buffer;
use super::sessions::{Report, SessionRead};
use super::{SharedNode, background, error_mapping};
use crate::security::Caller;

/// Begins an upload of the state before `offset`.
pub(crate) async fn begin(
    shared: &SharedNode,
    log: LogRef,
    request: stored::BeginUpload,
) -> Result<(LogId, CheckpointId), v1::Error> {
    let log = Log::find(shared, log).await?;
    match shared.node.checkpoints().begin_upload(log.replica()?, request).await {
        Ok(upload) => Ok((log.id(), upload)),
        Err(CheckpointError::Refused(CheckpointRefusal::OutOfRange(range))) => {
            Err(v1::Error::out_of_range(Offset::new(request.offset), range))
        }
        Err(
            error @ CheckpointError::Refused(CheckpointRefusal::OtherUpload(id) | CheckpointRefusal::NotNeeded(id)),
        ) => Err(refused(Some(&log), id, error)),
        Err(error) => Err(refused(Some(&log), CheckpointId::default(), error)),
    }
}

/// Stores chunks of `upload`. Returns the positions of those whose data is needed.
pub(crate) async fn put(
    shared: &SharedNode,
    log: LogRef,
    upload: CheckpointId,
    chunks: Vec<(Digest, Option<Bytes>)>,
) -> Result<Vec<u32>, v1::Error> {
    if chunks.len() > MAX_CHUNKS_PER_CALL {
        return Err(v1::Error::too_large("max_chunks_per_call", MAX_CHUNKS_PER_CALL as u64, chunks.len() as u64));
    }
    let log = Log::find(shared, log).await?;
    shared
        .node
        .checkpoints()
        .put_chunks(log.replica()?, upload, chunks)
        .await
        .map_err(|error| refused(Some(&log), upload, error))
}

/// Turns `upload` into a checkpoint with this root and size; `None` if the call has to be repeated.
pub(crate) async fn commit(
    shared: &SharedNode,
    log: LogRef,
    upload: CheckpointId,
    content: (Digest, u64),
) -> Result<Option<Checkpoint>, v1::Error> {
    let log = Log::find(shared, log).await?;
    let committed = shared.node.checkpoints().commit_checkpoint(log.replica()?, upload, content).await;
    committed.map_err(|error| refused(Some(&log), upload, error))
}

/// Ends `upload`. Returns true if it was running.
pub(crate) async fn abort(shared: &SharedNode, log: LogRef, upload: CheckpointId) -> Result<bool, v1::Error> {
    let log = Log::find(shared, log).await?;
    shared
        .node
        .checkpoints()
        .abort_upload(log.replica()?, upload)
        .await
        .map_err(|error| refused(Some(&log), upload, error))
}

/// Returns a log's checkpoints and its readable range.
pub(crate) async fn list(shared: &SharedNode, log: LogRef) -> Result<(LogId, Vec<Checkpoint>, OffsetRange), v1::Error> {
    let log = Log::find(shared, log).await?;
    let (checkpoints, range) = log.replica()?.checkpoints().await.map_err(|error| log.unanswered(error))?;
    Ok((log.id(), checkpoints, range))
}

/// Deletes a checkpoint. Returns true if it existed.
pub(crate) async fn delete(shared: &SharedNode, log: LogRef, id: CheckpointId) -> Result<bool, v1::Error> {
    let log = Log::find(shared, log).await?;
    shared
        .node
        .checkpoints()
        .delete_checkpoint(log.replica()?, id)
        .await
        .map_err(|error| refused(Some(&log), id, error))
}

/// Returns a chunk of `checkpoint`, as a background read.
pub(crate) async fn read_chunk(
    shared: &SharedNode,
    caller: &Caller,
    log: LogRef,
    (checkpoint, hash): (CheckpointId, Digest),
    session: Option<Report>,
) -> Result<(Bytes, Buffer), v1::Error> {
    let found = shared.node.local_log(&log.name, log.id).await;
    let replica = found.map_err(|error| error_mapping::of_lookup_for_replica(shared, &log.name, error))?;
    let session = session.and_then(|report| SessionRead::open(shared, caller, report, log.name, Phase::Checkpoint));
    let buffer = shared.read_buffers.reserve(MAX_CHUNK_BYTES as u64).await;
    let data = shared.node.checkpoints().read_chunk(replica.view(), checkpoint, hash);
    let data = super::unless_disk_hangs(shared, async { data.await.map_err(|error| refused(None, checkpoint, error)) })
        .await?;
    let buffer = shared.read_buffers.resize(buffer, data.len() as u64);
    let buffer =
        buffer.ok_or_else(|| v1::Error::too_large("max_chunk_bytes", MAX_CHUNK_BYTES as u64, data.len() as u64))?;
    background::admit(shared, data.len() as u64).await;
    if let Some(session) = session {
        session.on_answer(data.len() as u64, OffsetRange::default());
    }
    Ok((data, buffer))
}

/// Converts the error of a call to the upload or checkpoint `id`. `led` is set for calls to a leader.
fn refused(led: Option<&Log>, id: CheckpointId, error: CheckpointError) -> v1::Error {
    match (error, led) {
        (CheckpointError::Refused(refusal), _) => {
            let reason = match refusal {
                CheckpointRefusal::Gone | CheckpointRefusal::OutOfRange(_) => Reason::Gone,
                CheckpointRefusal::AlreadyCommitted => Reason::AlreadyCommitted,
                CheckpointRefusal::NotCommitted => Reason::NotCommitted,
                CheckpointRefusal::OtherUpload(_) => Reason::OtherUpload,
                CheckpointRefusal::NotNeeded(_) => Reason::NotNeeded,
                CheckpointRefusal::Superseded { .. } => Reason::Superseded,
            };
            v1::Error::checkpoint_refused(id, reason, refusal)
        }
        (error @ CheckpointError::ChunkMissing(_), _) => v1::Error::checkpoint_refused(id, Reason::ChunkMissing, error),
        (error @ CheckpointError::NoSpace(_), _) => v1::Error::checkpoint_refused(id, Reason::NoSpace, error),
        (CheckpointError::Invalid(reason), _) => v1::Error::invalid_argument("chunks", reason),
        (CheckpointError::Barrier(error), Some(log)) => log.unanswered(error),
        (CheckpointError::Command(error), Some(log)) => log.refused(error),
        (error, _) => v1::Error::unavailable(error),
    }
}
