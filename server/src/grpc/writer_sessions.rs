//! The service `quipu.v1.WriterSessions`: sessions of clients that lead logs.

use quipu_protocol::v1::writer_sessions_server::WriterSessions;
use quipu_protocol::{WriterSessionId, v1};
use quipu_raft::coordinator::WriterSession;
use tonic::{Request, Response, Status};

use super::{split, status};
use crate::services::{SharedNode, wait, writer_sessions};

/// Serves the sessions whose coordinators have a replica here.
pub(crate) struct WriterSessionsService {
    shared: SharedNode,
}

impl WriterSessionsService {
    pub(crate) fn new(shared: SharedNode) -> Self {
        Self { shared }
    }
}

#[tonic::async_trait]
impl WriterSessions for WriterSessionsService {
    async fn open(
        &self,
        request: Request<v1::OpenWriterSessionRequest>,
    ) -> Result<Response<v1::OpenWriterSessionResponse>, Status> {
        let (caller, v1::OpenWriterSessionRequest { shard, timeout_ms }) = split(request)?;
        let session = writer_sessions::open(&self.shared, &caller, shard, timeout_ms).await?;
        Ok(Response::new(v1::OpenWriterSessionResponse { session: Some(session.into()) }))
    }

    async fn heartbeat(
        &self,
        request: Request<v1::WriterHeartbeatRequest>,
    ) -> Result<Response<v1::WriterSessionState>, Status> {
        let (caller, request) = split(request)?;
        Ok(state(writer_sessions::renew(&self.shared, &caller, id(request.session)?).await?))
    }

    async fn watch(
        &self,
        request: Request<v1::WatchWriterSessionRequest>,
    ) -> Result<Response<v1::WriterSessionState>, Status> {
        let v1::WatchWriterSessionRequest { session, wait_ms } = request.into_inner();
        Ok(state(writer_sessions::watch(&self.shared, id(session)?, wait(wait_ms)?).await?))
    }

    async fn report_fence(
        &self,
        request: Request<v1::ReportFenceRequest>,
    ) -> Result<Response<v1::ReportFenceResponse>, Status> {
        writer_sessions::report_fence(&self.shared, id(request.into_inner().session)?).await?;
        Ok(Response::new(v1::ReportFenceResponse {}))
    }

    async fn close(
        &self,
        request: Request<v1::CloseWriterSessionRequest>,
    ) -> Result<Response<v1::CloseWriterSessionResponse>, Status> {
        let (caller, request) = split(request)?;
        writer_sessions::close(&self.shared, &caller, id(request.session)?).await?;
        Ok(Response::new(v1::CloseWriterSessionResponse {}))
    }
}

fn id(session: Option<v1::WriterSessionId>) -> Result<WriterSessionId, Status> {
    session.map(Into::into).ok_or_else(|| status(v1::Error::invalid_argument("session", "it is missing")))
}

fn state(session: Option<WriterSession>) -> Response<v1::WriterSessionState> {
    let alive = |it: WriterSession| v1::WriterSessionState {
        alive: true,
        fences: it.fences,
        timeout_ms: u64::try_from(it.timeout().as_millis()).unwrap_or(u64::MAX),
    };
    Response::new(session.map(alive).unwrap_or_default())
}
