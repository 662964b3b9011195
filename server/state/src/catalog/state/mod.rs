//! State of the catalog, in memory and as a snapshot.

mod apply;
mod default_replicas;
mod moves;
mod origins;
mod owners;
mod phases;
mod placement;
mod policy;
mod recovery;
mod restore;
mod store;
mod topics;
mod zones;

pub use apply::bootstrap_nodes;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use owners::Owners;
use placement::Loads;
use prost::Message;
use quipu_formats::stored;
use quipu_protocol::v1::{LogSummary, NodePhase};
use quipu_protocol::{
    BootCount, ClusterId, Incarnation, LogConfig, LogId, LogName, LogPattern, NodeAddress, NodeId, ProducerId,
    ReplicaId, Timestamp, UserName,
};
use quipu_raft::machine::MachineError;

use super::changes::{Affected, Changes};
use super::{AccessRules, FIRST_ALLOTTED_REPLICA};
use crate::log::next_producer_id;

pub use moves::Move;
pub(super) use origins::MAX_ORIGINS;
pub use origins::{Origin, Survived};
pub use policy::Policy;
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
/// - Only active nodes get replicas. A node is removed only after its last replica.
#[derive(Clone, Debug, PartialEq)]
pub struct Catalog {
    pub(super) cluster: ClusterId,
    /// Oldest first.
    pub(super) origins: Vec<Origin>,
    pub(super) nodes: BTreeMap<NodeId, CatalogNode>,
    /// See [`Self::removed`].
    pub(super) removed: BTreeMap<NodeId, BTreeSet<Incarnation>>,
    /// Boxed, because ascending keys leave half of a tree's slots empty.
    pub(super) logs: BTreeMap<LogId, Box<CatalogLog>>,
    /// Logs by name, without coordinators. Derived from `logs`.
    pub(super) names: BTreeMap<LogName, LogId>,
    /// Coordinators among the logs. Derived from `logs`.
    pub(super) coordinators: BTreeSet<LogId>,
    /// Logs with a move. Derived from `logs`.
    pub(super) moving: BTreeSet<LogId>,
    pub(super) policy: Policy,
    /// See [`Self::is_balancing`].
    pub(super) is_balancing: bool,
    /// See [`Self::is_hand_placed`].
    pub(super) hand_placed: BTreeSet<LogId>,
    /// Load of each node. Derived from `logs`.
    pub(super) loads: Loads,
    pub(super) owners: Owners,
    topics: topics::Topics,
    pub(super) access: Arc<AccessRules>,
    pub(super) next_log: u64,
    pub(super) next_replica: u64,
    pub(super) next_producer: i64,
    /// Numbers up to this one may have been issued by the original of a restore.
    pub(super) numbered_after: u64,
    backups: Vec<quipu_protocol::v1::BackupReport>,
    store: Option<StoreId>,
    pub(super) time: Timestamp,
    pub(super) version: u64,
    /// Not part of the state.
    pub(super) changes: Changes,
}

/// A node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CatalogNode {
    /// Address for peers and clients, `host:port`. Empty after a recovery, until the node has joined.
    pub address: String,
    /// Its current disk.
    pub incarnation: Incarnation,
    /// Number of the last registered start of that disk.
    pub boot_count: BootCount,
    /// Random number that was drawn at that start.
    pub boot: u64,
    /// Its replica of the catalog.
    pub catalog_replica: ReplicaId,
    /// True if that replica should vote.
    pub catalog_voter: bool,
    /// Its previous disks.
    pub retired: BTreeSet<Incarnation>,
    /// Its part in the cluster.
    pub phase: NodePhase,
    /// Node that is preferred for its replicas while it is drained.
    pub successor: Option<NodeId>,
    /// Its zone; empty for none.
    pub zone: String,
    /// Address for Kafka's clients, `host:port`; empty for none.
    pub kafka_address: String,
    /// True if it has been silent for so long that other nodes get its replicas.
    pub is_dead: bool,
}

/// Kind of a group that the catalog creates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupKind {
    /// A log, which stores records.
    Records,
    /// A coordinator, which stores reader groups. It cannot be found by its name.
    ReaderGroups,
}

