//! Checkpoints: uploads, the list, and reads of chunks.

use quipu_formats::stored;
use quipu_node::{CheckpointError, ChunkError};
use quipu_protocol::chunk_list::{MAX_CHUNK_BYTES, MAX_CHUNKS_PER_CALL};
use quipu_protocol::v1::checkpoint_refused::Reason;
use quipu_protocol::v1::session::Phase;
use quipu_protocol::{CheckpointId, Digest, Offset, OffsetRange, WriterEpoch, v1};
use quipu_raft::CheckpointRefusal;

use super::log::{Log, open_local};
use super::permit::Permit;
use super::read_buffers::Buffered;
use super::resync::{self, SessionRead};
use super::{background, unless_disk_hangs};

/// Begins the upload of a checkpoint at an offset, and returns the upload's id.
pub(super) async fn begin_upload(
    permit: &Permit,
    request: v1::BeginUploadRequest,
) -> Result<v1::BeginUploadResponse, v1::Error> {
    let v1::BeginUploadRequest { offset, request_id, unless_checkpoint_from, .. } = request;
    let log = Log::open_for_restore(permit, request.log_id).await?;
    let epoch = request.writer_epoch.map(WriterEpoch::new);
    let begin = stored::BeginUpload { offset, request_id, unless_checkpoint_from };
    match permit.node().checkpoints().begin_upload(log.replica()?, epoch, begin).await {
        Ok(upload) => Ok(v1::BeginUploadResponse { upload: upload.get(), log_id: log.id().get() }),
        Err(CheckpointError::Refused(CheckpointRefusal::OutOfRange(range))) => {
            Err(v1::Error::out_of_range(Offset::new(offset), range))
        }
        Err(
            error @ CheckpointError::Refused(CheckpointRefusal::OtherUpload(id) | CheckpointRefusal::NotNeeded(id)),
        ) => Err(refused(Some(&log), id, error)),
        Err(error) => Err(refused(Some(&log), CheckpointId::default(), error)),
    }
}

/// Adds chunks to an upload. A chunk without data only names its hash, and the response reports it if it is missing.
pub(super) async fn put_chunks(
    permit: &Permit,
    request: v1::PutChunksRequest,
) -> Result<v1::PutChunksResponse, v1::Error> {
    if request.chunks.len() > MAX_CHUNKS_PER_CALL {
        return Err(v1::Error::too_large(
            "max_chunks_per_call",
            MAX_CHUNKS_PER_CALL as u64,
            request.chunks.len() as u64,
        ));
    }
    let mut chunks = Vec::new();
    for v1::Chunk { hash, data } in request.chunks {
        let hash = digest("chunks", &hash)?;
        let data = if data.is_empty() { None } else { Some(data) };
        chunks.push((hash, data));
    }
    let upload = CheckpointId::new(request.upload);
    let log = Log::open_for_restore(permit, request.log_id).await?;
    let epoch = request.writer_epoch.map(WriterEpoch::new);
    let answer = permit.node().checkpoints().put_chunks(log.replica()?, epoch, upload, chunks).await;
    let missing = answer.map_err(|error| refused(Some(&log), upload, error))?;
    Ok(v1::PutChunksResponse { missing })
}

/// Turns a complete upload into a checkpoint.
pub(super) async fn commit_checkpoint(
    permit: &Permit,
    request: v1::CommitCheckpointRequest,
) -> Result<v1::CommitCheckpointResponse, v1::Error> {
    let content = (digest("root", &request.root)?, request.bytes);
    let upload = CheckpointId::new(request.upload);
    let log = Log::open_for_restore(permit, request.log_id).await?;
    let epoch = request.writer_epoch.map(WriterEpoch::new);
    let answer = permit.node().checkpoints().commit_checkpoint(log.replica()?, epoch, upload, content).await;
    let checkpoint = answer.map_err(|error| refused(Some(&log), upload, error))?;
    Ok(v1::CommitCheckpointResponse { checkpoint: checkpoint.map(v1::Checkpoint::of) })
}

pub(super) async fn abort_upload(
    permit: &Permit,
    request: v1::AbortUploadRequest,
) -> Result<v1::AbortUploadResponse, v1::Error> {
    let upload = CheckpointId::new(request.upload);
    let log = Log::open_for_restore(permit, request.log_id).await?;
    let epoch = request.writer_epoch.map(WriterEpoch::new);
    let answer = permit.node().checkpoints().abort_upload(log.replica()?, epoch, upload).await;
    let aborted = answer.map_err(|error| refused(Some(&log), upload, error))?;
    Ok(v1::AbortUploadResponse { aborted })
}

