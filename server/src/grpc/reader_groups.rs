//! The service `quipu.v1.ReaderGroups`: readers that share logs.

use std::time::Duration;

use quipu_protocol::v1::reader_groups_server::ReaderGroups;
use quipu_protocol::{Generation, LogId, LogName, LogPattern, MemberId, ReaderGroupName, v1};
use quipu_raft::REQUEST_ID_BYTES;
use quipu_raft::coordinator::{
    DEFAULT_SESSION_MS, LogAssignment, MAX_CLIENT_BYTES, MAX_GROUP_LOGS, MAX_SESSION_MS, MIN_SESSION_MS, NewMember,
};
use tonic::{Request, Response, Status};

use super::{split, status};
use crate::security::Caller;
use crate::services::SharedNode;
use crate::services::reader_groups::{self, ReaderGroup};

/// Default number of groups in a listing.
const DEFAULT_PAGE: u32 = 1_000;
/// Maximum number of groups in a listing.
const MAX_PAGE: u32 = 10_000;

/// Serves the reader groups whose coordinators have a replica here.
pub(crate) struct ReaderGroupsService {
    shared: SharedNode,
}

impl ReaderGroupsService {
    pub(crate) fn new(shared: SharedNode) -> Self {
        Self { shared }
    }

    async fn find(&self, caller: Caller, group: &str) -> Result<ReaderGroup, Status> {
        let name = group_name("group", group).map_err(status)?;
        ReaderGroup::find(&self.shared, caller, name).await.map_err(status)
    }
}

#[tonic::async_trait]
impl ReaderGroups for ReaderGroupsService {
    async fn join(
        &self,
        request: Request<v1::JoinReaderGroupRequest>,
    ) -> Result<Response<v1::JoinReaderGroupResponse>, Status> {
        let _busy = self.shared.active_requests.token();
        let (caller, request) = split(request)?;
        let joining = joining(request, &caller).map_err(status)?;
        let joined = reader_groups::join(&self.shared, caller, joining).await;
        let (member, generation, session_ms) = joined.map_err(status)?;
        let (member, generation) = (member.get(), generation.get());
        Ok(Response::new(v1::JoinReaderGroupResponse { member, generation, session_ms }))
    }

    async fn heartbeat(
        &self,
        request: Request<v1::ReaderHeartbeatRequest>,
    ) -> Result<Response<v1::ReaderHeartbeatResponse>, Status> {
        let (caller, v1::ReaderHeartbeatRequest { group, member, generation, returned, wait_ms }) = split(request)?;
        if returned.len() > MAX_GROUP_LOGS {
            let (limit, actual) = (MAX_GROUP_LOGS as u64, returned.len() as u64);
            return Err(status(v1::Error::too_large("reader_group_logs", limit, actual)));
        }
        let group = self.find(caller, &group).await?;
        let returned: Vec<(LogId, Generation)> =
            returned.iter().map(|log| (LogId::new(log.log_id), Generation::new(log.generation))).collect();
        let (known, wait) = (Generation::new(generation), Duration::from_millis(wait_ms));
        let answer = group.heartbeat(MemberId::new(member), known, &returned, wait).await.map_err(status)?;
        let generation = answer.generation.get();
        Ok(Response::new(v1::ReaderHeartbeatResponse { generation, assignments: assignments(answer.logs) }))
    }

    async fn leave(
        &self,
        request: Request<v1::LeaveReaderGroupRequest>,
    ) -> Result<Response<v1::LeaveReaderGroupResponse>, Status> {
        let _busy = self.shared.active_requests.token();
        let (caller, v1::LeaveReaderGroupRequest { group, member }) = split(request)?;
        let left = self.find(caller, &group).await?.leave(MemberId::new(member)).await.map_err(status)?;
        Ok(Response::new(v1::LeaveReaderGroupResponse { left }))
    }

