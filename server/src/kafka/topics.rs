//! The requests that create topics, add partitions to them and delete them. Each calls the same service as the
//! `quipu.v1` API, and so has the same permission check and audit record.

use std::collections::BTreeMap;

use quipu_kafka::{ErrorCode, create_partitions, create_topics, delete_topics};
use quipu_protocol::access::Action;
use quipu_protocol::{LogId, v1};

use super::call::{Call, check_count, int};
use super::configs;
use super::failure::{Close, Failure};
use crate::security::Need;
use crate::services::{TopicRequest, check_not_internal_to_kafka};

/// The number of partitions or replicas with which a client asks for the cluster's default.
const DEFAULT: i32 = -1;

/// The reason that the node logs when a topic gets more replicas than its client has asked for.
const WHY_NOT_TWO: &str = "two need each other for a majority, and would not survive the failure of a node";

/// Returns the request that creates the topic `name` with the defaults of the cluster.
pub(super) fn with_defaults(call: &Call, name: &str) -> v1::CreateTopicRequest {
    let partitions = configs::Defaults::of(call).partitions;
    // Without requested settings, nothing can be refused.
    let properties = configs::new_properties(BTreeMap::new()).unwrap_or_default();
    v1::CreateTopicRequest { name: name.to_owned(), partitions, properties, ..Default::default() }
}

/// Answers CreateTopics.
pub(super) async fn create_topics(
    call: &Call,
    request: create_topics::Request,
) -> Result<create_topics::Response, Close> {
    check_count(request.topics.len())?;
    let mut topics = Vec::new();
    for topic in request.topics {
        let name = topic.name.clone();
        let created = create(call, topic, request.validate_only).await;
        if !request.validate_only {
            configs::note_outcome(call, &name, TopicRequest::Creation, created.as_ref().err());
        }
        let response = match created {
            Ok(created) => {
                let mut response = describe_created(call, name, &created);
                let may_see_settings = |name| call.directory.has(&Need::Topic(Action::DescribeConfigs, name));
                if !created.name.parse().is_ok_and(may_see_settings) {
                    response.configs = Some(Vec::new());
                }
                // A topic that is only validated has no id.
                if !request.validate_only {
                    response.topic_id = call.topic_id(LogId::new(created.id));
                }
                response
            }
            Err(failure) => create_topics::ResponseTopic {
                name,
                error_code: failure.code,
                error_message: failure.message,
                ..Default::default()
            },
        };
        topics.push(response);
    }
    Ok(create_topics::Response { topics, throttle_time_ms: 0 })
}

fn describe_created(call: &Call, name: String, topic: &v1::TopicSummary) -> create_topics::ResponseTopic {
    let replicas = topic.config.and_then(|config| config.replicas);
    let configs = configs::of_topic(call, topic).into_iter().map(|described| create_topics::ResponseConfig {
        name: described.name,
        value: described.value,
        config_source: described.config_source,
        ..Default::default()
    });
    create_topics::ResponseTopic {
        name,
        num_partitions: int(topic.partitions),
        replication_factor: replicas.and_then(|replicas| replicas.try_into().ok()).unwrap_or(-1),
        configs: Some(configs.collect()),
        ..Default::default()
    }
}

/// Creates one topic. The defaults of the cluster fill in all that `topic` leaves open.
async fn create(
    call: &Call,
    mut topic: create_topics::RequestTopic,
    dry_run: bool,
) -> Result<v1::TopicSummary, Failure> {
    check_not_internal_to_kafka(&topic.name)
        .map_err(|error| Failure::new(ErrorCode::INVALID_TOPIC_EXCEPTION, error.message))?;
    topic.assignments.sort_by_key(|assignment| assignment.partition_index);
    let counts = Counts::of(&topic)?;

    // Another node may just have changed the defaults.
    call.directory.refresh().await.map_err(Failure::of_change)?;
    let defaults = with_defaults(call, &topic.name);
    let settings = topic.configs.into_iter().map(|config| (config.name, config.value)).collect();
    let properties = configs::new_properties(settings)?;
    let requested_replicas = parse_count(counts.replicas, "replicas")?;
    let replicas = granted_replicas(call, requested_replicas);
    let partitions = parse_count(counts.partitions, "partitions")?.unwrap_or(defaults.partitions);

    let request = v1::CreateTopicRequest {
        partitions,
        config: Some(v1::LogConfig { replicas, ..Default::default() }),
        properties,
        placement: topic.assignments.iter().map(|assignment| nodes(&assignment.broker_ids)).collect(),
        dry_run,
        ..defaults
    };
    let created = call.services.create_topic(call.sender.clone(), request).await;
    let created = created.map_err(configs::failure_of_settings)?;
    match created.topic {
        Some(summary) if created.changed => {
            let has_three = summary.config.is_some_and(|config| config.replicas == Some(3));
            if requested_replicas == Some(2) && has_three && !dry_run {
                tracing::info!(topic = %summary.name, "a client asked for two replicas, and gets three: {WHY_NOT_TWO}");
            }
            Ok(summary)
        }
        _ => Err(Failure::new(ErrorCode::TOPIC_ALREADY_EXISTS, format!("Topic '{}' already exists.", topic.name))),
    }
}

/// Returns the number of replicas to ask the catalog for, if a client has `requested` that many.
///
/// In Kafka, two replicas survive the failure of one. In Raft, that takes three. So two become the cluster's default,
/// which is three as soon as there are three nodes. A single node still refuses the request.
fn granted_replicas(call: &Call, requested: Option<u32>) -> Option<u32> {
    if requested != Some(2) {
        return requested;
    }
    let nodes = call.shared().node.view_catalog(|catalog| catalog.active_nodes().count());
    if nodes.is_some_and(|nodes| nodes >= 2) { None } else { requested }
}