/// Lists the checkpoints of a log: as its leader confirms them, or with `is_local` as this node's replica knows them.
pub(super) async fn list_checkpoints(
    permit: &Permit,
    request: v1::ListCheckpointsRequest,
) -> Result<v1::ListCheckpointsResponse, v1::Error> {
    if request.is_local {
        let replica = open_local(permit, request.log_id).await?;
        return Ok(replica.view().list_checkpoints());
    }
    let log = Log::open_for_restore(permit, request.log_id).await?;
    let (checkpoints, range) = log.replica()?.checkpoints().await.map_err(|error| log.unanswered(error))?;
    Ok(v1::ListCheckpointsResponse {
        tombstones_from: log.replica()?.compaction().tombstones_from,
        checkpoints: checkpoints.into_iter().map(v1::Checkpoint::of).collect(),
        start: range.start().get(),
        end: range.end().get(),
        log_id: log.id().get(),
    })
}

pub(super) async fn delete_checkpoint(
    permit: &Permit,
    request: v1::DeleteCheckpointRequest,
) -> Result<v1::DeleteCheckpointResponse, v1::Error> {
    let id = CheckpointId::new(request.id);
    let log = Log::open_for_restore(permit, request.log_id).await?;
    let epoch = request.writer_epoch.map(WriterEpoch::new);
    let answer = permit.node().checkpoints().delete_checkpoint(log.replica()?, epoch, id).await;
    let deleted = answer.map_err(|error| refused(Some(&log), id, error))?;
    Ok(v1::DeleteCheckpointResponse { deleted })
}

/// Returns a chunk, as a background read.
pub(super) async fn read_chunk(
    permit: &Permit,
    request: v1::ReadChunkRequest,
) -> Result<Buffered<v1::ReadChunkResponse>, v1::Error> {
    let shared = permit.shared();
    let checkpoint = CheckpointId::new(request.checkpoint);
    let hash = digest("hash", &request.hash)?;
    let report = resync::check_report(request.session)?;
    let replica = open_local(permit, request.log_id).await?;
    let session = report.and_then(|report| SessionRead::open(permit, report, Phase::Checkpoint));
    let buffer = shared.read_buffers.reserve(MAX_CHUNK_BYTES as u64).await;
    let checkpoints = shared.node.checkpoints();
    let read = checkpoints.read_chunk(replica.view(), checkpoint, hash);
    let data =
        unless_disk_hangs(shared, async { read.await.map_err(|error| refused(None, checkpoint, error)) }).await?;
    let bytes = data.len() as u64;
    let buffer = shared.read_buffers.resize(buffer, bytes);
    let buffer = buffer.ok_or_else(|| v1::Error::too_large("max_chunk_bytes", MAX_CHUNK_BYTES as u64, bytes))?;
    background::admit(shared, bytes, 0).await;
    if let Some(session) = session {
        session.on_answer(bytes, OffsetRange::default());
    }
    Ok(Buffered { message: v1::ReadChunkResponse { data }, buffer })
}

fn digest(field: &str, hash: &[u8]) -> Result<Digest, v1::Error> {
    hash.try_into().map_err(|error| v1::Error::invalid_argument(field, error))
}

/// Converts the error of a call about the upload or checkpoint `id`. `leader_log` is the log if the call needed its
/// leader, so that the error can refer the client to another node.
fn refused(leader_log: Option<&Log>, id: CheckpointId, error: CheckpointError) -> v1::Error {
    match (error, leader_log) {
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
        (CheckpointError::Chunks(error @ ChunkError::Missing(_)), _) => {
            v1::Error::checkpoint_refused(id, Reason::ChunkMissing, error)
        }
        (CheckpointError::Chunks(error @ ChunkError::NoSpace(_)), _) => {
            v1::Error::checkpoint_refused(id, Reason::NoSpace, error)
        }
        (CheckpointError::Chunks(ChunkError::Invalid(reason)), _) => v1::Error::invalid_argument("chunks", reason),
        (CheckpointError::Barrier(error), Some(log)) => log.unanswered(error),
        (CheckpointError::Command(error), Some(log)) => log.refused(error),
        (CheckpointError::WriterCommand(error), Some(log)) => log.refused_as_writer(error),
        (error, _) => v1::Error::unavailable(error),
    }
}
