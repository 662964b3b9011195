//! The service `quipu.v1.Checkpoints`.

use futures_util::stream;
use quipu_protocol::v1::checkpoints_server::Checkpoints;
use quipu_protocol::{CheckpointId, Digest, stored, v1};
use tonic::{Request, Response, Status};

use super::{log_ref, read_body, resync, split};
use crate::security::Traffic;
use crate::services::{SharedNode, checkpoints};

/// Serves the checkpoints of the logs that this node has replicas of.
pub(crate) struct CheckpointsService {
    shared: SharedNode,
}

impl CheckpointsService {
    pub(crate) fn new(shared: SharedNode) -> Self {
        Self { shared }
    }
}

#[tonic::async_trait]
impl Checkpoints for CheckpointsService {
    async fn begin_upload(
        &self,
        request: Request<v1::BeginUploadRequest>,
    ) -> Result<Response<v1::BeginUploadResponse>, Status> {
        let _busy = self.shared.active_requests.token();
        let v1::BeginUploadRequest { log, log_id, offset, request_id, unless_checkpoint_from } = request.into_inner();
        let begin = stored::BeginUpload { offset, request_id, unless_checkpoint_from };
        let (log, upload) = checkpoints::begin(&self.shared, log_ref(&log, log_id)?, begin).await?;
        Ok(Response::new(v1::BeginUploadResponse { upload: upload.get(), log_id: log.get() }))
    }

    async fn put_chunks(
        &self,
        request: Request<v1::PutChunksRequest>,
    ) -> Result<Response<v1::PutChunksResponse>, Status> {
        let _busy = self.shared.active_requests.token();
        let v1::PutChunksRequest { log, log_id, upload, chunks } = request.into_inner();
        let chunk =
            |v1::Chunk { hash, data }| Ok((digest("chunks", &hash)?, Some(data).filter(|data| !data.is_empty())));
        let chunks = chunks.into_iter().map(chunk).collect::<Result<_, v1::Error>>()?;
        let missing = checkpoints::put(&self.shared, log_ref(&log, log_id)?, CheckpointId::new(upload), chunks).await?;
        Ok(Response::new(v1::PutChunksResponse { missing }))
    }

    async fn commit_checkpoint(
        &self,
        request: Request<v1::CommitCheckpointRequest>,
    ) -> Result<Response<v1::CommitCheckpointResponse>, Status> {
        let _busy = self.shared.active_requests.token();
        let v1::CommitCheckpointRequest { log, log_id, upload, bytes, root } = request.into_inner();
        let (log, content) = (log_ref(&log, log_id)?, (digest("root", &root)?, bytes));
        let checkpoint = checkpoints::commit(&self.shared, log, CheckpointId::new(upload), content).await?;
        Ok(Response::new(v1::CommitCheckpointResponse { checkpoint: checkpoint.map(Into::into) }))
    }

    async fn abort_upload(
        &self,
        request: Request<v1::AbortUploadRequest>,
    ) -> Result<Response<v1::AbortUploadResponse>, Status> {
        let _busy = self.shared.active_requests.token();
        let v1::AbortUploadRequest { log, log_id, upload } = request.into_inner();
        let aborted = checkpoints::abort(&self.shared, log_ref(&log, log_id)?, CheckpointId::new(upload)).await?;
        Ok(Response::new(v1::AbortUploadResponse { aborted }))
    }

    async fn list_checkpoints(
        &self,
        request: Request<v1::ListCheckpointsRequest>,
    ) -> Result<Response<v1::ListCheckpointsResponse>, Status> {
        let v1::ListCheckpointsRequest { log, log_id } = request.into_inner();
        let (log, checkpoints, range) = checkpoints::list(&self.shared, log_ref(&log, log_id)?).await?;
        Ok(Response::new(v1::ListCheckpointsResponse {
            checkpoints: checkpoints.into_iter().map(Into::into).collect(),
            log_id: log.get(),
            start: range.start().get(),
            end: range.end().get(),
        }))
    }

    async fn delete_checkpoint(
        &self,
        request: Request<v1::DeleteCheckpointRequest>,
    ) -> Result<Response<v1::DeleteCheckpointResponse>, Status> {
        let _busy = self.shared.active_requests.token();
        let v1::DeleteCheckpointRequest { log, log_id, id } = request.into_inner();
        let deleted = checkpoints::delete(&self.shared, log_ref(&log, log_id)?, CheckpointId::new(id)).await?;
        Ok(Response::new(v1::DeleteCheckpointResponse { deleted }))
    }

    async fn read_chunk(
        &self,
        request: Request<v1::ReadChunkRequest>,
    ) -> Result<Response<v1::ReadChunkResponse>, Status> {
        let queue = read_body::send_queue(&self.shared, &request)?;
        let (caller, v1::ReadChunkRequest { log, log_id, checkpoint, hash, session }) = split(request)?;
        let (log, chunk) = (log_ref(&log, log_id)?, (CheckpointId::new(checkpoint), digest("hash", &hash)?));
        let (data, buffer) =
            checkpoints::read_chunk(&self.shared, &caller, log, chunk, resync::report(session)?).await?;
        caller.charge(Traffic::Read, data.len() as u64);
        let answer = stream::iter([Ok((v1::ReadChunkResponse { data }, buffer))]);
        Ok(read_body::response(v1::ReadChunkResponse::default(), queue, answer))
    }
}

fn digest(field: &str, hash: &[u8]) -> Result<Digest, v1::Error> {
    hash.try_into().map_err(|error| v1::Error::invalid_argument(field, error))
}
