//! Members of consumer groups under `group.protocol=consumer` (KIP-848).
//!
//! In this protocol, the coordinator assigns the partitions. It does not watch the catalog for new topics or
//! partitions. Instead, each heartbeat looks up the member's topics, with the member's permissions, and passes them to
//! the coordinator.

use std::collections::BTreeSet;

use quipu_formats::stored::consumer_group_command::{Action as GroupAction, Reconcile};
use quipu_formats::stored::{Consumer, ConsumerId, TopicPartition};
use quipu_kafka::{ErrorCode, consumer_group_describe as describe, consumer_group_heartbeat as heartbeat};
use quipu_protocol::LogId;
use quipu_protocol::access::Action;
use quipu_protocol::v1::ConsumerGroupState as State;
use quipu_state::{ASSIGNORS, ConsumerGroup, is_classic};

use super::call::{Call, check_count, int};
use super::failure::{Close, Failure};
use super::groups::{GroupProtocol, MAX_NAME_BYTES};
use super::mixed_groups::{self, by_topic};
use super::{operations, regex};

/// Number of heartbeats that a member of a stable group sends within one session timeout.
const HEARTBEATS_PER_SESSION: u64 = 15;
/// Longest interval of heartbeats while partitions move, in ms.
const RECONCILING_INTERVAL_MS: u64 = 250;
/// Type of a described member with `group.protocol=classic`.
const CLASSIC_MEMBER: i8 = 0;
/// Type of a described member with `group.protocol=consumer`.
const CONSUMER_MEMBER: i8 = 1;

