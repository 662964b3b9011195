//! Members of consumer groups in the classic protocol, and the administration of consumer groups.

use std::collections::BTreeSet;

use bytes::Bytes;
use quipu_formats::stored::consumer_group_command::{Action, Join, Leave};
use quipu_formats::stored::{Consumer, ConsumerId, NamedBytes};
use quipu_kafka::{
    ErrorCode, consumer, delete_groups, describe_groups, heartbeat, join_group, leave_group, list_groups, sync_group,
};
use quipu_protocol::ConsumerGroupId;
use quipu_protocol::access::Action::Describe;
use quipu_protocol::v1::{self, ConsumerGroupState as State};
use quipu_state::{ClassicAssignment, ConsumerGroup, ExpectedProtocol, MemberMetadata, Refused, SyncedAssignment};

use super::call::{Call, check_count};
use super::failure::{Close, Failure};
use super::mixed_groups;
use super::operations;
use crate::services::ConsumerGroupHandle;

/// Longest session timeout that a member may ask for, in ms. It equals Kafka's default maximum.
const MAX_SESSION_MS: u64 = 1_800_000;
/// Largest number of protocols that a member may name.
const MAX_PROTOCOLS: usize = 16;
/// Longest name of a protocol, a client or a member.
pub(super) const MAX_NAME_BYTES: usize = 255;
/// Largest size of the metadata of all protocols of a member.
const MAX_METADATA_BYTES: usize = 1 << 20;

/// Answers JoinGroup.
pub(super) async fn join_group(call: &Call, request: join_group::Request) -> Result<join_group::Response, Close> {
    let mut member_id = request.member_id.clone();
    let joined = join(call, request, &mut member_id).await;
    let error_code = Failure::of(&joined).code;
    Ok(join_group::Response { error_code, member_id, ..joined.unwrap_or_default() })
}

/// Joins a consumer group, and waits for the generation. A new consumer first gets its `member_id`, which the response
/// carries even after a failure.
async fn join(
    call: &Call,
    request: join_group::Request,
    member_id: &mut String,
) -> Result<join_group::Response, Failure> {
    let group = call.group(&request.group_id).await?;
    let member = consumer_of(call, &request)?;
    let is_new = member_id.is_empty();
    if is_new {
        let check = |group: &ConsumerGroup| group.check_protocols(&request.protocol_type, &member.protocols);
        let checked = group.look(|group| check(group.unwrap_or(&ConsumerGroup::default()))).await?;
        checked?;
        *member_id = group.issue_member_id(member.instance.as_ref().unwrap_or(&member.client)).await?;
        // A client that knows its id before it waits can repeat the join without becoming two members (KIP-394).
        if call.header.version >= 4 && member.instance.is_none() {
            return Err(Failure::new(ErrorCode::MEMBER_ID_REQUIRED, "join again with this id"));
        }
    }
    let mut join = Join {
        member: Some(Consumer { id: member_id.clone(), ..member }),
        is_new,
        protocol_type: request.protocol_type.clone(),
        delay_ms: call.settings().kafka_initial_rebalance_delay_ms.try_into().unwrap_or(u32::MAX),
        owned: Vec::new(),
    };
    let is_mixed = |group: &ConsumerGroup| group.is_server_assigned && !group.members.is_empty();
    if request.protocol_type == "consumer" && group.look(|group| group.is_some_and(is_mixed)).await? {
        mixed_groups::complete_join(call, &mut join).await?;
    }
    let mut joined = group.join(join).await?;
    // A static member that leads its group and restarts must not compute new assignments. From version 9 on,
    // `skip_assignment` says so. An older client is instead told that another member leads.
    let skip_assignment = joined.is_assigned && joined.leader == *member_id;
    if skip_assignment && call.header.version < 9 {
        joined.leader = format!("former-{member_id}");
        joined.members = Vec::new();
    }
    let member = |member: MemberMetadata| join_group::ResponseMember {
        member_id: member.id,
        group_instance_id: member.instance,
        metadata: member.metadata,
    };
    Ok(join_group::Response {
        generation_id: joined.generation,
        protocol_type: Some(request.protocol_type),
        protocol_name: Some(joined.protocol),
        leader: joined.leader,
        skip_assignment,
        members: joined.members.into_iter().map(member).collect(),
        ..Default::default()
    })
}

