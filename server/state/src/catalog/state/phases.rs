//! Nodes that are drained and removed, and the voters of the catalog that follow from that.
//!
//! ```text
//!   active ──▶ draining ──▶ drained
//!      │           │           │
//!      └───────────┴───────────┴──▶ removing ──▶ removed: its disks are refused for good
//! ```
//!
//! Any node that has not been removed can become active again. A drain ends when the node has no
//! replica, and the catalog's leader reports that it does not vote any more.
//!
//! A removed node that empties its own disk would join again at once, and undo its removal. So it is admitted only
//! after an operator has *resumed* it.

use std::collections::{BTreeMap, BTreeSet};

use quipu_formats::stored;
use quipu_protocol::v1::NodePhase;
use quipu_protocol::{ApiError, Incarnation, NodeId};

use super::moves::node_or_none;
use crate::catalog::changes::Affected;
use crate::catalog::{Catalog, CatalogNode, MAX_NODES, catalog_voters};

/// Maximum number of logs that the error message of a refused drain lists.
const NAMED_LOGS: usize = 10;

impl CatalogNode {
    /// True if the node may get replicas.
    pub fn is_active(&self) -> bool {
        self.phase == NodePhase::Active
    }

    /// True if the planner may place replicas on the node now.
    pub fn is_usable(&self) -> bool {
        self.is_active() && !self.is_dead && !self.lacks_disk()
    }
}

