//! The founding of the cluster, and the registration of each start of a node.

use std::collections::{BTreeMap, BTreeSet};

use quipu_formats::peer::{self, Joined, Refusal, refusal};
use quipu_formats::stored;
use quipu_protocol::{
    ApiError, BootCount, ClusterId, ClusterLevel, Incarnation, NodeId, ReplicaId, SupportedLevels, Timestamp, v1,
};
use quipu_raft::machine::MachineError;

use super::{Catalog, CatalogNode, Outcome};
use crate::catalog::changes::Affected;
use crate::catalog::{FIRST_ALLOTTED_REPLICA, MAX_NODES, catalog_voters};

/// A disk that is not the current one of its node.
#[derive(Debug, thiserror::Error)]
enum OlderDisk {
    #[error("node {node} has had another disk since this one")]
    Replaced { node: NodeId },
    #[error("this disk reports {reported} starts, and {registered} were registered: it is an old copy")]
    Copy { reported: BootCount, registered: BootCount },
}

impl Catalog {
    /// Sets the cluster's id, its level and its first nodes. Does nothing if the cluster is already bootstrapped.
    pub(super) fn bootstrap_cluster(&mut self, bootstrap: stored::BootstrapCluster) -> Result<Outcome, MachineError> {
        if self.cluster().is_none() {
            self.begin_at_level(ClusterLevel::new(bootstrap.level))?;
            self.cluster = ClusterId::new(bootstrap.cluster_id);
            let founders = bootstrap.nodes.into_iter();
            self.nodes = founders.map(|node| (NodeId::new(node.id), CatalogNode::from_stored(node))).collect();
            self.changed(Affected::All);
        }
        Ok(Outcome::Done(true))
    }

    /// Registers the start of a node, and answers with what it needs to take part.
    ///
    /// An unknown node is added. A known node with an unknown disk has lost its former one, which is replaced. A disk that
    /// was replaced or removed is refused, and so are an old copy of the current one, and a build without the cluster's level.
    pub(super) fn register(&mut self, registration: &stored::RegisterNode, stamp: Timestamp) -> Outcome {
        let id = NodeId::new(registration.id);
        let incarnation = Incarnation::new(registration.incarnation);
        if self.cluster().is_none() {
            return refuse(refusal::Reason::NotNow, "the cluster is being founded");
        }
        if registration.id == 0 || registration.id >= FIRST_ALLOTTED_REPLICA || registration.incarnation == 0 {
            return refuse(refusal::Reason::Malformed, "a node is numbered from 1 to 1048575 and has an incarnation");
        }
        if self.has_removed(id, incarnation) {
            return refuse(refusal::Reason::Removed, &format!("node {id} was removed from the cluster"));
        }
        if registration.follows_removal && self.awaits_resumption(id) {
            let message = format!("node {id} was removed from the cluster: `quipu node resume {id}` lets it return");
            return refuse(refusal::Reason::NotResumed, &message);
        }
        if !self.nodes.contains_key(&id) && self.nodes.len() as u64 >= MAX_NODES {
            return Outcome::Error(ApiError::too_large("max_nodes", MAX_NODES, MAX_NODES + 1));
        }
        if let Err(refusal) = self.check_build(registration) {
            return Outcome::Refusal(refusal);
        }
        let has_changed = match self.register_disk(id, incarnation, registration) {
            Ok(has_changed) => has_changed,
            Err(older) => return refuse(refusal::Reason::OlderDisk, &older.to_string()),
        };
        self.record_build(id, registration, stamp);
        self.set_balancing(false);
        let node = self.nodes.get_mut(&id).expect("the node was just registered");
        node.kafka_endpoints.clone_from(&registration.kafka_endpoints);
        let has_new_zone = self.set_zone(id, &registration.zone);
        if has_changed || has_new_zone {
            self.changed(Affected::All);
        }
        Outcome::Joined(self.joined(id))
    }

    /// Makes `incarnation` the current disk of the node `id`. Returns true if other nodes have to act upon a change.
    fn register_disk(
        &mut self,
        id: NodeId,
        incarnation: Incarnation,
        registration: &stored::RegisterNode,
    ) -> Result<bool, OlderDisk> {
        match self.nodes.get_mut(&id) {
            Some(node) if node.incarnation == incarnation => return node.started(registration),
            Some(node) if node.retired.contains(&incarnation) => return Err(OlderDisk::Replaced { node: id }),
            Some(_) => self.replace_disk(id, registration),
            None => self.add_node(id, registration),
        }
        Ok(true)
    }

