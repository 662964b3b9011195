//! Drains and removals of nodes, moves of replicas, and transfers of leaderships.

use quipu_node::{PlacementError, TransferError};
use quipu_protocol::{Incarnation, LogId, LogName, NodeId, v1};
use quipu_raft::BarrierError;

use super::log::Log;
use super::permit::Permit;
use super::{error_mapping, parse, parse_optional};

pub(super) async fn describe_placement(
    permit: &Permit,
    request: v1::DescribePlacementRequest,
) -> Result<v1::DescribePlacementResponse, v1::Error> {
    let log = parse_optional::<LogName>("log", &request.log)?;
    let mut answer = permit.node().placement().describe(log.as_ref()).await.map_err(of_placement_error)?;
    answer.moves.retain(|moving| permit.caller().sees_group(&moving.name));
    if let Some(blocked) = &mut answer.blocked {
        blocked.first.retain(|group| permit.caller().sees_group(&group.name));
    }
    Ok(answer)
}

pub(super) async fn change_node(
    permit: &Permit,
    request: v1::ChangeNodeRequest,
) -> Result<v1::PlacementChanged, v1::Error> {
    let unknown = |_| v1::Error::invalid_argument("phase", format!("{} is unknown", request.phase));
    let phase = request.phase.try_into().map_err(unknown)?;
    let successor = (request.successor != 0).then(|| NodeId::new(request.successor));
    answer(permit.node().placement().change_node(NodeId::new(request.node), phase, successor).await)
}

/// Returns the Raft groups that would lack a majority if the request's nodes stopped.
pub(super) async fn may_stop(permit: &Permit, request: v1::MayStopRequest) -> Result<v1::MayStopResponse, v1::Error> {
    let nodes = request.nodes.into_iter().map(NodeId::new).collect();
    let mut answer = permit.node().placement().may_stop(&nodes).await.map_err(of_placement_error)?;
    for groups in [&mut answer.without_majority, &mut answer.interrupted].into_iter().flatten() {
        groups.first.retain(|group| permit.caller().sees_group(&group.name));
    }
    Ok(answer)
}

pub(super) async fn confirm_disk_loss(
    permit: &Permit,
    request: v1::ConfirmDiskLossRequest,
) -> Result<v1::ConfirmDiskLossResponse, v1::Error> {
    let disk = (request.disk != 0).then(|| Incarnation::new(request.disk));
    permit.node().confirm_disk_loss(NodeId::new(request.node), disk).await.map_err(of_placement_error)
}

pub(super) async fn move_log(permit: &Permit, request: v1::MoveLogRequest) -> Result<v1::PlacementChanged, v1::Error> {
    let name = parse("log", &request.log)?;
    let id = (request.log_id != 0).then(|| LogId::new(request.log_id));
    answer(permit.node().placement().move_log(&name, id, NodeId::new(request.from), NodeId::new(request.to)).await)
}

pub(super) async fn cancel_move(
    permit: &Permit,
    request: v1::CancelMoveRequest,
) -> Result<v1::PlacementChanged, v1::Error> {
    let name = parse("log", &request.log)?;
    answer(permit.node().placement().cancel_move(&name, request.revision).await)
}

/// Transfers the leadership of a log to a node, and records that node as its preferred leader.
pub(super) async fn lead_log(permit: &Permit, request: v1::LeadLogRequest) -> Result<v1::PlacementChanged, v1::Error> {
    let log = Log::open(permit, request.log_id).await?;
    // The barrier refers the caller to the leader, if that is another node.
    log.replica()?.group().barrier().await.map_err(|error| log.unanswered(error))?;
    let node = NodeId::new(request.node);
    match permit.node().leadership().transfer_to(log.id(), node).await {
        Ok(changed) => {
            permit.node().placement().prefer_leader(log.id(), node).await.map_err(of_placement_error)?;
            Ok(v1::PlacementChanged { changed })
        }
        Err(TransferError::NotLeader) => Err(log.unanswered(BarrierError::NotLeader { leader: None })),
        Err(error @ (TransferError::NoVoter(_) | TransferError::Unreliable(_))) => {
            Err(v1::Error::invalid_argument("node", error))
        }
        Err(error @ TransferError::Unfit(_)) => Err(v1::Error::unavailable(error)),
    }
}

pub(super) async fn change_policy(
    permit: &Permit,
    change: v1::PlacementPolicy,
) -> Result<v1::PlacementChanged, v1::Error> {
    answer(permit.node().placement().change_policy(change).await)
}

pub(super) async fn plan_rebalance(permit: &Permit, _: v1::RebalanceRequest) -> Result<v1::RebalancePlan, v1::Error> {
    permit.node().placement().plan_rebalance().await.map_err(of_placement_error)
}

pub(super) async fn rebalance(permit: &Permit, _: v1::RebalanceRequest) -> Result<v1::PlacementChanged, v1::Error> {
    answer(permit.node().placement().rebalance().await)
}

fn answer(changed: Result<bool, PlacementError>) -> Result<v1::PlacementChanged, v1::Error> {
    changed.map(|changed| v1::PlacementChanged { changed }).map_err(of_placement_error)
}

pub(super) fn of_placement_error(error: PlacementError) -> v1::Error {
    match error {
        PlacementError::Refused(error) => error,
        PlacementError::Catalog(error) => error_mapping::of_catalog(error),
    }
}