impl Catalog {
    /// The nodes that may get replicas.
    pub fn active_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.iter().filter(|(_, node)| node.is_active()).map(|(id, _)| *id)
    }

    /// Disks of removed nodes. A removed node's number may be in use again, with another disk.
    pub fn removed(&self) -> &BTreeMap<NodeId, BTreeSet<Incarnation>> {
        &self.removed
    }

    /// True if this is a disk of a removed `node`.
    pub fn has_removed(&self, node: NodeId, disk: Incarnation) -> bool {
        self.removed.get(&node).is_some_and(|disks| disks.contains(&disk))
    }

    /// True if `node` was removed, and has neither returned nor been resumed.
    pub fn awaits_resumption(&self, node: NodeId) -> bool {
        self.is_removed(node) && !self.resumed.contains(&node)
    }

    /// True if `node` was removed, and has not returned.
    pub fn is_removed(&self, node: NodeId) -> bool {
        !self.nodes.contains_key(&node) && self.removed.contains_key(&node)
    }

    /// Returns the nodes whose drain can be finished: the catalog wants neither a replica nor a voter on them any more.
    pub fn emptied_nodes(&self) -> impl Iterator<Item = NodeId> {
        let leaving =
            self.nodes.iter().filter(|(_, node)| matches!(node.phase, NodePhase::Draining | NodePhase::Removing));
        leaving.filter(|(id, node)| !node.catalog_voter && self.replicas_on(**id) == 0).map(|(id, _)| *id)
    }

    /// The node `id`. The error names the request's `field`.
    pub fn node_named(&self, field: &str, id: NodeId) -> Result<&CatalogNode, ApiError> {
        self.nodes.get(&id).ok_or_else(|| {
            let nodes: Vec<String> = self.nodes.keys().map(ToString::to_string).collect();
            ApiError::invalid_argument(field, format!("there is no node {id}: the nodes are {}", nodes.join(", ")))
        })
    }

    pub(super) fn check_active(&self, field: &str, id: NodeId) -> Result<(), ApiError> {
        if self.node_named(field, id)?.is_active() {
            Ok(())
        } else {
            Err(ApiError::invalid_argument(field, format!("node {id} is drained or being drained: resume it first")))
        }
    }

    /// Puts a node into another phase. Returns false if it is in that phase already.
    pub(super) fn change_node(&mut self, request: &stored::ChangeNode) -> Result<bool, ApiError> {
        let id = NodeId::new(request.node);
        // `Drained` cannot be requested: a node reaches it only by `finish_drain`.
        let phase = NodePhase::try_from(request.phase).ok().filter(|phase| *phase != NodePhase::Drained);
        let phase =
            phase.ok_or_else(|| ApiError::invalid_argument("phase", "expected active, draining or removing"))?;
        if self.is_removed(id) && phase == NodePhase::Active {
            return Ok(self.resumed.insert(id));
        }
        if self.is_removed(id) && phase == NodePhase::Removing {
            return Ok(self.resumed.remove(&id));
        }
        let node = self.node_named("node", id)?;
        let successor = node_or_none(request.successor).filter(|_| phase != NodePhase::Active);
        let is_unchanged = node.phase == phase && node.successor == successor;
        let is_drained_already = node.phase == NodePhase::Drained && phase == NodePhase::Draining;
        if is_unchanged || is_drained_already {
            return Ok(false);
        }
        if successor == Some(id) {
            return Err(ApiError::invalid_argument("successor", format!("node {id} cannot replace itself")));
        }
        if let Some(successor) = successor {
            self.check_active("successor", successor)?;
        }
        let reachable: BTreeSet<NodeId> = request.reachable.iter().copied().map(NodeId::new).collect();
        if phase != NodePhase::Active {
            self.check_drain(id, &reachable)?;
        }
        let node = self.nodes.get_mut(&id).expect("the node was just looked up");
        node.phase = phase;
        node.successor = successor;
        self.choose_voters(|node| reachable.contains(&node), successor);
        self.is_balancing = false;
        self.changed(Affected::All);
        Ok(true)
    }

    /// Records that a node is dead, or alive again. Returns false if that is no change.
    pub(super) fn set_dead(&mut self, report: &stored::SetDead) -> bool {
        let node = self.nodes.get_mut(&NodeId::new(report.node)).filter(|node| node.is_dead != report.is_dead);
        let Some(node) = node else { return false };
        node.is_dead = report.is_dead;
        self.is_balancing = false;
        self.choose_voters(|node| report.reachable.contains(&node.get()), None);
        self.changed(Affected::All);
        true
    }

    /// Puts a node into `zone`. Returns false if it is there already.
    pub(super) fn set_zone(&mut self, id: NodeId, zone: &str) -> bool {
        let Some(node) = self.nodes.get_mut(&id).filter(|node| node.zone != zone) else { return false };
        zone.clone_into(&mut node.zone);
        self.choose_voters(|_| true, None);
        true
    }

    /// Checks that the other active nodes can take over all replicas of the node `id`.
    fn check_drain(&self, id: NodeId, reachable: &BTreeSet<NodeId>) -> Result<(), ApiError> {
        let others: Vec<NodeId> = self.active_nodes().filter(|node| *node != id).collect();
        if !others.iter().any(|node| reachable.contains(node)) {
            let reason = format!("no active node other than node {id} answers: start or add one first");
            return Err(ApiError::invalid_argument("node", reason));
        }
        let mut unplaceable = self.logs.values().filter(|log| {
            let places = others.iter().filter(|node| reachable.contains(node) || log.replica_on(**node).is_some());
            // For a log with a replica on this node, only nodes that can take it now count. Any other log needs enough
            // nodes in total, because it may have to move or grow later.
            let places = if log.replica_on(id).is_some() { places.count() } else { others.len() };
            !log.is_internal() && places < self.replicas_due(log)
        });
        let names: Vec<&str> = unplaceable.by_ref().take(NAMED_LOGS).map(|log| log.name.as_str()).collect();
        if names.is_empty() {
            return Ok(());
        }
        let more = match unplaceable.count() {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        let shortage = match self.replicas_on(id) {
            0 => format!("without node {id}, too few active nodes would be left for"),
            _ => format!("no other node can take node {id}'s replica of"),
        };
        let silence = match others.iter().find(|node| !reachable.contains(node)) {
            Some(silent) if self.replicas_on(id) > 0 => format!(" while node {silent} does not answer"),
            _ => String::new(),
        };
        let reason = format!(
            "{shortage} {}{more}{silence}: start, add or resume a node, or lower the number of replicas with \
             `quipu log alter --replicas`",
            names.join(", ")
        );
        Err(ApiError::invalid_argument("node", reason))
    }

    /// Chooses the catalog's voters among the active nodes. The preferences are, in this order: nodes that are alive
    /// and reachable, nodes in different zones, the current voters, the `successor`, and low node numbers.
    pub(super) fn choose_voters(&mut self, is_reachable: impl Fn(NodeId) -> bool, successor: Option<NodeId>) {
        let count = match self.active_nodes().count() {
            // A second voter would only be a second disk whose loss stops the cluster.
            2 if self.voters().count() == 1 => 1,
            nodes => catalog_voters(nodes),
        };
        let voters = self.spread(count, |id, chosen_in_zone| {
            let node = &self.nodes[&id];
            (node.is_dead || !is_reachable(id), chosen_in_zone, !node.catalog_voter, Some(id) != successor)
        });
        for (id, node) in &mut self.nodes {
            node.catalog_voter = voters.contains(id);
        }
    }

    /// Marks an emptied node as drained, or removes it. Returns false if it still has a replica or a vote.
    pub(super) fn finish_drain(&mut self, request: &stored::FinishDrain) -> bool {
        let id = NodeId::new(request.node);
        if !self.emptied_nodes().any(|node| node == id) {
            return false;
        }
        let Some(node) = self.nodes.remove(&id) else { return false };
        if node.phase == NodePhase::Draining {
            self.nodes.insert(id, CatalogNode { phase: NodePhase::Drained, successor: None, ..node });
        } else {
            // The list of removed nodes is bounded. A disk that drops out of it is still refused, because the catalog
            // does not know it.
            if self.removed.len() as u64 >= MAX_NODES
                && let Some((forgotten, _)) = self.removed.pop_first()
            {
                self.resumed.remove(&forgotten);
            }
            self.removed.entry(id).or_default().extend(node.retired.into_iter().chain([node.incarnation]));
        }
        self.changed(Affected::All);
        true
    }
}