/// Desired state of a log or a coordinator.
#[derive(Clone, Debug, PartialEq)]
pub struct CatalogLog {
    /// Kind of the group.
    pub kind: GroupKind,
    /// Its name.
    pub name: LogName,
    /// Its complete configuration, without open defaults.
    pub config: LogConfig,
    /// Replicas that it was created with, which write its first entry. The first one campaigns at
    /// once, so that it becomes the first leader.
    pub founders: Vec<Place>,
    /// Replicas that should run now, including both of a move. The first one is its preferred leader.
    pub wanted: Vec<Place>,
    /// The move in progress.
    pub moving: Option<Box<Move>>,
    /// True if an earlier configuration had a local retention.
    pub was_tiered: bool,
    /// True if nobody has chosen its number of replicas. That then grows to the default once the cluster has enough nodes.
    pub has_default_replicas: bool,
}

/// A replica and its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// The replica.
    pub replica: ReplicaId,
    /// Its node.
    pub node: NodeId,
}

/// Upper bound of all counters. A snapshot with a larger one is corrupt, and counting on from
/// it would overflow.
const MAX_COUNTER: u64 = 1 << 62;

impl Default for Catalog {
    fn default() -> Self {
        Self {
            cluster: ClusterId::default(),
            origins: Vec::new(),
            nodes: BTreeMap::new(),
            removed: BTreeMap::new(),
            logs: BTreeMap::new(),
            moving: BTreeSet::new(),
            policy: Policy::default(),
            is_balancing: false,
            hand_placed: BTreeSet::new(),
            names: BTreeMap::new(),
            coordinators: BTreeSet::new(),
            loads: Loads::default(),
            owners: Owners::default(),
            topics: topics::Topics::default(),
            access: Arc::default(),
            next_log: LogId::CATALOG.get() + 1,
            next_replica: FIRST_ALLOTTED_REPLICA,
            next_producer: 1,
            numbered_after: 0,
            backups: Vec::new(),
            store: None,
            time: Timestamp::default(),
            version: 0,
            changes: Changes::default(),
        }
    }
}

/// Logs whose names match a pattern.
pub struct Found {
    /// The first matches, by id.
    pub(crate) logs: Vec<LogId>,
    /// Number of further matches.
    pub(crate) left_out: u64,
    /// Number of names that were compared with the pattern.
    pub(crate) looked_at: usize,
}

