//! Reader groups, at the coordinators that store them.

use std::time::Duration;

use quipu_node::CoordinatorLookupError;
use quipu_protocol::access::Action;
use quipu_protocol::v1::error::Kind;
use quipu_protocol::{Generation, LogId, LogPattern, MemberId, ReaderGroupName, v1};
use quipu_state::{
    CoordinatorError, CoordinatorReplica, DEFAULT_SESSION_MS, MAX_CLIENT_BYTES, MAX_GROUP_LOGS, NewMember,
    REQUEST_ID_BYTES, Refused,
};

use super::error_mapping::{of_coordinator, of_coordinator_lookup};
use super::permit::Permit;
use super::{check_length, check_session_timeout, page_size, parse, parse_optional, shutting_down};
use crate::security::Need;

/// Minimum number of reader groups that a listing takes from a coordinator at a time when access control may hide some
/// of them.
const FILTERED_PAGE: usize = 2_000;

/// Stands for a client that is no member. Members are numbered from 1.
const NO_MEMBER: u64 = 0;

/// Makes a client a member of a reader group, which is created if it does not exist.
pub(super) async fn join_group(
    permit: &Permit,
    request: v1::JoinReaderGroupRequest,
) -> Result<v1::JoinReaderGroupResponse, v1::Error> {
    check_length("client", request.client.len(), 1..=MAX_CLIENT_BYTES)?;
    check_length("request_id", request.request_id.len(), REQUEST_ID_BYTES..=REQUEST_ID_BYTES)?;
    let session_ms = if request.session_ms == 0 { DEFAULT_SESSION_MS } else { request.session_ms };
    check_session_timeout("session_ms", session_ms)?;
    let joining = NewMember {
        group: parse("group", &request.group)?,
        pattern: parse("pattern", &request.pattern)?,
        client: request.client,
        session_ms,
        request_id: request.request_id,
        may_wait: request.wait_for_logs,
        owner: permit.caller().owner(),
    };
    let coordinator = permit.node().coordinator_for(&joining.group).await;
    let group = ReaderGroupHandle::at(permit, joining.group.clone(), coordinator)?;
    if !permit.caller().is_unchecked() {
        // Joining an empty reader group replaces its pattern, which could lock its former readers out. So the caller
        // also needs the permission for the current pattern.
        match group.replica.pattern(&group.name).await {
            Ok(current_pattern) => {
                permit.caller().authorize(&Need::Group(Action::Read, current_pattern, group.name.clone())).await?;
            }
            Err(CoordinatorError::Refused(Refused::UnknownGroup)) => {}
            Err(error) => return Err(group.refused(NO_MEMBER, error)),
        }
    }
    let joined = group.replica.join(joining).await;
    if let Err(CoordinatorError::Refused(Refused::OtherPattern { pattern })) = &joined {
        // The refusal names the group's pattern, so only a caller who may see the group gets it.
        permit.caller().authorize(&monitoring(&group.name, pattern)).await?;
    }
    let joined = joined.map_err(|error| match error {
        CoordinatorError::Refused(Refused::NoLogs) => v1::Error::no_matching_logs(&request.pattern),
        error => group.refused(NO_MEMBER, error),
    })?;
    Ok(v1::JoinReaderGroupResponse {
        member: joined.member.get(),
        generation: joined.generation.get(),
        session_ms: joined.session_ms,
    })
}

/// Records a member's heartbeat. Returns its logs: at once if they have changed, otherwise after a wait.
pub(super) async fn renew_member(
    permit: &Permit,
    request: v1::ReaderHeartbeatRequest,
) -> Result<v1::ReaderHeartbeatResponse, v1::Error> {
    if request.returned.len() > MAX_GROUP_LOGS {
        return Err(v1::Error::too_large("reader_group_logs", MAX_GROUP_LOGS as u64, request.returned.len() as u64));
    }
    let group = ReaderGroupHandle::find(permit, &request.group).await?;
    let member = MemberId::new(request.member);
    let need = group.authorize_member(member).await?;
    let returned: Vec<_> = request
        .returned
        .iter()
        .map(|returned| (LogId::new(returned.log_id), Generation::new(returned.generation)))
        .collect();
    let wait = Duration::from_millis(request.wait_ms);
    let beat = group.replica.heartbeat(&group.name, member, Generation::new(request.generation), &returned, wait);
    let answer = tokio::select! {
        biased;
        answer = beat => answer.map_err(|error| group.refused(request.member, error)),
        // Another node leads soon, and gets the next heartbeat.
        () = permit.shared().shutdown.cancelled() => Err(shutting_down()),
    };
    // The permission may have ended during the wait.
    permit.caller().authorize(&need).await?;
    let answer = answer?;
    Ok(v1::ReaderHeartbeatResponse { generation: answer.generation.get(), assignments: answer.logs })
}

pub(super) async fn leave_group(
    permit: &Permit,
    request: v1::LeaveReaderGroupRequest,
) -> Result<v1::LeaveReaderGroupResponse, v1::Error> {
    let group = ReaderGroupHandle::find(permit, &request.group).await?;
    let member = MemberId::new(request.member);
    match group.authorize_member(member).await {
        Err(v1::Error { kind: Some(Kind::UnknownReaderMember(_)), .. }) => {
            return Ok(v1::LeaveReaderGroupResponse { left: false });
        }
        authorized => authorized?,
    };
    let left = group.replica.leave(&group.name, member).await.map_err(|error| group.refused(request.member, error))?;
    Ok(v1::LeaveReaderGroupResponse { left })
}

