//! Administration of topics.

use quipu_formats::stored::change_topic::Change;
use quipu_formats::stored::{AlterTopic, CreateTopic};
use quipu_protocol::access::Action;
use quipu_protocol::kafka_settings::TopicSettings;
use quipu_protocol::{LOG_SETTINGS, LogAlteration, LogConfig, LogId, NodeId, v1};

use super::directory::Directory;
use super::logs::{check_not_internal_to_kafka, check_store};
use super::permit::Permit;
use super::{error_mapping, log_id, page_size};
use crate::security::check_audit_alteration;

/// A property's value may have this many bytes for each partition of its topic, and for three further ones. Only a list
/// of replicas can reach that limit.
const VALUE_BYTES_PER_PARTITION: usize = 64;

pub(super) async fn create_topic(
    permit: &Permit,
    request: v1::CreateTopicRequest,
) -> Result<v1::TopicChanged, v1::Error> {
    check_not_internal_to_kafka(&request.name)?;
    // The catalog resolves the properties too, but cannot check that the node has an object store.
    let requested = request.config.unwrap_or_default();
    let settings = TopicSettings::created(requested, &request.properties, &permit.node().topic_defaults())?;
    check_value_lengths(&request.properties, request.partitions)?;
    check_store(permit, settings.config)?;
    let v1::CreateTopicRequest { name, partitions, config, properties, placement, dry_run } = request;
    change(permit, None, Change::Create(CreateTopic { name, partitions, config, properties, placement, dry_run })).await
}

pub(super) async fn alter_topic(
    permit: &Permit,
    request: v1::AlterTopicRequest,
) -> Result<v1::TopicChanged, v1::Error> {
    let directory = refreshed_directory(permit).await?;
    let action = if request.partitions > 0 { Action::Alter } else { Action::AlterConfigs };
    let topic = directory.topic(action, &request.name).await?;
    if request.change.unwrap_or_default() != LogAlteration::default() || !request.properties.is_empty() {
        directory.topic(Action::AlterConfigs, &request.name).await?;
    }
    let requested = request.change.unwrap_or_default();
    let settings = topic.changed_settings(requested, &request.properties, &permit.node().topic_defaults())?;
    check_value_lengths(&request.properties, request.partitions.max(topic.count()))?;
    let effective = with_differences(requested, &topic.config, &settings.config);
    if topic.name.as_log().is_audit() {
        check_audit_alteration(effective)?;
    }
    check_store(permit, effective.applied_to(LogConfig::default())?)?;
    let v1::AlterTopicRequest { name, partitions, properties, placement, dry_run, .. } = request;
    let alteration = AlterTopic { name, partitions, change: request.change, properties, placement, dry_run };
    change(permit, Some(topic.id()), Change::Alter(alteration)).await
}

pub(super) async fn delete_topic(
    permit: &Permit,
    request: v1::DeleteTopicRequest,
) -> Result<v1::TopicChanged, v1::Error> {
    let directory = refreshed_directory(permit).await?;
    let requested_id = log_id(request.id);
    // A request with an id is idempotent: if no topic has that name and id any more, the call succeeds without a
    // change.
    let topic = match directory.topic_to_delete(Action::Delete, &request.name, None).await {
        Ok(topic) => topic,
        Err(v1::Error { kind: Some(v1::error::Kind::UnknownLog(_)), .. }) if requested_id.is_some() => {
            return Ok(v1::TopicChanged::default());
        }
        Err(error) => return Err(error),
    };
    if requested_id.is_some_and(|id| id != topic.id()) {
        return Ok(v1::TopicChanged::default());
    }
    change(permit, Some(topic.id()), Change::Delete(request.name)).await
}

pub(super) async fn list_topics(
    permit: &Permit,
    request: v1::ListTopicsRequest,
) -> Result<v1::ListTopicsResponse, v1::Error> {
    let limit = page_size(request.limit)?;
    let directory = refreshed_directory(permit).await?;
    let visible = directory.topics().await?;
    let later = visible.into_iter().filter(|topic| topic.name.as_str() > request.after.as_str());
    // A summary has the topic's settings, which `describe` alone does not show.
    let mut remaining = later.filter(|topic| permit.caller().is_unchecked() || directory.may(Action::Monitor, topic));
    let topics = remaining.by_ref().take(limit).map(|topic| topic.summary()).collect();
    Ok(v1::ListTopicsResponse { topics, more: remaining.next().is_some() })
}

pub(super) async fn describe_topic(
    permit: &Permit,
    request: v1::DescribeTopicRequest,
) -> Result<v1::DescribeTopicResponse, v1::Error> {
    let directory = Directory::of(permit).await?;
    // The error is ignored, so that a known topic can still be described from this node's copy while the catalog has no
    // leader.
    let _ = directory.refresh().await;
    let topic = directory.topic(Action::Monitor, &request.name).await?;
    let logs = topic.partitions.iter().copied().collect();
    let mut locations = permit.node().leaders().locate_with_ranges(&logs).await;
    let describe = |id: &LogId| {
        let location = locations.logs.remove(id).unwrap_or_default();
        v1::PartitionDescription {
            log_id: id.get(),
            leader: location.leader.map_or(0, NodeId::get),
            replicas: location.replicas.into_iter().map(NodeId::get).collect(),
            available: location.in_sync.into_iter().map(NodeId::get).collect(),
            start: location.range.map(|range| range.start().get()),
            end: location.range.map(|range| range.end().get()),
        }
    };
    Ok(v1::DescribeTopicResponse {
        topic: Some(topic.summary()),
        partitions: topic.partitions.iter().map(describe).collect(),
    })
}

/// Returns a directory that has every change of the catalog from before the request.
pub(super) async fn refreshed_directory(permit: &Permit) -> Result<Directory, v1::Error> {
    let directory = Directory::of(permit).await?;
    directory.refresh().await?;
    Ok(directory)
}

/// Proposes `change` to the catalog in the caller's name. `id` is the id that an existing topic must have.
pub(super) async fn change(permit: &Permit, id: Option<LogId>, change: Change) -> Result<v1::TopicChanged, v1::Error> {
    Box::pin(permit.node().change_topic(permit.caller().user(), id, change)).await.map_err(error_mapping::of_create_log)
}

/// Returns `change` together with each value in which the configuration `after` differs from the one `before`.
fn with_differences(mut change: LogAlteration, before: &LogConfig, after: &LogConfig) -> LogAlteration {
    for setting in LOG_SETTINGS {
        if setting.get(before) != setting.get(after) {
            setting.alter(&mut change, setting.get(after).unwrap_or(setting.default));
        }
    }
    change
}

/// Keeps the memory of a topic's `properties` in proportion to the number of its `partitions`.
fn check_value_lengths(properties: &[v1::TopicProperty], partitions: u32) -> Result<(), v1::Error> {
    let max_bytes = VALUE_BYTES_PER_PARTITION.saturating_mul(partitions as usize + 3);
    for property in properties {
        super::check_length(&property.name, property.value().len(), 0..=max_bytes)?;
    }
    Ok(())
}
