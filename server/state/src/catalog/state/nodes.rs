//! The nodes of the cluster, each with its current disk.

use std::collections::{BTreeMap, BTreeSet};

use quipu_protocol::v1::NodePhase;
use quipu_protocol::{BootCount, Incarnation, NodeAddress, NodeId, ReplicaId};

use super::{Catalog, CatalogLog, Place};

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

impl CatalogNode {
    /// True if the node has no disk: a recovery has replaced its former one,
    /// and it has not joined with another one yet.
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