    async fn describe(
        &self,
        request: Request<v1::DescribeReaderGroupRequest>,
    ) -> Result<Response<v1::DescribeReaderGroupResponse>, Status> {
        let (caller, request) = split(request)?;
        let found = self.find(caller, &request.group).await?;
        let group = found.describe().await.map_err(status)?;
        let members = group.members.into_iter().map(|it| v1::ReaderMemberDescription {
            member: it.id.get(),
            client: it.member.client,
            session_ms: it.member.session_ms,
            joined: it.member.joined.get(),
            since_heartbeat_ms: u64::try_from(it.silent_for.as_millis()).unwrap_or(u64::MAX),
            assignments: assignments(it.logs),
        });
        Ok(Response::new(v1::DescribeReaderGroupResponse {
            group: found.name().to_string(),
            pattern: group.pattern,
            generation: group.generation.get(),
            members: members.collect(),
            logs: group.logs as u64,
            left_out: group.left_out,
        }))
    }

    async fn list(
        &self,
        request: Request<v1::ListReaderGroupsRequest>,
    ) -> Result<Response<v1::ListReaderGroupsResponse>, Status> {
        let (caller, v1::ListReaderGroupsRequest { coordinator, after, limit }) = split(request)?;
        let limit = match limit {
            0 => DEFAULT_PAGE,
            limit if limit > MAX_PAGE => {
                return Err(status(v1::Error::too_large("limit", MAX_PAGE.into(), limit.into())));
            }
            limit => limit,
        };
        let after = match &*after {
            "" => None,
            after => Some(group_name("after", after).map_err(status)?),
        };
        let page =
            reader_groups::list(&self.shared, &caller, coordinator as usize, after.as_ref(), limit as usize).await;
        let page = page.map_err(status)?;
        let groups = page.groups.into_iter().map(|(name, group)| v1::ReaderGroupSummary {
            group: name.to_string(),
            pattern: group.pattern,
            generation: group.generation.get(),
            members: group.members as u64,
            logs: group.logs as u64,
            owner: group.owner,
        });
        let coordinators = u32::try_from(page.coordinators).unwrap_or(u32::MAX);
        Ok(Response::new(v1::ListReaderGroupsResponse { groups: groups.collect(), more: page.more, coordinators }))
    }

    async fn delete(
        &self,
        request: Request<v1::DeleteReaderGroupRequest>,
    ) -> Result<Response<v1::DeleteReaderGroupResponse>, Status> {
        let _busy = self.shared.active_requests.token();
        let (caller, request) = split(request)?;
        let deleted = reader_groups::delete(&self.shared, caller, group_name("group", &request.group)?).await?;
        Ok(Response::new(v1::DeleteReaderGroupResponse { deleted }))
    }
}

/// Checks and converts a request to join.
fn joining(request: v1::JoinReaderGroupRequest, caller: &Caller) -> Result<NewMember, v1::Error> {
    let v1::JoinReaderGroupRequest { group, pattern, client, session_ms, request_id, wait_for_logs } = request;
    if client.is_empty() || client.len() > MAX_CLIENT_BYTES {
        let reason = format!("it has {} bytes: expected 1 to {MAX_CLIENT_BYTES}", client.len());
        return Err(v1::Error::invalid_argument("client", reason));
    }
    if request_id.len() != REQUEST_ID_BYTES {
        let reason = format!("it has {} bytes: expected {REQUEST_ID_BYTES}", request_id.len());
        return Err(v1::Error::invalid_argument("request_id", reason));
    }
    let session_ms = if session_ms == 0 { DEFAULT_SESSION_MS } else { session_ms };
    if !(MIN_SESSION_MS..=MAX_SESSION_MS).contains(&session_ms) {
        let reason = format!("{session_ms} is not from {MIN_SESSION_MS} to {MAX_SESSION_MS}");
        return Err(v1::Error::invalid_argument("session_ms", reason));
    }
    let pattern: LogPattern = pattern.parse().map_err(|error| v1::Error::invalid_argument("pattern", error))?;
    let group = group_name("group", &group)?;
    Ok(NewMember { group, pattern, client, session_ms, request_id, may_wait: wait_for_logs, owner: caller.owner() })
}

fn group_name(field: &str, name: &str) -> Result<ReaderGroupName, v1::Error> {
    name.parse().map_err(|error| v1::Error::invalid_argument(field, error))
}

fn assignments(logs: Vec<(LogName, LogId, LogAssignment)>) -> Vec<v1::LogAssignment> {
    let assignment = |(log, id, held): (LogName, LogId, LogAssignment)| v1::LogAssignment {
        log: log.to_string(),
        log_id: id.get(),
        generation: held.generation.get(),
        returning: held.returning,
    };
    logs.into_iter().map(assignment).collect()
}