/// Checks a JoinGroup request against the limits, and returns the member that it describes. The member's id is left
/// empty.
fn consumer_of(call: &Call, request: &join_group::Request) -> Result<Consumer, Failure> {
    let session_ms = request.session_timeout_ms.try_into().unwrap_or(0_u32);
    if !(call.settings().kafka_min_session_timeout_ms..=MAX_SESSION_MS).contains(&session_ms.into()) {
        return Err(Failure::new(
            ErrorCode::INVALID_SESSION_TIMEOUT,
            "session.timeout.ms is out of range: see the node's kafka.min_session_timeout_ms",
        ));
    }
    let protocols = &request.protocols;
    let mut names = protocols
        .iter()
        .map(|protocol| &protocol.name)
        .chain([&request.protocol_type])
        .chain(&request.group_instance_id);
    let has_long_name = names.any(|name| name.len() > MAX_NAME_BYTES);
    let metadata_bytes: usize = protocols.iter().map(|protocol| protocol.metadata.len()).sum();
    if protocols.len() > MAX_PROTOCOLS || metadata_bytes > MAX_METADATA_BYTES || has_long_name {
        return Err(Failure::new(ErrorCode::INVALID_REQUEST, "the member's protocols are too large"));
    }
    // Only consumers list topics in their metadata. Other members, and metadata that cannot be decoded, have none.
    let subscription = protocols.first().filter(|_| request.protocol_type == "consumer");
    let mut topics =
        subscription.and_then(|protocol| consumer::subscribed_topics(&protocol.metadata)).unwrap_or_default();
    topics.sort_unstable();
    Ok(Consumer {
        instance: request.group_instance_id.clone(),
        client: format!("{:.MAX_NAME_BYTES$}", call.header.client_id),
        host: call.from.ip().to_string(),
        session_ms,
        rebalance_ms: request.rebalance_timeout_ms.try_into().unwrap_or(session_ms),
        protocols: protocols
            .iter()
            .map(|protocol| NamedBytes { name: protocol.name.clone(), bytes: protocol.metadata.clone() })
            .collect(),
        topics,
        ..Consumer::default()
    })
}

/// Answers SyncGroup. The group's leader sends the assignments of all members, and each member waits for its own.
pub(super) async fn sync_group(call: &Call, request: sync_group::Request) -> Result<sync_group::Response, Close> {
    let sender = ConsumerId {
        member: request.member_id,
        instance: request.group_instance_id,
        generation: request.generation_id,
    };
    let assignments = request
        .assignments
        .into_iter()
        .map(|assigned| NamedBytes { name: assigned.member_id, bytes: assigned.assignment })
        .collect();
    let expected = ExpectedProtocol { protocol_type: request.protocol_type, name: request.protocol_name };
    let synced = sync(call, &request.group_id, &sender, &expected, assignments).await;
    let error_code = Failure::of(&synced).code;
    Ok(sync_group::Response { error_code, ..synced.unwrap_or_default() })
}

async fn sync(
    call: &Call,
    group_id: &str,
    sender: &ConsumerId,
    expected: &ExpectedProtocol,
    assignments: Vec<NamedBytes>,
) -> Result<sync_group::Response, Failure> {
    let group = call.group(group_id).await?;
    let SyncedAssignment { assignment, protocol_type, protocol } = group.sync(sender, expected, assignments).await?;
    let assignment = match assignment {
        ClassicAssignment::ByLeader(bytes) => bytes,
        ClassicAssignment::ByCoordinator(partitions) => mixed_groups::encode_assignment(call, &partitions).await?,
    };
    Ok(sync_group::Response {
        assignment,
        protocol_type: Some(protocol_type),
        protocol_name: Some(protocol),
        ..Default::default()
    })
}

/// Answers Heartbeat, which renews a member's session.
pub(super) async fn heartbeat(call: &Call, request: heartbeat::Request) -> Result<heartbeat::Response, Close> {
    let sender = ConsumerId {
        member: request.member_id,
        instance: request.group_instance_id,
        generation: request.generation_id,
    };
    let renewed = renew(call, &request.group_id, &sender).await;
    Ok(heartbeat::Response { error_code: Failure::of(&renewed).code, throttle_time_ms: 0 })
}

async fn renew(call: &Call, group_id: &str, sender: &ConsumerId) -> Result<(), Failure> {
    let group = call.group(group_id).await?;
    // In a classic group, the leading member watches the topics. A server-assigned one has no such member.
    if let Some(member) = group.heartbeat(sender).await?
        && mixed_groups::have_topics_changed(call, &member)
    {
        return Err(Failure::from_code(ErrorCode::REBALANCE_IN_PROGRESS));
    }
    Ok(())
}

