//! Reassignments of partitions. The catalog stores the chosen nodes, and the planner moves the replicas there.
//!
//! The moves that Quipu begins itself, such as those of a drain, are listed too, and can be cancelled.

use std::collections::{BTreeMap, BTreeSet};

use quipu_kafka::{ErrorCode, alter_partition_reassignments as alter, list_partition_reassignments as list};
use quipu_node::{PartitionTarget, ReassignError};
use quipu_protocol::NodeId;
use quipu_protocol::access::Action;
use quipu_state::{Relocation, Topic};

use crate::kafka::call::{Call, check_count, int};
use crate::kafka::failure::{Close, Failure};
use crate::security::Need;
use crate::services::TopicReassignment;

/// The brokers that a request names for each partition of a topic; `None` cancels the partition's reassignment.
type Requested = BTreeMap<i32, Option<Vec<i32>>>;

/// Answers AlterPartitionReassignments. Each topic is one change of the catalog.
pub(in crate::kafka) async fn alter_partition_reassignments(
    call: &Call,
    request: alter::Request,
) -> Result<alter::Response, Close> {
    check_count(request.topics.len())?;
    let may_change_replicas = request.allow_replication_factor_change;
    let mut response = alter::Response { allow_replication_factor_change: may_change_replicas, ..Default::default() };
    if let Err(denial) = call.require_on_cluster(Need::Cluster(Action::Alter)).await {
        let Failure { code: error_code, message: error_message } = denial;
        return Ok(alter::Response { error_code, error_message, ..response });
    }

    // The last entry counts for a partition that is named twice, as in Kafka.
    let mut topics = BTreeMap::<String, Requested>::new();
    for topic in request.topics {
        let partitions = topic.partitions.into_iter().map(|partition| (partition.partition_index, partition.replicas));
        topics.entry(topic.name).or_default().extend(partitions);
    }
    call.refresh_briefly().await;
    for (name, requested) in topics {
        let failures = match call.topic_for(Action::ClusterAction, &name.clone().into()).await {
            Ok(topic) => reassign(call, &topic, &requested, may_change_replicas).await,
            Err(failure) => {
                let failure = failure.or_retry_with(ErrorCode::REQUEST_TIMED_OUT);
                requested.keys().map(|number| (*number, failure.clone())).collect()
            }
        };
        let partitions = requested.into_keys().map(|partition_index| {
            let failure = failures.get(&partition_index).cloned().unwrap_or_default();
            alter::ResponsePartition { partition_index, error_code: failure.code, error_message: failure.message }
        });
        response.responses.push(alter::ResponseTopic { name, partitions: partitions.collect() });
    }
    Ok(response)
}

/// Reassigns partitions of one topic. Returns the failure of each partition that has not succeeded.
async fn reassign(
    call: &Call,
    topic: &Topic,
    requested: &Requested,
    may_change_replicas: bool,
) -> BTreeMap<i32, Failure> {
    let mut failures = BTreeMap::new();
    let mut change = TopicReassignment { topic: topic.name.clone(), partitions: BTreeMap::new(), may_change_replicas };
    for (number, brokers) in requested {
        match parse_target(topic, *number, brokers.as_deref()) {
            Ok(target) => {
                change.partitions.insert(number.cast_unsigned(), target);
            }
            Err(failure) => {
                failures.insert(*number, failure);
            }
        }
    }
    if change.partitions.is_empty() {
        return failures;
    }

    let outcome = Box::pin(call.services.reassign(call.sender.clone(), &change)).await;
    for (number, target) in change.partitions {
        let failure = match outcome.as_ref().map(|invalid| invalid.get(&target.log)) {
            Ok(None) => continue,
            Ok(Some(error @ ReassignError::NotInProgress)) => {
                Failure::new(ErrorCode::NO_REASSIGNMENT_IN_PROGRESS, error)
            }
            Ok(Some(ReassignError::Refused(error))) | Err(error) => Failure::of_operation(error.clone()),
        };
        failures.insert(int(number), failure);
    }
    failures
}

fn parse_target(topic: &Topic, number: i32, brokers: Option<&[i32]>) -> Result<PartitionTarget, Failure> {
    let Some((log, _)) = topic.partition(number.cast_unsigned()) else {
        let reason = format!("{} has no partition {number}: it has {}", topic.name, topic.count());
        return Err(Failure::new(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, reason));
    };
    let node = |broker: &i32| {
        let negative = |_| Failure::new(ErrorCode::INVALID_REPLICA_ASSIGNMENT, format!("there is no node {broker}"));
        u64::try_from(*broker).map(NodeId::new).map_err(negative)
    };
    let nodes = brokers.map(|brokers| brokers.iter().map(node).collect()).transpose()?;
    Ok(PartitionTarget { log, nodes })
}

/// Answers ListPartitionReassignments. A requested partition that does not exist is left out, as in Kafka.
pub(in crate::kafka) async fn list_partition_reassignments(
    call: &Call,
    request: list::Request,
) -> Result<list::Response, Close> {
    let relocations = match Box::pin(call.services.list_relocations(call.sender.clone())).await {
        Ok(relocations) => relocations,
        Err(error) => {
            let Failure { code: error_code, message: error_message } = Failure::of_operation(error);
            return Ok(list::Response { error_code, error_message, ..Default::default() });
        }
    };
    let asks_for_all = request.topics.is_none();
    let mut requested = BTreeMap::<String, BTreeSet<i32>>::new();
    for topic in request.topics.unwrap_or_default() {
        requested.entry(topic.name).or_default().extend(topic.partition_indexes);
    }

    let mut topics = Vec::new();
    for (name, relocations) in relocations {
        let numbers = requested.get(name.as_str());
        let mut partitions = Vec::new();
        for (number, relocation) in relocations {
            if asks_for_all || numbers.is_some_and(|numbers| numbers.contains(&int(number))) {
                partitions.push(describe(int(number), &relocation));
            }
        }
        if !partitions.is_empty() {
            topics.push(list::ResponseTopic { name: name.to_string(), partitions });
        }
    }
    Ok(list::Response { topics, ..Default::default() })
}

/// Describes a reassignment as Kafka does: its replicas are those of the target, followed by those that leave.
fn describe(partition_index: i32, relocation: &Relocation) -> list::ResponsePartition {
    let Relocation { target, adding, removing } = relocation;
    let broker = |node: &NodeId| int(node.get());
    list::ResponsePartition {
        partition_index,
        replicas: target.iter().chain(removing).map(broker).collect(),
        adding_replicas: adding.iter().map(broker).collect(),
        removing_replicas: removing.iter().map(broker).collect(),
    }
}
