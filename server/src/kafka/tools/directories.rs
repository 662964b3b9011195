//! The directories of a broker. A node has one journal, which counts as its only directory.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::ready;
use quipu_kafka::{ErrorCode, alter_replica_log_dirs as alter, describe_log_dirs as describe};
use quipu_protocol::TopicName;
use quipu_protocol::access::Action;

use crate::kafka::call::{Call, int, respond};
use crate::kafka::failure::{Close, Failure};
use crate::security::Need;

/// Name of the directory. It is the same on all nodes, so that a plan which names it is valid for each of them.
const DIRECTORY: &str = "/journal";

/// Answers DescribeLogDirs with the size and the lag of this node's replicas.
pub(in crate::kafka) async fn describe_log_dirs(
    call: &Call,
    request: describe::Request,
) -> Result<describe::Response, Close> {
    if let Err(denial) = call.require_on_cluster(Need::Status(Action::Describe)).await {
        return Ok(describe::Response { error_code: denial.code, ..Default::default() });
    }
    // A request without a list asks for all partitions.
    let asks_for_all = request.topics.is_none();
    let mut requested: BTreeMap<String, BTreeSet<i32>> = BTreeMap::new();
    for topic in request.topics.unwrap_or_default() {
        requested.entry(topic.topic).or_default().extend(topic.partitions);
    }
    let is_requested = |topic: &TopicName, number: u32| {
        asks_for_all || requested.get(topic.as_str()).is_some_and(|numbers| numbers.contains(&int(number)))
    };

    call.refresh_briefly().await;
    let mut by_topic = BTreeMap::<_, Vec<_>>::new();
    for replica in call.directory.local_replicas(is_requested).await? {
        by_topic.entry(replica.topic).or_default().push(describe::ResponsePartition {
            partition_index: int(replica.number),
            partition_size: replica.bytes.cast_signed(),
            offset_lag: replica.lag.cast_signed(),
            is_future_key: false,
        });
    }
    let topics =
        by_topic.into_iter().map(|(name, partitions)| describe::ResponseTopic { name: name.to_string(), partitions });
    let mut directory =
        describe::LogDir { log_dir: DIRECTORY.to_owned(), topics: topics.collect(), ..Default::default() };
    if let Some((total, free)) = call.directory.total_and_free_bytes().await {
        directory.total_bytes = total.cast_signed();
        directory.usable_bytes = free.cast_signed();
    }
    Ok(describe::Response { results: vec![directory], ..Default::default() })
}

/// Answers AlterReplicaLogDirs. It succeeds for the node's only directory, and changes nothing.
///
/// It also succeeds for a replica that the node does not have yet, because that will be in this directory. Kafka's tool
/// would otherwise wait only 10 s for a reassignment to create it.
pub(in crate::kafka) async fn alter_replica_log_dirs(
    call: &Call,
    request: alter::Request,
) -> Result<alter::Response, Close> {
    let mut requested = Vec::new();
    for directory in request.dirs {
        let exists = directory.path == DIRECTORY;
        for topic in directory.topics {
            let partitions = topic.partitions.into_iter().map(|number| (number, exists)).collect();
            requested.push((topic.name.into(), partitions));
        }
    }

    call.refresh_briefly().await;
    let outcomes = call.operate_partitions(Need::Cluster(Action::Alter), requested, |_, exists| {
        let outcome = if exists { Ok(()) } else { Err(Failure::from_code(ErrorCode::LOG_DIR_NOT_FOUND)) };
        Box::pin(ready(outcome))
    });
    let partition =
        |partition_index, outcome| alter::ResponsePartition { partition_index, error_code: Failure::of(&outcome).code };
    let results =
        respond(outcomes.await, partition, |key, partitions| alter::ResponseTopic { topic_name: key.name, partitions });
    Ok(alter::Response { results, throttle_time_ms: 0 })
}
