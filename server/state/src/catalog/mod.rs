//! The catalog is the Raft group that stores the cluster's metadata. It has the nodes, the logs with the
//! replicas that they should have, and the ids of replicas and producers.
//!
//! ```text
//!   BootstrapCluster ──▶ nodes ◀── RegisterNode   a new disk: new replica ids
//!                          │                        everywhere, the old disk retired
//!                          ▼
//!   CreateLog ──▶ logs: founders, wanted   AllocateProducers ──▶ ids
//!   AlterLog ───▶  │  configuration
//!   DeleteLog ──▶  └ deleted; its id is never reused
//!   ChangeTopic ──▶ all partitions of a topic, which are logs
//!   CreateCoordinators ──▶ the coordinators, which are listed with the logs
//!   BeginMove, CancelMove, FinishMove ──▶ the replicas that a log wants
//!   Reassign ──▶ the nodes to which the planner moves a log
//!   ChangeNode, FinishDrain ──▶ nodes that are drained or removed, and the voters
//!   ChangePolicy, SetDead, SetBalancing, PreferLeader ──▶ what the planner does by itself
//!   RaiseLevel ──▶ the level of the cluster
//!   ChangeAccess ──▶ users, permissions, revoked keys, join tokens
//! ```
//!
//! The catalog is the desired state. Each group has its actual state, and the reconciler brings
//! the two together. A change that nodes have to act upon raises the catalog's version.
//!
//! Apply is deterministic. Every command may be repeated, for example if its answer was lost.

mod access;
mod changes;
mod commands;
mod state;

pub use access::{AccessRules, Actor, JoinToken, PermissionSet, Rights, User};
pub use commands::{
    add_two_replicas, allocate_producers, alter_log, begin_move, bootstrap, bootstrap_at, cancel_move, change_node,
    create_coordinators, create_log, create_log_of, delete_log, encode, encode_at, finish_drain, finish_move,
    move_by_operator, raise_level, reassign, reassignment_step, register, replace_replica,
};
pub use state::{Ancestry, COPY_DEAD_LETTERS, LeaderEpoch};
pub use state::{Catalog, CatalogLog, CatalogNode, GroupKind, Move, Origin, Place, Policy, Survived, Topic, Zone};
pub use state::{Relocation, StoreId, bootstrap_nodes, logs_matching};

use quipu_raft::machine::CompactionPoint;

/// First replica id that the catalog allots. Lower ids belong to the founders' replicas of the
/// catalog, which have the numbers of their nodes. Node numbers are lower, too.
pub const FIRST_ALLOTTED_REPLICA: u64 = 1 << 20;

/// Maximum number of logs in a cluster.
pub const MAX_LOGS: u64 = 100_000;

/// Maximum number of nodes in a cluster.
pub const MAX_NODES: u64 = 1_000;

/// Maximum number of moves in progress.
pub const MAX_MOVES: usize = 100;

/// Maximum number of voters in the catalog.
pub const MAX_CATALOG_VOTERS: usize = 5;

/// Default number of replicas of a log, if there are enough nodes.
pub const DEFAULT_REPLICAS: u32 = 3;

/// Maximum number of producer ids that one command allots.
pub const MAX_PRODUCER_BLOCK: u32 = 1_000;

/// Number of coordinators. They are created when a client first needs one.
pub const COORDINATORS: usize = 4;

/// The catalog stores nothing but its state, so that all applied entries can be purged.
pub(crate) const COMPACTION_POINT: CompactionPoint = CompactionPoint::Applied;

/// Number of voters in the catalog of a cluster with `nodes` nodes: 5 if there are as many,
/// otherwise up to 3.
pub(crate) fn catalog_voters(nodes: usize) -> usize {
    if nodes >= MAX_CATALOG_VOTERS { MAX_CATALOG_VOTERS } else { nodes.min(3) }
}

#[cfg(test)]
mod tests;
