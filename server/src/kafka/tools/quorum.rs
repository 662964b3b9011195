//! The catalog's group, in the place of Kafka's quorum of controllers.
//!
//! An offset is the index of an entry. Like Kafka's, each end is that of the next entry.

use std::time::Duration;

use quipu_kafka::{ErrorCode, Uuid, describe_quorum as describe};
use quipu_node::{Quorum, QuorumReplica};

use crate::kafka::call::{Call, int};
use crate::kafka::failure::{Close, Failure};

/// The topic under which Kafka describes its quorum, as partition 0.
const METADATA_TOPIC: &str = "__cluster_metadata";
/// Name of the listener on which nodes speak to each other.
const PEERS_LISTENER: &str = "QUIPU";

/// Answers DescribeQuorum.
pub(in crate::kafka) async fn describe_quorum(
    call: &Call,
    request: describe::Request,
) -> Result<describe::Response, Close> {
    let refused = |Failure { code, message }| {
        Ok(describe::Response { error_code: code, error_message: message, ..Default::default() })
    };
    let partition_zero = vec![describe::RequestPartition { partition_index: 0 }];
    if request.topics != [describe::RequestTopic { topic_name: METADATA_TOPIC.to_owned(), partitions: partition_zero }]
    {
        let reason = format!("expected only partition 0 of {METADATA_TOPIC}");
        return refused(Failure::new(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, reason));
    }
    let quorum = match Box::pin(call.services.describe_quorum(call.sender.clone())).await {
        Ok(quorum) => quorum,
        Err(error) => return refused(Failure::of_operation(error)),
    };

    let partitions = vec![describe_partition(&quorum, call.clock().wall().get())];
    let topics = vec![describe::ResponseTopic { topic_name: METADATA_TOPIC.to_owned(), partitions }];
    let voters = quorum.replicas.iter().filter(|replica| replica.is_voter);
    Ok(describe::Response { topics, nodes: voters.map(describe_node).collect(), ..Default::default() })
}

/// Describes the group at the time `now`, in ms since 1970.
fn describe_partition(quorum: &Quorum, now: i64) -> describe::ResponsePartition {
    let mut partition = describe::ResponsePartition {
        leader_id: int(quorum.leader.get()),
        leader_epoch: int(quorum.term.get()),
        high_watermark: end_after(quorum.committed_index),
        ..Default::default()
    };
    for replica in &quorum.replicas {
        let list = if replica.is_voter { &mut partition.current_voters } else { &mut partition.observers };
        list.push(describe_replica(replica, now));
    }
    partition
}

/// Describes a replica. Its end and its times are −1 where they are unknown.
fn describe_replica(replica: &QuorumReplica, now: i64) -> describe::Replica {
    let ago = |age: Duration| now.saturating_sub(i64::try_from(age.as_millis()).unwrap_or(i64::MAX));
    let caught_up = replica.progress.filter(|progress| progress.is_caught_up);
    describe::Replica {
        replica_id: int(replica.node.get()),
        replica_directory_id: Uuid(replica.disk.get().into()),
        log_end_offset: replica.progress.map_or(-1, |progress| end_after(progress.last_index)),
        last_fetch_timestamp: replica.progress.map_or(-1, |progress| ago(progress.age)),
        last_caught_up_timestamp: caught_up.map_or(-1, |progress| ago(progress.age)),
    }
}

fn describe_node(replica: &QuorumReplica) -> describe::Node {
    let (host, port) = replica.address.rsplit_once(':').unwrap_or_default();
    let listener = describe::Listener {
        name: PEERS_LISTENER.to_owned(),
        host: host.trim_matches(['[', ']']).to_owned(),
        port: port.parse().unwrap_or_default(),
    };
    describe::Node { node_id: int(replica.node.get()), listeners: vec![listener] }
}

const fn end_after(index: u64) -> i64 {
    index.cast_signed().saturating_add(1)
}
