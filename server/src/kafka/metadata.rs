//! Requests that describe the cluster to a client: versions, brokers and leaders.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quipu_kafka::{
    ApiKey, ErrorCode, RequestHeader, Uuid, api_versions, describe_cluster, encode_api_versions, metadata,
};
use quipu_node::{Broker, Locations};
use quipu_protocol::{LogId, NodeId};
use quipu_state::{LeaderEpoch, Topic};

use super::call::{Call, TopicKey, int};
use super::configs::Defaults;
use super::failure::{Close, Failure};
use super::leader_epochs::NO_EPOCH;
use super::operations::{self, NOT_ASKED};
use super::topics;
use crate::services::check_not_internal_to_kafka;

/// Longest time that a request for several topics waits to confirm that some of them do not exist.
const UNKNOWN_TOPIC_WAIT: Duration = Duration::from_millis(500);

/// The features that ApiVersions reports, each with its only level.
///
/// Clients choose their protocols for groups and transactions by the first and the last one. `metadata.version` has no
/// meaning inside Quipu. Tools derive Kafka's version from it, and 27 is that of Kafka 4.1, whose requests we speak.
/// Only tools look at `share.version`, whose level 2 stands for share groups with dead letters.
pub(super) const FEATURES: [(&str, i16); 4] =
    [("group.version", 1), ("metadata.version", 27), ("share.version", 2), ("transaction.version", 2)];

/// A topic of a Metadata request, or the reason why it cannot be described.
type Found = Result<Arc<Topic>, (TopicKey, Failure)>;

/// Answers ApiVersions without decoding the request, which may have a newer version. The client then repeats it in a
/// version that the response lists.
pub(super) fn api_versions(header: &RequestHeader) -> Vec<Bytes> {
    let version = |key: ApiKey| api_versions::ApiVersion {
        api_key: key.code(),
        // librdkafka compresses only if version 0 is offered (KAFKA-18659).
        min_version: if key == ApiKey::Produce { 0 } else { *key.versions().start() },
        max_version: *key.versions().end(),
    };
    let is_known = ApiKey::ApiVersions.versions().contains(&header.version);
    let error_code = if is_known { ErrorCode::NONE } else { ErrorCode::UNSUPPORTED_VERSION };
    let response =
        api_versions::Response { error_code, api_keys: ApiKey::ALL.map(version).into(), throttle_time_ms: 0 };
    encode_api_versions(header, &response, &FEATURES)
}

/// Answers Metadata.
///
/// 1. The topics are found, and created on their first use if that is allowed.
/// 2. The leaders and replicas of all their partitions are located at once.
/// 3. If a topic was deleted meanwhile, both steps are repeated once.
/// 4. Each topic is described.
pub(super) async fn metadata(call: &Call, request: metadata::Request) -> Result<metadata::Response, Close> {
    call.refresh_briefly().await;
    let may_create = Defaults::of(call).creates_on_first_use && request.allow_auto_topic_creation;
    // Version 0 cannot send null, and asks for all topics with an empty list.
    let requested = request.topics.filter(|topics| call.header.version > 0 || !topics.is_empty());
    let keys: Option<Vec<TopicKey>> =
        requested.map(|topics| topics.into_iter().map(|topic| key_of(topic.name, topic.topic_id)).collect());

    let mut found = find_requested(call, keys.as_deref(), may_create).await?;
    let logs = partitions_of(&found);
    let mut locations = locate(call, &logs).await?;
    // A deleted topic would seem to have lost its leaders. librdkafka then reports that instead of the deletion.
    if logs.iter().any(|log| !locations.logs.contains_key(log)) {
        found = find_requested(call, keys.as_deref(), may_create).await?;
        locations = locate(call, &partitions_of(&found)).await?;
    }

    let mut topics = Vec::new();
    for found in found {
        let described = match found {
            Ok(topic) => {
                let mut described = describe_topic(call, &topic, &locations);
                if request.include_topic_authorized_operations {
                    described.topic_authorized_operations = operations::on_topic(call, &topic);
                }
                described
            }
            Err((key, failure)) => describe_failure(key, failure),
        };
        topics.push(described);
    }
    let cluster_authorized_operations =
        if request.include_cluster_authorized_operations { operations::on_cluster(call) } else { NOT_ASKED };
    Ok(metadata::Response {
        brokers: locations.brokers.iter().map(broker).collect(),
        cluster_id: Some(call.cluster().to_string()),
        controller_id: controller(&locations),
        cluster_authorized_operations,
        topics,
        ..Default::default()
    })
}

