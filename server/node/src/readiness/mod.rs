//! Finds the *absent* replicas of a node: those that cannot stand in for the replicas of another node. While a node has
//! an absent replica, it is neither `up` nor ready, and no other node should be stopped.
//!
//! ```text
//!   in place of a lost replica, or added ─▶ joining ─── is a voter ─────▶ present
//!                                              └──────┐
//!                                                     ├─ no leader is possible ─▶ lost
//!                                              ┌──────┘
//!   a restart, a failure, a full disk, ─────▶ returning ─ has caught up ─▶ present
//!   or seconds without entries
//! ```
//!
//! A founder of a new log is present from the beginning. A replica that lags but advances stays
//! present, so that load does not change a node's readiness. Lost logs are reported, but do not
//! count: waiting would not help.
//!
//! Only absent replicas are visited. Without any, all answers take constant time.

mod catch_up;
mod falling_behind;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_protocol::v1::{GroupProblem, GroupProblems};
use quipu_protocol::{LogId, NodeAddress};
use quipu_raft::group::Staleness;
use quipu_state::catalog::Catalog;
use quipu_state::log::LogView;

use crate::catalog_client::CatalogClient;
use crate::chunks::Chunks;
use crate::context::NodeContext;
use crate::errors::LogLookupError;
use crate::table::{LocalReplicas, ReplicaTable, RunState};

/// Largest number of groups that a report names for one kind of problem.
pub(crate) const MAX_NAMED: usize = 100;

const JOINING: &str = "the replica is new, and does not vote yet";
const JOINING_WITHOUT_SPACE: &str = "the replica is new, and the disk has no space to copy it";
const RETURNING: &str = "the replica has not caught up yet";
const RETURNING_WITHOUT_SPACE: &str = "the disk has no space for further records";
const LOST: &str = "a majority of the replicas is lost";

/// The absent replicas of a node.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Absences {
    /// All absent replicas, apart from those of lost groups.
    pub absent: GroupProblems,
    /// True if an absent replica is no voter yet.
    pub is_joining: bool,
    /// True if an absent replica has failed.
    pub has_failed: bool,
    /// Groups that can never have a leader again.
    pub lost: GroupProblems,
}

/// Finds the absent replicas of a node.
#[derive(derive_new::new)]
#[new(visibility = "pub(crate)")]
pub struct Readiness {
    context: Arc<NodeContext>,
    catalog: Arc<CatalogClient>,
    table: Arc<ReplicaTable>,
    chunks: Arc<Chunks>,
    #[new(default)]
    single_copies: Mutex<SingleCopies>,
}

/// The result of [`Readiness::single_copies_elsewhere`] for one version of the catalog.
#[derive(Default)]
struct SingleCopies {
    version: u64,
    count: usize,
}

impl Readiness {
    /// True if [`Absences::absent`] would not be empty.
    pub fn has_absent_replicas(&self) -> bool {
        self.note_voters();
        if self.catalog_absence().is_some() {
            return true;
        }
        let logs = self.table.lock();
        !logs.joining.is_empty() || !logs.returning.is_empty()
    }

    /// Number of logs that are growing with the cluster, and still have their only copy on another node. Their new replicas
    /// are added a few at a time, so that most of them are not absent yet.
    pub fn single_copies_elsewhere(&self) -> usize {
        let count = self.catalog.view(|catalog| {
            let mut known = self.single_copies.lock();
            if known.version != catalog.version() {
                known.version = catalog.version();
                known.count = catalog.single_copies_elsewhere(self.context.config().node);
            }
            known.count
        });
        count.unwrap_or(0)
    }

    /// True if the replica of `group` here is joining or returning.
    pub(crate) fn is_absent(&self, group: LogId) -> bool {
        let logs = self.table.lock();
        logs.joining.contains(&group) || logs.returning.contains(&group)
    }

    /// True if the replica of the catalog or of an internal group is absent.
    pub(crate) fn has_absent_internal_groups(&self) -> bool {
        self.note_voters();
        let internal = self.catalog.view(Catalog::internal_groups).unwrap_or_default();
        self.catalog_absence().is_some() || internal.into_iter().any(|group| self.is_absent(group))
    }

