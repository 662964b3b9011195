//! The members of share groups: their heartbeats, and their description.
//!
//! Each member is assigned all partitions of its topics. As under `group.protocol=consumer`, each heartbeat looks these
//! topics up with the member's permissions, so that the coordinator need not watch the catalog.

use std::collections::BTreeSet;

use quipu_formats::stored::consumer_group_command::{Action as GroupAction, ShareHeartbeat};
use quipu_formats::stored::{Consumer, ConsumerId, Subscription};
use quipu_kafka::{
    ErrorCode, consumer_group_describe, consumer_group_heartbeat, share_group_describe as describe,
    share_group_heartbeat as heartbeat,
};
use quipu_protocol::LogId;
use quipu_protocol::access::Action;

use crate::kafka::call::{Call, check_count, int};
use crate::kafka::failure::{Close, Failure};
use crate::kafka::groups::{GroupProtocol, MAX_NAME_BYTES};
use crate::kafka::members::last_partitions;
use crate::kafka::operations;
use crate::services::group_settings::{GroupSettings, ShareGroupId};

/// Epoch in the heartbeat of a member that joins.
const JOINS: i32 = 0;
/// Epoch in the heartbeat of a member that leaves.
const LEAVES: i32 = -1;

/// Answers ShareGroupHeartbeat, with which a member joins its group, stays in it and leaves it.
pub(in crate::kafka) async fn share_group_heartbeat(
    call: &Call,
    request: heartbeat::Request,
) -> Result<heartbeat::Response, Close> {
    Ok(answer(call, request).await.unwrap_or_else(|failure| {
        // A reader group has this name.
        let failure = failure.replacing(ErrorCode::INCONSISTENT_GROUP_PROTOCOL, ErrorCode::GROUP_ID_NOT_FOUND);
        let failure = failure.or_retry_with(ErrorCode::COORDINATOR_NOT_AVAILABLE);
        heartbeat::Response { error_code: failure.code, error_message: failure.message, ..Default::default() }
    }))
}

/// Answers a heartbeat. It names the member's topics only if they have changed, or if the client has missed an answer.
async fn answer(call: &Call, request: heartbeat::Request) -> Result<heartbeat::Response, Failure> {
    let id = ShareGroupId::open(&call.directory, Action::Read, &request.group_id).await.map_err(Failure::of_group)?;
    check(&request)?;
    let group = call.group(&request.group_id).await?;
    let response = heartbeat::Response {
        member_id: Some(request.member_id.clone()),
        member_epoch: request.member_epoch,
        ..Default::default()
    };
    let sender = ConsumerId { member: request.member_id, instance: None, generation: request.member_epoch };
    if sender.generation == LEAVES {
        group.change(Some(sender), GroupAction::ShareHeartbeat(ShareHeartbeat::default())).await?;
        return Ok(response);
    }

    let mut member =
        if sender.generation == JOINS { newcomer(call, &sender) } else { group.renew_member(&sender).await? };
    let names_topics = request.subscribed_topic_names.is_some();
    if let Some(mut names) = request.subscribed_topic_names {
        names.sort_unstable();
        names.dedup();
        member.topics = names;
    }
    let last_partitions = last_partitions(call, &member.topics, "").await?;
    let settings = GroupSettings::of(&call.shared().node, &id.id);
    member.subscription = Some(Subscription { last_partitions, ..Subscription::default() });
    member.session_ms = settings.session_ms();
    member.progress = None;

    let member = group.update_sharer(&sender, member).await?;
    let member_epoch = epoch_of(&member);
    let topic = |(log, partitions)| consumer_group_heartbeat::Topic { topic_id: call.topic_id(log), partitions };
    let assignment =
        || consumer_group_heartbeat::Assignment { topic_partitions: assigned(&member).map(topic).collect() };
    Ok(heartbeat::Response {
        member_epoch,
        heartbeat_interval_ms: int(settings.heartbeat_interval_ms()),
        assignment: (names_topics || member_epoch != sender.generation).then(assignment),
        ..response
    })
}