pub(super) async fn describe_group(
    permit: &Permit,
    request: v1::DescribeReaderGroupRequest,
) -> Result<v1::DescribeReaderGroupResponse, v1::Error> {
    let group = ReaderGroupHandle::find(permit, &request.group).await?;
    let described = group.replica.describe(&group.name).await.map_err(|error| group.refused(NO_MEMBER, error))?;
    permit.caller().authorize(&monitoring(&group.name, &described.pattern)).await?;
    Ok(described)
}

pub(super) async fn delete_group(
    permit: &Permit,
    request: v1::DeleteReaderGroupRequest,
) -> Result<v1::DeleteReaderGroupResponse, v1::Error> {
    let deleted = async {
        let group = ReaderGroupHandle::find(permit, &request.group).await?;
        let pattern = group.replica.pattern(&group.name).await.map_err(|error| group.refused(NO_MEMBER, error))?;
        permit.caller().authorize(&Need::Group(Action::Read, pattern.clone(), group.name.clone())).await?;
        group.replica.delete(&group.name, &pattern).await.map_err(|error| group.refused(NO_MEMBER, error))
    };
    let deleted = match deleted.await {
        Err(v1::Error { kind: Some(Kind::UnknownReaderGroup(_)), .. }) => false,
        deleted => deleted?,
    };
    Ok(v1::DeleteReaderGroupResponse { deleted })
}

/// Lists the reader groups of one coordinator that the caller may see, by name.
pub(super) async fn list_groups(
    permit: &Permit,
    request: v1::ListReaderGroupsRequest,
) -> Result<v1::ListReaderGroupsResponse, v1::Error> {
    let limit = page_size(request.limit)?;
    let mut after = parse_optional::<ReaderGroupName>("after", &request.after)?;
    let (replica, coordinators) = match permit.node().coordinator_numbered(request.coordinator as usize).await {
        Ok(numbered) => numbered,
        Err(error) => match of_coordinator_lookup(error) {
            Some(error) => return Err(error),
            None => return Ok(v1::ListReaderGroupsResponse::default()),
        },
    };
    let size = if permit.caller().is_unchecked() { limit + 1 } else { FILTERED_PAGE.max(limit + 1) };
    let mut groups = Vec::new();
    loop {
        let listed = replica.list(after.as_ref(), size).await;
        let (page, more) = listed.map_err(|error| of_coordinator(permit.node(), &replica, error))?;
        after = page.last().and_then(|group| group.group.parse().ok());
        let is_visible = |group: &v1::ReaderGroupSummary| {
            group.group.parse().is_ok_and(|name| permit.caller().may(&monitoring(&name, &group.pattern)))
        };
        groups.extend(page.into_iter().filter(is_visible));
        if groups.len() > limit || !more {
            let more = groups.len() > limit;
            groups.truncate(limit);
            return Ok(v1::ListReaderGroupsResponse {
                groups,
                more,
                coordinators: coordinators.try_into().unwrap_or(u32::MAX),
            });
        }
    }
}

/// A reader group, and this node's replica of the coordinator that stores it.
struct ReaderGroupHandle<'a> {
    permit: &'a Permit,
    name: ReaderGroupName,
    replica: CoordinatorReplica,
}

impl<'a> ReaderGroupHandle<'a> {
    async fn find(permit: &'a Permit, name: &str) -> Result<Self, v1::Error> {
        let name = parse("group", name)?;
        let coordinator = permit.node().coordinator_of(&name).await;
        Self::at(permit, name, coordinator)
    }

    fn at(
        permit: &'a Permit,
        name: ReaderGroupName,
        coordinator: Result<CoordinatorReplica, CoordinatorLookupError>,
    ) -> Result<Self, v1::Error> {
        let unknown = || v1::Error::unknown_reader_group(name.as_str());
        let replica = coordinator.map_err(|error| of_coordinator_lookup(error).unwrap_or_else(unknown))?;
        if permit.shared().shutdown.is_cancelled() {
            return Err(shutting_down());
        }
        Ok(Self { permit, name, replica })
    }

    /// Checks that the caller may read the logs of the reader group, and returns the checked permission, so that it can
    /// be checked again after a wait.
    async fn authorize_member(&self, member: MemberId) -> Result<Need, v1::Error> {
        if self.permit.caller().is_unchecked() {
            return Ok(Need::Login);
        }
        let pattern = self.replica.pattern(&self.name).await.map_err(|error| match error {
            CoordinatorError::Refused(Refused::UnknownGroup) => {
                self.refused(member.get(), Refused::UnknownMember.into())
            }
            error => self.refused(member.get(), error),
        })?;
        let need = Need::Group(Action::Read, pattern, self.name.clone());
        self.permit.caller().authorize(&need).await?;
        Ok(need)
    }

    /// Converts the error of a request by `member`, which may be [`NO_MEMBER`].
    fn refused(&self, member: u64, error: CoordinatorError) -> v1::Error {
        let name = self.name.as_str();
        match error {
            CoordinatorError::Refused(Refused::UnknownGroup) => v1::Error::unknown_reader_group(name),
            CoordinatorError::Refused(Refused::UnknownMember) => v1::Error::unknown_reader_member(name, member),
            CoordinatorError::Refused(Refused::OtherPattern { pattern }) => v1::Error::other_pattern(name, &pattern),
            other => of_coordinator(self.permit.node(), &self.replica, other),
        }
    }
}

/// Returns the permission to see a reader group with this pattern. A pattern that cannot be parsed requires the
/// permission on all logs.
fn monitoring(group: &ReaderGroupName, pattern: &str) -> Need {
    Need::Group(Action::Monitor, pattern.parse().unwrap_or_else(|_| LogPattern::all()), group.clone())
}