    /// Number of replicas here, of the catalog and the coordinators, whose leader has not reached a
    /// majority for longer than an election takes.
    pub fn leaderless_internal_groups(&self) -> usize {
        let coordinators = self.catalog.view(Catalog::coordinators).unwrap_or_default();
        let here = coordinators.into_iter().filter(|group| self.table.lock().get(*group).is_some());
        here.chain([LogId::CATALOG])
            .filter(|group| !self.had_majority_within(*group, self.context.election_limit()))
            .count()
    }

    /// True if this node has had no contact with a majority of the catalog for longer than an election takes.
    pub fn is_cut_off(&self) -> bool {
        !self.had_majority_within(LogId::CATALOG, self.context.election_limit())
    }

    /// The replicas here that cannot stand in for those of another node.
    pub fn absences(&self) -> Absences {
        self.note_voters();
        let catalog_problem = self.catalog_absence();
        let internal = self.catalog.view(Catalog::internal_groups).unwrap_or_default();
        let is_full = self.context.journal().low_space().is_some();

        let logs = self.table.lock();
        let failed: Vec<LogId> =
            logs.active().keys().copied().filter(|group| failure(&logs, *group).is_some()).collect();
        // A report names only the first ones: the catalog, internal groups, failed replicas, and then all others.
        let is_absent = |group: &&LogId| logs.joining.contains(*group) || logs.returning.contains(*group);
        let all = || logs.joining.union(&logs.returning);
        let mut absent = Vec::from_iter(catalog_problem.clone());
        let mut named = BTreeSet::new();
        for group in internal.iter().filter(is_absent).chain(&failed).chain(all()).copied() {
            if absent.len() == MAX_NAMED {
                break;
            }
            if named.insert(group) {
                absent.push(absence(&logs, group, is_full));
            }
        }
        let count = all().count() + usize::from(catalog_problem.is_some());
        let is_joining = !logs.joining.is_empty() || catalog_problem.is_some_and(|problem| !problem.votes);

        let lost_internal = internal.iter().filter(|group| logs.lost.contains_key(*group));
        let lost_logs = logs.lost.keys().filter(|group| !internal.contains(group));
        let lost = lost_internal.chain(lost_logs).take(MAX_NAMED).map(|group| problem(*group, LOST)).collect();
        let lost_count = logs.lost.len();
        drop(logs);

        Absences {
            absent: self.named(count, absent),
            is_joining,
            has_failed: !failed.is_empty(),
            lost: self.named(lost_count, lost),
        }
    }

    /// Checks that `view` may answer local reads. A replica that has not received its log would
    /// present it as empty, or as far shorter than it is.
    pub(crate) fn check_received(&self, view: &LogView, replicas: Vec<NodeAddress>) -> Result<(), LogLookupError> {
        let key = view.key();
        // The entry that makes a new replica a member comes after all older records, so a member has received them. The
        // entry with index 0 proves nothing, because founders write it themselves.
        let is_member = view.membership().replicas.contains_key(&key.replica);
        if is_member && view.applied().is_some_and(|applied| applied.index.get() > 0) {
            return Ok(());
        }
        let founders = self.catalog.log(key.group).map(|log| log.founders).unwrap_or_default();
        let is_founder = founders.iter().any(|place| place.replica == key.replica);
        let logs = self.table.lock();
        if logs.lost.contains_key(&key.group) {
            let reason = format!("it has not received the log, and never will: {LOST}");
            return Err(LogLookupError::Damaged { reason, replicas });
        }
        if is_founder && !logs.returning.contains(&key.group) {
            // The log has not been used yet.
            return Ok(());
        }
        let reason = format!("the replica on node {} has not received the log yet", self.context.config().node);
        Err(LogLookupError::Starting { reason, replicas })
    }

