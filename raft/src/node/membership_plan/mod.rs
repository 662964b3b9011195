//! Plans the steps from a group's present membership to the wanted one.
//!
//! ```text
//!   wanted, not a member ──▶ learner ──▶ caught up ──▶ voter, in place of its
//!                                                      node's former replica
//! ```
//!
//! Pure. Each step is safe to repeat. The next one is computed from the present state, so it
//! does not matter which leader made the last one. A voter is removed only in the change that
//! adds its replacement, or once all wanted voters vote. So a group never has fewer working
//! voters than before.

use std::collections::{BTreeMap, BTreeSet};

use quipu_protocol::{NodeId, ReplicaId};

use crate::catalog::{CatalogLog, CatalogNode};
use crate::group::{GroupStatus, MembershipChange};

/// A replica that lacks no more entries than this has caught up.
pub(crate) const CAUGHT_UP_ENTRIES: u64 = 64;

/// Wanted members of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct WantedMembership {
    /// Voters and their nodes.
    pub(crate) voters: BTreeMap<ReplicaId, NodeId>,
    /// Learners and their nodes.
    pub(crate) learners: BTreeMap<ReplicaId, NodeId>,
}

/// Next change for the leader with this `status`. `None` if there is nothing to do, or nothing
/// yet.
pub(crate) fn next_change(wanted: &WantedMembership, status: &GroupStatus) -> Option<MembershipChange> {
    let membership = &status.membership;
    let voters = membership.voters.last()?;
    if !status.membership_committed {
        return None;
    }
    if membership.is_joint() {
        // An earlier leader began this change and did not finish it.
        return Some(MembershipChange::SetVoters { voters: voters.clone() });
    }
    let missing = wanted.voters.iter().chain(&wanted.learners).find(|(id, _)| !membership.replicas.contains_key(id));
    if let Some((replica, node)) = missing {
        return Some(MembershipChange::AddLearner { replica: *replica, node: *node });
    }
    let ready = wanted.voters.iter().find(|(id, _)| !voters.contains(id) && caught_up(status, **id));
    if let Some((replica, node)) = ready {
        let replaced = |id: &ReplicaId| !wanted.voters.contains_key(id) && membership.replicas.get(id) == Some(node);
        let mut voters: BTreeSet<ReplicaId> = voters.iter().copied().filter(|id| !replaced(id)).collect();
        voters.insert(*replica);
        return Some(MembershipChange::SetVoters { voters });
    }
    let unwanted_voter = voters.iter().any(|id| !wanted.voters.contains_key(id));
    if unwanted_voter && !wanted.voters.is_empty() && wanted.voters.keys().all(|id| voters.contains(id)) {
        return Some(MembershipChange::SetVoters { voters: wanted.voters.keys().copied().collect() });
    }
    let unwanted =
        |id: &&ReplicaId| !voters.contains(id) && !wanted.voters.contains_key(id) && !wanted.learners.contains_key(id);
    let learners: BTreeSet<ReplicaId> = membership.replicas.keys().filter(unwanted).copied().collect();
    (!learners.is_empty()).then_some(MembershipChange::RemoveLearners { learners })
}

/// True if the group has its wanted membership. No change follows until something else changes.
pub(crate) fn is_settled(wanted: &WantedMembership, status: &GroupStatus) -> bool {
    let voters = status.membership.voters.last();
    let all_vote = voters.is_some_and(|voters| wanted.voters.keys().all(|id| voters.contains(id)));
    status.membership_committed && all_vote && next_change(wanted, status).is_none()
}

fn caught_up(status: &GroupStatus, replica: ReplicaId) -> bool {
    let last = status.last.map_or(0, |id| id.index.get());
    match status.matched.get(&replica) {
        Some(Some(matched)) => last.saturating_sub(matched.index.get()) <= CAUGHT_UP_ENTRIES,
        _ => false,
    }
}

/// True if the leader with this `status` can change the membership of `log` now, or is doing so.
pub(crate) fn has_membership_change(log: Option<&CatalogLog>, status: &GroupStatus) -> bool {
    log.and_then(|log| next_change(&wanted_in_log(log), status)).is_some() || !status.membership_committed
}

pub(crate) fn wanted_in_log(log: &CatalogLog) -> WantedMembership {
    let voters = log.wanted.iter().map(|place| (place.replica, place.node)).collect();
    WantedMembership { voters, learners: BTreeMap::new() }
}

pub(crate) fn wanted_in_catalog(nodes: &BTreeMap<NodeId, CatalogNode>) -> WantedMembership {
    let replicas = |voter: bool| -> BTreeMap<ReplicaId, NodeId> {
        let chosen = nodes.iter().filter(|(_, node)| node.catalog_voter == voter);
        chosen.map(|(id, node)| (node.catalog_replica, *id)).collect()
    };
    WantedMembership { voters: replicas(true), learners: replicas(false) }
}

#[cfg(test)]
mod tests;