    fn joined(&self, id: NodeId) -> Joined {
        let peers = self.peers().into_iter();
        Joined {
            cluster_id: self.cluster.get(),
            level: self.level().get(),
            catalog_replica: self.nodes[&id].catalog_replica.get(),
            nodes: peers.map(|peer| peer::NodeAddress { node: peer.node.get(), address: peer.address }).collect(),
            recovered_from: self.origins.iter().map(|origin| origin.cluster.get()).collect(),
        }
    }

    /// Adds a node that joins for the first time. It may become a voter, and may allow logs to grow to their default
    /// number of replicas.
    fn add_node(&mut self, id: NodeId, registration: &stored::RegisterNode) {
        let catalog_replica = self.next_replica();
        let node = CatalogNode {
            address: registration.address.clone(),
            incarnation: Incarnation::new(registration.incarnation),
            boot_count: BootCount::new(registration.boot_count),
            boot: registration.boot,
            catalog_replica,
            catalog_voter: false,
            retired: BTreeSet::new(),
            phase: v1::NodePhase::Active,
            successor: None,
            zone: registration.zone.clone(),
            kafka_endpoints: Vec::new(),
            is_dead: false,
            version: String::new(),
            supported_levels: SupportedLevels::new(0, 0),
            upgraded_at: Timestamp::default(),
        };
        self.nodes.insert(id, node);
        self.resumed.remove(&id);
        self.choose_voters(|_| true, None);
        self.complete_internal_groups();
        self.grow_default_replicas();
    }

    /// Retires the current disk of the node `id`, and records the disk in `registration` instead.
    ///
    /// Every replica of the node gets a new id. The new disk lacks the old votes, so it must never send a message or
    /// vote under an old id.
    pub(in crate::catalog) fn replace_disk(&mut self, id: NodeId, registration: &stored::RegisterNode) {
        let catalog_replica = self.next_replica();
        if let Some(node) = self.nodes.get_mut(&id) {
            node.retired.insert(node.incarnation);
            node.kafka_endpoints.clear();
            node.address.clone_from(&registration.address);
            node.incarnation = Incarnation::new(registration.incarnation);
            node.boot_count = BootCount::new(registration.boot_count);
            node.boot = registration.boot;
            node.catalog_replica = catalog_replica;
        }
        let mut next = self.next_replica;
        for place in self.logs.values_mut().flat_map(|log| &mut log.wanted).filter(|place| place.node == id) {
            place.replica = ReplicaId::new(next);
            next += 1;
        }
        self.next_replica = next;
    }
}

impl CatalogNode {
    /// Registers another start of the node's current disk. Returns true if other nodes have to act
    /// upon a change.
    fn started(&mut self, registration: &stored::RegisterNode) -> Result<bool, OlderDisk> {
        let count = BootCount::new(registration.boot_count);
        let boot = registration.boot;
        // A `boot` of 0 means that no start is registered yet, so there is nothing to compare with.
        let is_other_start = count == self.boot_count && boot != self.boot && self.boot != 0;
        if count < self.boot_count || is_other_start {
            return Err(OlderDisk::Copy { reported: count, registered: self.boot_count });
        }
        let has_new_address = self.address != registration.address;
        self.address.clone_from(&registration.address);
        self.boot_count = count;
        self.boot = boot;
        Ok(has_new_address)
    }
}

fn refuse(reason: refusal::Reason, message: &str) -> Outcome {
    Outcome::Refusal(Refusal { reason: reason.into(), message: message.to_owned(), leader: 0 })
}

/// The founders of a cluster, for the first command. Their replicas of the catalog have the numbers
/// of the nodes, and the lowest numbers vote.
pub fn bootstrap_nodes(founders: &BTreeMap<NodeId, (Incarnation, String)>) -> Vec<stored::Node> {
    let voters = catalog_voters(founders.len());
    let node = |(position, (id, (incarnation, address))): (usize, (&NodeId, &(Incarnation, String)))| stored::Node {
        id: id.get(),
        address: address.clone(),
        incarnation: incarnation.get(),
        catalog_replica: id.get(),
        catalog_voter: position < voters,
        ..stored::Node::default()
    };
    founders.iter().enumerate().map(node).collect()
}
