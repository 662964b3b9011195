//! State of the catalog. Each module has one concept, with its queries and its commands, and `apply` calls the commands.

mod apply;
mod default_replicas;
mod group_settings;
mod internal_groups;
mod leader_epochs;
mod level;
mod log_changes;
mod logs;
mod moves;
mod names;
mod nodes;
mod origins;
mod owners;
mod phases;
mod placement;
mod policy;
mod producers;
mod reassignments;
mod recovery;
mod registration;
mod restore;
mod snapshot;
mod store;
mod topic_defaults;
mod topics;
mod zones;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use owners::Owners;
use placement::Loads;
use quipu_formats::peer::catalog_reply::Outcome;
use quipu_protocol::{ClusterId, Incarnation, LogId, LogName, NodeId, ReplicaId, Timestamp};
use quipu_raft::machine::GroupLevel;

use super::changes::{Affected, Changes};
use super::{AccessRules, FIRST_ALLOTTED_REPLICA};

pub use group_settings::COPY_DEAD_LETTERS;
pub use leader_epochs::{Ancestry, LeaderEpoch};
pub use logs::{CatalogLog, GroupKind, Move, Place};
pub use names::logs_matching;
pub use nodes::CatalogNode;
pub(super) use origins::MAX_ORIGINS;
pub use origins::{Origin, Survived};
pub use policy::Policy;
pub use reassignments::Relocation;
pub use registration::bootstrap_nodes;
pub use store::StoreId;
pub use topics::Topic;
pub use zones::Zone;

/// The catalog's state.
///
/// # Invariants
/// - Replica ids, log ids and producer ids are allotted once.
/// - A disk that was replaced never becomes its node's disk again.
/// - A log should have at most one replica per node.
/// - Each [internal group](Self::internal_groups) should have its replicas on the catalog's voters.
/// - The level rises only if the last registered start of every node supports it.
/// - Only active nodes get replicas. A node is removed only after its last replica.
#[derive(Clone, Debug, PartialEq)]
pub struct Catalog {
    /// Id of the cluster. It has the default value until the cluster is bootstrapped.
    pub(super) cluster: ClusterId,
    /// Level of the cluster.
    level: GroupLevel,
    /// Clusters from which this one was recovered, oldest first.
    pub(super) origins: Vec<Origin>,
    pub(super) nodes: BTreeMap<NodeId, CatalogNode>,
    /// Disks of removed nodes, which are refused for good.
    pub(super) removed: BTreeMap<NodeId, BTreeSet<Incarnation>>,
    /// The removed nodes that an operator has allowed to return with an emptied disk.
    pub(super) resumed: BTreeSet<NodeId>,
    /// Logs and coordinators. They are boxed, because ascending keys leave half of a tree's slots empty.
    pub(super) logs: BTreeMap<LogId, Box<CatalogLog>>,
    /// Logs by name, without coordinators. Derived from `logs`.
    pub(super) names: BTreeMap<LogName, LogId>,
    /// Coordinators among the logs. Derived from `logs`.
    pub(super) coordinators: BTreeSet<LogId>,
    /// Logs with a move in progress. Derived from `logs`.
    pub(super) moving: BTreeSet<LogId>,
    /// The logs that are on their way to nodes that an operator has chosen.
    reassignments: BTreeMap<LogId, reassignments::Reassignment>,
    pub(super) policy: Policy,
    /// True while the planner evens out the nodes.
    pub(super) is_balancing: bool,
    /// Logs whose nodes or leader an operator has chosen.
    pub(super) hand_placed: BTreeSet<LogId>,
    /// Load of each node. Derived from `logs`.
    pub(super) loads: Loads,
    pub(super) owners: Owners,
    topics: topics::Topics,
    /// The settings of Kafka's groups, by the ids of these.
    group_settings: BTreeMap<String, Arc<quipu_formats::stored::GroupSettings>>,
    pub(super) access: Arc<AccessRules>,
    /// Id for the next log or coordinator.
    pub(super) next_log: u64,
    /// Id for the next replica.
    pub(super) next_replica: u64,
    /// Lowest producer id that has not been issued.
    pub(super) next_producer: i64,
    /// Highest id, epoch or generation that the original cluster of a restored backup may have issued; 0 without a
    /// restore. New ones are issued above it.
    pub(super) numbered_after: u64,
    /// Lowest leader epoch of a new log.
    min_leader_epoch: LeaderEpoch,
    /// The last reports of backups, oldest first.
    backups: Vec<quipu_protocol::v1::BackupReport>,
    /// Id of the object store; `None` before the first upload.
    store: Option<StoreId>,
    /// Largest stamp of all commands so far.
    pub(super) time: Timestamp,
    /// Grows with every change that nodes may have to act upon.
    pub(super) version: u64,
    /// The last changes. They are no part of a snapshot.
    pub(super) changes: Changes,
}

impl Default for Catalog {
    fn default() -> Self {
        Self {
            cluster: ClusterId::default(),
            level: GroupLevel::default(),
            origins: Vec::new(),
            nodes: BTreeMap::new(),
            removed: BTreeMap::new(),
            resumed: BTreeSet::new(),
            logs: BTreeMap::new(),
            moving: BTreeSet::new(),
            reassignments: BTreeMap::new(),
            policy: Policy::default(),
            is_balancing: false,
            hand_placed: BTreeSet::new(),
            names: BTreeMap::new(),
            coordinators: BTreeSet::new(),
            loads: Loads::default(),
            owners: Owners::default(),
            topics: topics::Topics::default(),
            group_settings: BTreeMap::new(),
            access: Arc::default(),
            next_log: LogId::CATALOG.get() + 1,
            next_replica: FIRST_ALLOTTED_REPLICA,
            next_producer: 1,
            numbered_after: 0,
            min_leader_epoch: LeaderEpoch::FIRST,
            backups: Vec::new(),
            store: None,
            time: Timestamp::default(),
            version: 0,
            changes: Changes::default(),
        }
    }
}

impl Catalog {
    /// Id of the cluster; `None` until it is bootstrapped.
    pub fn cluster(&self) -> Option<ClusterId> {
        (self.cluster != ClusterId::default()).then_some(self.cluster)
    }

    /// Clusters from which this one was recovered, oldest first.
    pub fn origins(&self) -> &[Origin] {
        &self.origins
    }

    /// Version of the catalog. It grows with every change that nodes may have to act upon.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Raises the version for a change that nodes have to act upon.
    pub(super) fn changed(&mut self, affected: Affected) {
        self.version += 1;
        self.changes.push(affected);
    }

    /// Logs and coordinators that changed after `version`, including deleted ones. `None` if that
    /// is not remembered any more, or if the nodes have changed.
    pub fn changed_since(&self, version: u64) -> Option<BTreeSet<LogId>> {
        self.changes.last(self.version.checked_sub(version)?)
    }

    /// Largest stamp of all commands so far.
    pub fn time(&self) -> Timestamp {
        self.time
    }

    /// Users, permissions, revoked keys and join tokens. A change replaces the `Arc` if it is shared.
    pub fn access(&self) -> &Arc<AccessRules> {
        &self.access
    }

    /// Allots a replica id.
    pub(super) fn next_replica(&mut self) -> ReplicaId {
        let id = ReplicaId::new(self.next_replica);
        self.next_replica += 1;
        id
    }
}
