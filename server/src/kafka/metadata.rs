//! Requests by which a client finds its way: versions, brokers, leaders and coordinators.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quipu_kafka::{
    ApiKey, ErrorCode, RequestHeader, Uuid, api_versions, describe_cluster, describe_log_dirs as dirs,
    encode_api_versions, find_coordinator, metadata,
};
use quipu_node::{Broker, Locations};
use quipu_protocol::access::Action;
use quipu_protocol::{LogId, NodeId};
use quipu_state::Topic;

use super::call::{Call, TopicKey, int};
use super::configs::Defaults;
use super::failure::{Close, Failure};
use super::topics;
use crate::services::{GroupHandle, check_not_internal_to_kafka};

/// Longest time for which unknown topics delay the others of a request.
const UNKNOWN_TOPIC_WAIT: Duration = Duration::from_millis(500);

/// Kafka's operations on a topic, each as the number of its bit, and the action that allows it.
const OPERATIONS: [(u8, Action); 8] = [
    (3, Action::Read),
    (4, Action::Append),
    (5, Action::Create),
    (6, Action::Delete),
    (7, Action::Alter),
    (8, Action::Monitor),
    (10, Action::Monitor),
    (11, Action::Alter),
];

/// Does not decode the request, which may have a newer version: the client then steps down.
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
    encode_api_versions(header, &response, &[("group.version", 1), ("transaction.version", 2)])
}

pub(super) async fn metadata(call: &Call, request: metadata::Request) -> Result<metadata::Response, Close> {
    call.refresh_briefly().await;
    let creates_on_first_use = Defaults::of(call).creates_on_first_use;
    let mut found = Vec::new();
    match request.topics.filter(|topics| call.header.version > 0 || !topics.is_empty()) {
        None => found.extend(call.directory.topics().await?.into_iter().map(Ok)),
        Some(asked) => {
            let mut seen = BTreeSet::new();
            // Only the catalog's leader can confirm that a topic is unknown. The other topics do not wait for a slow one.
            let deadline = (asked.len() > 1).then(|| call.clock().monotonic() + UNKNOWN_TOPIC_WAIT);
            for topic in asked {
                let name = topic.name.filter(|name| !name.is_empty());
                let key = name.map_or(TopicKey { name: String::new(), id: topic.topic_id.0 }, TopicKey::from);
                if seen.insert(key.clone()) {
                    let may_create = creates_on_first_use
                        && request.allow_auto_topic_creation
                        && check_not_internal_to_kafka(&key.name).is_ok();
                    found
                        .push(find_or_create(call, &key, may_create, deadline).await.map_err(|failure| (key, failure)));
                }
            }
        }
    }
    let logs = found.iter().flatten().flat_map(|topic| &topic.partitions).copied().collect();
    let locations = locate(call, &logs).await?;
    let describe = |found: Result<Arc<Topic>, (TopicKey, Failure)>| match found {
        Ok(topic) => metadata::ResponseTopic {
            error_code: ErrorCode::NONE,
            name: Some(topic.name.to_string()),
            topic_id: call.topic_id(topic.id()),
            is_internal: topic.name.as_log().is_audit(),
            partitions: (0..).zip(&topic.partitions).map(|(number, log)| partition(number, *log, &locations)).collect(),
            topic_authorized_operations: if request.include_topic_authorized_operations {
                OPERATIONS.iter().map(|(bit, action)| i32::from(call.directory.may(*action, &topic)) << bit).sum()
            } else {
                i32::MIN
            },
        },
        Err((key, failure)) => metadata::ResponseTopic {
            error_code: failure.or_retry_with(ErrorCode::LEADER_NOT_AVAILABLE).code,
            name: (key.id == 0).then_some(key.name),
            topic_id: Uuid(key.id),
            ..Default::default()
        },
    };
    Ok(metadata::Response {
        brokers: locations.brokers.iter().map(broker).collect(),
        cluster_id: Some(call.cluster().to_string()),
        controller_id: controller(&locations),
        cluster_authorized_operations: if request.include_cluster_authorized_operations {
            cluster_operations(call)
        } else {
            i32::MIN
        },
        topics: found.into_iter().map(describe).collect(),
        ..Default::default()
    })
}

async fn find_or_create(
    call: &Call,
    key: &TopicKey,
    may_create: bool,
    deadline: Option<Duration>,
) -> Result<Arc<Topic>, Failure> {
    let found = match deadline {
        None => call.topic(key).await,
        Some(deadline) => {
            let left = deadline.saturating_sub(call.clock().monotonic());
            // A known topic is found without a wait, and so also after the deadline.
            let found = call.clock().timeout(left, tokio::task::unconstrained(call.topic(key))).await;
            found.unwrap_or_else(|_| Err(Failure::new(ErrorCode::LEADER_NOT_AVAILABLE, "the catalog's leader is slow")))
        }
    };
    match found {
        Err(Failure { code: ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, .. }) if may_create => {
            let created =
                Box::pin(call.services.create_topic(call.sender.clone(), topics::with_defaults(call, &key.name))).await;
            // Another client may have created it meanwhile.
            call.topic(key).await.map_err(|unknown| created.err().map_or(unknown, Failure::from))
        }
        found => found,
    }
}

