//! Promises that hold at every moment of a run, on every node. The nodes are observed from outside,
//! again and again.
//!
//! ```text
//!   a node's replicas ─▶ observe ─▶ compare with earlier observations ─▶ violations
//! ```
//!
//! Events between two observations that leave no trace are not judged here; the clients' histories
//! are for that. The checks are pure: an observation is plain data, from any source.

mod bounds;
mod group;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quipu_node::FailedReplica;
use quipu_protocol::{Index, LogId, ReplicaId, Term};
use quipu_raft::Gauge;
use quipu_raft::{GroupStatus, Role};
use quipu_storage::journal::{EntryId, JournalError, ReplicaKey};

use crate::violation::Violation;

pub(crate) use bounds::{Tasks, tasks_end};

/// Observations of all groups.
#[derive(Debug, Default)]
pub(crate) struct Always {
    groups: BTreeMap<LogId, GroupHistory>,
    /// Groups whose logs were deleted. Each node removes them at a different moment, so that
    /// nothing is checked any more.
    gone: BTreeSet<LogId>,
}

/// Observations of one group.
#[derive(Debug, Default)]
struct GroupHistory {
    /// Leader of each term.
    leaders: BTreeMap<Term, ReplicaId>,
    /// Newest election that was observed to be won.
    election: Option<Election>,
    /// Term of each committed entry, by index.
    committed: BTreeMap<u64, Term>,
    /// Voters of each membership that was observed, even if its entry was truncated since.
    memberships: BTreeMap<EntryId, Vec<BTreeSet<ReplicaId>>>,
    replicas: BTreeMap<ReplicaId, Replica>,
}

/// An election that was won. Its voters must never return to an older term.
#[derive(Debug)]
struct Election {
    term: Term,
    voters: BTreeSet<ReplicaId>,
    /// Replicas that were observed in an older term since, and so have not voted.
    without: BTreeSet<ReplicaId>,
}

/// Last observation of one replica.
#[derive(Debug)]
pub(crate) struct Replica {
    pub(crate) node: u64,
    pub(crate) boot: u64,
    /// Number of its restarts after damage, in that process.
    restarts: u64,
    /// Time at which it was started or woken, if it belongs to a log.
    started_at: Option<Duration>,
    pub(crate) status: GroupStatus,
    /// Index up to which its committed entries were compared.
    compared: u64,
    /// True if its process ended without a last observation. It may have fsynced more.
    pub(crate) unsure: bool,
}

/// A change of a replica's role or term, for the timeline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RoleChange {
    pub(crate) group: LogId,
    pub(crate) replica: ReplicaId,
    pub(crate) role: Role,
    pub(crate) term: Term,
}

/// Observation of a node.
pub(crate) struct Observation<'a> {
    pub(crate) node: u64,
    /// Number of starts of the node.
    pub(crate) boot: u64,
    /// True if the node's copy may be damaged, and may lack data.
    pub(crate) in_doubt: bool,
    /// Replicas that run.
    pub(crate) replicas: Vec<(LogId, ReplicaId, GroupStatus)>,
    /// Replicas that should run but do not.
    pub(crate) failed: Vec<FailedReplica>,
    /// Everything in the node that has a bound.
    pub(crate) footprint: Vec<Gauge>,
    pub(crate) tasks: Tasks,
    /// Entries in its journal.
    pub(crate) entries: Entries<'a>,
    /// Number of a replica's restarts after damage, in this process.
    pub(crate) restarts: &'a dyn Fn(ReplicaKey) -> u64,
    /// Time at which the replica of a log was started or woken.
    pub(crate) started_at: &'a dyn Fn(ReplicaKey) -> Option<Duration>,
    /// True if a replica's damage is in the very frame in which a bit has rotted. A scrub
    /// skips frames that nothing needs, but a rebuild of the index reads it.
    pub(crate) is_rotted: &'a dyn Fn(ReplicaKey) -> bool,
    /// Entries that its journal has dropped.
    pub(crate) dropped: &'a dyn Fn(ReplicaKey) -> Dropped,
    /// Term of the newest leader that the replica has followed, according to its journal. That
    /// leader may be replacing the end of the replica's log.
    pub(crate) followed: &'a dyn Fn(ReplicaKey) -> Option<Term>,
}

/// Entries that a replica no longer holds.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Dropped {
    /// Last purged entry.
    pub(crate) purged: Option<EntryId>,
    /// Last entry that the snapshot reflects.
    pub(crate) snapshot: Option<EntryId>,
}

/// Looks up the id of a replica's entry at an index, if there is one.
pub(crate) type Entries<'a> = &'a dyn Fn(ReplicaKey, Index) -> Result<Option<EntryId>, JournalError>;