/// Answers ConsumerGroupHeartbeat, with which a member joins its group, stays in it and leaves it.
///
/// `has_answered` is true once a heartbeat has succeeded on this connection. Until then, the member may have missed an
/// answer: after a timeout, librdkafka repeats its request unchanged, on a new connection.
pub(super) async fn consumer_group_heartbeat(
    call: &Call,
    has_answered: &mut bool,
    request: heartbeat::Request,
) -> heartbeat::Response {
    match answer(call, request, !*has_answered).await {
        Ok(response) => {
            *has_answered = true;
            response
        }
        Err(failure) => {
            // An upgrade can collide with a classic rebalance. Clients of this protocol do not retry that code.
            let failure = failure.replacing(ErrorCode::REBALANCE_IN_PROGRESS, ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
            let failure = failure.or_retry_with(ErrorCode::COORDINATOR_NOT_AVAILABLE);
            heartbeat::Response { error_code: failure.code, error_message: failure.message, ..Default::default() }
        }
    }
}

/// Answers a heartbeat. Its epoch is 0 for a join, and negative for a member that leaves.
///
/// A request has only the fields that have changed. So it is handled in three steps:
/// 1. The member is read from the coordinator, or created for a join.
/// 2. The fields of the request are applied to it, and its topics are looked up.
/// 3. The coordinator receives the whole member, and moves its assignment one step towards the target assignment. A join
///    also brings what the coordinator needs to upgrade a classic group.
async fn answer(
    call: &Call,
    request: heartbeat::Request,
    may_be_repeated: bool,
) -> Result<heartbeat::Response, Failure> {
    check(&request)?;
    let group = call.group(&request.group_id).await?;
    let joins = request.member_epoch == 0;
    let member_id = if joins && request.member_id.is_empty() {
        group.issue_member_id(&call.header.client_id).await?
    } else {
        request.member_id.clone()
    };
    let response = heartbeat::Response {
        member_id: Some(member_id.clone()),
        member_epoch: request.member_epoch,
        ..Default::default()
    };
    let mut sender =
        ConsumerId { member: member_id, instance: request.instance_id.clone(), generation: request.member_epoch };
    if request.member_epoch < 0 {
        group.change(Some(sender), GroupAction::Reconcile(Reconcile::default())).await?;
        return Ok(response);
    }

    let mut member = if joins { newcomer(call, &sender) } else { group.renew_member(&sender).await? };
    let before = member.progress.take().unwrap_or_default();
    // The missed answer may have begun an epoch. That happens only when the member reads no partition that it has to
    // release, so it need not prove that by a list.
    if may_be_repeated && request.topic_partitions.is_none() && !joins && sender.generation == before.previous_epoch {
        sender.generation = before.epoch;
    }

    let owned = owned_partitions(call, &request);
    let reports_owned = joins || request.topic_partitions.is_some();
    // A client that has missed a response sends all fields again, including the rebalance timeout, which is otherwise
    // -1. It then needs its assignment even if that has not changed.
    let is_full = request.rebalance_timeout_ms >= 0;
    let member = subscribe(call, member, request).await?;

    let upgrade = if joins { mixed_groups::upgrade_of(call, &group).await? } else { None };
    let heartbeat = Reconcile { member: Some(member), reports_owned, owned, upgrade };
    let (progress, state) = group.reconcile(&sender, heartbeat).await?;
    let needs_assignment =
        is_full || may_be_repeated || progress.epoch != sender.generation || progress.assigned != before.assigned;
    Ok(heartbeat::Response {
        member_epoch: progress.epoch,
        heartbeat_interval_ms: int(heartbeat_interval_ms(call, state)),
        assignment: needs_assignment.then(|| assignment_of(call, &progress.assigned)),
        ..response
    })
}

/// Checks the assignor, the ids and the epoch of a heartbeat, and that a join has all the fields it needs.
fn check(request: &heartbeat::Request) -> Result<(), Failure> {
    if let Some(name) = &request.server_assignor
        && !ASSIGNORS.contains(&name.as_str())
    {
        let reason = format!("unknown assignor {name:.100}: expected {}", ASSIGNORS.join(" or "));
        return Err(Failure::new(ErrorCode::UNSUPPORTED_ASSIGNOR, reason));
    }
    let invalid = |reason: &str| Err(Failure::new(ErrorCode::INVALID_REQUEST, reason));
    if request.instance_id.iter().chain([&request.member_id]).any(|id| id.len() > MAX_NAME_BYTES) {
        return invalid(&format!("a member's ids may have {MAX_NAME_BYTES} bytes"));
    }
    if request.member_epoch < -2 {
        return invalid("a member's epoch is at least -2");
    }
    let subscribes = request.subscribed_topic_names.is_some() || request.subscribed_topic_regex.is_some();
    if request.member_epoch == 0 && (request.rebalance_timeout_ms < 0 || !subscribes) {
        return invalid("a join needs a subscription and a rebalance timeout");
    }
    Ok(())
}

/// Returns the partitions that the sender reports to be reading.
fn owned_partitions(call: &Call, request: &heartbeat::Request) -> Vec<TopicPartition> {
    let mut owned = Vec::new();
    for heartbeat::Topic { topic_id, partitions } in request.topic_partitions.iter().flatten() {
        let topic = call.first_log(*topic_id).get();
        owned.extend(partitions.iter().map(|number| TopicPartition { topic, number: number.cast_unsigned() }));
    }
    owned
}

fn heartbeat_interval_ms(call: &Call, state: State) -> u64 {
    let interval_ms = call.settings().kafka_consumer_session_timeout_ms / HEARTBEATS_PER_SESSION;
    if state == State::Stable { interval_ms } else { interval_ms.min(RECONCILING_INTERVAL_MS) }
}

fn assignment_of(call: &Call, sorted: &[TopicPartition]) -> heartbeat::Assignment {
    let topic = |(log, partitions)| heartbeat::Topic { topic_id: call.topic_id(log), partitions };
    heartbeat::Assignment { topic_partitions: by_topic(sorted).map(topic).collect() }
}

/// Creates the member for a join. Its subscription is filled in by [`subscribe`].
fn newcomer(call: &Call, sender: &ConsumerId) -> Consumer {
    Consumer {
        id: sender.member.clone(),
        instance: sender.instance.clone(),
        client: format!("{:.MAX_NAME_BYTES$}", call.header.client_id),
        host: call.from.ip().to_string(),
        session_ms: call.settings().kafka_consumer_session_timeout_ms.try_into().unwrap_or(u32::MAX),
        ..Consumer::default()
    }
}

/// Applies the fields that a request has to its member, and finds its topics.
async fn subscribe(call: &Call, mut member: Consumer, request: heartbeat::Request) -> Result<Consumer, Failure> {
    let mut subscription = member.subscription.take().unwrap_or_default();
    member.rebalance_ms = request.rebalance_timeout_ms.try_into().unwrap_or(member.rebalance_ms);
    if let Some(mut names) = request.subscribed_topic_names {
        names.sort_unstable();
        names.dedup();
        member.topics = names;
    }
    subscription.regex = request.subscribed_topic_regex.unwrap_or(subscription.regex);
    subscription.assignor = request.server_assignor.unwrap_or(subscription.assignor);
    subscription.last_partitions = last_partitions(call, &member.topics, &subscription.regex).await?;
    Ok(Consumer { subscription: Some(subscription), ..member })
}

/// Returns the last partition of each subscribed topic, from which the coordinator learns the number of partitions.
///
/// A topic is subscribed if it is in `names`, or if it matches `pattern` and the sender may read it. Names of topics
/// that do not exist are skipped. A pattern never matches the audit log.
pub(super) async fn last_partitions(
    call: &Call,
    names: &[String],
    pattern: &str,
) -> Result<Vec<TopicPartition>, Failure> {
    let mut topics = Vec::new();
    for name in names {
        match call.topic(&name.clone().into()).await {
            Err(Failure {
                code: ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::INVALID_TOPIC_EXCEPTION, ..
            }) => {}
            found => topics.push(found?),
        }
    }
    if let Some(regex) = regex::compile(pattern)? {
        for topic in call.directory.topics().await? {
            tokio::task::consume_budget().await;
            let matches = regex.is_match(topic.name.as_str()) && !topic.name.as_log().is_audit();
            if matches && call.directory.may(Action::Read, &topic) {
                topics.push(topic);
            }
        }
    }
    let last: BTreeSet<_> =
        topics.iter().map(|topic| TopicPartition { topic: topic.id().get(), number: topic.count() - 1 }).collect();
    Ok(last.into_iter().collect())
}

/// Answers ConsumerGroupDescribe. A group with the classic protocol is reported as not found, after which clients ask
/// again with DescribeGroups.
pub(super) async fn consumer_group_describe(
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
    let has_this_protocol = |group: &&ConsumerGroup| group.is_server_assigned && !group.is_share_group();
    let found = handle.look(|group| group.filter(has_this_protocol).cloned()).await?;
    let Some(group) = found else {
        let reason = format!("there is no group {group_id} with group.protocol=consumer");
        return Err(Failure::new(ErrorCode::GROUP_ID_NOT_FOUND, reason));
    };
    if has_hidden_topic(call, &group) {
        let reason = "the group reads a topic that the user may not describe";
        return Err(Failure::new(ErrorCode::TOPIC_AUTHORIZATION_FAILED, reason));
    }
    Ok(description(call, group))
}

/// Returns true if a member of `group` has or gets a partition of a topic that the sender may not see.
fn has_hidden_topic(call: &Call, group: &ConsumerGroup) -> bool {
    let progresses = group.members.values().filter_map(|member| member.progress.as_ref());
    let partitions = progresses.flat_map(|progress| progress.assigned.iter().chain(&progress.target));
    let logs: BTreeSet<LogId> = partitions.map(|partition| LogId::new(partition.topic)).collect();
    let mut topics = logs.into_iter().filter_map(|log| call.shared().node.topic_of(log));
    topics.any(|(topic, _)| !call.directory.may(Action::Describe, &topic))
}

fn description(call: &Call, group: ConsumerGroup) -> describe::Group {
    let topic = |(log, partitions)| {
        let (name, _) = call.directory.name_of(log)?;
        Some(describe::Topic { topic_id: call.topic_id(log), topic_name: name.to_string(), partitions })
    };
    let assignment =
        |partitions: &[_]| describe::Assignment { topic_partitions: by_topic(partitions).filter_map(topic).collect() };
    let member = |member: Consumer| {
        let member_type = if is_classic(&member) { CLASSIC_MEMBER } else { CONSUMER_MEMBER };
        let progress = member.progress.unwrap_or_default();
        // A member reads a revoked partition until it has released it.
        let mut held = [progress.assigned, progress.revoked].concat();
        held.sort_unstable();
        describe::Member {
            member_id: member.id,
            instance_id: member.instance,
            rack_id: None,
            member_epoch: progress.epoch,
            client_id: member.client,
            client_host: format!("/{}", member.host),
            subscribed_topic_names: member.topics,
            subscribed_topic_regex: member.subscription.map(|subscription| subscription.regex),
            assignment: assignment(&held),
            target_assignment: assignment(&progress.target),
            member_type,
        }
    };
    describe::Group {
        group_state: GroupProtocol::Consumer.name_of(group.state).to_owned(),
        group_epoch: group.generation,
        assignment_epoch: group.generation,
        assignor_name: group.protocol,
        members: group.members.into_values().map(member).collect(),
        ..Default::default()
    }
}