/// A node that has lost its cluster would name only itself, and its clients would forget all others.
async fn locate(call: &Call, groups: &BTreeSet<LogId>) -> Result<Locations, Close> {
    let locations = Some(call.directory.locate(groups).await).filter(|locations| locations.has_majority);
    locations.ok_or_else(|| {
        Close("this node reaches no majority of the cluster: the client has to ask another one".to_owned())
    })
}

fn partition(partition_index: i32, log: LogId, locations: &Locations) -> metadata::ResponsePartition {
    let location = locations.logs.get(&log).cloned().unwrap_or_default();
    let leader = location.leader.filter(|node| locations.brokers.contains_key(node));
    let number = |node: &NodeId| int(node.get());
    metadata::ResponsePartition {
        error_code: leader.map_or(ErrorCode::LEADER_NOT_AVAILABLE, |_| ErrorCode::NONE),
        partition_index,
        leader_id: leader.as_ref().map_or(-1, number),
        replica_nodes: location.replicas.iter().map(number).collect(),
        isr_nodes: location.in_sync.iter().map(number).collect(),
        offline_replicas: location
            .replicas
            .iter()
            .filter(|node| !locations.brokers.contains_key(node))
            .map(number)
            .collect(),
        ..Default::default()
    }
}

fn broker((node, broker): (&NodeId, &Broker)) -> metadata::Broker {
    let (host, port) = broker.address.rsplit_once(':').unwrap_or_default();
    metadata::Broker {
        node_id: int(node.get()),
        host: host.trim_matches(['[', ']']).to_owned(),
        port: port.parse().unwrap_or_default(),
        rack: Some(broker.zone.clone()).filter(|zone| !zone.is_empty()),
    }
}

/// Every user may describe the cluster and its settings (bits 8 and 10). An administrator has all operations.
fn cluster_operations(call: &Call) -> i32 {
    let bits: &[u8] = if call.directory.is_administrator() { &[5, 7, 8, 9, 10, 11, 12] } else { &[8, 10] };
    bits.iter().map(|bit| 1 << bit).sum()
}

/// Every node accepts administrative requests. All name the first one that answers.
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
            cluster_operations(call)
        } else {
            i32::MIN
        },
        ..response
    })
}

/// The journal counts as one directory.
pub(super) async fn describe_log_dirs(call: &Call, request: dirs::Request) -> Result<dirs::Response, Close> {
    let asked: Option<BTreeMap<String, BTreeSet<i32>>> = request
        .topics
        .map(|topics| topics.into_iter().map(|topic| (topic.topic, topic.partitions.into_iter().collect())).collect());
    let mut topics = Vec::new();
    for (name, sizes) in call.directory.local_sizes().await? {
        let is_asked = |number| {
            asked.as_ref().is_none_or(|asked| asked.get(name.as_str()).is_some_and(|numbers| numbers.contains(&number)))
        };
        let partition = |(number, bytes): (u32, u64)| dirs::ResponsePartition {
            partition_index: int(number),
            partition_size: bytes.cast_signed(),
            ..Default::default()
        };
        let partitions: Vec<_> =
            sizes.into_iter().map(partition).filter(|partition| is_asked(partition.partition_index)).collect();
        if !partitions.is_empty() {
            topics.push(dirs::ResponseTopic { name: name.to_string(), partitions });
        }
    }
    let directory = dirs::LogDir { log_dir: "/journal".to_owned(), topics, ..Default::default() };
    Ok(dirs::Response { results: vec![directory], ..Default::default() })
}

pub(super) async fn find_coordinator(
    call: &Call,
    request: find_coordinator::Request,
) -> Result<find_coordinator::Response, Close> {
    let mut found = Vec::new();
    for key in if call.header.version < 4 { vec![request.key] } else { request.coordinator_keys } {
        let coordinator = match request.key_type {
            0 => GroupHandle::coordinator(&call.directory, &key).await.map_err(Failure::of_group),
            1 => async { call.transaction(&key).await?.coordinator().await.map_err(Failure::of_transaction) }.await,
            other => Err(Failure::new(ErrorCode::INVALID_REQUEST, format!("unsupported type of coordinator {other}"))),
        };
        found.push((key, coordinator));
    }
    let groups = found.iter().flat_map(|(_, id)| id).copied().collect();
    let locations = locate(call, &groups).await?;
    let describe = |(key, id): (String, Result<LogId, Failure>)| {
        let leader = |id| locations.brokers.get_key_value(&locations.logs.get(&id)?.leader?).map(broker);
        let leader = id.and_then(|id| {
            leader(id).ok_or_else(|| Failure::new(ErrorCode::COORDINATOR_NOT_AVAILABLE, "it has no leader"))
        });
        let Failure { code: error_code, message: error_message } = Failure::of(&leader);
        let (node_id, host, port) =
            leader.map_or((-1, String::new(), -1), |broker| (broker.node_id, broker.host, broker.port));
        find_coordinator::Coordinator { key, node_id, host, port, error_code, error_message }
    };
    let coordinators: Vec<_> = found.into_iter().map(describe).collect();
    let find_coordinator::Coordinator { node_id, host, port, error_code, error_message, .. } =
        coordinators.first().cloned().unwrap_or_default();
    Ok(find_coordinator::Response { throttle_time_ms: 0, error_code, error_message, node_id, host, port, coordinators })
}
