//! The requests of tools that describe, reset and delete the offsets of a share group.
//!
//! The offset of a share group in a partition is the position of its queue: all earlier records are finished. Its lag is
//! the number of the later records that are not.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::ready;
use quipu_kafka::{
    ErrorCode, Uuid, alter_share_group_offsets as alter, delete_share_group_offsets as delete,
    describe_share_group_offsets as describe,
};
use quipu_node::TaskOutcome;
use quipu_protocol::access::Action;
use quipu_protocol::v1::error::Kind;
use quipu_protocol::{LogId, v1};
use quipu_state::{ConsumerRefusal, CoordinatorError, Refused};

use crate::kafka::call::{ByPartition, Call, TopicKey, check_count, respond, successes};
use crate::kafka::failure::{Close, Failure};
use crate::kafka::leader_epochs::NO_EPOCH;
use crate::services::group_settings::ShareGroupId;
use crate::services::{ConsumerGroupError, QueueChanges, SharedTopics, describe_share_queues};

/// The offset and the lag in a partition that the group has not begun to read.
const UNKNOWN: i64 = -1;

/// Answers DescribeShareGroupOffsets. A group that is named twice is described once.
pub(in crate::kafka) async fn describe_share_group_offsets(
    call: &Call,
    request: describe::Request,
) -> Result<describe::Response, Close> {
    check_count(request.groups.len())?;
    let mut groups = Vec::new();
    let mut seen = BTreeSet::new();
    for describe::RequestGroup { group_id, topics } in request.groups {
        if !seen.insert(group_id.clone()) {
            continue;
        }
        let described = describe_group(call, &group_id, topics).await;
        let Failure { code: error_code, message: error_message } = Failure::of(&described);
        groups.push(describe::ResponseGroup {
            group_id,
            topics: described.unwrap_or_default(),
            error_code,
            error_message,
        });
    }
    Ok(describe::Response { groups, throttle_time_ms: 0 })
}

/// Describes the `requested` partitions, or else those of all the group's topics that the sender may see.
async fn describe_group(
    call: &Call,
    group_id: &str,
    requested: Option<Vec<describe::RequestTopic>>,
) -> Result<Vec<describe::ResponseTopic>, Failure> {
    let group = ShareGroupId::open(&call.directory, Action::Describe, group_id).await.map_err(Failure::of_group)?;
    let handle = call.group_for(Action::Describe, group_id).await?;
    let shared = handle.look(|group| group.map(|group| group.shared_topics.clone()).unwrap_or_default()).await?;
    call.refresh_briefly().await;
    let logs = match requested {
        Some(topics) => {
            let partitions = topics.into_iter().map(|topic| (topic.topic_name.into(), topic.partitions));
            call.logs_of(&[Action::Describe], partitions.collect()).await
        }
        None => visible_partitions(call, &shared),
    };

    let queues = describe_share_queues(&call.shared().node, &group, &successes(&logs).into_iter().collect()).await;
    let partition =
        |partition_index, log: Result<LogId, Failure>| describe_partition(call, partition_index, log, &queues);
    let topic = |key: TopicKey, partitions| describe::ResponseTopic {
        topic_id: visible_id(call, &key.name),
        topic_name: key.name,
        partitions,
    };
    Ok(respond(logs, partition, topic))
}

fn visible_partitions(call: &Call, topics: &BTreeSet<LogId>) -> ByPartition<Result<LogId, Failure>> {
    let mut visible = Vec::new();
    for (topic, _) in topics.iter().filter_map(|topic| call.shared().node.topic_of(*topic)) {
        if call.directory.may(Action::Describe, &topic) {
            let partitions = (0..).zip(topic.partitions.iter().copied().map(Ok));
            visible.push((topic.name.to_string().into(), partitions.collect()));
        }
    }
    visible
}

fn describe_partition(
    call: &Call,
    partition_index: i32,
    log: Result<LogId, Failure>,
    queues: &BTreeMap<LogId, TaskOutcome>,
) -> describe::ResponsePartition {
    let unread = |failure: Failure| describe::ResponsePartition {
        partition_index,
        start_offset: UNKNOWN,
        leader_epoch: NO_EPOCH,
        lag: UNKNOWN,
        error_code: failure.code,
        error_message: failure.message,
    };
    let log = match log {
        Ok(log) => log,
        // An unknown partition merely has no offset.
        Err(Failure { code: ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, .. }) => return unread(Failure::default()),
        Err(failure) => return unread(failure),
    };
    match &queues[&log] {
        Ok(Some(progress)) => describe::ResponsePartition {
            start_offset: progress.position.cast_signed(),
            leader_epoch: call.shared().node.leader_epoch(log).map_or(NO_EPOCH, quipu_state::LeaderEpoch::get),
            lag: progress.lag.cast_signed(),
            ..unread(Failure::default())
        },
        Ok(None) => unread(Failure::default()),
        Err(error) => unread(of_queue(error.clone())),
    }
}

/// Answers AlterShareGroupOffsets.
pub(in crate::kafka) async fn alter_share_group_offsets(
    call: &Call,
    request: alter::Request,
) -> Result<alter::Response, Close> {
    check_count(request.topics.len())?;
    let altered = alter_offsets(call, request).await;
    let Failure { code: error_code, message: error_message } = Failure::of(&altered);
    Ok(alter::Response { error_code, error_message, responses: altered.unwrap_or_default(), throttle_time_ms: 0 })
}

