//! The catalog as a snapshot. Derived fields are not stored, but built again from the logs.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use quipu_formats::stored;
use quipu_protocol::{
    ApiError, BootCount, ClusterId, Incarnation, LogId, NameError, NodeId, ReplicaId, Timestamp, UserName, v1,
};
use quipu_raft::machine::GroupLevel;

use super::reassignments::Reassignment;
use super::{
    Catalog, CatalogLog, CatalogNode, GroupKind, LeaderEpoch, Move, Origin, Place, Policy, StoreId, moves, topics,
};
use crate::catalog::AccessRules;
use crate::catalog::access::InvalidRules;

/// Upper bound of all counters. A snapshot with a larger one is corrupt, and counting on from
/// it would overflow.
const MAX_COUNTER: u64 = 1 << 62;

/// A defect in a snapshot of the catalog.
#[derive(Debug, thiserror::Error)]
pub(super) enum InvalidSnapshot {
    #[error("its next {counter} is {number}, which no cluster comes to")]
    Counter { counter: &'static str, number: u64 },
    #[error("{}", .0.message)]
    Policy(ApiError),
    #[error(transparent)]
    Access(#[from] InvalidRules),
    #[error("log {log} is of an unknown kind, {kind}")]
    LogKind { log: u64, kind: i32 },
    #[error("log {log}: {error}")]
    LogName { log: u64, error: NameError },
    #[error("log {log} has no configuration")]
    LogConfig { log: u64 },
    #[error(transparent)]
    Topic(#[from] topics::InvalidTopic),
}

impl Catalog {
    pub(in crate::catalog) fn to_snapshot(&self) -> Bytes {
        let removed = |(id, disks): (&NodeId, &BTreeSet<Incarnation>)| stored::RemovedNode {
            id: id.get(),
            disks: disks.iter().map(|disk| disk.get()).collect(),
            is_resumed: self.resumed.contains(id),
        };
        let (topics, deleted_topics, topic_defaults) = self.topics.to_stored();
        let snapshot = stored::Catalog {
            topics,
            deleted_topics,
            topic_defaults,
            group_settings: self.group_settings_to_stored(),
            cluster_id: self.cluster.get(),
            level: self.level().get(),
            nodes: self.nodes.iter().map(|(&id, node)| node.to_stored(id)).collect(),
            logs: self.logs.iter().map(|(&id, log)| log.to_stored(id, self.owners.of(id))).collect(),
            next_log: self.next_log,
            next_replica: self.next_replica,
            next_producer: self.next_producer,
            numbered_after: self.numbered_after,
            min_leader_epoch: self.min_leader_epoch.get(),
            backups: self.backups.clone(),
            store: self.store.map_or(0, StoreId::get),
            time: self.time.get(),
            version: self.version,
            access: self.access.to_stored(),
            origins: self.origins.iter().map(Origin::to_stored).collect(),
            removed: self.removed.iter().map(removed).collect(),
            policy: Some(self.policy.into()),
            is_balancing: self.is_balancing,
            reassignments: self.reassignments.iter().map(|(log, reassignment)| reassignment.to_stored(*log)).collect(),
            hand_placed: self.hand_placed.iter().map(|log| log.get()).collect(),
        };
        self.level.encode_snapshot(&snapshot)
    }

    pub(super) fn from_snapshot(snapshot: stored::Catalog, level: GroupLevel) -> Result<Self, InvalidSnapshot> {
        for (counter, number) in
            [("log", snapshot.next_log), ("replica", snapshot.next_replica), ("version", snapshot.version)]
        {
            if number > MAX_COUNTER {
                return Err(InvalidSnapshot::Counter { counter, number });
            }
        }
        let mut catalog = Self {
            cluster: ClusterId::new(snapshot.cluster_id),
            level,
            origins: snapshot.origins.into_iter().map(Origin::from_stored).collect(),
            next_log: snapshot.next_log,
            next_replica: snapshot.next_replica,
            next_producer: snapshot.next_producer,
            numbered_after: snapshot.numbered_after,
            min_leader_epoch: LeaderEpoch::from_stored(snapshot.min_leader_epoch),
            backups: snapshot.backups,
            store: StoreId::new(snapshot.store),
            time: Timestamp::new(snapshot.time),
            version: snapshot.version,
            policy: Policy::default().with(snapshot.policy.unwrap_or_default()).map_err(InvalidSnapshot::Policy)?,
            is_balancing: snapshot.is_balancing,
            reassignments: snapshot.reassignments.into_iter().map(Reassignment::from_stored).collect(),
            hand_placed: snapshot.hand_placed.into_iter().map(LogId::new).collect(),
            access: Arc::new(AccessRules::from_stored(snapshot.access.unwrap_or_default())?),
            ..Self::default()
        };
        catalog.add_missing_group_settings(snapshot.group_settings);
        for node in snapshot.nodes {
            catalog.nodes.insert(NodeId::new(node.id), CatalogNode::from_stored(node));
        }
        for node in snapshot.removed {
            let id = NodeId::new(node.id);
            catalog.removed.insert(id, node.disks.into_iter().map(Incarnation::new).collect());
            if node.is_resumed {
                catalog.resumed.insert(id);
            }
        }
        for log in snapshot.logs {
            let id = LogId::new(log.id);
            catalog.owners.add(id, log.owner.parse().ok());
            let log = CatalogLog::from_stored(log)?;
            if log.kind == GroupKind::Records {
                catalog.names.insert(log.name.clone(), id);
            }
            catalog.loads.add(&log);
            if log.moving.is_some() {
                catalog.moving.insert(id);
            }
            catalog.logs.insert(id, Box::new(log));
        }
        let coordinators = catalog.logs.iter().filter(|(_, log)| log.kind == GroupKind::Coordinator);
        catalog.coordinators = coordinators.map(|(id, _)| *id).collect();
        catalog.topics = topics::Topics::from_stored(
            snapshot.topics,
            snapshot.deleted_topics,
            snapshot.topic_defaults,
            &catalog.names,
        )?;
        Ok(catalog)
    }
}

impl CatalogNode {
    pub(in crate::catalog) fn to_stored(&self, id: NodeId) -> stored::Node {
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
            kafka_endpoints: self.kafka_endpoints.clone(),
            is_dead: self.is_dead,
            version: self.version.clone(),
            supported_levels: Some(v1::SupportedLevels::of(self.supported_levels)),
            upgraded_at: self.upgraded_at.get(),
            successor: self.successor.map_or(0, NodeId::get),
        }
    }

    pub(in crate::catalog) fn from_stored(node: stored::Node) -> Self {
        Self {
            phase: node.phase(),
            successor: moves::node_or_none(node.successor),
            address: node.address,
            zone: node.zone,
            kafka_endpoints: node.kafka_endpoints,
            is_dead: node.is_dead,
            version: node.version,
            supported_levels: node.supported_levels.unwrap_or_default().levels(),
            upgraded_at: Timestamp::new(node.upgraded_at),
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
            first_leader_epoch: self.first_leader_epoch.get(),
            kind: self.kind.to_stored().into(),
            owner: owner.map(UserName::to_string).unwrap_or_default(),
        }
    }

    fn from_stored(log: stored::Log) -> Result<Self, InvalidSnapshot> {
        let places = |members: Vec<stored::Member>| members.iter().map(Place::from_stored).collect();
        let kind = GroupKind::from_stored(log.kind);
        Ok(Self {
            kind: kind.ok_or(InvalidSnapshot::LogKind { log: log.id, kind: log.kind })?,
            name: log.name.parse().map_err(|error| InvalidSnapshot::LogName { log: log.id, error })?,
            config: log.config.ok_or(InvalidSnapshot::LogConfig { log: log.id })?,
            founders: places(log.founders),
            wanted: places(log.wanted),
            moving: log.moving.map(Move::from_stored).map(Box::new),
            was_tiered: log.was_tiered,
            has_default_replicas: log.has_default_replicas,
            first_leader_epoch: LeaderEpoch::from_stored(log.first_leader_epoch),
        })
    }
}

impl GroupKind {
    fn to_stored(self) -> stored::LogKind {
        match self {
            Self::Records => stored::LogKind::Records,
            Self::Coordinator => stored::LogKind::Coordinator,
        }
    }

    fn from_stored(kind: i32) -> Option<Self> {
        match stored::LogKind::try_from(kind).ok()? {
            stored::LogKind::Records => Some(Self::Records),
            stored::LogKind::Coordinator => Some(Self::Coordinator),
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