/// Finds the `names` that match `pattern`. Returns the first `limit` of them, by id.
pub fn logs_matching(names: &BTreeMap<LogName, LogId>, pattern: &LogPattern, limit: usize) -> Found {
    let prefix = pattern.prefix();
    let later = names.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
    let mut looked_at = 0;
    let mut logs: Vec<LogId> = Vec::new();
    for (name, id) in later.take_while(|(name, _)| name.as_str().starts_with(prefix)) {
        looked_at += 1;
        if pattern.matches(name) {
            logs.push(*id);
        }
    }
    logs.sort_unstable();
    let left_out = logs.len().saturating_sub(limit) as u64;
    logs.truncate(limit);
    Found { logs, left_out, looked_at }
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

    /// First producer id that cannot have been issued yet, if no clock is more than `skew_ms`
    /// ahead of the later one of `now` and the catalog's time. The catalog's time may have jumped
    /// ahead, and this copy of the catalog may lack the last ids.
    pub fn unissued_producer(&self, now: Timestamp, skew_ms: i64) -> ProducerId {
        let latest = self.time.max(now).get().saturating_add(skew_ms);
        next_producer_id(ProducerId::new(self.next_producer), Timestamp::new(latest))
    }

    /// First producer id that has not been issued, according to this copy of the catalog.
    pub fn next_producer(&self) -> ProducerId {
        ProducerId::new(self.next_producer)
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

    /// Number of existing logs that `user` has created.
    pub fn logs_of(&self, user: &UserName) -> u64 {
        self.owners.count(user)
    }

    /// The nodes.
    pub fn nodes(&self) -> &BTreeMap<NodeId, CatalogNode> {
        &self.nodes
    }

    /// Returns true if `incarnation` is the current disk of `node`.
    pub fn has_disk(&self, node: NodeId, incarnation: Incarnation) -> bool {
        self.nodes.get(&node).is_some_and(|known| known.incarnation == incarnation)
    }

    /// Returns true if `node` has not joined since a recovery. Groups continue without it.
    pub fn lacks_disk(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(CatalogNode::lacks_disk)
    }

    /// Returns true if `incarnation` is a replaced disk of `node`.
    pub fn has_replaced(&self, node: NodeId, incarnation: Incarnation) -> bool {
        self.nodes.get(&node).is_some_and(|known| known.retired.contains(&incarnation))
    }

    /// The logs and the coordinators.
    pub fn logs(&self) -> &BTreeMap<LogId, Box<CatalogLog>> {
        &self.logs
    }

    /// Returns true if a log with that id was deleted. Returns false for a log that this copy of
    /// the catalog does not have yet.
    pub fn is_deleted(&self, id: LogId) -> bool {
        id != LogId::CATALOG && id.get() < self.next_log && !self.logs.contains_key(&id)
    }

    /// Returns false for a replica that is newer than this copy of the catalog.
    pub fn has_allotted(&self, replica: ReplicaId) -> bool {
        replica.get() < self.next_replica
    }

    /// Number of log ids that are not in use any more. It grows with each deletion.
    pub fn deletions(&self) -> u64 {
        let created = self.next_log.saturating_sub(LogId::CATALOG.get() + 1);
        created.saturating_sub(self.logs.len() as u64)
    }

    /// The log of that name.
    pub fn log_named(&self, name: &LogName) -> Option<(LogId, &CatalogLog)> {
        let id = *self.names.get(name)?;
        Some((id, self.logs.get(&id)?))
    }

    /// Logs whose names match `pattern`: the first `limit` of them by id, and the number of
    /// further ones.
    pub fn logs_matching(&self, pattern: &LogPattern, limit: usize) -> (Vec<LogId>, u64) {
        let found = logs_matching(&self.names, pattern, limit);
        (found.logs, found.left_out)
    }

    /// Logs by name, without coordinators.
    pub fn names(&self) -> &BTreeMap<LogName, LogId> {
        &self.names
    }

    /// Coordinators in their order; none until the first reader group.
    pub fn coordinators(&self) -> Vec<LogId> {
        self.coordinators.iter().copied().collect()
    }

    /// Groups that the cluster creates for itself: the coordinators and the audit log.
    pub fn internal_groups(&self) -> Vec<LogId> {
        self.coordinators.iter().chain(self.names.get(&LogName::audit())).copied().collect()
    }

    /// Nodes whose replicas of the catalog should vote.
    pub fn voters(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.iter().filter(|(_, node)| node.catalog_voter).map(|(id, _)| *id)
    }

    /// Name of a group for operators. That of the catalog or of a coordinator is in parentheses,
    /// which no log's name has.
    pub fn group_name(&self, id: LogId) -> String {
        match (self.coordinators.iter().position(|coordinator| *coordinator == id), self.logs.get(&id)) {
            _ if id == LogId::CATALOG => "(catalog)".to_owned(),
            (Some(position), _) => format!("(coordinator {})", position + 1),
            (None, Some(log)) => log.name.to_string(),
            (None, None) => format!("(log {id})"),
        }
    }

    /// Number of logs, without coordinators.
    pub fn count(&self) -> usize {
        self.names.len()
    }

    /// At most `limit` logs whose names come after `after` and match `pattern`, by name. The flag
    /// is true if there are more.
    pub fn logs_after(&self, after: &str, pattern: Option<&LogPattern>, limit: usize) -> (Vec<LogSummary>, bool) {
        let mut later = self.names_after(after, pattern);
        let page = later.by_ref().take(limit).filter_map(|(_, &id)| self.summary(id)).collect();
        (page, later.next().is_some())
    }

    /// Names and ids of the logs after a name, in order.
    pub fn names_after<'a>(
        &'a self,
        after: &'a str,
        pattern: Option<&'a LogPattern>,
    ) -> impl Iterator<Item = (&'a LogName, &'a LogId)> {
        let prefix = pattern.map_or("", LogPattern::prefix);
        let from = if after < prefix { Bound::Included(prefix) } else { Bound::Excluded(after) };
        let later = self.names.range::<str, _>((from, Bound::Unbounded));
        let later = later.take_while(move |(name, _)| name.as_str().starts_with(prefix));
        later.filter(move |(name, _)| pattern.is_none_or(|pattern| pattern.matches(name)))
    }

    /// Name, id and configuration of a log.
    pub fn summary(&self, id: LogId) -> Option<LogSummary> {
        let log = self.logs.get(&id)?;
        let replicas_will_grow = log.replicas_will_grow();
        Some(LogSummary { name: log.name.to_string(), id: id.get(), config: Some(log.config), replicas_will_grow })
    }

    /// Addresses of all nodes.
    pub fn peers(&self) -> Vec<NodeAddress> {
        self.nodes.iter().map(|(node, known)| NodeAddress { node: *node, address: known.address.clone() }).collect()
    }

    /// Addresses of the nodes that have a replica of `log`, as far as they are known.
    pub fn peers_of(&self, log: &CatalogLog) -> Vec<NodeAddress> {
        let peer = |place: &Place| {
            let address = self.nodes.get(&place.node).map(|node| node.address.clone()).unwrap_or_default();
            NodeAddress { node: place.node, address }
        };
        log.wanted.iter().map(peer).filter(|peer| !peer.address.is_empty()).collect()
    }

    pub(super) fn to_snapshot(&self) -> Bytes {
        let removed = |(id, disks): (&NodeId, &BTreeSet<Incarnation>)| stored::RemovedNode {
            id: id.get(),
            disks: disks.iter().map(|disk| disk.get()).collect(),
        };
        let (topics, deleted_topics, topic_defaults) = self.topics.to_stored();
        let snapshot = stored::Catalog {
            topics,
            deleted_topics,
            topic_defaults,
            cluster_id: self.cluster.get(),
            nodes: self.nodes.iter().map(|(&id, node)| node.to_stored(id)).collect(),
            logs: self.logs.iter().map(|(&id, log)| log.to_stored(id, self.owners.of(id))).collect(),
            next_log: self.next_log,
            next_replica: self.next_replica,
            next_producer: self.next_producer,
            numbered_after: self.numbered_after,
            backups: self.backups.clone(),
            store: self.store.map_or(0, StoreId::get),
            time: self.time.get(),
            version: self.version,
            access: self.access.to_stored(),
            origins: self.origins.iter().map(Origin::to_stored).collect(),
            removed: self.removed.iter().map(removed).collect(),
            policy: Some(self.policy.into()),
            is_balancing: self.is_balancing,
            hand_placed: self.hand_placed.iter().map(|log| log.get()).collect(),
        };
        snapshot.encode_to_vec().into()
    }

    pub(super) fn from_snapshot(snapshot: &Bytes) -> Result<Self, MachineError> {
        let bad = |reason: String| MachineError::new("the catalog's snapshot", reason);
        let snapshot = stored::Catalog::decode(snapshot.clone()).map_err(|error| bad(error.to_string()))?;
        for (what, number) in
            [("log", snapshot.next_log), ("replica", snapshot.next_replica), ("version", snapshot.version)]
        {
            if number > MAX_COUNTER {
                return Err(bad(format!("its next {what} is {number}, which no cluster comes to")));
            }
        }
        let mut catalog = Self {
            cluster: ClusterId::new(snapshot.cluster_id),
            origins: snapshot.origins.into_iter().map(Origin::from_stored).collect(),
            next_log: snapshot.next_log,
            next_replica: snapshot.next_replica,
            next_producer: snapshot.next_producer,
            numbered_after: snapshot.numbered_after,
            backups: snapshot.backups,
            store: StoreId::new(snapshot.store),
            time: Timestamp::new(snapshot.time),
            version: snapshot.version,
            policy: Policy::default().with(snapshot.policy.unwrap_or_default()).map_err(|error| bad(error.message))?,
            is_balancing: snapshot.is_balancing,
            hand_placed: snapshot.hand_placed.into_iter().map(LogId::new).collect(),
            access: Arc::new(AccessRules::from_stored(snapshot.access.unwrap_or_default()).map_err(bad)?),
            ..Self::default()
        };
        for node in snapshot.nodes {
            catalog.nodes.insert(NodeId::new(node.id), CatalogNode::from_stored(node));
        }
        for node in snapshot.removed {
            catalog.removed.insert(NodeId::new(node.id), node.disks.into_iter().map(Incarnation::new).collect());
        }
        for log in snapshot.logs {
            let id = LogId::new(log.id);
            catalog.owners.add(id, log.owner.parse().ok());
            let log = CatalogLog::from_stored(log).map_err(bad)?;
            if log.kind == GroupKind::Records {
                catalog.names.insert(log.name.clone(), id);
            }
            catalog.loads.add(&log);
            if log.moving.is_some() {
                catalog.moving.insert(id);
            }
            catalog.logs.insert(id, Box::new(log));
        }
        let coordinators = catalog.logs.iter().filter(|(_, log)| log.kind == GroupKind::ReaderGroups);
        catalog.coordinators = coordinators.map(|(id, _)| *id).collect();
        catalog.topics = topics::Topics::from_stored(
            snapshot.topics,
            snapshot.deleted_topics,
            snapshot.topic_defaults,
            &catalog.names,
        )
        .map_err(bad)?;
        Ok(catalog)
    }
}