    /// Describes the absence of the catalog's replica; `None` if it is present.
    fn catalog_absence(&self) -> Option<GroupProblem> {
        let has_caught_up = self.context.progress().has_caught_up();
        let is_ready = self.context.progress().is_ready();
        // Before the node is ready, its other replicas are not in the table.
        let Some(catalog) = self.catalog.replica().filter(|_| is_ready) else {
            return Some(problem(LogId::CATALOG, JOINING));
        };
        let should_vote =
            catalog.view(|state| state.nodes().get(&self.context.config().node).is_none_or(|node| node.catalog_voter));
        let membership = catalog.status().membership;
        let own = catalog.key().replica;
        // This node's former replica, which has a lower id, may still be a voter: a drain gives the vote to another
        // node instead of the new replica. Until then, the lost replica counts for majorities.
        let has_lost_voter = membership
            .replicas
            .iter()
            .any(|(id, node)| self.context.is_me(*node) && *id < own && membership.is_voter(*id));
        if has_lost_voter || (should_vote && !membership.is_settled_voter(own)) {
            return Some(problem(LogId::CATALOG, JOINING));
        }
        (!has_caught_up).then(|| GroupProblem { votes: true, ..problem(LogId::CATALOG, RETURNING) })
    }

    /// Ends the joining of running replicas that have become voters. For other replicas it ends when they fall asleep,
    /// or with their first check.
    fn note_voters(&self) {
        let mut logs = self.table.lock();
        if logs.joining.is_empty() {
            return;
        }
        let votes = |group: &LogId| {
            let local = self.context.peers().registry().get(*group);
            let local =
                local.filter(|local| logs.active().get(group).is_some_and(|active| active.replica == local.replica));
            local.is_some_and(|local| local.endpoint.status().membership.is_settled_voter(local.replica))
        };
        let joining = logs.active().keys().copied().filter(|group| logs.joining.contains(group));
        let voting: Vec<LogId> = joining.filter(votes).collect();
        for group in voting {
            logs.joining.remove(&group);
        }
    }

    /// Staleness of the replica of `group`, if it runs.
    fn staleness_of(&self, group: LogId) -> Option<Staleness> {
        if group == LogId::CATALOG {
            return Some(self.catalog.replica()?.staleness());
        }
        let here = self.table.lock().get(group)?;
        match here.state {
            RunState::Running(replica) => Some(replica.group().staleness()),
            RunState::Coordinator(replica) => Some(replica.group().staleness()),
            _ => None,
        }
    }

    /// True if the replica here has everything that the leader of `group` had committed `time` ago, and
    /// a majority followed that leader then.
    pub(crate) fn had_majority_within(&self, group: LogId, time: Duration) -> bool {
        let as_of = self.staleness_of(group).and_then(|staleness| staleness.as_of);
        as_of.is_some_and(|as_of| self.context.clock().monotonic() <= as_of + time)
    }

    /// Fills in the group names of `first`, which are the first few of `count` problems.
    pub(crate) fn named(&self, count: usize, mut first: Vec<GroupProblem>) -> GroupProblems {
        for problem in &mut first {
            let group = LogId::new(problem.group);
            let name = self.catalog.view(|catalog| catalog.group_name(group));
            // Without a running catalog, an empty one supplies the fallback name.
            problem.name = name.unwrap_or_else(|| Catalog::default().group_name(group));
        }
        GroupProblems { count: count as u64, first }
    }
}

/// The reason for which the returning replica of `group` does not run, if it has failed.
fn failure(logs: &LocalReplicas, group: LogId) -> Option<&str> {
    match &logs.active().get(&group)?.state {
        RunState::Failed { reason, .. } if logs.returning.contains(&group) => Some(reason),
        _ => None,
    }
}

/// Describes the absent replica of `group`.
fn absence(logs: &LocalReplicas, group: LogId, is_disk_full: bool) -> GroupProblem {
    if let Some(reason) = failure(logs, group) {
        return problem(group, format!("the replica does not run: {reason}"));
    }
    if logs.joining.contains(&group) {
        return problem(group, if is_disk_full { JOINING_WITHOUT_SPACE } else { JOINING });
    }
    GroupProblem { votes: true, ..problem(group, if is_disk_full { RETURNING_WITHOUT_SPACE } else { RETURNING }) }
}

/// A problem without the name of its group.
pub(crate) fn problem(group: LogId, reason: impl Into<String>) -> GroupProblem {
    GroupProblem { group: group.get(), name: String::new(), reason: reason.into(), votes: false }
}