/// Answers LeaveGroup.
pub(super) async fn leave_group(call: &Call, request: leave_group::Request) -> Result<leave_group::Response, Close> {
    let is_single = call.header.version < 3;
    let leaving = if is_single {
        vec![leave_group::RequestMember { member_id: request.member_id, ..Default::default() }]
    } else {
        request.members
    };
    check_count(leaving.len())?;
    let outcomes = match leave(call, &request.group_id, &leaving).await {
        Ok(outcomes) => outcomes,
        Err(failure) => {
            return Ok(leave_group::Response { error_code: failure.code, members: Vec::new(), throttle_time_ms: 0 });
        }
    };
    let mut members = Vec::new();
    for (leaving_member, outcome) in leaving.into_iter().zip(outcomes) {
        members.push(leave_group::ResponseMember {
            member_id: leaving_member.member_id,
            group_instance_id: leaving_member.group_instance_id,
            error_code: Failure::of(&outcome).code,
        });
    }
    // Old versions have no list of members, and report the error of their only one for the whole request.
    let error_code = if is_single { members[0].error_code } else { ErrorCode::NONE };
    Ok(leave_group::Response { error_code, members, throttle_time_ms: 0 })
}

/// Removes those of the `leaving` members that exist. Returns the id of each, or the reason why it was not found.
async fn leave(
    call: &Call,
    group_id: &str,
    leaving: &[leave_group::RequestMember],
) -> Result<Vec<Result<String, Failure>>, Failure> {
    let group = call.group(group_id).await?;
    let ids: Vec<_> =
        group.look(|group| leaving.iter().map(|member| leaving_member_id(group, member)).collect()).await?;
    let members: Vec<String> = ids.iter().flatten().cloned().collect();
    if !members.is_empty() {
        group.change(None, Action::Leave(Leave { members })).await?;
    }
    Ok(ids)
}

/// Returns the id of the member that is to leave. An operator names a static member by its instance id alone.
fn leaving_member_id(group: Option<&ConsumerGroup>, leaving: &leave_group::RequestMember) -> Result<String, Failure> {
    let group = group.ok_or(Refused::UnknownMember)?;
    let member = match leaving.group_instance_id.as_deref() {
        Some(instance) if leaving.member_id.is_empty() => group.static_member(instance).ok_or(Refused::UnknownMember),
        instance => group.member(&leaving.member_id, instance),
    };
    Ok(member?.id.clone())
}

/// Answers DescribeGroups. A group that is named twice is described once.
pub(super) async fn describe_groups(
    call: &Call,
    request: describe_groups::Request,
) -> Result<describe_groups::Response, Close> {
    check_count(request.groups.len())?;
    let mut groups = Vec::new();
    let mut seen = BTreeSet::new();
    for group_id in request.groups {
        if !seen.insert(group_id.clone()) {
            continue;
        }
        let described = describe_classic(call, &group_id).await;
        let Failure { code: error_code, message: error_message } = Failure::of(&described);
        let mut description = described.unwrap_or_else(|_| dead_group());
        if request.include_authorized_operations && error_code == ErrorCode::NONE {
            description.authorized_operations = operations::on_group(call, &group_id);
        }
        groups.push(describe_groups::ResponseGroup { group_id, error_code, error_message, ..description });
    }
    Ok(describe_groups::Response { groups, throttle_time_ms: 0 })
}

/// Describes a consumer group that uses the classic protocol. A group with `group.protocol=consumer` is reported as
/// missing.
async fn describe_classic(call: &Call, group_id: &str) -> Result<describe_groups::ResponseGroup, Failure> {
    let group = call.group_for(Describe, group_id).await?;
    let described = group.look(|group| group.filter(|group| !group.is_server_assigned).map(describe)).await?;
    match described {
        Some(description) => Ok(description),
        None if call.header.version < 6 => Ok(dead_group()),
        None => Err(Failure::new(ErrorCode::GROUP_ID_NOT_FOUND, format!("there is no group {group_id}"))),
    }
}

/// Returns Kafka's description of a consumer group that does not exist.
fn dead_group() -> describe_groups::ResponseGroup {
    describe_groups::ResponseGroup { group_state: "Dead".to_owned(), ..Default::default() }
}

/// Describes an existing consumer group. Its protocol, and its members' metadata and assignments, are shown only while
/// it is stable.
fn describe(group: &ConsumerGroup) -> describe_groups::ResponseGroup {
    let is_stable = group.state == State::Stable;
    let member = |member: &Consumer| describe_groups::ResponseMember {
        member_id: member.id.clone(),
        group_instance_id: member.instance.clone(),
        client_id: member.client.clone(),
        client_host: format!("/{}", member.host),
        member_metadata: if is_stable { group.metadata_of(member) } else { Bytes::new() },
        member_assignment: if is_stable { member.assignment.clone() } else { Bytes::new() },
    };
    describe_groups::ResponseGroup {
        group_state: GroupProtocol::Classic.name_of(group.state).to_owned(),
        protocol_type: group.protocol_type.clone(),
        protocol_data: if is_stable { group.protocol.clone() } else { String::new() },
        members: group.members.values().map(member).collect(),
        ..Default::default()
    }
}

