//! The desired state of each log and each coordinator: its configuration, and the nodes of its replicas.

use std::collections::BTreeMap;

use quipu_protocol::v1::LogSummary;
use quipu_protocol::{LogConfig, LogId, LogName, NodeId, ReplicaId, Timestamp, UserName};

use super::{Catalog, LeaderEpoch};

/// Desired state of a log or a coordinator.
#[derive(Clone, Debug, PartialEq)]
pub struct CatalogLog {
    /// Kind of the group.
    pub kind: GroupKind,
    /// Name of the log or of the coordinator.
    pub name: LogName,
    /// The configuration. Its number of replicas is always set.
    pub config: LogConfig,
    /// Replicas that the group was created with. They write its first entry. The first founder campaigns at once, so
    /// that it becomes the first leader.
    pub founders: Vec<Place>,
    /// Replicas that should run now. During a move, this includes the arriving and the leaving replica. The first one
    /// is the preferred leader.
    pub wanted: Vec<Place>,
    /// The move in progress.
    pub moving: Option<Box<Move>>,
    /// True if an earlier configuration had tiering, so that records may still be in the object store.
    pub was_tiered: bool,
    /// True if no number of replicas was requested. The number then grows to the default once the cluster has enough
    /// nodes.
    pub has_default_replicas: bool,
    /// Leader epoch with which the log was created. [`Catalog::leader_epoch`] returns the present one.
    pub first_leader_epoch: LeaderEpoch,
}

/// Kind of a Raft group that the catalog creates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupKind {
    /// A log, which stores records.
    Records,
    /// A [coordinator](crate::coordinator). It cannot be found by its name.
    Coordinator,
}

/// A replica and its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// The replica.
    pub replica: ReplicaId,
    /// The node that holds the replica.
    pub node: NodeId,
}

/// A replica that is moved, added or dropped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    /// Version of the catalog at which the move was begun, or last reversed. Commands name it to identify the move.
    pub revision: u64,
    /// Node that loses its replica; `None` if a replica is only added.
    pub from: Option<NodeId>,
    /// Node that gets a replica; `None` if a replica is only dropped.
    pub to: Option<NodeId>,
    /// Second node that gets a replica, or loses it again if the move is cancelled. A log grows from one replica to
    /// three in a single move, because two voters would not survive the loss of either disk.
    pub companion: Option<NodeId>,
    /// True if the move was cancelled. `from` and `to` are swapped then, so that the move undoes itself.
    pub is_cancelled: bool,
    /// Size of the log when the move began, in bytes.
    pub bytes: u64,
    /// Time at which the move began.
    pub began_at: Timestamp,
    /// Id of the last replica that the move has created; 0 if it has created none.
    pub last_replica: ReplicaId,
}

impl CatalogLog {
    /// Returns true while replicas are dropped because the log is to have a single one.
    pub fn is_lowered_to_one_replica(&self) -> bool {
        let only_drops = self.moving.as_ref().is_some_and(|moving| moving.to.is_none() && !moving.is_cancelled);
        only_drops && self.config.replicas == Some(1)
    }

    /// Returns the replica that `node` should run for this group.
    pub fn replica_on(&self, node: NodeId) -> Option<ReplicaId> {
        self.wanted.iter().find(|place| place.node == node).map(|place| place.replica)
    }

    /// True for a coordinator, and for the audit log.
    pub fn is_internal(&self) -> bool {
        self.kind == GroupKind::Coordinator || self.name.is_audit()
    }

    /// Returns false if the log has certainly no records in the object store.
    pub fn may_have_objects(&self) -> bool {
        self.was_tiered || self.config.is_tiered()
    }

    /// Gives a partition the configuration of its topic. It keeps its number of replicas, which a reassignment may have
    /// chosen.
    pub(super) fn follow_topic(&mut self, config: LogConfig) {
        self.set_config(LogConfig { replicas: self.config.replicas, ..config });
    }

    /// Replaces the configuration. Returns true if that is a change.
    pub(super) fn set_config(&mut self, config: LogConfig) -> bool {
        self.was_tiered = self.may_have_objects();
        let has_changed = self.config != config;
        self.config = config;
        has_changed
    }
}

impl Catalog {
    /// The logs and the coordinators.
    pub fn logs(&self) -> &BTreeMap<LogId, Box<CatalogLog>> {
        &self.logs
    }

    /// Number of logs, without coordinators.
    pub fn count(&self) -> usize {
        self.names.len()
    }

    /// Number of existing logs that `user` has created.
    pub fn logs_of(&self, user: &UserName) -> u64 {
        self.owners.count(user)
    }

    /// Returns true if a log with that id was deleted. Returns false for a log that this copy of
    /// the catalog does not have yet.
    pub fn is_deleted(&self, id: LogId) -> bool {
        id != LogId::CATALOG && id.get() < self.next_log && !self.logs.contains_key(&id)
    }

    /// Number of log ids that are not in use any more. It grows with each deletion.
    pub fn deletions(&self) -> u64 {
        let created = self.next_log.saturating_sub(LogId::CATALOG.get() + 1);
        created.saturating_sub(self.logs.len() as u64)
    }

    /// Returns false for a replica that is newer than this copy of the catalog.
    pub fn has_allotted(&self, replica: ReplicaId) -> bool {
        replica.get() < self.next_replica
    }

    /// Name, id and configuration of a log.
    pub fn summary(&self, id: LogId) -> Option<LogSummary> {
        let log = self.logs.get(&id)?;
        let replicas_will_grow = log.replicas_will_grow();
        Some(LogSummary { name: log.name.to_string(), id: id.get(), config: Some(log.config), replicas_will_grow })
    }
}
