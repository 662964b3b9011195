//! Changes of a group's membership, one at a time.

use std::collections::BTreeSet;

use quipu_protocol::{NodeId, ReplicaId};

/// A change of a group's membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembershipChange {
    /// Adds a learner.
    AddLearner {
        /// The learner.
        replica: ReplicaId,
        /// Its node.
        node: NodeId,
    },
    /// Makes these replicas the voters, by joint consensus unless the old and new majorities overlap.
    /// Former voters that are not among them leave the group.
    SetVoters {
        /// The voters.
        voters: BTreeSet<ReplicaId>,
    },
    /// Removes learners from the group.
    RemoveLearners {
        /// The learners.
        learners: BTreeSet<ReplicaId>,
    },
}
