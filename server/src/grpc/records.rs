//! The service `quipu.v1.Records`: appends, reads, offsets, trims, writers.

use std::sync::Arc;

use futures_util::stream;
use quipu_protocol::v1::records_server::Records;
use quipu_protocol::v1::{self, read_request};
use quipu_protocol::{LogId, Offset, Timestamp};
use quipu_raft::ReadChunk;
use quipu_raft::{HoldPolicy, Trimmed};
use tonic::{Request, Response, Status, Streaming};

use super::append::{self, Pipeline};
use super::{caller, log_ref, read_body, split, status, wake_lane, writers};
use crate::services::log::Log;
use crate::services::read::{self, Offsets, ReadRequest, Reader, Start};
use crate::services::read_buffers::Buffer;
use crate::services::staleness::{Consistency, ReadConditions, Staleness};
use crate::services::{SharedNode, trims};

/// Serves appends and reads of the logs that this node has replicas of.
pub(crate) struct RecordsService {
    shared: SharedNode,
}

impl RecordsService {
    pub(crate) fn new(shared: SharedNode) -> Self {
        Self { shared }
    }
}

#[tonic::async_trait]
impl Records for RecordsService {
    type AppendStream = Pipeline;
    type ReadStream = stream::Empty<Result<v1::ReadResponse, Status>>;

    async fn append(&self, request: Request<Streaming<v1::AppendRequest>>) -> Result<Response<Pipeline>, Status> {
        Ok(Response::new(Pipeline::new(Arc::clone(&self.shared), caller(&request)?, request)))
    }

    async fn append_one(&self, request: Request<v1::AppendRequest>) -> Result<Response<v1::AppendResponse>, Status> {
        let _busy = self.shared.active_requests.token();
        let client_span = append::client_span(request.metadata());
        let (lane, message) = (wake_lane(&request), request.into_inner());
        let conditions = append::conditions(&message);
        let v1::AppendRequest { request, log, batch, log_id, .. } = message;
        let bytes = batch.len();
        let log = async { Log::find(&self.shared, log_ref(&log, log_id)?.in_lane(lane)).await }.await;
        let id = log.as_ref().map_or_else(|_| LogId::default(), Log::id);
        let appended = async { log?.append(batch, conditions?, client_span)?.await }.await;
        self.shared.metrics.append(bytes, &appended);
        Ok(Response::new(append::response(request, id, Ok(appended.map_err(status)?))))
    }

    async fn read(&self, request: Request<v1::ReadRequest>) -> Result<Response<Self::ReadStream>, Status> {
        let lane = wake_lane(&request);
        let queue = read_body::send_queue(&self.shared, &request)?;
        let (caller, request) = split(request)?;
        let request = parse_read(request).map(|request| ReadRequest { log: request.log.in_lane(lane), ..request });
        let opened = async { Reader::open(&self.shared, caller, request?).await }.await;
        self.shared.metrics.read(&opened);
        let answers = stream::unfold(opened.map_err(status)?, |mut reader| async move {
            let answer = reader.answer().await?;
            Some((answer.map(read_response), reader))
        });
        Ok(read_body::response(stream::empty(), queue, answers))
    }

    async fn offsets(&self, request: Request<v1::OffsetsRequest>) -> Result<Response<v1::OffsetsResponse>, Status> {
        let (lane, request) = (wake_lane(&request), request.into_inner());
        let consistency = consistency(request.consistency).map_err(status)?;
        let log = log_ref(&request.log, request.log_id).map_err(status)?.in_lane(lane);
        let Offsets { log, range, staleness } = read::offsets(&self.shared, &log, consistency).await.map_err(status)?;
        Ok(Response::new(v1::OffsetsResponse {
            start: range.start().get(),
            end: range.end().get(),
            log_id: log.get(),
            staleness: staleness.map(staleness_message),
        }))
    }

    async fn offset_at(&self, request: Request<v1::OffsetAtRequest>) -> Result<Response<v1::OffsetAtResponse>, Status> {
        let request = request.into_inner();
        let consistency = consistency(request.consistency).map_err(status)?;
        let log = log_ref(&request.log, request.log_id).map_err(status)?;
        let found = read::offset_at(&self.shared, &log, Timestamp::new(request.timestamp), consistency).await;
        let (log, found) = found.map_err(status)?;
        Ok(Response::new(v1::OffsetAtResponse {
            offset: found.record.map_or(found.range.end(), |(offset, _)| offset).get(),
            timestamp: found.record.map(|(_, timestamp)| timestamp.get()),
            start: found.range.start().get(),
            end: found.range.end().get(),
            log_id: log.get(),
        }))
    }

