//! Nodes that come and go, and replicas that move.

use std::sync::Arc;

use quipu_protocol::v1::placement_client::PlacementClient;
use quipu_protocol::{LogId, LogName, NodeId, v1};

use crate::cluster::{Cluster, Target};
use crate::wire::FromMessage;
use crate::{Client, GroupProblems, LogRef, Move, NodePlacement, PlacementError, PlacementPolicy, RebalancePlan};

/// Number of transfers of a leadership after which a node counts as unable to win an election.
const MAX_TRANSFERS: usize = 4;

/// Drains and removes nodes, and moves replicas.
///
/// A change returns once the cluster has accepted it. The cluster then carries it out, whichever nodes fail
/// meanwhile: [`describe`](Self::describe) shows how far it is. Each change returns false if there was nothing
/// to change, and may be repeated.
#[derive(Clone, derive_more::Debug)]
#[debug("Placement {{ .. }}")]
pub struct Placement {
    cluster: Arc<Cluster>,
}

/// The nodes of a cluster, and its moves.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PlacementDescription {
    /// The nodes, sorted by id.
    pub nodes: Vec<NodePlacement>,
    /// The moves in progress.
    pub moves: Vec<Move>,
    /// Groups that need a move which cannot begin now.
    pub blocked: GroupProblems,
    /// Id of the log that was asked for.
    pub log_id: Option<LogId>,
    /// Nodes with a replica of that log.
    pub nodes_of_log: Vec<NodeId>,
    /// Rules by which the cluster moves replicas without a command. All fields are set.
    pub policy: PlacementPolicy,
    /// Nodes that were removed, and have not returned.
    pub removed_nodes: Vec<NodeId>,
}

/// The effects of [stopping some nodes](Placement::may_stop) now.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StopCheck {
    /// Groups that would have no majority. The nodes may stop if there is none.
    pub without_majority: GroupProblems,
    /// Groups that would have no majority either, but are meant to have only one or two replicas. No wait would help
    /// them.
    pub interrupted: GroupProblems,
}

/// A node that waits with an empty data directory, and the price of [giving up](Placement::confirm_disk_loss) its former
/// one.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DiskLoss {
    /// The node.
    pub node: NodeId,
    /// Logs that are lost with the former directory.
    pub lost: GroupProblems,
    /// Random number of the empty directory.
    disk: u64,
}

impl Client {
    /// Returns the operations on nodes, and on the places of replicas.
    ///
    /// ```no_run
    /// # use quipu_sdk::{Client, NodeId};
    /// # async fn example(client: &Client) -> Result<(), quipu_sdk::BoxError> {
    /// let placement = client.placement();
    /// placement.drain(NodeId::new(3)).await?;
    /// for moving in placement.describe(None).await?.moves {
    ///     println!("{}: {} of {} bytes", moving.name, moving.copied_bytes, moving.bytes);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn placement(&self) -> Placement {
        Placement { cluster: Arc::clone(self.cluster()) }
    }
}

impl Placement {
    /// Describes the nodes and the moves, and names the nodes of `log`. Includes every change that was
    /// acknowledged before.
    pub async fn describe(&self, log: Option<&LogName>) -> Result<PlacementDescription, PlacementError> {
        let request = || v1::DescribePlacementRequest { log: log.map(ToString::to_string).unwrap_or_default() };
        let call = |channel| async { PlacementClient::new(channel).describe_placement(request()).await };
        let answer = self.cluster.call(Target::Any, call).await.map_err(PlacementError::of_query)?;
        let v1::DescribePlacementResponse { nodes, moves, blocked, log_id, nodes_of_log, policy, removed_nodes } =
            answer.value;
        Ok(PlacementDescription {
            nodes: FromMessage::of(nodes),
            moves: FromMessage::of(moves),
            blocked: GroupProblems::of(blocked.unwrap_or_default()),
            log_id: log.map(|_| LogId::new(log_id)),
            nodes_of_log: FromMessage::of(nodes_of_log),
            policy: PlacementPolicy::of(policy.unwrap_or_default()),
            removed_nodes: FromMessage::of(removed_nodes),
        })
    }

    /// Moves all replicas of `node`, and its vote in the catalog, to other nodes. It stays a member.
    pub async fn drain(&self, node: NodeId) -> Result<bool, PlacementError> {
        self.change_node(node, v1::NodePhase::Draining, None).await
    }

    /// Drains `node`, and then removes it from the cluster. It may be down. Its replicas go to its
    /// `successor` where that is possible.
    pub async fn remove(&self, node: NodeId, successor: Option<NodeId>) -> Result<bool, PlacementError> {
        self.change_node(node, v1::NodePhase::Removing, successor).await
    }

    /// Ends the drain or the removal of `node`, so that it gets replicas again. Moves that have begun are
    /// finished. A node that has been removed may return once it has emptied its data directory.
    pub async fn resume(&self, node: NodeId) -> Result<bool, PlacementError> {
        self.change_node(node, v1::NodePhase::Active, None).await
    }

    /// Describes what would be lost if `node`, which [waits](crate::WaitingNode) with an empty data directory, gave up
    /// its former one. Changes nothing.
    pub async fn describe_disk_loss(&self, node: NodeId) -> Result<DiskLoss, PlacementError> {
        let request = v1::ConfirmDiskLossRequest { node: node.get(), disk: 0 };
        let call = |channel| async move { PlacementClient::new(channel).confirm_disk_loss(request).await };
        let answer = self.cluster.call(Target::Any, call).await.map_err(PlacementError::of_query)?.value;
        Ok(DiskLoss { node, lost: GroupProblems::of(answer.lost.unwrap_or_default()), disk: answer.disk })
    }