/// Identifies a topic of a Metadata request. Its id counts only if it has no name.
fn key_of(name: Option<String>, Uuid(id): Uuid) -> TopicKey {
    match name {
        Some(name) if !name.is_empty() => TopicKey::from(name),
        _ => TopicKey { name: String::new(), id },
    }
}

/// Looks up the topics with `keys`. Without keys, it returns all topics that the sender may see.
async fn find_requested(call: &Call, keys: Option<&[TopicKey]>, may_create: bool) -> Result<Vec<Found>, Close> {
    match keys {
        None => Ok(call.directory.topics().await?.into_iter().map(Ok).collect()),
        Some(keys) => Ok(find_all(call, keys.to_vec(), may_create).await),
    }
}

/// Returns the partitions of all topics that were found.
fn partitions_of(found: &[Found]) -> BTreeSet<LogId> {
    found.iter().flatten().flat_map(|topic| &topic.partitions).copied().collect()
}

/// Looks up the topics in the order of `keys`, and skips repeated ones. Creates missing topics if `may_create` is true.
async fn find_all(call: &Call, keys: Vec<TopicKey>, may_create: bool) -> Vec<Found> {
    // Only the catalog's leader can confirm that a topic is unknown. The other topics do not wait for a slow leader.
    let deadline = (keys.len() > 1).then(|| call.clock().monotonic() + UNKNOWN_TOPIC_WAIT);
    let mut seen = BTreeSet::new();
    let mut all_found = Vec::new();
    for key in keys {
        let is_new = seen.insert(key.clone());
        if !is_new {
            continue;
        }
        let mut found = find(call, &key, deadline).await;
        let is_unknown = matches!(found, Err(Failure { code: ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, .. }));
        if is_unknown && may_create && check_not_internal_to_kafka(&key.name).is_ok() {
            found = create_on_first_use(call, &key).await;
        }
        all_found.push(found.map_err(|failure| (key, failure)));
    }
    all_found
}

/// Finds a topic. Gives up at the monotonic time `deadline`.
async fn find(call: &Call, key: &TopicKey, deadline: Option<Duration>) -> Result<Arc<Topic>, Failure> {
    let Some(deadline) = deadline else { return call.topic(key).await };
    let time_left = deadline.saturating_sub(call.clock().monotonic());
    // `unconstrained` keeps the runtime from interrupting the lookup. A known topic is therefore found at the first
    // poll, even after the deadline.
    match call.clock().timeout(time_left, tokio::task::unconstrained(call.topic(key))).await {
        Ok(found) => found,
        Err(_) => Err(Failure::new(ErrorCode::LEADER_NOT_AVAILABLE, "the catalog's leader is slow")),
    }
}

/// Creates a topic with the cluster's defaults, and returns it.
async fn create_on_first_use(call: &Call, key: &TopicKey) -> Result<Arc<Topic>, Failure> {
    let request = topics::with_defaults(call, &key.name);
    let created = Box::pin(call.services.create_topic(call.sender.clone(), request)).await;
    // The topic may exist even after a failure, because another client may have created it meanwhile.
    let found = call.topic(key).await;
    match (found, created) {
        (Err(_), Err(not_created)) => Err(not_created.into()),
        (found, _) => found,
    }
}

/// Locates the leaders of the Raft groups `groups`.
///
/// Closes the connection if this node cannot reach a majority. Its response would list only itself as a broker, and the
/// client would then discard the addresses of all other nodes.
pub(super) async fn locate(call: &Call, groups: &BTreeSet<LogId>) -> Result<Locations, Close> {
    let locations = call.locate(groups).await;
    if !locations.has_majority {
        return Err(Close(
            "this node reaches no majority of the cluster: the client has to ask another one".to_owned(),
        ));
    }
    Ok(locations)
}

