//! The requests with which an operator uses Kafka's tools. The checks of moves judge their effects.

use quipu_kafka::{ErrorCode, alter_partition_reassignments as reassign, elect_leaders};

use super::Client;
use super::connection::Connection;
use crate::workloads::Context;

/// Returns true if the nodes of this run speak Kafka's protocol.
pub(in crate::workloads) fn is_available(context: &Context) -> bool {
    !context.shared.kafka.lock().topic_ids.is_empty()
}

/// Reassigns the plain log `name` to `replicas` random nodes, cancels its reassignment, or elects its preferred leader.
/// Returns true if the request has succeeded.
pub(in crate::workloads) async fn relocate(context: &Context, name: &str, replicas: usize) -> Option<bool> {
    let client = &Client { context, pause_ms: 0 };
    let mut connection = Connection::to_any_node(client).await?;
    if client.once_in(4) {
        let topics = vec![elect_leaders::RequestTopic { topic: name.to_owned(), partitions: vec![0] }];
        let request = elect_leaders::Request { topic_partitions: Some(topics), ..Default::default() };
        let response = connection.call(&request).await?;
        return Some(response.replica_election_results[0].partition_result[0].error_code == ErrorCode::NONE);
    }

    let mut candidates: Vec<i32> = (1..).take(context.addresses.len()).collect();
    let mut target = Vec::new();
    while target.len() < replicas && !candidates.is_empty() {
        target.push(candidates.swap_remove(client.position(candidates.len())));
    }
    let cancels = client.once_in(3);
    let partitions = vec![reassign::RequestPartition { partition_index: 0, replicas: (!cancels).then_some(target) }];
    let topics = vec![reassign::RequestTopic { name: name.to_owned(), partitions }];
    let response = connection.call(&reassign::Request { topics, ..Default::default() }).await?;
    Some(response.responses.first()?.partitions[0].error_code == ErrorCode::NONE)
}
