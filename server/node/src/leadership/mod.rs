//! Moves leaderships between nodes: before a shutdown, away from a disk that is full or [hangs](disk_watch), away from
//! a node that [keeps failing](outages), and after the [end of a peer](failover). Requests can wait for the [`loss`] of one.

mod changes;
mod disk_watch;
mod failover;
mod loss;
mod outages;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use quipu_protocol::{LogId, NodeId, ReplicaId, point};
use quipu_raft::group::{GroupStatus, Role};
use quipu_raft::peers::LocalReplica;
use quipu_storage::journal::ReplicaKey;
use tokio::sync::watch;

use crate::catalog_client::CatalogClient;
use crate::context::NodeContext;
use crate::reconcile_queue::ReconcileQueue;
use crate::table::ReplicaTable;

pub use loss::LeadershipLoss;

/// Largest number of logs for which a node campaigns or transfers its leadership at a time.
pub(crate) const MAX_ELECTIONS: usize = 32;

/// Longest time for a transfer of leadership.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(3);

/// Interval between two checks that leadership was transferred.
const HAND_OVER_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// A leadership was not transferred.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransferError {
    /// Another node leads the log, or none does.
    #[error("this node does not lead the log")]
    NotLeader,
    /// The node has no voting replica of the log, or its replica is being moved away.
    #[error("node {0} has no replica of the log that votes and stays: see `quipu log describe`")]
    NoVoter(NodeId),
    /// The node cannot lead now, but may be able to later.
    #[error("node {0} cannot lead the log now: it does not answer, lags, or lacks space")]
    Unfit(NodeId),
    /// The node keeps failing, and would hand the leadership back.
    #[error("node {0} keeps failing, and gets no leadership for now: see `quipu status`")]
    Unreliable(NodeId),
}

/// Transfers and observes the leaderships of a node.
#[derive(derive_new::new)]
#[new(visibility = "pub(crate)")]
pub struct Leadership {
    context: Arc<NodeContext>,
    catalog: Arc<CatalogClient>,
    table: Arc<ReplicaTable>,
    reconcile_queue: Arc<ReconcileQueue>,
    /// True once [`leave`](Self::leave) was called.
    #[new(default)]
    is_leaving: AtomicBool,
    /// True while the disk completes no writes.
    #[new(default)]
    is_stalled: watch::Sender<bool>,
    /// True while this node keeps failing.
    #[new(default)]
    is_unreliable: watch::Sender<bool>,
    #[new(default)]
    leader_changes: AtomicU64,
}

impl Leadership {
    /// Like [`hand_over`](Self::hand_over), and the node takes no leadership of a log that wakes up
    /// from now on. Call this before a shutdown.
    pub async fn leave(&self) {
        self.is_leaving.store(true, Ordering::Relaxed);
        self.hand_over().await;
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.is_leaving.load(Ordering::Relaxed)
    }

    /// Transfers the leadership of every group that this node leads to an up-to-date replica,
    /// where there is one.
    pub async fn hand_over(&self) {
        let hand_over = |(group, local): (LogId, LocalReplica)| async move {
            // A successor that does not answer must not use up the time of the other groups.
            let limit = self.context.config().group.election_min;
            let _ = self.context.clock().timeout(limit, self.hand_over_one(group, &local)).await;
        };
        let handovers = stream::iter(self.replicas_by_urgency()).for_each_concurrent(MAX_ELECTIONS, hand_over).boxed();
        // A replica that does not take over in time will campaign after this node is gone.
        let _ = self.context.clock().timeout(HAND_OVER_TIMEOUT, handovers).await;
    }

    /// The running replicas, those of the catalog and the coordinators first.
    fn replicas_by_urgency(&self) -> Vec<(LogId, LocalReplica)> {
        let mut replicas = self.context.peers().registry().all();
        let logs = self.table.lock();
        // The key is false for coordinators and the catalog, and false sorts first.
        replicas
            .sort_by_cached_key(|(group, _)| logs.active().get(group).is_some_and(|here| here.state.log().is_some()));
        replicas
    }

    /// Transfers the leadership of a group to another replica if this one leads. Returns true
    /// if that succeeded.
    pub(crate) async fn hand_over_one(&self, group: LogId, local: &LocalReplica) -> bool {
        let status = local.endpoint.status();
        if status.role != Role::Leader {
            return false;
        }
        let others = status.matched.iter().filter(|(id, _)| **id != local.replica);
        let others = others.filter(|(id, _)| status.membership.is_voter(**id));
        let following = self.following(local);
        let fitness = |id: ReplicaId| {
            let is_dependable = following.contains(&id) && self.is_reliable_successor(&status, id);
            let is_ready = self.is_ready_with_space(&status, id);
            (is_ready && is_dependable, is_ready, is_dependable)
        };
        let Some((to, _)) = others.max_by_key(|(id, matched)| (fitness(**id), **matched)) else { return false };
        self.transfer(group, local, *to).await
    }

