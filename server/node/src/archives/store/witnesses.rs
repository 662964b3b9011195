//! The nodes that have to see the object store as this one does, before it relies on the store.

use std::collections::BTreeSet;

use quipu_protocol::NodeId;
use quipu_raft::group::Membership;

/// The nodes that have to confirm a claim, in addition to this one.
pub(crate) enum Witnesses {
    /// A majority of each of these sets.
    Majorities(Vec<BTreeSet<NodeId>>),
    /// All of these. They also have to encrypt with the same key as this node.
    All(BTreeSet<NodeId>),
}

impl Witnesses {
    /// A majority of the voters of a log.
    pub(crate) fn of(membership: &Membership) -> Self {
        let nodes =
            |voters: &BTreeSet<_>| voters.iter().filter_map(|voter| membership.replicas.get(voter)).copied().collect();
        Self::Majorities(membership.voters.iter().map(nodes).collect())
    }

    /// The nodes to ask.
    pub(super) fn nodes(&self) -> BTreeSet<NodeId> {
        match self {
            Self::Majorities(sets) => sets.iter().flatten().copied().collect(),
            Self::All(nodes) => nodes.clone(),
        }
    }

    /// Returns true if the confirmations of `nodes` are enough.
    pub(super) fn are_among(&self, nodes: &BTreeSet<NodeId>) -> bool {
        match self {
            Self::Majorities(sets) => {
                let has_majority = |set: &BTreeSet<NodeId>| set.intersection(nodes).count() > set.len() / 2;
                !sets.is_empty() && sets.iter().all(has_majority)
            }
            Self::All(all) => all.is_subset(nodes),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn witnesses_of_a_joint_membership_are_two_majorities() {
        let nodes = |ids: &[u64]| ids.iter().copied().map(NodeId::new).collect();
        let witnesses = Witnesses::Majorities(vec![nodes(&[1, 2, 3]), nodes(&[1, 3, 4])]);
        assert!(witnesses.are_among(&nodes(&[1, 3])));
        assert!(!witnesses.are_among(&nodes(&[1, 2])));
    }
}