fn check(request: &heartbeat::Request) -> Result<(), Failure> {
    let invalid = |reason: &str| Err(Failure::new(ErrorCode::INVALID_REQUEST, reason));
    if !(1..=MAX_NAME_BYTES).contains(&request.member_id.len()) {
        return invalid(&format!("a member's id has 1 to {MAX_NAME_BYTES} bytes"));
    }
    if request.member_epoch < LEAVES {
        return invalid("a member's epoch is at least -1");
    }
    if request.member_epoch == JOINS && request.subscribed_topic_names.as_ref().is_none_or(Vec::is_empty) {
        return invalid("a join needs a subscription");
    }
    Ok(())
}

/// Creates the member for a join, without its subscription.
fn newcomer(call: &Call, sender: &ConsumerId) -> Consumer {
    Consumer {
        id: sender.member.clone(),
        client: format!("{:.MAX_NAME_BYTES$}", call.header.client_id),
        host: call.from.ip().to_string(),
        ..Consumer::default()
    }
}

fn epoch_of(member: &Consumer) -> i32 {
    member.progress.as_ref().map_or(JOINS, |progress| progress.epoch)
}

/// Returns the id of each topic of `member`, with the numbers of all its partitions.
fn assigned(member: &Consumer) -> impl Iterator<Item = (LogId, Vec<i32>)> {
    let last_partitions = member.subscription.iter().flat_map(|subscription| &subscription.last_partitions);
    last_partitions.map(|last| (LogId::new(last.topic), (0..=int(last.number)).collect()))
}

/// Answers ShareGroupDescribe. A group that is named twice is described once.
pub(in crate::kafka) async fn share_group_describe(
    call: &Call,
    request: describe::Request,
) -> Result<describe::Response, Close> {
    check_count(request.group_ids.len())?;
    let mut groups = Vec::new();
    let mut seen = BTreeSet::new();
    for group_id in request.group_ids {
        if !seen.insert(group_id.clone()) {
            continue;
        }
        let found = describe_group(call, &group_id).await;
        let Failure { code: error_code, message: error_message } = Failure::of(&found);
        let mut description = found.unwrap_or_default();
        if request.include_authorized_operations && error_code == ErrorCode::NONE {
            description.authorized_operations = operations::on_group(call, &group_id);
        }
        groups.push(describe::Group { group_id, error_code, error_message, ..description });
    }
    Ok(describe::Response { groups, throttle_time_ms: 0 })
}

async fn describe_group(call: &Call, group_id: &str) -> Result<describe::Group, Failure> {
    let handle = call.group_for(Action::Describe, group_id).await?;
    let found = handle.look(|group| group.filter(|group| group.is_share_group()).cloned()).await?;
    let Some(group) = found else {
        return Err(Failure::new(ErrorCode::GROUP_ID_NOT_FOUND, format!("there is no share group {group_id}")));
    };
    let mut members = Vec::new();
    for member in group.members.into_values() {
        members.push(describe_member(call, member)?);
    }
    Ok(describe::Group {
        group_state: GroupProtocol::Share.name_of(group.state).to_owned(),
        group_epoch: group.generation,
        assignment_epoch: group.generation,
        assignor_name: group.protocol,
        members,
        ..Default::default()
    })
}

/// Describes a member. Fails if it reads a topic that the sender may not see.
fn describe_member(call: &Call, member: Consumer) -> Result<describe::Member, Failure> {
    let mut topic_partitions = Vec::new();
    for (log, partitions) in assigned(&member) {
        let Some((topic, _)) = call.shared().node.topic_of(log) else { continue };
        if !call.directory.may(Action::Describe, &topic) {
            let reason = "the group reads a topic that the user may not describe";
            return Err(Failure::new(ErrorCode::TOPIC_AUTHORIZATION_FAILED, reason));
        }
        let topic_name = topic.name.to_string();
        topic_partitions.push(consumer_group_describe::Topic { topic_id: call.topic_id(log), topic_name, partitions });
    }
    Ok(describe::Member {
        member_epoch: epoch_of(&member),
        member_id: member.id,
        rack_id: None,
        client_id: member.client,
        client_host: format!("/{}", member.host),
        subscribed_topic_names: member.topics,
        assignment: consumer_group_describe::Assignment { topic_partitions },
    })
}