/// The size of a new topic, as its client asks for it. Each number may be [`DEFAULT`].
struct Counts {
    partitions: i32,
    replicas: i32,
}

impl Counts {
    /// Reads the numbers from `topic`, or derives them from its assignments, which have to be sorted by partition.
    fn of(topic: &create_topics::RequestTopic) -> Result<Self, Failure> {
        let stated = Self { partitions: topic.num_partitions, replicas: topic.replication_factor.into() };
        let Some(first) = topic.assignments.first() else { return Ok(stated) };
        if stated.partitions != DEFAULT || stated.replicas != DEFAULT {
            return Err(Failure::new(ErrorCode::INVALID_REQUEST, "with an assignment, both counts have to be -1"));
        }
        let partitions = int(topic.assignments.len());
        let numbers = topic.assignments.iter().map(|assignment| assignment.partition_index);
        if !numbers.eq(0..partitions) {
            return Err(Failure::new(
                ErrorCode::INVALID_REPLICA_ASSIGNMENT,
                "partitions are numbered from 0, without gaps",
            ));
        }
        Ok(Self { partitions, replicas: int(first.broker_ids.len()) })
    }
}

/// Checks the number in a request's `field`. Returns `None` for [`DEFAULT`].
fn parse_count(number: i32, field: &str) -> Result<Option<u32>, v1::Error> {
    match number {
        DEFAULT => Ok(None),
        1.. => Ok(Some(number.unsigned_abs())),
        _ => Err(v1::Error::invalid_argument(field, format!("{number} is neither positive nor -1 for the default"))),
    }
}

fn nodes(brokers: &[i32]) -> v1::PartitionNodes {
    v1::PartitionNodes { nodes: brokers.iter().map(|id| id.cast_unsigned().into()).collect() }
}

/// Answers CreatePartitions.
pub(super) async fn create_partitions(
    call: &Call,
    request: create_partitions::Request,
) -> Result<create_partitions::Response, Close> {
    check_count(request.topics.len())?;
    let mut results = Vec::new();
    for topic in request.topics {
        let grown = grow(call, &topic, request.validate_only).await;
        let failure = Failure::of(&grown).or_retry_with(ErrorCode::REQUEST_TIMED_OUT);
        results.push(create_partitions::ResponseTopic {
            name: topic.name,
            error_code: failure.code,
            error_message: failure.message,
        });
    }
    Ok(create_partitions::Response { results, throttle_time_ms: 0 })
}

/// Adds partitions to a topic, up to the total that the request names.
async fn grow(
    call: &Call,
    topic: &create_partitions::RequestTopic,
    dry_run: bool,
) -> Result<v1::TopicChanged, Failure> {
    call.directory.refresh().await?;
    let current_count = call.topic_for(Action::Alter, &topic.name.clone().into()).await?.count();
    if topic.count <= int(current_count) {
        return Err(Failure::new(
            ErrorCode::INVALID_PARTITIONS,
            format!("the topic has {current_count} partitions: expected more than that, not {}", topic.count),
        ));
    }
    let request = v1::AlterTopicRequest {
        name: topic.name.clone(),
        partitions: topic.count.unsigned_abs(),
        placement: topic.assignments.iter().flatten().map(|assignment| nodes(&assignment.broker_ids)).collect(),
        dry_run,
        ..Default::default()
    };
    call.services.alter_topic(call.sender.clone(), request).await.map_err(Failure::of_change)
}

/// Answers DeleteTopics.
pub(super) async fn delete_topics(
    call: &Call,
    request: delete_topics::Request,
) -> Result<delete_topics::Response, Close> {
    // Older versions of the request have only a list of names.
    let mut topics = request.topics;
    for name in request.topic_names {
        topics.push(delete_topics::RequestTopic { name: Some(name), ..Default::default() });
    }
    check_count(topics.len())?;

    let mut responses = Vec::new();
    for mut topic in topics {
        let deleted = delete(call, &mut topic).await;
        let failure = Failure::of(&deleted).or_retry_with(ErrorCode::REQUEST_TIMED_OUT);
        responses.push(delete_topics::ResponseTopic {
            name: topic.name,
            topic_id: topic.topic_id,
            error_code: failure.code,
            error_message: failure.message,
        });
    }
    Ok(delete_topics::Response { responses, throttle_time_ms: 0 })
}

/// Deletes one topic. Once it is found, `requested` gets both its name and its id, for the response.
async fn delete(call: &Call, requested: &mut delete_topics::RequestTopic) -> Result<(), Failure> {
    call.directory.refresh().await?;
    let name = requested.name.clone().unwrap_or_default();
    let id = (requested.topic_id.0 != 0).then(|| call.first_log(requested.topic_id));
    // In Kafka, only a deletion by name also needs the right to describe the topic.
    let action = if id.is_some() { Action::Delete } else { Action::Describe };
    let topic = match call.directory.topic_to_delete(action, &name, id).await.map_err(Failure::from) {
        Err(failure) if id.is_some() => {
            return Err(failure.replacing(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, ErrorCode::UNKNOWN_TOPIC_ID));
        }
        found => found?,
    };
    requested.name = Some(topic.name.to_string());
    requested.topic_id = call.topic_id(topic.id());

    let request = v1::DeleteTopicRequest { name: topic.name.to_string(), id: topic.id().get() };
    call.services.delete_topic(call.sender.clone(), request).await?;
    Ok(())
}