/// The types of groups. The first two are the values of a consumer's setting `group.protocol`.
#[derive(Clone, Copy)]
pub(super) enum GroupProtocol {
    Classic,
    Consumer,
    Share,
}

impl GroupProtocol {
    fn of(group: &v1::ConsumerGroupSummary) -> Self {
        if !group.is_server_assigned {
            Self::Classic
        } else if group.protocol_type == Self::Share.name() {
            Self::Share
        } else {
            Self::Consumer
        }
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Classic => "classic",
            Self::Consumer => "consumer",
            Self::Share => "share",
        }
    }

    /// Returns Kafka's name of a state under this protocol.
    pub(super) const fn name_of(self, state: State) -> &'static str {
        match (state, self) {
            (State::Empty, _) => "Empty",
            (State::PreparingRebalance, _) => "PreparingRebalance",
            (State::CompletingRebalance, Self::Classic) => "CompletingRebalance",
            (State::CompletingRebalance, Self::Consumer | Self::Share) => "Reconciling",
            (State::Stable, _) => "Stable",
        }
    }
}

/// Answers ListGroups with the consumer groups that this node coordinates. Clients ask every node, and merge the
/// answers.
pub(super) async fn list_groups(call: &Call, request: list_groups::Request) -> Result<list_groups::Response, Close> {
    let Ok(groups) = ConsumerGroupHandle::list_local(&call.directory).await else {
        return Ok(list_groups::Response { error_code: ErrorCode::COORDINATOR_LOAD_IN_PROGRESS, ..Default::default() });
    };
    let states = NameFilter::of(&request.states_filter);
    let types = NameFilter::of(&request.types_filter);
    let mut listed = Vec::new();
    for summary in groups {
        let protocol = GroupProtocol::of(&summary);
        let state = protocol.name_of(summary.state());
        if states.accepts(state) && types.accepts(protocol.name()) {
            listed.push(list_groups::ResponseGroup {
                group_state: state.to_owned(),
                group_type: protocol.name().to_owned(),
                group_id: summary.group,
                protocol_type: summary.protocol_type,
            });
        }
    }
    Ok(list_groups::Response { groups: listed, ..Default::default() })
}

/// A filter of a request that accepts the listed names, ignoring case. An empty filter accepts every name.
struct NameFilter {
    lowercase: BTreeSet<String>,
}

impl NameFilter {
    fn of(names: &[String]) -> Self {
        Self { lowercase: names.iter().map(|name| name.to_lowercase()).collect() }
    }

    fn accepts(&self, name: &str) -> bool {
        self.lowercase.is_empty() || self.lowercase.contains(&name.to_lowercase())
    }
}

/// Answers DeleteGroups.
pub(super) async fn delete_groups(
    call: &Call,
    request: delete_groups::Request,
) -> Result<delete_groups::Response, Close> {
    check_count(request.groups_names.len())?;
    let mut results = Vec::new();
    for group_id in request.groups_names {
        let error_code = delete_group(call, &group_id).await;
        results.push(delete_groups::ResponseGroup { group_id, error_code });
    }
    Ok(delete_groups::Response { results, throttle_time_ms: 0 })
}

async fn delete_group(call: &Call, group_id: &str) -> ErrorCode {
    let request = v1::DeleteConsumerGroupRequest { group: group_id.to_owned() };
    let deleted = call.services.delete_consumer_group(call.sender.clone(), request).await;
    // A share group with unstored dead letters. With the usual code, tools would repeat the request until their timeout.
    if matches!(deleted, Err(v1::Error { kind: Some(v1::error::Kind::QueueRefused(_)), .. })) {
        return ErrorCode::POLICY_VIOLATION;
    }
    let is_valid_id = group_id.parse::<ConsumerGroupId>().is_ok();
    match deleted.map_err(Failure::of_group) {
        Ok(deleted) if deleted.changed => ErrorCode::NONE,
        Ok(_) => ErrorCode::GROUP_ID_NOT_FOUND,
        // The service reports a consumer group that is in use as an invalid argument.
        Err(Failure { code: ErrorCode::INVALID_GROUP_ID, .. }) if is_valid_id => ErrorCode::NON_EMPTY_GROUP,
        Err(failure) => failure.code,
    }
}
