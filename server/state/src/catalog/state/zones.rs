//! Zones: nodes that may fail together.

use quipu_protocol::NodeId;

use crate::catalog::Catalog;

/// The zone of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Zone<'a> {
    /// The node names this zone.
    Named(&'a str),
    /// The node names no zone, and so shares one with no other node.
    Own(NodeId),
}

impl Catalog {
    /// The zone of `node`.
    pub fn zone_of(&self, node: NodeId) -> Zone<'_> {
        let named = self.nodes.get(&node).filter(|node| !node.zone.is_empty());
        named.map_or(Zone::Own(node), |node| Zone::Named(&node.zone))
    }

    /// True if any node names its zone.
    pub fn has_zones(&self) -> bool {
        self.nodes.values().any(|node| !node.zone.is_empty())
    }

    /// Number of `nodes` in the zone of `node`.
    pub fn in_zone_of(&self, node: NodeId, nodes: impl IntoIterator<Item = NodeId>) -> usize {
        let zone = self.zone_of(node);
        nodes.into_iter().filter(|other| self.zone_of(*other) == zone).count()
    }

    /// Returns a named zone that holds at least half of `nodes`, and how many it holds. The loss of that zone would
    /// leave no majority.
    pub fn fatal_zone(&self, nodes: &[NodeId]) -> Option<(&str, usize)> {
        nodes.iter().find_map(|node| {
            let Zone::Named(zone) = self.zone_of(*node) else { return None };
            let count = self.in_zone_of(*node, nodes.iter().copied());
            (2 * count >= nodes.len()).then_some((zone, count))
        })
    }

    /// Chooses up to `count` active nodes, each time the one with the lowest `rank`. The second argument of `rank` is the
    /// number of nodes that were chosen in the same zone.
    pub(super) fn spread<K: Ord>(&self, count: usize, rank: impl Fn(NodeId, usize) -> K) -> Vec<NodeId> {
        let mut candidates: Vec<(NodeId, usize)> = self.active_nodes().map(|node| (node, 0)).collect();
        let mut chosen = Vec::new();
        while chosen.len() < count
            && let Some(&(best, _)) =
                candidates.iter().min_by_key(|(node, chosen_in_zone)| rank(*node, *chosen_in_zone))
        {
            chosen.push(best);
            candidates.retain(|(node, _)| *node != best);
            for (node, chosen_in_zone) in &mut candidates {
                if self.zone_of(*node) == self.zone_of(best) {
                    *chosen_in_zone += 1;
                }
            }
        }
        chosen
    }
}
