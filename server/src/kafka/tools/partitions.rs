//! The partitions of topics, in pages. Each is described as Metadata describes it.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use quipu_kafka::describe_topic_partitions::{self as describe, Cursor};
use quipu_kafka::{ErrorCode, metadata};
use quipu_node::Locations;
use quipu_protocol::LogId;
use quipu_state::Topic;

use crate::kafka::call::{Call, int};
use crate::kafka::failure::Close;
use crate::kafka::metadata::{describe_partition, locate};
use crate::kafka::operations;

/// Maximum number of partitions on a page. It is Kafka's default.
const MAX_PAGE_PARTITIONS: i32 = 2_000;

/// A topic on a page.
enum Entry {
    /// The topic, and the numbers of its partitions that are on the page.
    Found(Arc<Topic>, Range<usize>),
    /// The name of a requested topic, and the reason why it cannot be described.
    Failed(String, ErrorCode),
}

/// Answers DescribeTopicPartitions. A request without names is for all topics.
///
/// 1. The page is filled with partitions in the order of their topics' names, from the cursor on.
/// 2. Their leaders and replicas are located at once.
/// 3. If a topic was deleted meanwhile, both steps are repeated once. It would seem to have lost its leaders.
pub(in crate::kafka) async fn describe_topic_partitions(
    call: &Call,
    request: describe::Request,
) -> Result<describe::Response, Close> {
    let mut names: BTreeSet<String> = request.topics.into_iter().map(|topic| topic.name).collect();
    let asks_for_all = names.is_empty();
    let is_invalid =
        |cursor: &Cursor| cursor.partition_index < 0 || !(asks_for_all || names.contains(&cursor.topic_name));
    if request.cursor.as_ref().is_some_and(is_invalid) {
        let topics = names.into_iter().map(|name| describe_failure(name, ErrorCode::INVALID_REQUEST)).collect();
        return Ok(describe::Response { topics, ..Default::default() });
    }
    call.refresh_briefly().await;
    if asks_for_all {
        names = call.directory.topics().await?.iter().map(|topic| topic.name.to_string()).collect();
    }

    let limit = request.response_partition_limit.clamp(1, MAX_PAGE_PARTITIONS).cast_unsigned() as usize;
    let cursor = request.cursor.unwrap_or_default();
    let (mut entries, mut next_cursor) = fill_page(call, names.clone(), cursor.clone(), limit).await;
    let logs = partitions_in(&entries);
    let mut locations = locate(call, &logs).await?;
    if logs.iter().any(|log| !locations.logs.contains_key(log)) {
        (entries, next_cursor) = fill_page(call, names, cursor, limit).await;
        locations = locate(call, &partitions_in(&entries)).await?;
    }

    let mut topics = Vec::new();
    for entry in entries {
        match entry {
            Entry::Found(topic, numbers) => topics.push(describe_topic(call, &topic, numbers, &locations)),
            // The topic was deleted after the listing.
            Entry::Failed(..) if asks_for_all => {}
            Entry::Failed(name, code) => topics.push(describe_failure(name, code)),
        }
    }
    Ok(describe::Response { topics, next_cursor, throttle_time_ms: 0 })
}

/// Returns the logs of the partitions on a page.
fn partitions_in(entries: &[Entry]) -> BTreeSet<LogId> {
    let mut logs = BTreeSet::new();
    for entry in entries {
        if let Entry::Found(topic, numbers) = entry {
            logs.extend(topic.partitions[numbers.clone()].iter().copied());
        }
    }
    logs
}

/// Looks up topics from `cursor` on, until the page has `limit` partitions. Also returns the cursor of the next page.
async fn fill_page(
    call: &Call,
    mut names: BTreeSet<String>,
    cursor: Cursor,
    limit: usize,
) -> (Vec<Entry>, Option<Cursor>) {
    let mut entries = Vec::new();
    let mut room = limit;
    for name in names.split_off(&cursor.topic_name) {
        if room == 0 {
            return (entries, Some(Cursor { topic_name: name, partition_index: 0 }));
        }
        let topic = match call.topic(&name.clone().into()).await {
            Ok(topic) => topic,
            Err(failure) => {
                entries.push(Entry::Failed(name, failure.or_retry_with(ErrorCode::LEADER_NOT_AVAILABLE).code));
                continue;
            }
        };
        let count = topic.partitions.len();
        let skipped = if name == cursor.topic_name { cursor.partition_index.cast_unsigned() as usize } else { 0 };
        let first = skipped.min(count);
        let end = count.min(first + room);
        room -= end - first;
        entries.push(Entry::Found(topic, first..end));
        if end < count {
            return (entries, Some(Cursor { topic_name: name, partition_index: int(end) }));
        }
    }
    (entries, None)
}

fn describe_topic(call: &Call, topic: &Topic, numbers: Range<usize>, locations: &Locations) -> describe::ResponseTopic {
    let partitions =
        numbers.map(|number| convert(describe_partition(int(number), topic.partitions[number], locations)));
    describe::ResponseTopic {
        error_code: ErrorCode::NONE,
        name: Some(topic.name.to_string()),
        topic_id: call.topic_id(topic.id()),
        is_internal: topic.name.as_log().is_audit(),
        partitions: partitions.collect(),
        topic_authorized_operations: operations::on_topic(call, topic),
    }
}

fn describe_failure(name: String, error_code: ErrorCode) -> describe::ResponseTopic {
    describe::ResponseTopic { error_code, name: Some(name), ..Default::default() }
}

/// Converts a partition of Metadata. The lists of eligible leaders are empty, as in Kafka without that feature.
fn convert(partition: metadata::ResponsePartition) -> describe::ResponsePartition {
    describe::ResponsePartition {
        error_code: partition.error_code,
        partition_index: partition.partition_index,
        leader_id: partition.leader_id,
        leader_epoch: partition.leader_epoch,
        replica_nodes: partition.replica_nodes,
        isr_nodes: partition.isr_nodes,
        eligible_leader_replicas: Some(Vec::new()),
        last_known_elr: Some(Vec::new()),
        offline_replicas: partition.offline_replicas,
    }
}
