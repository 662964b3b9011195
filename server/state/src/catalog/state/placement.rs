//! Placement of new logs on nodes.
//!
//! Depends on the catalog and the command alone, so that every replica decides alike. The command
//! contains the nodes that respond to the proposer.

use std::collections::{BTreeMap, BTreeSet};

use quipu_protocol::NodeId;

use super::{Catalog, CatalogLog};

/// Load of each node. Updated whenever a log is created, moved or deleted, so that a creation takes no
/// longer in a cluster with many logs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::catalog) struct Loads(BTreeMap<NodeId, Load>);

/// Load of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Load {
    /// Number of replicas on the node.
    replicas: u64,
    /// Number of groups whose preferred leader is on the node.
    leads: u64,
}

impl Catalog {
    /// Number of replicas that should run on `node`. The node's replica of the catalog does not count.
    pub fn replicas_on(&self, node: NodeId) -> u64 {
        self.loads.of(node).replicas
    }

    /// Number of groups whose preferred leader is on `node`.
    pub fn leaders_on(&self, node: NodeId) -> u64 {
        self.loads.of(node).leads
    }

    /// Selects `replicas` active nodes for a new log. `topic` is the load that the other partitions of its topic cause.
    ///
    /// The preferences are, in this order: nodes with a disk, reachable nodes, nodes in different zones, few replicas
    /// of the topic, few replicas in all, and low node numbers.
    ///
    /// The first node of the result is to lead the log. It is the reachable node that leads the fewest partitions of
    /// the topic, and then the fewest logs.
    ///
    /// # Panics
    /// If the cluster has fewer than `replicas` active nodes.
    pub(in crate::catalog) fn place(
        &self,
        replicas: usize,
        reachable: &BTreeSet<NodeId>,
        topic: &Loads,
    ) -> Vec<NodeId> {
        let load = |node: &NodeId| self.loads.of(*node);
        let is_unreachable = |node: &NodeId| !reachable.contains(node);

        let mut nodes = self.spread(replicas, |node, chosen_in_zone| self.rank(node, chosen_in_zone, reachable, topic));
        assert!(replicas == nodes.len(), "{replicas} replicas on {} nodes", nodes.len());
        nodes.sort_by_key(|node| (is_unreachable(node), topic.of(*node).leads, load(node).leads, *node));
        nodes
    }

    /// Adds nodes to the active ones that a client has `named`, until there are `replicas`. The preferences are those of
    /// [`place`](Self::place). The named nodes stay first, in their order.
    pub(in crate::catalog) fn place_beside(
        &self,
        mut named: Vec<NodeId>,
        replicas: usize,
        reachable: &BTreeSet<NodeId>,
        topic: &Loads,
    ) -> Vec<NodeId> {
        // The named nodes are selected first, so that their zones count for the others.
        let selected = self.spread(replicas, |node, chosen_in_zone| {
            (!named.contains(&node), self.rank(node, chosen_in_zone, reachable, topic))
        });
        named.extend(selected.into_iter().skip(named.len()));
        named
    }

    /// Ranks `node` for a replica of a new log. The lowest rank is the best.
    fn rank(
        &self,
        node: NodeId,
        chosen_in_zone: usize,
        reachable: &BTreeSet<NodeId>,
        topic: &Loads,
    ) -> impl Ord + use<> {
        let is_unreachable = !reachable.contains(&node);
        (self.lacks_disk(node), is_unreachable, chosen_in_zone, topic.of(node).replicas, self.loads.of(node).replicas)
    }

    /// Selects the nodes for a new internal group. These are the catalog's voters, so that the group has a majority
    /// whenever the catalog has one. The first node of the result is to lead the group.
    pub(in crate::catalog) fn place_with_voters(&self, reachable: &BTreeSet<NodeId>) -> Vec<NodeId> {
        let mut nodes: Vec<NodeId> = self.voters().collect();
        nodes.sort_by_key(|node| {
            (self.nodes[node].lacks_disk(), !reachable.contains(node), self.loads.of(*node).leads, *node)
        });
        nodes
    }
}

impl Loads {
    /// Adds a created log.
    pub(in crate::catalog) fn add(&mut self, log: &CatalogLog) {
        for place in &log.wanted {
            self.0.entry(place.node).or_default().replicas += 1;
        }
        if let Some(first) = log.wanted.first() {
            self.0.entry(first.node).or_default().leads += 1;
        }
    }

    /// Removes a deleted log, which must have been added.
    pub(in crate::catalog) fn remove(&mut self, log: &CatalogLog) {
        for place in &log.wanted {
            self.0.entry(place.node).or_default().replicas -= 1;
        }
        if let Some(first) = log.wanted.first() {
            self.0.entry(first.node).or_default().leads -= 1;
        }
        self.0.retain(|_, load| *load != Load::default());
    }

    fn of(&self, node: NodeId) -> Load {
        self.0.get(&node).copied().unwrap_or_default()
    }
}
