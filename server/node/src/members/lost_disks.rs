//! Reports that a majority of the cluster's disks is lost.
//!
//! A node that lost its disk needs a majority of the catalog's voters to join again. Without
//! that majority the empty nodes wait, the others have no leader, and no single node knows the
//! reason.

use std::collections::BTreeSet;
use std::time::Duration;

use quipu_formats::peer::Introduction;
use quipu_protocol::{Incarnation, NodeId};
use quipu_state::catalog::Catalog;
use quipu_storage::journal::EntryId;

use super::Members;

/// Shortest time between two log messages about the loss.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Nodes that came back without their disks and could not join.
#[derive(Debug, Default)]
pub(super) struct LostDisks {
    nodes: BTreeSet<NodeId>,
    /// Last applied entry of the catalog when these nodes asked to join.
    applied: Option<EntryId>,
    /// Monotonic time of the last log message about the loss.
    logged: Option<Duration>,
}

impl LostDisks {
    /// Returns the nodes that have lost their disks. Forgets them first if the catalog has applied another entry since
    /// they asked, because that proves that a majority has its disks.
    fn as_of(&mut self, applied: Option<EntryId>) -> &mut BTreeSet<NodeId> {
        if self.applied != applied {
            self.applied = applied;
            self.nodes.clear();
        }
        &mut self.nodes
    }
}

impl Members {
    /// Returns true if the catalog lists the node `from`, but with another disk.
    pub(super) fn is_member_with_new_disk(&self, from: &Introduction) -> bool {
        let node = NodeId::new(from.node);
        let disk = Incarnation::new(from.incarnation);
        let has_new_disk = |catalog: &Catalog| catalog.nodes().contains_key(&node) && !catalog.has_disk(node, disk);
        self.catalog.view(has_new_disk) == Some(true)
    }

    /// Records that the member `node` could not join with its new disk. Returns a description of the loss that prevents
    /// it, if that is known.
    pub(super) fn could_not_join(&self, node: NodeId) -> Option<String> {
        let now = self.context.clock().monotonic();
        let mut lost = self.lost_disks.lock();
        lost.as_of(self.applied_of_catalog()).insert(node);
        let loss =
            self.catalog.view(|catalog| describe_loss(catalog, self.context.config().node, &lost.nodes)).flatten()?;
        if lost.logged.is_none_or(|logged| now.saturating_sub(logged) >= LOG_INTERVAL) {
            lost.logged = Some(now);
            tracing::error!("{loss}");
        }
        Some(loss)
    }

    /// Description of the loss, if it affects a majority of the cluster's disks.
    pub(crate) fn lost_majority(&self) -> Option<String> {
        let mut lost = self.lost_disks.lock();
        let nodes = lost.as_of(self.applied_of_catalog());
        self.catalog.view(|catalog| describe_loss(catalog, self.context.config().node, nodes)).flatten()
    }

    fn applied_of_catalog(&self) -> Option<EntryId> {
        let applied = self.catalog.replica()?.applied();
        *applied.borrow()
    }
}

/// Describes the loss for the operator; `None` if a majority of the catalog's voters is not among the `lost` nodes.
fn describe_loss(catalog: &Catalog, here: NodeId, lost: &BTreeSet<NodeId>) -> Option<String> {
    let voters: Vec<NodeId> = catalog.voters().collect();
    let with_disk = voters.iter().filter(|node| !lost.contains(node)).count();
    if lost.is_empty() || with_disk > voters.len() / 2 {
        return None;
    }
    let list: Vec<String> = lost.iter().map(ToString::to_string).collect();
    Some(format!(
        "nodes {} have started with empty data directories, which is a majority of the cluster; node {here} still has \
         its copy of {} logs. Stop all empty nodes, check their mounts, and put their data directories back. Only if \
         these are gone for good, `quipu recover` lets the cluster go on with what node {here} has",
        list.join(", "),
        catalog.count()
    ))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use quipu_protocol::{ClusterId, Index, Term, Timestamp};
    use quipu_raft::machine::Machine;
    use quipu_state::catalog::{bootstrap, bootstrap_nodes, encode};

    use super::*;

    #[test]
    fn lost_majority_is_reported_with_the_node_that_still_has_data() {
        let node = NodeId::new;
        let founders: BTreeMap<_, _> =
            (1..=3).map(|id| (node(id), (Incarnation::new(10 * id), format!("n{id}:1")))).collect();
        let mut catalog = Catalog::default();
        let command = encode(Timestamp::new(1), bootstrap(ClusterId::new(7), bootstrap_nodes(&founders)));
        catalog.apply(EntryId { term: Term::new(1), index: Index::new(1) }, &command).expect("founded");
        assert_eq!(describe_loss(&catalog, node(3), &BTreeSet::new()), None);
        assert_eq!(describe_loss(&catalog, node(3), &[node(1)].into()), None);
        let both = describe_loss(&catalog, node(3), &[node(1), node(2)].into()).expect("a majority");
        assert!(both.starts_with("nodes 1, 2 have started") && both.contains("node 3 still has"), "{both}");
    }

    #[test]
    fn majority_is_not_lost_if_it_changed_the_catalog_since() {
        let entry = |index| Some(EntryId { term: Term::new(1), index: Index::new(index) });
        let mut lost = LostDisks::default();
        lost.as_of(entry(7)).extend([1, 2].map(NodeId::new));
        assert_eq!(lost.as_of(entry(7)).len(), 2);
        assert!(lost.as_of(entry(8)).is_empty());
    }
}
