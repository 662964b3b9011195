//! Descriptions of the places of replicas, of their moves, and of the rules that begin moves.

use std::time::Duration;

use quipu_protocol::{BadSetting, NodeId, placement_policy, v1};

use crate::options::setters;
use crate::wire::FromMessage;

/// A node, and its share of the replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodePlacement {
    /// Its id.
    pub id: NodeId,
    /// Its address, `host:port`.
    pub address: String,
    /// Its part in the cluster.
    pub phase: NodePhase,
    /// True if it answers its peers.
    pub is_reachable: bool,
    /// Number of its replicas, of logs and coordinators. One that moves counts on both nodes.
    pub replicas: u64,
    /// True if it should vote in the catalog.
    pub is_catalog_voter: bool,
    /// Its rack or availability zone; empty if it names none.
    pub zone: String,
    /// Number of groups whose preferred leader it is.
    pub leaders: u64,
    /// True if it has been silent for `restore_after_ms`, so that other nodes get its replicas.
    pub is_dead: bool,
    /// Bytes of its records and checkpoints; 0 if it does not answer.
    pub bytes: u64,
}

/// Part of a node in its cluster, whether it runs or not.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum NodePhase {
    /// It gets replicas.
    #[default]
    Active,
    /// Its replicas and its vote in the catalog are moved to active nodes.
    Draining,
    /// It has no replica and no vote, and gets none.
    Drained,
    /// It is being drained, and leaves the cluster then.
    Removing,
    /// A phase of a later release, which this client does not know.
    Unknown,
}

/// A replica that is moved, added or dropped. A group has one move at a time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Move {
    /// Name of a log, or of an internal group in parentheses.
    pub name: String,
    /// Id of the log or of the internal group.
    pub group: u64,
    /// Number that identifies the move. A cancellation changes it.
    pub revision: u64,
    /// Node that loses its replica; `None` if a replica is added.
    pub from: Option<NodeId>,
    /// Node that gets a replica; `None` if a replica is dropped.
    pub to: Option<NodeId>,
    /// True if it reverses another move. Its nodes are then swapped.
    pub is_cancelled: bool,
    /// Bytes of the log's batches when the move began.
    pub bytes: u64,
    /// Bytes that the new replica has now.
    pub copied_bytes: u64,
    /// Time since the move began.
    pub elapsed: Duration,
    /// Reason why it cannot advance, as a text for operators; empty if it can.
    pub obstacle: String,
}

/// Rules by which a cluster moves replicas without a command. 0 switches a rule or a limit off.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PlacementPolicy {
    /// Silence after which the replicas of a node are restored on others, ms, from 1,000. Default: 30 minutes.
    pub restore_after_ms: Option<u64>,
    /// Time for which all nodes have to be up before they are balanced, ms, from 1,000. Default: 5 minutes.
    pub balance_after_ms: Option<u64>,
    /// Bytes per second that each node copies to new replicas, from 100,000. Default: 0.
    pub copy_rate: Option<u64>,
    /// Limit of the copy rate while clients append to logs on the sending or the receiving node, in bytes per second
    /// for each core of the sending node. Default: 4,000,000.
    pub busy_copy_rate_per_core: Option<u64>,
}

setters!(PlacementPolicy {
    restore_after_ms: impl Into<Option<u64>>,
    balance_after_ms: impl Into<Option<u64>>,
    copy_rate: impl Into<Option<u64>>,
    busy_copy_rate_per_core: impl Into<Option<u64>>,
});

impl PlacementPolicy {
    /// Returns the policy of a new cluster. All its fields are set.
    pub fn of_new_cluster() -> Self {
        Self::of(placement_policy::DEFAULT)
    }

    /// Checks the values that are set, as a cluster would.
    ///
    /// # Errors
    /// Names the first value that is too low.
    pub fn check(&self) -> Result<(), BadSetting> {
        placement_policy::check(self.on_wire())
    }

    pub(crate) const fn on_wire(self) -> v1::PlacementPolicy {
        let Self { restore_after_ms, balance_after_ms, copy_rate, busy_copy_rate_per_core } = self;
        v1::PlacementPolicy { restore_after_ms, balance_after_ms, copy_rate, busy_copy_rate_per_core }
    }
}

/// The steps that would balance a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RebalancePlan {
    /// At most 10,000 steps, in their order. Further ones are planned when these are done.
    pub steps: Vec<RebalanceStep>,
    /// The nodes that take part, sorted by id.
    pub nodes: Vec<NodeBalance>,
    /// True while the cluster carries out such plans.
    pub is_running: bool,
    /// Reason why the cluster cannot carry out the plan now, as a text for operators; empty if it can.
    pub obstacle: String,
    /// Number of moves in progress, and of awake logs that their preferred leader does not lead yet.
    pub pending: u64,
}

/// The move of one replica, or the change of one preferred leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RebalanceStep {
    /// Purpose of the step.
    pub goal: RebalanceGoal,
    /// Name of the log.
    pub log: String,
    /// Node that loses the replica or the leadership.
    pub from: NodeId,
    /// Node that gets it.
    pub to: NodeId,
    /// Bytes to copy.
    pub bytes: u64,
}

/// Purpose of a [`RebalanceStep`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum RebalanceGoal {
    /// Spreads the log over more zones.
    #[default]
    Zones,
    /// Evens out the numbers of replicas.
    Replicas,
    /// Evens out the bytes.
    Bytes,
    /// Changes the preferred leader, and moves no replica.
    Leaders,
    /// A goal of a later release, which this client does not know.
    Unknown,
}

/// Effect of a [`RebalancePlan`] on one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeBalance {
    /// The node.
    pub id: NodeId,
    /// Its load before the steps.
    pub before: Option<NodeLoad>,
    /// Its load after the steps.
    pub after: Option<NodeLoad>,
}

/// The load of a node, counted as in [`NodePlacement`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeLoad {
    /// Number of its replicas.
    pub replicas: u64,
    /// Number of groups whose preferred leader it is.
    pub leaders: u64,
    /// Bytes of its records and checkpoints.
    pub bytes: u64,
}