    /// Lets the node of `loss` join with its empty data directory. The former one is refused from then on, and the
    /// logs that depend on it are lost for good.
    pub async fn confirm_disk_loss(&self, loss: &DiskLoss) -> Result<(), PlacementError> {
        let request = v1::ConfirmDiskLossRequest { node: loss.node.get(), disk: loss.disk };
        let call = |channel| async move { PlacementClient::new(channel).confirm_disk_loss(request).await };
        self.cluster.call(Target::Any, call).await.map_err(PlacementError::of)?;
        Ok(())
    }

    /// Returns the groups that would have no majority if `nodes` were stopped now.
    pub async fn may_stop(&self, nodes: &[NodeId]) -> Result<StopCheck, PlacementError> {
        let request = || v1::MayStopRequest { nodes: nodes.iter().map(|node| node.get()).collect() };
        let call = |channel| async { PlacementClient::new(channel).may_stop(request()).await };
        let answer = self.cluster.call(Target::Any, call).await.map_err(PlacementError::of_query)?;
        Ok(StopCheck {
            without_majority: GroupProblems::of(answer.value.without_majority.unwrap_or_default()),
            interrupted: GroupProblems::of(answer.value.interrupted.unwrap_or_default()),
        })
    }

    /// Moves the replica of `log` on `from` to the node `to`. The old one is removed after the new one votes.
    pub async fn move_log(&self, log: impl Into<LogRef<'_>>, from: NodeId, to: NodeId) -> Result<bool, PlacementError> {
        let log: LogRef<'_> = log.into();
        let request = || v1::MoveLogRequest {
            log: log.name().to_string(),
            log_id: log.id_on_wire(),
            from: from.get(),
            to: to.get(),
        };
        let call = |channel| async { PlacementClient::new(channel).move_log(request()).await };
        Ok(self.cluster.call(Target::Any, call).await.map_err(PlacementError::of)?.value.changed)
    }

    /// Reverses a move. Returns false if it has ended, or was reversed since it was described.
    pub async fn cancel(&self, moving: &Move) -> Result<bool, PlacementError> {
        let request = || v1::CancelMoveRequest { log: moving.name.clone(), revision: moving.revision };
        let call = |channel| async { PlacementClient::new(channel).cancel_move(request()).await };
        Ok(self.cluster.call(Target::Any, call).await.map_err(PlacementError::of)?.value.changed)
    }

    /// Makes `node` the leader of `log`, and returns once it is. It becomes the preferred leader.
    pub async fn lead(&self, log: impl Into<LogRef<'_>>, node: NodeId) -> Result<bool, PlacementError> {
        let log: LogRef<'_> = log.into();
        let request = || v1::LeadLogRequest { log: log.name().to_string(), log_id: log.id_on_wire(), node: node.get() };
        let call = |channel| async { PlacementClient::new(channel).lead_log(request()).await };
        // Each call goes to the present leader, which starts a transfer. An answer without a change therefore comes
        // from `node` itself, and proves that it leads.
        for transfers in 0..MAX_TRANSFERS {
            let answer = self.cluster.call(Target::Leader(log.name().clone()), &call).await;
            if !answer.map_err(PlacementError::of)?.value.changed {
                return Ok(transfers > 0);
            }
        }
        Err(PlacementError::NotElected { node })
    }

    /// Changes the fields of the policy that are set in `change`.
    pub async fn change_policy(&self, change: PlacementPolicy) -> Result<bool, PlacementError> {
        let request = change.on_wire();
        let call = |channel| async move { PlacementClient::new(channel).change_policy(request).await };
        Ok(self.cluster.call(Target::Any, call).await.map_err(PlacementError::of)?.value.changed)
    }

    /// Returns the steps that would balance the cluster. Changes nothing.
    pub async fn plan_rebalance(&self) -> Result<RebalancePlan, PlacementError> {
        let call = |channel| async { PlacementClient::new(channel).plan_rebalance(v1::RebalanceRequest {}).await };
        let answer = self.cluster.call(Target::Any, call).await.map_err(PlacementError::of_query)?;
        Ok(RebalancePlan::of(answer.value))
    }

    /// Begins to balance now, whatever the policy says. A node that starts or fails interrupts that.
    pub async fn rebalance(&self) -> Result<bool, PlacementError> {
        let call = |channel| async { PlacementClient::new(channel).rebalance(v1::RebalanceRequest {}).await };
        Ok(self.cluster.call(Target::Any, call).await.map_err(PlacementError::of)?.value.changed)
    }

    async fn change_node(
        &self,
        node: NodeId,
        phase: v1::NodePhase,
        successor: Option<NodeId>,
    ) -> Result<bool, PlacementError> {
        let request = v1::ChangeNodeRequest {
            node: node.get(),
            phase: phase.into(),
            successor: successor.map_or(0, NodeId::get),
        };
        let call = |channel| async move { PlacementClient::new(channel).change_node(request).await };
        Ok(self.cluster.call(Target::Any, call).await.map_err(PlacementError::of)?.value.changed)
    }
}