    async fn trim(&self, request: Request<v1::TrimRequest>) -> Result<Response<v1::TrimResponse>, Status> {
        let _busy = self.shared.active_requests.token();
        let v1::TrimRequest { log, to, force, log_id } = request.into_inner();
        let (log, holds) =
            (log_ref(&log, log_id).map_err(status)?, if force { HoldPolicy::End } else { HoldPolicy::Refuse });
        let (log, Trimmed { range, ended }) =
            trims::trim(&self.shared, log, Offset::new(to), holds).await.map_err(status)?;
        Ok(Response::new(v1::TrimResponse {
            start: range.start().get(),
            end: range.end().get(),
            ended_holds: ended.into_iter().map(trims::message).collect(),
            log_id: log.get(),
        }))
    }

    async fn acquire_writer(
        &self,
        request: Request<v1::AcquireWriterRequest>,
    ) -> Result<Response<v1::AcquireWriterResponse>, Status> {
        let _busy = self.shared.active_requests.token();
        let (caller, request) = split(request)?;
        Ok(Response::new(writers::acquire(&self.shared, &caller, request).await.map_err(status)?))
    }

    async fn release_writer(
        &self,
        request: Request<v1::ReleaseWriterRequest>,
    ) -> Result<Response<v1::ReleaseWriterResponse>, Status> {
        let _busy = self.shared.active_requests.token();
        let (caller, request) = split(request)?;
        Ok(Response::new(writers::release(&self.shared, &caller, request).await.map_err(status)?))
    }

    async fn describe_writer(
        &self,
        request: Request<v1::DescribeWriterRequest>,
    ) -> Result<Response<v1::DescribeWriterResponse>, Status> {
        Ok(Response::new(writers::describe(&self.shared, request.into_inner()).await.map_err(status)?))
    }

    async fn resolve(&self, request: Request<v1::ResolveRequest>) -> Result<Response<v1::ResolveResponse>, Status> {
        let _busy = self.shared.active_requests.token();
        Ok(Response::new(writers::resolve(&self.shared, request.into_inner()).await.map_err(status)?))
    }
}

/// Converts a request to read.
fn parse_read(request: v1::ReadRequest) -> Result<ReadRequest, v1::Error> {
    let log = log_ref(&request.log, request.log_id)?;
    let consistency = consistency(request.consistency)?;
    let start = match request.from {
        Some(read_request::From::Offset(offset)) => Start::Offset(Offset::new(offset)),
        Some(read_request::From::Start(_)) => Start::First,
        Some(read_request::From::End(_)) => Start::End,
        None => return Err(v1::Error::invalid_argument("from", "expected an offset, the start or the end")),
    };
    let conditions =
        ReadConditions::new(consistency, Offset::new(request.at_least), request.wait_ms, request.max_age_ms)?;
    Ok(ReadRequest {
        is_background: request.background,
        session: super::resync::report(request.session)?,
        log,
        start,
        max_records: Some(request.max_records).filter(|count| *count != 0),
        max_bytes: Some(u64::from(request.max_bytes)).filter(|bytes| *bytes != 0),
        follow: request.follow,
        consistency,
        conditions,
    })
}

fn read_response(records: read::Records) -> (v1::ReadResponse, Buffer) {
    let read::Records { log, chunk: ReadChunk { batches, next, range }, staleness, buffer } = records;
    let response = v1::ReadResponse {
        batches,
        start: range.start().get(),
        end: range.end().get(),
        next: next.get(),
        log_id: log.get(),
        staleness: staleness.map(staleness_message),
    };
    (response, buffer)
}

fn staleness_message(staleness: Staleness) -> v1::Staleness {
    v1::Staleness { leader_end: staleness.leader_end, age_ms: staleness.age_ms }
}

/// Consistency in a request. Default: linearizable.
fn consistency(number: i32) -> Result<Consistency, v1::Error> {
    match v1::Consistency::try_from(number) {
        Ok(v1::Consistency::Unspecified | v1::Consistency::Linearizable) => Ok(Consistency::Linearizable),
        Ok(v1::Consistency::Local) => Ok(Consistency::Local),
        Err(_) => Err(v1::Error::invalid_argument("consistency", format!("unknown value {number}"))),
    }
}
