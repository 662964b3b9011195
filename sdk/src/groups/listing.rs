//! Descriptions of reader groups.

use std::sync::Arc;
use std::time::Duration;

use quipu_protocol::v1::reader_groups_client::ReaderGroupsClient;
use quipu_protocol::{Generation, LogId, LogName, MemberId, NameError, ReaderGroupName, v1};

use super::failure::group_error_of;
use crate::cluster::{Cluster, MAX_MESSAGE_BYTES, Target};
use crate::{GroupError, RequestError};

/// Number of groups per request.
const PAGE: u32 = 1_000;

/// A reader group and its members.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupDescription {
    /// Its name.
    pub name: ReaderGroupName,
    /// The pattern of the logs that its members share.
    pub pattern: String,
    /// Increases with each change of the members or of their logs.
    pub generation: Generation,
    /// Its members, sorted by id.
    pub members: Vec<GroupMember>,
    /// Number of logs that they share.
    pub logs: u64,
    /// Number of matching logs beyond the limit, which no member reads.
    pub left_out: u64,
}

/// A member of a reader group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupMember {
    /// Its id, never reused.
    pub member: MemberId,
    /// Name that it has given itself ([`GroupConfig::client`](crate::GroupConfig::client)).
    pub client: String,
    /// Session timeout: the member is removed if it sends no heartbeat for this time.
    pub session: Duration,
    /// Time since its last heartbeat.
    pub silent_for: Duration,
    /// The generation at which it joined.
    pub joined: Generation,
    /// The logs assigned to it, sorted by name.
    pub assignments: Vec<LogAssignment>,
}

/// A log that is assigned to a member.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogAssignment {
    /// The log.
    pub log: LogName,
    /// Its id.
    pub log_id: LogId,
    /// Generation of the assignment.
    pub generation: Generation,
    /// True if the group waits for the member to release the log.
    pub returning: bool,
}

/// A reader group in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupSummary {
    /// Its name.
    pub name: ReaderGroupName,
    /// The pattern of the logs that its members share.
    pub pattern: String,
    /// Generation of its last change.
    pub generation: Generation,
    /// Number of members.
    pub members: u64,
    /// Number of logs that they share.
    pub logs: u64,
    /// The user against whose quotas it counts; `None` in a cluster without users.
    pub owner: Option<String>,
}

/// Deletes one group.
pub(crate) async fn delete(cluster: &Arc<Cluster>, group: &ReaderGroupName) -> Result<bool, GroupError> {
    let request = || v1::DeleteReaderGroupRequest { group: group.to_string() };
    let call = |channel| async { ReaderGroupsClient::new(channel).delete(request()).await };
    let answer = cluster.call(Target::Coordinator(group.clone()), call).await;
    Ok(answer.map_err(|error| group_error_of(group, error))?.value.deleted)
}

/// Describes one group.
pub(crate) async fn describe(cluster: &Arc<Cluster>, group: &ReaderGroupName) -> Result<GroupDescription, GroupError> {
    let request = || v1::DescribeReaderGroupRequest { group: group.to_string() };
    let call = |channel| async {
        ReaderGroupsClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES).describe(request()).await
    };
    let answer = cluster.call(Target::Coordinator(group.clone()), call).await;
    let answer = answer.map_err(|error| group_error_of(group, error))?;
    let address = answer.address;
    let found = answer.value;
    let members: Result<Vec<GroupMember>, RequestError> =
        found.members.into_iter().map(|listed| member(listed).map_err(|name| malformed(&address, &name))).collect();
    Ok(GroupDescription {
        name: group.clone(),
        pattern: found.pattern,
        generation: Generation::new(found.generation),
        members: members?,
        logs: found.logs,
        left_out: found.left_out,
    })
}

/// Lists all groups, sorted by name.
pub(crate) async fn list(cluster: &Arc<Cluster>) -> Result<Vec<GroupSummary>, GroupError> {
    let mut groups = Vec::new();
    let mut coordinator = 0;
    let mut after = String::new();
    loop {
        let request = || v1::ListReaderGroupsRequest { coordinator, after: after.clone(), limit: PAGE };
        let call = |channel| async {
            ReaderGroupsClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES).list(request()).await
        };
        let answer = cluster.call(Target::Any, call).await.map_err(crate::cluster::CallError::into_request_error)?;
        let address = answer.address;
        let page = answer.value;
        let last = page.groups.last().map(|last| last.group.clone());
        for group in page.groups {
            groups.push(summary(group).map_err(|name| malformed(&address, &name))?);
        }
        // A page without new names would be requested forever.
        match last.filter(|last| page.more && *last > after) {
            Some(last) => after = last,
            None => {
                coordinator += 1;
                after.clear();
            }
        }
        if coordinator >= page.coordinators {
            groups.sort_by(|one: &GroupSummary, other| one.name.cmp(&other.name));
            return Ok(groups);
        }
    }
}

/// A response has an invalid name of a log or of a group.
#[derive(Debug, thiserror::Error)]
#[error("{name:?}: {error}")]
struct InvalidName {
    name: String,
    error: NameError,
}

fn member(member: v1::ReaderMemberDescription) -> Result<GroupMember, InvalidName> {
    let assignment = |assigned: v1::LogAssignment| {
        Ok(LogAssignment {
            log: assigned.log.parse().map_err(|error| InvalidName { name: assigned.log.clone(), error })?,
            log_id: LogId::new(assigned.log_id),
            generation: Generation::new(assigned.generation),
            returning: assigned.returning,
        })
    };
    Ok(GroupMember {
        member: MemberId::new(member.member),
        client: member.client,
        session: Duration::from_millis(member.session_ms),
        silent_for: Duration::from_millis(member.since_heartbeat_ms),
        joined: Generation::new(member.joined),
        assignments: member.assignments.into_iter().map(assignment).collect::<Result<_, InvalidName>>()?,
    })
}

fn summary(group: v1::ReaderGroupSummary) -> Result<GroupSummary, InvalidName> {
    Ok(GroupSummary {
        name: group.group.parse().map_err(|error| InvalidName { name: group.group.clone(), error })?,
        pattern: group.pattern,
        generation: Generation::new(group.generation),
        members: group.members,
        logs: group.logs,
        owner: Some(group.owner).filter(|owner| !owner.is_empty()),
    })
}

fn malformed(address: &str, name: &InvalidName) -> RequestError {
    RequestError::Protocol { address: address.to_owned(), violation: name.to_string() }
}
