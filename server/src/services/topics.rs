//! Administration of topics.

use quipu_formats::stored::change_topic::Change;
use quipu_formats::stored::{AlterTopic, ChangeTopicDefaults, CreateTopic};
use quipu_protocol::access::Action;
use quipu_protocol::{LogConfig, LogId, NodeId, v1};

use super::directory::Directory;
use super::logs::{check_not_internal_to_kafka, check_store};
use super::permit::Permit;
use super::{error_mapping, log_id, page_size, topic_properties};
use crate::security::check_audit_alteration;

pub(super) async fn create_topic(
    permit: &Permit,
    request: v1::CreateTopicRequest,
) -> Result<v1::TopicChanged, v1::Error> {
    check_not_internal_to_kafka(&request.name)?;
    topic_properties::check(&request.properties)?;
    check_store(permit, request.config.unwrap_or_default())?;
    let v1::CreateTopicRequest { name, partitions, config, properties, placement, dry_run } = request;
    change(permit, None, Change::Create(CreateTopic { name, partitions, config, properties, placement, dry_run })).await
}

pub(super) async fn alter_topic(
    permit: &Permit,
    request: v1::AlterTopicRequest,
) -> Result<v1::TopicChanged, v1::Error> {
    topic_properties::check(&request.properties)?;
    let directory = refreshed_directory(permit).await?;
    let topic = directory.topic(Action::Alter, &request.name).await?;
    if request.partitions > topic.count() {
        directory.topic(Action::Create, &request.name).await?;
    }
    if topic.name.as_log().is_audit() {
        check_audit_alteration(request.change.unwrap_or_default())?;
    }
    check_store(permit, request.change.unwrap_or_default().applied_to(LogConfig::default())?)?;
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
    let topic = match directory.topic(Action::Delete, &request.name).await {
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

pub(super) async fn change_defaults(permit: &Permit, settings: Vec<v1::TopicProperty>) -> Result<(), v1::Error> {
    change(permit, None, Change::Defaults(ChangeTopicDefaults { settings })).await?;
    Ok(())
}

pub(super) async fn list_topics(
    permit: &Permit,
    request: v1::ListTopicsRequest,
) -> Result<v1::ListTopicsResponse, v1::Error> {
    let limit = page_size(request.limit)?;
    let directory = refreshed_directory(permit).await?;
    let visible = directory.topics().await?;
    let mut remaining = visible.into_iter().filter(|topic| topic.name.as_str() > request.after.as_str());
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
async fn refreshed_directory(permit: &Permit) -> Result<Directory, v1::Error> {
    let directory = Directory::of(permit).await?;
    directory.refresh().await?;
    Ok(directory)
}

/// Proposes `change` to the catalog in the caller's name. `id` is the id that an existing topic must have.
async fn change(permit: &Permit, id: Option<LogId>, change: Change) -> Result<v1::TopicChanged, v1::Error> {
    Box::pin(permit.node().change_topic(permit.caller().user(), id, change)).await.map_err(error_mapping::of_create_log)
}