fn describe_topic(call: &Call, topic: &Topic, locations: &Locations) -> metadata::ResponseTopic {
    let numbered = (0..).zip(&topic.partitions);
    metadata::ResponseTopic {
        error_code: ErrorCode::NONE,
        name: Some(topic.name.to_string()),
        topic_id: call.topic_id(topic.id()),
        is_internal: topic.name.as_log().is_audit(),
        partitions: numbered.map(|(number, log)| describe_partition(number, *log, locations)).collect(),
        topic_authorized_operations: NOT_ASKED,
    }
}

fn describe_failure(key: TopicKey, failure: Failure) -> metadata::ResponseTopic {
    metadata::ResponseTopic {
        error_code: failure.or_retry_with(ErrorCode::LEADER_NOT_AVAILABLE).code,
        name: (key.id == 0).then_some(key.name),
        topic_id: Uuid(key.id),
        ..Default::default()
    }
}

pub(super) fn describe_partition(
    partition_index: i32,
    log: LogId,
    locations: &Locations,
) -> metadata::ResponsePartition {
    let location = locations.logs.get(&log).cloned().unwrap_or_default();
    let is_available = |node: &NodeId| locations.brokers.contains_key(node);
    let number = |node: &NodeId| int(node.get());
    let leader = location.leader.filter(is_available);
    let offline = location.replicas.iter().filter(|node| !is_available(node));
    metadata::ResponsePartition {
        error_code: if leader.is_some() { ErrorCode::NONE } else { ErrorCode::LEADER_NOT_AVAILABLE },
        partition_index,
        leader_id: leader.as_ref().map_or(-1, number),
        leader_epoch: location.leader_epoch.map_or(NO_EPOCH, LeaderEpoch::get),
        replica_nodes: location.replicas.iter().map(number).collect(),
        isr_nodes: location.in_sync.iter().map(number).collect(),
        offline_replicas: offline.map(number).collect(),
    }
}

/// Converts a node to a broker of a response. The node's zone becomes the broker's rack.
pub(super) fn broker((node, broker): (&NodeId, &Broker)) -> metadata::Broker {
    let (host, port) = broker.address.rsplit_once(':').unwrap_or_default();
    metadata::Broker {
        node_id: int(node.get()),
        host: host.trim_matches(['[', ']']).to_owned(),
        port: port.parse().unwrap_or_default(),
        rack: Some(broker.zone.clone()).filter(|zone| !zone.is_empty()),
    }
}

/// Chooses the node to which clients send administrative requests. Every node accepts them, so the reachable node with
/// the lowest id is named. Returns -1 if there is none.
fn controller(locations: &Locations) -> i32 {
    let first = locations.brokers.iter().find(|(_, broker)| !broker.is_late);
    first.map_or(-1, |(node, _)| int(node.get()))
}

pub(super) async fn describe_cluster(
    call: &Call,
    request: describe_cluster::Request,
) -> Result<describe_cluster::Response, Close> {
    let response = describe_cluster::Response::default();
    if request.endpoint_type != response.endpoint_type {
        let error_message = Some("Quipu has no separate controllers: use bootstrap.servers".to_owned());
        return Ok(describe_cluster::Response {
            error_code: ErrorCode::MISMATCHED_ENDPOINT_TYPE,
            error_message,
            ..response
        });
    }
    let locations = locate(call, &BTreeSet::new()).await?;
    let brokers = locations.brokers.iter().map(broker);
    let brokers = brokers.map(|broker| describe_cluster::Broker {
        broker_id: broker.node_id,
        host: broker.host,
        port: broker.port,
        rack: broker.rack,
        is_fenced: false,
    });
    Ok(describe_cluster::Response {
        cluster_id: call.cluster().to_string(),
        controller_id: controller(&locations),
        brokers: brokers.collect(),
        cluster_authorized_operations: if request.include_cluster_authorized_operations {
            operations::on_cluster(call)
        } else {
            NOT_ASKED
        },
        ..response
    })
}