impl Always {
    /// Checks a node. Returns violations and role changes.
    pub(crate) fn observe(&mut self, observed: &Observation<'_>) -> (Vec<Violation>, Vec<RoleChange>) {
        let mut violations = Vec::new();
        let mut changes = Vec::new();
        // A replica that is being stopped is no longer visible, but may still work.
        let running: BTreeSet<_> = observed.replicas.iter().map(|(group, replica, _)| (*group, *replica)).collect();
        for (group, history) in &mut self.groups {
            let runs = |id: &ReplicaId| running.contains(&(*group, *id));
            let gone = history.replicas.iter_mut().filter(|(id, replica)| replica.node == observed.node && !runs(id));
            for (_, replica) in gone {
                replica.unsure = true;
            }
        }
        for (group, replica, status) in observed.replicas.iter().filter(|(group, ..)| !self.gone.contains(group)) {
            let history = self.groups.entry(*group).or_default();
            let key = ReplicaKey { group: *group, replica: *replica };
            changes.extend(history.observe(key, status.clone(), observed, &mut violations));
        }
        bounds::bounds_hold(observed, &mut violations);
        bounds::tasks_are_bounded(observed, &mut violations);
        let has_cause = |failed: &FailedReplica| {
            observed.in_doubt || (observed.is_rotted)(ReplicaKey { group: failed.log, replica: failed.replica })
        };
        for failed in observed.failed.iter().filter(|failed| failed.damaged && !has_cause(failed)) {
            let details = format!("replica {} of log {}: {}", failed.replica, failed.log, failed.reason);
            violations.push(Violation::new("no-damage-without-a-cause", details));
        }
        (violations, changes)
    }

    /// Ends the checks of groups whose logs were deleted.
    pub(crate) fn forget(&mut self, gone: &BTreeSet<LogId>) {
        if gone.len() > self.gone.len() {
            self.gone.clone_from(gone);
            self.groups.retain(|group, _| !gone.contains(group));
        }
    }

    /// Returns true if the group's log was deleted.
    pub(crate) fn is_gone(&self, group: LogId) -> bool {
        self.gone.contains(&group)
    }

    /// Groups, with the last observation of each replica.
    pub(crate) fn groups(&self) -> impl Iterator<Item = (LogId, &BTreeMap<ReplicaId, Replica>)> {
        self.groups.iter().map(|(group, history)| (*group, &history.replicas))
    }

    /// The newest leader of each group that has one.
    pub(crate) fn leaders(&self) -> BTreeMap<LogId, (Term, ReplicaId)> {
        let newest = |history: &GroupHistory| history.leaders.last_key_value().map(|(term, replica)| (*term, *replica));
        self.groups.iter().filter_map(|(group, history)| Some((*group, newest(history)?))).collect()
    }

    /// Index of the last entry of each group that is known to be committed.
    pub(crate) fn committed(&self) -> BTreeMap<LogId, u64> {
        let last = |history: &GroupHistory| history.committed.last_key_value().map_or(0, |(index, _)| *index);
        self.groups.iter().map(|(group, history)| (*group, last(history))).collect()
    }

    /// Returns true if every group has all its voters on current disks, including the new disk of
    /// `node` (first started as `boot`), and each voter has everything up to `targets`. Ignores
    /// the groups that are `asleep`.
    pub(crate) fn is_resynced(
        &self,
        node: u64,
        boot: u64,
        targets: &BTreeMap<LogId, u64>,
        asleep: &BTreeSet<LogId>,
    ) -> bool {
        self.groups.iter().filter(|(group, _)| !asleep.contains(group)).all(|(group, history)| {
            let leaders =
                history.replicas.values().filter(|replica| replica.status.role == Role::Leader && !replica.unsure);
            let Some(leader) = leaders.max_by_key(|replica| replica.status.term) else { return false };
            let membership = &leader.status.membership;
            let settled = leader.status.membership_committed && !membership.is_joint();
            let target = targets.get(group).copied().unwrap_or(0);
            settled
                && membership.replicas.iter().all(|(id, lives_on)| {
                    let Some(replica) = history.replicas.get(id) else { return false };
                    let new = lives_on.get() != node || replica.boot >= boot;
                    new && index(replica.status.durable).is_some_and(|durable| durable >= target)
                })
        })
    }

    /// Records that a node's process ended in the middle of its work. It may have fsynced more than
    /// was observed.
    pub(crate) fn ended_unseen(&mut self, node: u64) {
        let replicas = self.groups.values_mut().flat_map(|history| history.replicas.values_mut());
        for replica in replicas.filter(|replica| replica.node == node) {
            replica.unsure = true;
        }
    }

    /// Checks for each group that committed entries are durable on a majority. `lost` is the node
    /// with a damaged copy, which counts as a node that held them.
    pub(crate) fn committed_is_durable(&self, lost: Option<u64>) -> Vec<Violation> {
        let check = |(group, history): (&LogId, &GroupHistory)| history.committed_is_durable(*group, lost);
        self.groups.iter().filter_map(check).collect()
    }
}

fn index(id: Option<EntryId>) -> Option<u64> {
    id.map(|id| id.index.get())
}