impl CatalogNode {
    /// True if the node has no disk: a recovery has replaced its former one,
    /// and it has not joined with another one yet.
    pub fn lacks_disk(&self) -> bool {
        self.boot_count == BootCount::default() && !self.retired.is_empty()
    }

    pub(super) fn to_stored(&self, id: NodeId) -> stored::Node {
        stored::Node {
            id: id.get(),
            address: self.address.clone(),
            incarnation: self.incarnation.get(),
            catalog_replica: self.catalog_replica.get(),
            catalog_voter: self.catalog_voter,
            boot_count: self.boot_count.get(),
            boot: self.boot,
            retired: self.retired.iter().map(|incarnation| incarnation.get()).collect(),
            phase: self.phase.into(),
            zone: self.zone.clone(),
            kafka_address: self.kafka_address.clone(),
            is_dead: self.is_dead,
            successor: self.successor.map_or(0, NodeId::get),
        }
    }

    pub(super) fn from_stored(node: stored::Node) -> Self {
        Self {
            phase: node.phase(),
            successor: moves::node_or_none(node.successor),
            address: node.address,
            zone: node.zone,
            kafka_address: node.kafka_address,
            is_dead: node.is_dead,
            incarnation: Incarnation::new(node.incarnation),
            boot_count: BootCount::new(node.boot_count),
            boot: node.boot,
            catalog_replica: ReplicaId::new(node.catalog_replica),
            catalog_voter: node.catalog_voter,
            retired: node.retired.into_iter().map(Incarnation::new).collect(),
        }
    }
}

