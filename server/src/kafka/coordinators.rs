//! FindCoordinator, which tells a client the node that serves a consumer group or a transactional id.
//!
//! In Quipu, a coordinator is a Raft group that stores many groups and ids. The client is sent to that Raft group's
//! leader.

use quipu_kafka::{ErrorCode, find_coordinator, metadata};
use quipu_node::Locations;
use quipu_protocol::LogId;
use quipu_protocol::access::Action;

use super::call::Call;
use super::failure::{Close, Failure};
use super::metadata::{broker, locate};
use crate::services::ConsumerGroupHandle;

/// Values of the field `key_type` of FindCoordinator.
const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;

/// Answers FindCoordinator with the leader of each key's coordinator.
pub(super) async fn find_coordinator(
    call: &Call,
    request: find_coordinator::Request,
) -> Result<find_coordinator::Response, Close> {
    // Before version 4, a request has one key, and the response has its coordinator at the top level.
    let keys = if call.header.version < 4 { vec![request.key] } else { request.coordinator_keys };
    let mut found = Vec::new();
    for key in keys {
        let coordinator = coordinator_of(call, request.key_type, &key).await;
        found.push((key, coordinator));
    }

    let ids = found.iter().filter_map(|(_, coordinator)| coordinator.as_ref().ok()).copied().collect();
    let locations = locate(call, &ids).await?;

    let mut coordinators = Vec::new();
    for (key, coordinator) in found {
        let leader = coordinator.and_then(|id| leader_of(id, &locations));
        coordinators.push(describe_coordinator(key, leader));
    }
    let find_coordinator::Coordinator { node_id, host, port, error_code, error_message, .. } =
        coordinators.first().cloned().unwrap_or_default();
    Ok(find_coordinator::Response { throttle_time_ms: 0, error_code, error_message, node_id, host, port, coordinators })
}

/// Returns the coordinator that stores the consumer group or the transactional id `key`.
async fn coordinator_of(call: &Call, key_type: i8, key: &str) -> Result<LogId, Failure> {
    match key_type {
        GROUP => {
            ConsumerGroupHandle::coordinator(&call.directory, Action::Describe, key).await.map_err(Failure::of_group)
        }
        TRANSACTION => {
            let transaction = call.visible_transaction(key).await?;
            transaction.coordinator().await.map_err(Failure::of_transaction)
        }
        other => Err(Failure::new(ErrorCode::INVALID_REQUEST, format!("unsupported type of coordinator {other}"))),
    }
}

/// Returns the broker that leads `coordinator`. Fails if there is no leader, or its node is not available.
fn leader_of(coordinator: LogId, locations: &Locations) -> Result<metadata::Broker, Failure> {
    let leader = locations.logs.get(&coordinator).and_then(|location| location.leader);
    match leader.and_then(|node| locations.brokers.get_key_value(&node)) {
        Some(available) => Ok(broker(available)),
        None => Err(Failure::new(ErrorCode::COORDINATOR_NOT_AVAILABLE, "it has no leader")),
    }
}

fn describe_coordinator(key: String, leader: Result<metadata::Broker, Failure>) -> find_coordinator::Coordinator {
    let Failure { code: error_code, message: error_message } = Failure::of(&leader);
    let nobody = metadata::Broker { node_id: -1, host: String::new(), port: -1, rack: None };
    let metadata::Broker { node_id, host, port, .. } = leader.unwrap_or(nobody);
    find_coordinator::Coordinator { key, node_id, host, port, error_code, error_message }
}
