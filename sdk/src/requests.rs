//! Requests that several operations use.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use quipu_protocol::v1::cluster_client::ClusterClient;
use quipu_protocol::v1::node_status::State;
use quipu_protocol::v1::records_client::RecordsClient;
use quipu_protocol::{LogName, NodeId, Offset, OffsetRange, Timestamp, v1};
use tonic::Status;

use crate::cluster::{CallError, Cluster, NodeResponse, Target};
use crate::wire::{FromMessage, TryFromMessage};
use crate::{Consistency, OffsetAt, RequestError, Staleness};

/// Longest wait for the status of further nodes. Each of them waits a second for its silent peers.
const SECOND_OPINION_TIMEOUT: Duration = Duration::from_secs(2);

/// Requests the status of all nodes, and caches their addresses.
///
/// A node with an empty data directory knows no nodes. Its answer counts only as long as no other has named a cluster.
pub(crate) async fn status(cluster: &Arc<Cluster>) -> Result<v1::StatusResponse, CallError> {
    let call = |channel| async {
        let response = ClusterClient::new(channel).status(v1::StatusRequest::default()).await?;
        if response.get_ref().cluster_id == 0 && cluster.id().is_some() {
            return Err(Status::unavailable("the node has an empty data directory, and has not joined a cluster"));
        }
        Ok(response)
    };
    let answer = cluster.call(Target::Any, call).await?;
    let learned = cluster.on_status(&answer.address, &answer.value);
    learned.map_err(|mismatch| CallError::GivenUp(mismatch.into()))?;
    Ok(answer.value)
}

/// Requests the status from a node that reaches a majority, if there is one.
///
/// A node that is cut off reports all others as down, although they may work well. So if the first answer has no
/// majority of nodes that are up, the others are asked for their own view.
pub(crate) async fn status_of_majority(cluster: &Arc<Cluster>) -> Result<v1::StatusResponse, CallError> {
    let first = status(cluster).await?;
    if first.cluster_id == 0 {
        // Its list of nodes is empty, so that every check of all nodes would pass.
        return Err(CallError::GivenUp(RequestError::NoCluster));
    }
    if reaches_majority(&first) {
        return Ok(first);
    }
    let ask = |node: &v1::NodeStatus| {
        let call = |channel| async { ClusterClient::new(channel).status(v1::StatusRequest::default()).await };
        cluster.call_within(SECOND_OPINION_TIMEOUT, Target::Node(NodeId::new(node.id)), call)
    };
    let mut answers: FuturesUnordered<_> = nodes_down(&first).map(ask).collect();
    let of_majority = async {
        while let Some(answer) = answers.next().await {
            if let Ok(NodeResponse { value, .. }) = answer
                && reaches_majority(&value)
            {
                return Some(value);
            }
        }
        None
    };
    let second = cluster.environment.clock.timeout(SECOND_OPINION_TIMEOUT, of_majority).await;
    Ok(second.ok().flatten().unwrap_or(first))
}

fn nodes_down(status: &v1::StatusResponse) -> impl Iterator<Item = &v1::NodeStatus> {
    status.nodes.iter().filter(|node| node.state() == State::Down)
}

/// Returns true if the sender of `status` has a cluster, and reaches more than half of its nodes.
fn reaches_majority(status: &v1::StatusResponse) -> bool {
    status.cluster_id != 0 && 2 * nodes_down(status).count() < status.nodes.len()
}

/// Offsets of a log that can be read.
pub(crate) struct Offsets {
    /// The log's id.
    pub(crate) log_id: u64,
    pub(crate) range: OffsetRange,
    pub(crate) stable_end: Offset,
    /// Set for local reads.
    pub(crate) staleness: Option<Staleness>,
}

/// Requests the readable offsets of `log` from `target`. Unless `log_id` is 0, fails if the log has
/// another id.
pub(crate) async fn offsets(
    cluster: &Arc<Cluster>,
    target: Target,
    log: &LogName,
    log_id: u64,
    consistency: Consistency,
) -> Result<Offsets, CallError> {
    let request = || v1::OffsetsRequest { log: log.to_string(), consistency: consistency.on_wire().into(), log_id };
    let call = |channel| async { RecordsClient::new(channel).offsets(request()).await };
    let NodeResponse { address, value } = cluster.call(target, call).await?;
    if value.start > value.end {
        let violation = format!("the log starts at {} and ends at {}", value.start, value.end);
        return Err(CallError::GivenUp(RequestError::Protocol { address, violation }));
    }
    let range = OffsetRange::new(Offset::new(value.start), Offset::new(value.end));
    Ok(Offsets {
        log_id: value.log_id,
        range,
        stable_end: Offset::new(value.stable_end),
        staleness: value.staleness.map(FromMessage::of),
    })
}

/// Requests the first record of `log` at or after `at` from `target`. Also returns the log's id.
/// Unless `log_id` is 0, fails if the log has another id.
pub(crate) async fn offset_at(
    cluster: &Arc<Cluster>,
    target: Target,
    log: &LogName,
    log_id: u64,
    at: Timestamp,
    consistency: Consistency,
) -> Result<(u64, OffsetAt), CallError> {
    let request = || v1::OffsetAtRequest {
        log: log.to_string(),
        timestamp: at.get(),
        consistency: consistency.on_wire().into(),
        log_id,
    };
    let call = |channel| async { RecordsClient::new(channel).offset_at(request()).await };
    let NodeResponse { address, value } = cluster.call(target, call).await?;
    if value.offset > value.end || value.timestamp.is_some_and(|timestamp| timestamp < at.get()) {
        let violation = format!("offset {} of {} was named for {}", value.offset, value.end, at.get());
        return Err(CallError::GivenUp(RequestError::Protocol { address, violation }));
    }
    let found = OffsetAt { offset: Offset::new(value.offset), timestamp: value.timestamp.map(Timestamp::new) };
    Ok((value.log_id, found))
}

/// Converts a response, and returns an error if it is malformed.
pub(crate) fn decode<M, T: TryFromMessage<M>>(answer: NodeResponse<M>) -> Result<T, RequestError> {
    let address = answer.address;
    T::of(answer.value).map_err(|malformed| RequestError::Protocol { address, violation: malformed.to_string() })
}