impl CatalogLog {
    /// Its replica on `node`.
    pub fn replica_on(&self, node: NodeId) -> Option<ReplicaId> {
        self.wanted.iter().find(|place| place.node == node).map(|place| place.replica)
    }

    /// True for a coordinator, and for the audit log.
    pub fn is_internal(&self) -> bool {
        self.kind == GroupKind::ReaderGroups || self.name.is_audit()
    }

    /// Returns false if the log has certainly no records in the object store.
    pub fn may_have_objects(&self) -> bool {
        self.was_tiered || self.config.is_tiered()
    }

    /// Returns true if the configuration was another one.
    fn set_config(&mut self, config: LogConfig) -> bool {
        self.was_tiered = self.may_have_objects();
        std::mem::replace(&mut self.config, config) != config
    }

    fn to_stored(&self, id: LogId, owner: Option<&UserName>) -> stored::Log {
        let members = |places: &[Place]| places.iter().copied().map(Place::to_stored).collect();
        stored::Log {
            id: id.get(),
            name: self.name.as_str().to_owned(),
            config: Some(self.config),
            founders: members(&self.founders),
            wanted: members(&self.wanted),
            moving: self.moving.as_deref().map(Move::to_stored),
            was_tiered: self.was_tiered,
            has_default_replicas: self.has_default_replicas,
            kind: self.kind.to_stored().into(),
            owner: owner.map(UserName::to_string).unwrap_or_default(),
        }
    }

    fn from_stored(log: stored::Log) -> Result<Self, String> {
        let places = |members: Vec<stored::Member>| members.iter().map(Place::from_stored).collect();
        let kind = GroupKind::from_stored(log.kind);
        Ok(Self {
            kind: kind.ok_or_else(|| format!("log {} is of an unknown kind, {}", log.id, log.kind))?,
            name: log.name.parse().map_err(|error| format!("log {}: {error}", log.id))?,
            config: log.config.ok_or_else(|| format!("log {} has no configuration", log.id))?,
            founders: places(log.founders),
            wanted: places(log.wanted),
            moving: log.moving.map(Move::from_stored).map(Box::new),
            was_tiered: log.was_tiered,
            has_default_replicas: log.has_default_replicas,
        })
    }
}

impl GroupKind {
    fn to_stored(self) -> stored::LogKind {
        match self {
            Self::Records => stored::LogKind::Records,
            Self::ReaderGroups => stored::LogKind::Coordinator,
        }
    }

    fn from_stored(kind: i32) -> Option<Self> {
        match stored::LogKind::try_from(kind).ok()? {
            stored::LogKind::Records => Some(Self::Records),
            stored::LogKind::Coordinator => Some(Self::ReaderGroups),
        }
    }
}

impl Place {
    fn to_stored(self) -> stored::Member {
        stored::Member { replica: self.replica.get(), node: self.node.get() }
    }

    fn from_stored(member: &stored::Member) -> Self {
        Self { replica: ReplicaId::new(member.replica), node: NodeId::new(member.node) }
    }
}