    /// Transfers the leadership of `log` to its replica on `node`. Returns false if that is this node.
    ///
    /// # Errors
    /// If this node does not lead the log, or that replica cannot take over.
    pub async fn transfer_to(&self, log: LogId, node: NodeId) -> Result<bool, TransferError> {
        let local = self.context.peers().registry().get(log).ok_or(TransferError::NotLeader)?;
        let status = local.endpoint.status();
        if status.role != Role::Leader {
            return Err(TransferError::NotLeader);
        }
        if self.context.is_me(node) {
            return Ok(false);
        }
        let place = self.catalog.log(log).and_then(|log| log.staying().find(|place| place.node == node));
        let to = match place {
            Some(place) if status.membership.is_settled_voter(place.replica) => place.replica,
            _ => return Err(TransferError::NoVoter(node)),
        };
        let reliability = self.context.peers().reliability();
        if reliability.is_unreliable(node) && !reliability.is_self_unreliable() {
            return Err(TransferError::Unreliable(node));
        }
        // The leader accepts no appends during a transfer.
        let is_fit = self.following(&local).contains(&to) && self.context.peers().space().low_space(node).is_none();
        if !is_fit || !self.transfer(log, &local, to).await {
            return Err(TransferError::Unfit(node));
        }
        Ok(true)
    }

    /// Returns the leader `local` itself, and the replicas that have answered it within an election timeout.
    pub(crate) fn following(&self, local: &LocalReplica) -> BTreeSet<ReplicaId> {
        let ages = local.endpoint.follower_ages().into_iter();
        let recent = ages.filter(|(_, age)| *age <= self.context.config().group.election_max);
        recent.map(|(replica, _)| replica).chain([local.replica]).collect()
    }

    /// Transfers the leadership from `local` to the replica `to`. Returns true once `local` no longer leads, and false
    /// if the transfer is refused or takes too long.
    pub(crate) async fn transfer(&self, group: LogId, local: &LocalReplica, to: ReplicaId) -> bool {
        let handover = async {
            if let Err(why) = local.endpoint.hand_over(to).await {
                tracing::warn!(group = group.get(), why = why.to_string(), "leadership stays");
                return false;
            }
            while local.endpoint.status().role == Role::Leader {
                self.context.clock().sleep(HAND_OVER_CHECK_INTERVAL).await;
            }
            true
        };
        self.context.clock().timeout(HAND_OVER_TIMEOUT, handover).await.unwrap_or(false)
    }

    /// Transfers the leadership of each group that has an up-to-date voter on a node with free space.
    pub(crate) async fn hand_over_to_nodes_with_space(&self) {
        let handovers = self.context.peers().registry().all().into_iter().map(|(group, local)| async move {
            let status = local.endpoint.status();
            let can_follow = status.matched.keys().any(|replica| self.is_ready_with_space(&status, *replica));
            if can_follow && self.hand_over_one(group, &local).await {
                point!("handed-over-for-space");
            }
        });
        join_all(handovers).await;
    }

    /// True if `replica` is another voter that has all committed entries, and space for further ones.
    fn is_ready_with_space(&self, status: &GroupStatus, replica: ReplicaId) -> bool {
        let has_space =
            status.membership.replicas.get(&replica).is_some_and(|node| self.context.peers().space().has_space(*node));
        let has_entries = status.matched.get(&replica).is_some_and(|matched| *matched >= status.committed);
        has_space && has_entries && status.membership.is_voter(replica)
    }

    /// Returns true if another node of the log should lead rather than this one. A node that has not reported a full disk
    /// is better than one that has. Among the former, a reliable node is better than one that keeps failing. A node that
    /// is not connected is never better.
    pub(crate) fn should_leave_lead_to_others(&self, key: ReplicaKey) -> bool {
        let peers = self.context.peers();
        let is_full = self.context.journal().low_space().is_some();
        if !is_full && !peers.reliability().is_self_unreliable() {
            return false;
        }
        let is_better =
            |node| peers.space().low_space(node).is_none() && (is_full || !peers.reliability().is_unreliable(node));
        self.catalog.other_nodes_of(key.group).into_iter().any(|node| peers.is_connected(node) && is_better(node))
    }
}
