//! The nodes of the cluster, each with its current disk.

use std::collections::{BTreeMap, BTreeSet};

use quipu_protocol::v1::{KafkaEndpoint, NodePhase};
use quipu_protocol::{BootCount, Incarnation, NodeAddress, NodeId, ReplicaId, SupportedLevels, Timestamp};

use super::{Catalog, CatalogLog, Place};

/// A node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CatalogNode {
    /// Address for peers and clients, `host:port`. Empty after a recovery, until the node has joined.
    pub address: String,
    /// Identity of the node's current disk.
    pub incarnation: Incarnation,
    /// Number of the node's last registered start with this disk.
    pub boot_count: BootCount,
    /// Random number that the node drew at that start. It distinguishes two copies of a disk with the same
    /// `boot_count`.
    pub boot: u64,
    /// The node's replica of the catalog.
    pub catalog_replica: ReplicaId,
    /// True if `catalog_replica` should be a voter.
    pub catalog_voter: bool,
    /// Disks that the node had before. They are refused for good.
    pub retired: BTreeSet<Incarnation>,
    /// The phase says if the node is active, or is being drained or removed.
    pub phase: NodePhase,
    /// Node that should receive this node's replicas during a drain.
    pub successor: Option<NodeId>,
    /// Name of the node's zone; empty if it has none.
    pub zone: String,
    /// The advertised address of each listener for Kafka's clients.
    pub kafka_endpoints: Vec<KafkaEndpoint>,
    /// True if the node has been unreachable for so long that its replicas are restored on other nodes.
    pub is_dead: bool,
    /// Version of the build of the node's last registered start; empty before the first one.
    pub version: String,
    /// The levels of that build.
    pub supported_levels: SupportedLevels,
    /// Time of the node's first start with the highest level of that build; 0 if it has never had another one.
    pub upgraded_at: Timestamp,
}

impl CatalogNode {
    /// Returns true if a recovery of the cluster has retired the node's disk, and the node has not joined with a new
    /// one yet.
    pub fn lacks_disk(&self) -> bool {
        self.boot_count == BootCount::default() && !self.retired.is_empty()
    }
}

impl Catalog {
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

    /// Nodes whose replicas of the catalog should vote.
    pub fn voters(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.iter().filter(|(_, node)| node.catalog_voter).map(|(id, _)| *id)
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
}
