//! Creation, growth and deletion of topics. Each is a call of `quipu.v1`, with its permission and its audit record.

use quipu_kafka::{ErrorCode, create_partitions, create_topics, delete_topics};
use quipu_protocol::{LogId, v1};

use super::call::{Call, TopicKey, check_count, int};
use super::configs;
use super::failure::{Close, Failure};
use crate::services::check_not_internal_to_kafka;

/// A number of partitions or replicas that the cluster chooses.
const DEFAULT: i32 = -1;

/// The creation of a topic about which a client says nothing but its name.
pub(super) fn with_defaults(call: &Call, name: &str) -> v1::CreateTopicRequest {
    let configs::Defaults { partitions, config, .. } = configs::Defaults::of(call);
    v1::CreateTopicRequest { name: name.to_owned(), partitions, config: Some(config), ..Default::default() }
}

pub(super) async fn create_topics(
    call: &Call,
    request: create_topics::Request,
) -> Result<create_topics::Response, Close> {
    check_count(request.topics.len())?;
    let mut topics = Vec::new();
    for topic in request.topics {
        let name = topic.name.clone();
        let config = |described: configs::Described| create_topics::ResponseConfig {
            name: described.name,
            value: described.value,
            config_source: described.config_source,
            ..Default::default()
        };
        topics.push(match create(call, topic, request.validate_only).await {
            Ok(topic) => create_topics::ResponseTopic {
                name,
                topic_id: if request.validate_only { Default::default() } else { call.topic_id(LogId::new(topic.id)) },
                num_partitions: int(topic.partitions),
                replication_factor: topic.config.and_then(|config| config.replicas?.try_into().ok()).unwrap_or(-1),
                configs: Some(configs::of_topic(call, &topic).into_iter().map(config).collect()),
                ..Default::default()
            },
            Err(failure) => create_topics::ResponseTopic {
                name,
                error_code: failure.code,
                error_message: failure.message,
                ..Default::default()
            },
        });
    }
    Ok(create_topics::Response { topics, throttle_time_ms: 0 })
}

async fn create(
    call: &Call,
    mut topic: create_topics::RequestTopic,
    dry_run: bool,
) -> Result<v1::TopicSummary, Failure> {
    check_not_internal_to_kafka(&topic.name)
        .map_err(|error| Failure::new(ErrorCode::INVALID_TOPIC_EXCEPTION, error.message))?;
    let mut partitions = topic.num_partitions;
    let mut replicas = i32::from(topic.replication_factor);
    topic.assignments.sort_by_key(|assignment| assignment.partition_index);
    if let Some(first) = topic.assignments.first() {
        if (partitions, replicas) != (DEFAULT, DEFAULT) {
            return Err(Failure::new(ErrorCode::INVALID_REQUEST, "with an assignment, both counts have to be -1"));
        }
        partitions = int(topic.assignments.len());
        replicas = int(first.broker_ids.len());
        if !topic.assignments.iter().map(|assignment| assignment.partition_index).eq(0..partitions) {
            return Err(Failure::new(
                ErrorCode::INVALID_REPLICA_ASSIGNMENT,
                "partitions are numbered from 0, without gaps",
            ));
        }
    }
    // Another node may just have changed the defaults.
    call.directory.refresh().await.map_err(Failure::of_change)?;
    let defaults = with_defaults(call, &topic.name);
    let config = defaults.config.unwrap_or_default();
    let (change, properties) =
        configs::parse(&config, topic.configs.into_iter().map(|config| (config.name, config.value)).collect())?;
    let replicas = count(replicas, "replicas")?;
    let request = v1::CreateTopicRequest {
        partitions: count(partitions, "partitions")?.unwrap_or(defaults.partitions),
        config: Some(v1::LogConfig { replicas, ..change.applied_to(config).map_err(v1::Error::from)? }),
        properties,
        placement: topic.assignments.iter().map(|assignment| nodes(&assignment.broker_ids)).collect(),
        dry_run,
        ..defaults
    };
    let created = call.services.create_topic(call.sender.clone(), request).await.map_err(Failure::of_change)?;
    created
        .topic
        .filter(|_| created.changed)
        .ok_or_else(|| Failure::new(ErrorCode::TOPIC_ALREADY_EXISTS, format!("Topic '{}' already exists.", topic.name)))
}

fn count(number: i32, field: &str) -> Result<Option<u32>, v1::Error> {
    match number {
        DEFAULT => Ok(None),
        1.. => Ok(Some(number.unsigned_abs())),
        _ => Err(v1::Error::invalid_argument(field, format!("{number} is neither positive nor -1 for the default"))),
    }
}

fn nodes(brokers: &[i32]) -> v1::PartitionNodes {
    v1::PartitionNodes { nodes: brokers.iter().map(|id| id.cast_unsigned().into()).collect() }
}

pub(super) async fn create_partitions(
    call: &Call,
    request: create_partitions::Request,
) -> Result<create_partitions::Response, Close> {
    check_count(request.topics.len())?;
    let mut results = Vec::new();
    for topic in request.topics {
        let failure =
            Failure::of(&grow(call, &topic, request.validate_only).await).or_retry_with(ErrorCode::REQUEST_TIMED_OUT);
        results.push(create_partitions::ResponseTopic {
            name: topic.name,
            error_code: failure.code,
            error_message: failure.message,
        });
    }
    Ok(create_partitions::Response { results, throttle_time_ms: 0 })
}

async fn grow(
    call: &Call,
    topic: &create_partitions::RequestTopic,
    dry_run: bool,
) -> Result<v1::TopicChanged, Failure> {
    call.directory.refresh().await?;
    let present = call.topic(&topic.name.clone().into()).await?.count();
    if topic.count <= int(present) {
        return Err(Failure::new(
            ErrorCode::INVALID_PARTITIONS,
            format!("the topic has {present} partitions: expected more than that, not {}", topic.count),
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

pub(super) async fn delete_topics(
    call: &Call,
    mut request: delete_topics::Request,
) -> Result<delete_topics::Response, Close> {
    request.topics.extend(
        request
            .topic_names
            .into_iter()
            .map(|name| delete_topics::RequestTopic { name: Some(name), ..Default::default() }),
    );
    check_count(request.topics.len())?;
    let mut responses = Vec::new();
    for delete_topics::RequestTopic { mut name, mut topic_id } in request.topics {
        let deleted = async {
            call.directory.refresh().await?;
            let topic = call.topic(&TopicKey { name: name.clone().unwrap_or_default(), id: topic_id.0 }).await?;
            name = Some(topic.name.to_string());
            topic_id = call.topic_id(topic.id());
            let request = v1::DeleteTopicRequest { name: topic.name.to_string(), id: topic.id().get() };
            Ok(call.services.delete_topic(call.sender.clone(), request).await?)
        };
        let failure = Failure::of(&deleted.await).or_retry_with(ErrorCode::REQUEST_TIMED_OUT);
        responses.push(delete_topics::ResponseTopic {
            name,
            topic_id,
            error_code: failure.code,
            error_message: failure.message,
        });
    }
    Ok(delete_topics::Response { responses, throttle_time_ms: 0 })
}