async fn alter_offsets(call: &Call, request: alter::Request) -> Result<Vec<alter::ResponseTopic>, Failure> {
    let group =
        ShareGroupId::open(&call.directory, Action::Read, &request.group_id).await.map_err(Failure::of_group)?;
    let mut requested = Vec::new();
    for topic in request.topics {
        let offsets = topic.partitions.iter().map(|partition| (partition.partition_index, partition.start_offset));
        requested.push((topic.topic_name.into(), offsets.collect()));
    }
    let targets = call.for_partitions(&[Action::Read], requested, |partition, offset: i64| {
        let negative = |_| Failure::new(ErrorCode::INVALID_REQUEST, format!("the offset {offset} is negative"));
        let target = u64::try_from(offset).map(|offset| (partition.id(), offset)).map_err(negative);
        Box::pin(ready(target))
    });
    let targets = targets.await;

    let offsets: BTreeMap<LogId, u64> = successes(&targets).into_iter().collect();
    let topics = offsets.keys().filter_map(|log| call.shared().node.topic_of(*log));
    let topics = SharedTopics { group, names: topics.map(|(topic, _)| (topic.id(), topic.name.to_string())).collect() };
    let outcomes = outcomes_of(Box::pin(call.services.seek_share_group(call.sender.clone(), &topics, &offsets)).await)?;

    let partition = |partition_index, target: Result<(LogId, u64), Failure>| {
        let moved = target.and_then(|(log, _)| outcomes[&log].clone().map_err(of_queue));
        let Failure { code: error_code, message: error_message } = Failure::of(&moved);
        alter::ResponsePartition { partition_index, error_code, error_message }
    };
    let topic = |key: TopicKey, partitions| alter::ResponseTopic {
        topic_id: visible_id(call, &key.name),
        topic_name: key.name,
        partitions,
    };
    Ok(respond(targets, partition, topic))
}

/// Answers DeleteShareGroupOffsets.
pub(in crate::kafka) async fn delete_share_group_offsets(
    call: &Call,
    request: delete::Request,
) -> Result<delete::Response, Close> {
    check_count(request.topics.len())?;
    let deleted = delete_offsets(call, request).await;
    let Failure { code: error_code, message: error_message } = Failure::of(&deleted);
    Ok(delete::Response { error_code, error_message, responses: deleted.unwrap_or_default(), throttle_time_ms: 0 })
}

async fn delete_offsets(call: &Call, request: delete::Request) -> Result<Vec<delete::ResponseTopic>, Failure> {
    let group =
        ShareGroupId::open(&call.directory, Action::Delete, &request.group_id).await.map_err(Failure::of_group)?;
    let mut requested = Vec::new();
    for delete::RequestTopic { topic_name } in request.topics {
        let found = call.topic_for(Action::Read, &topic_name.clone().into()).await;
        requested.push((topic_name, found));
    }
    let found = requested.iter().filter_map(|(_, found)| found.as_ref().ok());
    let topics = SharedTopics { group, names: found.map(|topic| (topic.id(), topic.name.to_string())).collect() };
    let outcomes = outcomes_of(Box::pin(call.services.forget_shared_topics(call.sender.clone(), &topics)).await)?;

    // The first failure in any partition of a topic is that of the topic.
    let mut by_topic = BTreeMap::new();
    for (log, outcome) in outcomes {
        let Some((topic, _)) = call.shared().node.topic_of(log) else { continue };
        let of_topic = by_topic.entry(topic.id()).or_insert(Ok(()));
        if of_topic.is_ok() {
            *of_topic = outcome.map_err(of_queue);
        }
    }
    let unread = || Err(Failure::new(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, "the group has no offsets in this topic"));
    let mut responses = Vec::new();
    for (topic_name, found) in requested {
        let deleted = found.and_then(|topic| by_topic.get(&topic.id()).cloned().unwrap_or_else(unread));
        let Failure { code: error_code, message: error_message } = Failure::of(&deleted);
        responses.push(delete::ResponseTopic {
            topic_id: visible_id(call, &topic_name),
            topic_name,
            error_code,
            error_message,
        });
    }
    Ok(responses)
}

/// Returns the outcome in each partition, or the error of the whole group.
fn outcomes_of(changed: Result<QueueChanges, v1::Error>) -> Result<BTreeMap<LogId, Result<(), v1::Error>>, Failure> {
    changed.map_err(Failure::of_group)?.map_err(|error| match &error {
        ConsumerGroupError::Coordinator(CoordinatorError::Refused(refused)) => match refused {
            Refused::Consumer(ConsumerRefusal::NotEmpty) => {
                Failure::new(ErrorCode::NON_EMPTY_GROUP, "the group has members: stop them first")
            }
            Refused::UnknownGroup | Refused::OtherKind => {
                Failure::new(ErrorCode::GROUP_ID_NOT_FOUND, "there is no such share group")
            }
            _ => error.into(),
        },
        _ => error.into(),
    })
}

/// Converts the error of a task for the queue in one partition.
fn of_queue(error: v1::Error) -> Failure {
    match error.kind {
        Some(Kind::QueueRefused(_)) => Failure::new(ErrorCode::POLICY_VIOLATION, error.message),
        _ => Failure::from(error).or_retry_with(ErrorCode::LEADER_NOT_AVAILABLE),
    }
}

/// Returns the id of the topic `name`; 0 if it does not exist, or the sender may not see it.
fn visible_id(call: &Call, name: &str) -> Uuid {
    let topic = call.shared().node.topic(name).filter(|topic| call.directory.may(Action::Describe, topic));
    topic.map(|topic| call.topic_id(topic.id())).unwrap_or_default()
}
