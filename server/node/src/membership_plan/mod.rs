//! Plans the steps from a group's present membership to the wanted one.
//!
//! ```text
//!   wanted, not a member ──▶ learner ──▶ caught up ──▶ voter, in place of its
//!                                                      node's former replica
//!   a voter, not wanted ──▶ all wanted ones vote ──▶ hands over if it leads ──▶ leaves
//! ```
//!
//! This module does no I/O. Each step is safe to repeat. The next step is computed from the present state, so it does
//! not matter which leader made the previous one. A voter is removed only in the change that adds its replacement, or
//! once all wanted voters vote. So a group never has fewer working voters than before.

use std::collections::{BTreeMap, BTreeSet};

use quipu_protocol::{LogId, NodeId, ReplicaId};
use quipu_raft::group::{GroupStatus, Membership, MembershipChange};
use quipu_state::catalog::{Catalog, CatalogLog, CatalogNode};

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
/// yet. The first of these changes that applies is chosen:
///
/// 1. A joint membership is completed.
/// 2. A wanted replica that is no member becomes a learner.
/// 3. Learners that have caught up become voters, in place of their nodes' former replicas.
/// 4. Unwanted voters are dropped, once all wanted ones vote.
/// 5. Unwanted learners are removed.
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
    if let Some(voters) = voters_after_promotion(wanted, status, voters) {
        return Some(MembershipChange::SetVoters { voters });
    }
    let has_unwanted_voter = voters.iter().any(|id| !wanted.voters.contains_key(id));
    let all_wanted_vote = !wanted.voters.is_empty() && wanted.voters.keys().all(|id| voters.contains(id));
    if has_unwanted_voter && all_wanted_vote {
        return Some(MembershipChange::SetVoters { voters: wanted.voters.keys().copied().collect() });
    }
    let unwanted =
        |id: &&ReplicaId| !voters.contains(id) && !wanted.voters.contains_key(id) && !wanted.learners.contains_key(id);
    let learners: BTreeSet<ReplicaId> = membership.replicas.keys().filter(unwanted).copied().collect();
    (!learners.is_empty()).then_some(MembershipChange::RemoveLearners { learners })
}

/// Returns the voters after the next learners were promoted; `None` if too few have caught up.
fn voters_after_promotion(
    wanted: &WantedMembership,
    status: &GroupStatus,
    voters: &BTreeSet<ReplicaId>,
) -> Option<BTreeSet<ReplicaId>> {
    // A group with two voters stops if either fails. So a group that grows from one voter to three promotes two at
    // once.
    let at_once = if voters.len() == 1 && wanted.voters.len() >= 3 { 2 } else { 1 };
    let ready = wanted.voters.iter().filter(|(id, _)| !voters.contains(id) && caught_up(status, **id));
    let (promoted, their_nodes): (Vec<ReplicaId>, Vec<NodeId>) = ready.take(at_once).unzip();
    if promoted.len() < at_once {
        return None;
    }
    let is_on_their_nodes = |id| status.membership.replicas.get(id).is_some_and(|node| their_nodes.contains(node));
    let staying = voters.iter().filter(|id| wanted.voters.contains_key(id) || !is_on_their_nodes(*id));
    Some(staying.copied().chain(promoted).collect())
}

/// Step of a group's leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Changes the membership.
    Change(MembershipChange),
    /// Transfers the leadership, because the next change removes the leader.
    HandOver(ReplicaId),
}

