//! Status of a group, as one replica knows it.

use std::collections::{BTreeMap, BTreeSet};

use openraft::ServerState;
use quipu_protocol::{NodeId, ReplicaId, Term};
use quipu_storage::journal::EntryId;

use crate::types::{self, Member, StoredMembership, TypeConfig};

/// Role of a replica in its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Accepts appends.
    Leader,
    /// A voter that follows a leader, or waits for one.
    Follower,
    /// Receives all entries and does not vote.
    Learner,
}

/// Voters and learners of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// Entry that set this membership; `None` while the replica knows of none.
    pub set_at: Option<EntryId>,
    /// One set of voters, or two during a change of the membership.
    pub voters: Vec<BTreeSet<ReplicaId>>,
    /// Node of each replica, voter or learner.
    pub replicas: BTreeMap<ReplicaId, NodeId>,
}

impl Membership {
    /// Converts a membership as openraft stores it.
    pub fn of(stored: &StoredMembership) -> Self {
        let configs = stored.membership().get_joint_config();
        Self {
            set_at: stored.log_id().as_ref().map(types::entry_id),
            voters: configs.iter().map(|set| set.iter().copied().map(ReplicaId::new).collect()).collect(),
            replicas: stored.nodes().map(|(id, member)| (ReplicaId::new(*id), member.node)).collect(),
        }
    }

    /// True while one set of voters replaces another one.
    pub fn is_joint(&self) -> bool {
        self.voters.len() > 1
    }

    /// True if `replica` votes. During a change of the membership it has to be in both sets.
    pub fn is_settled_voter(&self, replica: ReplicaId) -> bool {
        !self.voters.is_empty() && self.voters.iter().all(|set| set.contains(&replica))
    }

    /// True if `replica` is in any set of voters.
    pub fn is_voter(&self, replica: ReplicaId) -> bool {
        self.voters.iter().any(|set| set.contains(&replica))
    }
}

/// Status of a group, as one replica knows it.
#[derive(Clone, Debug)]
pub struct GroupStatus {
    /// Role of this replica.
    pub role: Role,
    /// Newest known term.
    pub term: Term,
    /// The leader and its node, if known.
    pub leader: Option<(ReplicaId, NodeId)>,
    /// Last entry of this replica, durable or not.
    pub last: Option<EntryId>,
    /// Last entry that this replica's disk has fsynced.
    pub durable: Option<EntryId>,
    /// Last entry that is known to be committed.
    pub committed: Option<EntryId>,
    /// Last applied entry.
    pub applied: Option<EntryId>,
    /// The newest membership in its log, committed or not.
    pub membership: Membership,
    /// True if that membership is committed.
    pub membership_committed: bool,
    /// Last entry of the leader's log that each replica is known to have fsynced. Empty unless
    /// this replica leads.
    pub matched: BTreeMap<ReplicaId, Option<EntryId>>,
}

impl GroupStatus {
    pub(crate) fn of(
        metrics: &openraft::RaftMetrics<TypeConfig>,
        last: Option<EntryId>,
        durable: Option<EntryId>,
        applied: Option<EntryId>,
    ) -> Self {
        let membership = Membership::of(&metrics.membership_config);
        let leader = metrics.current_leader.map(ReplicaId::new);
        Self {
            role: match metrics.state {
                ServerState::Leader => Role::Leader,
                // A voter in only one of two sets cannot replace another voter yet. Operators
                // rely on this when they remove a disk.
                _ if membership.is_settled_voter(ReplicaId::new(metrics.id)) => Role::Follower,
                _ => Role::Learner,
            },
            term: Term::new(metrics.current_term),
            leader: leader.and_then(|leader| Some((leader, *membership.replicas.get(&leader)?))),
            last,
            durable,
            committed: metrics.local_committed.as_ref().map(types::entry_id),
            applied,
            membership_committed: metrics.membership_config == metrics.committed_membership_config,
            membership,
            matched: metrics
                .replication
                .iter()
                .flatten()
                .map(|(id, matched)| (ReplicaId::new(*id), matched.as_ref().map(types::entry_id)))
                .collect(),
        }
    }
}

/// Converts the leader that openraft names in an error.
pub(crate) fn forwarded(forward: &openraft::errors::ForwardToLeader<TypeConfig>) -> Option<(ReplicaId, NodeId)> {
    let Member { node } = forward.leader_node.as_ref()?;
    Some((ReplicaId::new(forward.leader_id?), *node))
}