/// Like [`next_change`], but waits while the change would stop the group, or leave it with fewer copies.
/// `following` has the leader, and the replicas that have answered it lately. A new set of voters passes four checks:
///
/// 1. A majority of them follows the leader.
/// 2. If the group has a single voter so far, all of them follow.
/// 3. If the change only drops voters, the replica that a move has added has the present membership.
/// 4. The leader is one of them. Otherwise it hands over first, to a reliable node if there is one.
pub(crate) fn next_step(
    wanted: &WantedMembership,
    log: Option<&CatalogLog>,
    status: &GroupStatus,
    following: &BTreeSet<ReplicaId>,
    is_unreliable: &dyn Fn(NodeId) -> bool,
) -> Option<Step> {
    let change = next_change(wanted, status)?;
    let membership = &status.membership;
    let voters = match &change {
        MembershipChange::SetVoters { voters } if !membership.is_joint() => voters,
        _ => return Some(Step::Change(change)),
    };
    // A replica of an idle log seems to have caught up long after its node has died.
    if 2 * voters.intersection(following).count() <= voters.len() {
        return None;
    }
    // A single voter waits until all new voters follow: three voters of which one is dead are as fragile as two.
    let has_single_voter = membership.voters.iter().all(|before| before.len() == 1);
    if has_single_voter && !voters.is_subset(following) {
        return None;
    }
    let arriving = log.and_then(|log| {
        let moving = log.moving.as_ref()?;
        // A cancelled move returns the log to its former node, and need not wait for that node if it is down.
        log.replica_on(moving.to?).filter(|id| !moving.is_cancelled || following.contains(id))
    });
    let matched = |id: &ReplicaId| status.matched.get(id).copied().flatten();
    let is_complete = |id: &ReplicaId| following.contains(id) && matched(id) >= membership.set_at;
    let only_drops_voters = voters.iter().all(|id| membership.is_voter(*id));
    if only_drops_voters && arriving.is_some_and(|id| !is_complete(&id)) {
        return None;
    }
    if status.leader.is_some_and(|(leader, _)| !voters.contains(&leader)) {
        let successors = voters.intersection(following).filter(|id| membership.is_voter(**id));
        let is_reliable = |id: &ReplicaId| membership.replicas.get(id).is_some_and(|node| !is_unreliable(*node));
        // The new replica is preferred, so that the leaders stay spread as they were.
        let successor = successors.max_by_key(|id| (is_reliable(id), Some(**id) == arriving, matched(id)))?;
        return Some(Step::HandOver(*successor));
    }
    Some(Step::Change(change))
}

/// Returns true if `change` could be wrong because the local copy of the catalog is outdated. Two changes of voters are
/// always right: finishing a joint membership, and replacing a node's replica by a newer one on the same node.
pub(crate) fn depends_on_plan(change: &MembershipChange, membership: &Membership) -> bool {
    let (MembershipChange::SetVoters { voters }, [before]) = (change, &membership.voters[..]) else { return false };
    let leaving: Vec<_> = before.difference(voters).collect();
    let arriving: Vec<_> = voters.difference(before).collect();
    let node = |replica| membership.replicas.get(replica);
    let ([old], [new]) = (&leaving[..], &arriving[..]) else { return true };
    let replaces_former_replica = old < new && node(*old) == node(*new);
    !replaces_former_replica
}

/// True if the group has its wanted membership. No change follows until something else changes.
pub(crate) fn is_settled(wanted: &WantedMembership, status: &GroupStatus) -> bool {
    let has_voters = status.membership.voters.last().is_some_and(|voters| wanted.voters.keys().eq(voters));
    status.membership_committed && has_voters && next_change(wanted, status).is_none()
}

/// Returns true if `replica` has the entry that set the present membership, and lags by at most [`CAUGHT_UP_ENTRIES`].
fn caught_up(status: &GroupStatus, replica: ReplicaId) -> bool {
    let last = status.last.map_or(0, |id| id.index.get());
    let Some(Some(matched)) = status.matched.get(&replica) else { return false };
    // The count of missing entries alone is not enough, since a few entries can be large.
    let has_membership = Some(*matched) >= status.membership.set_at;
    has_membership && last.saturating_sub(matched.index.get()) <= CAUGHT_UP_ENTRIES
}

/// True if the leader with this `status` can change the membership of `log` now, or is doing so.
pub(crate) fn has_membership_change(catalog: &Catalog, log: LogId, status: &GroupStatus) -> bool {
    let has_step = |log: &CatalogLog| {
        let wanted = wanted_in_log(log, catalog.nodes());
        next_change(&wanted, status).is_some() || (log.moving.is_some() && is_settled(&wanted, status))
    };
    catalog.logs().get(&log).map(Box::as_ref).is_some_and(has_step) || !status.membership_committed
}

/// Wanted members of `log`. After a recovery, the `nodes` that have not joined again cannot vote, and no
/// change waits for them.
pub(crate) fn wanted_in_log(log: &CatalogLog, nodes: &BTreeMap<NodeId, CatalogNode>) -> WantedMembership {
    let places = log.staying().map(|place| (place.replica, place.node));
    let (learners, voters) = places.partition(|(_, node)| nodes.get(node).is_some_and(CatalogNode::lacks_disk));
    WantedMembership { voters, learners }
}

/// Wanted members of the catalog: a replica on every node, of which only the chosen nodes with a disk vote.
pub(crate) fn wanted_in_catalog(nodes: &BTreeMap<NodeId, CatalogNode>) -> WantedMembership {
    let mut wanted = WantedMembership::default();
    for (id, node) in nodes {
        if node.catalog_voter && !node.lacks_disk() {
            wanted.voters.insert(node.catalog_replica, *id);
        } else {
            wanted.learners.insert(node.catalog_replica, *id);
        }
    }
    wanted
}

#[cfg(test)]
mod tests;
