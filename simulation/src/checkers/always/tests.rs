//! For each promise of this checker, a test breaks it and no other.

use std::collections::{BTreeMap, BTreeSet};

use quipu_node::FailedReplica;
use quipu_protocol::{Index, LogId, NodeId, ReplicaId, Term};
use quipu_raft::Gauge;
use quipu_raft::group::Membership;
use quipu_raft::{GroupStatus, Role};
use quipu_storage::journal::EntryId;

use super::{Always, Observation, Tasks, tasks_end};

const GROUP: LogId = LogId::new(7);

/// Terms of entries, by replica and index.
type Logs = BTreeMap<(u64, u64), u64>;

/// A group of three replicas, replica N on node N, and the violations so far.
#[derive(Default)]
struct Group {
    always: Always,
    logs: Logs,
    snapshot: Option<EntryId>,
    footprint: Vec<Gauge>,
    tasks: Tasks,
    followed: Option<Term>,
    broken: Vec<String>,
}

impl Group {
    /// Replica `replica` holds entries 1 up to as many as `terms`.
    fn holds(&mut self, replica: u64, terms: &[u64]) -> &mut Self {
        self.logs.retain(|(of, _), _| *of != replica);
        self.logs.extend((1..).zip(terms).map(|(index, term)| ((replica, index), *term)));
        self
    }

    fn sees(&mut self, node: u64, boot: u64, status: GroupStatus) -> &mut Self {
        self.looks(node, boot, Some(status), false, Vec::new())
    }

    fn looks(
        &mut self,
        node: u64,
        boot: u64,
        status: Option<GroupStatus>,
        in_doubt: bool,
        failed: Vec<FailedReplica>,
    ) -> &mut Self {
        let (logs, snapshot, followed) = (self.logs.clone(), self.snapshot, self.followed);
        let observed = Observation {
            node,
            boot,
            in_doubt,
            replicas: status.into_iter().map(|status| (GROUP, ReplicaId::new(node), status)).collect(),
            failed,
            footprint: self.footprint.clone(),
            tasks: self.tasks,
            entries: &move |key, index| {
                let term = logs.get(&(key.replica.get(), index.get()));
                Ok(term.map(|term| EntryId { term: Term::new(*term), index }))
            },
            restarts: &|_| 0,
            started_at: &|_| None,
            is_rotted: &|_| false,
            dropped: &|_| super::Dropped { purged: None, snapshot },
            followed: &|_| followed,
        };
        let (violations, _) = self.always.observe(&observed);
        self.broken.extend(violations.into_iter().map(|violation| violation.promise));
        self
    }

    fn is_judged_durable(&mut self, lost: Option<u64>) -> &mut Self {
        let violations = self.always.committed_is_durable(lost);
        self.broken.extend(violations.into_iter().map(|violation| violation.promise));
        self
    }

    #[track_caller]
    fn breaks(&self, promise: &str) {
        assert_eq!(self.broken, [promise]);
    }

    #[track_caller]
    fn keeps_all(&self) {
        assert_eq!(self.broken, Vec::<String>::new());
    }
}

#[test]
fn deleted_log_is_no_longer_checked() {
    let mut group = Group::default();
    group.sees(1, 1, follower(3, at(3, 5)));
    group.always.forget(&BTreeSet::from([GROUP]));
    group.sees(1, 1, follower(2, at(1, 1))).keeps_all();
    assert!(group.always.is_gone(GROUP) && group.always.groups().next().is_none());
}

#[test]
fn terms_of_entries_must_not_decrease() {
    let mut group = Group { snapshot: at(3, 2), ..Group::default() };
    group.holds(1, &[1, 3, 3, 3]).sees(1, 1, follower(3, at(3, 4))).keeps_all();
    // Entry 2 was replaced, but its successors are still there.
    group.holds(2, &[1, 3, 2, 2]).sees(2, 1, follower(3, at(3, 2))).breaks("terms-go-up");
}

fn at(term: u64, index: u64) -> Option<EntryId> {
    Some(EntryId { term: Term::new(term), index: Index::new(index) })
}

/// A replica in `term` that has `last`, all of it fsynced, committed, applied.
fn follower(term: u64, last: Option<EntryId>) -> GroupStatus {
    let ids: BTreeSet<ReplicaId> = (1..=3).map(ReplicaId::new).collect();
    GroupStatus {
        role: Role::Follower,
        term: Term::new(term),
        leader: None,
        last,
        durable: last,
        committed: last,
        applied: last,
        membership: Membership {
            set_at: at(0, 0),
            replicas: ids.iter().map(|id| (*id, NodeId::new(id.get()))).collect(),
            voters: vec![ids],
        },
        membership_committed: true,
        matched: BTreeMap::new(),
    }
}

fn leader(term: u64, last: Option<EntryId>) -> GroupStatus {
    GroupStatus { role: Role::Leader, ..follower(term, last) }
}

fn damaged() -> Vec<FailedReplica> {
    vec![FailedReplica { log: GROUP, replica: ReplicaId::new(1), reason: "a checksum".to_owned(), damaged: true }]
}

/// An election, appends, a crash and another leader, as they should be.
#[test]
fn history_without_a_defect_breaks_no_promise() {
    let mut group = Group::default();
    group.holds(1, &[1, 1]).holds(2, &[1, 1]).holds(3, &[1]);
    group.sees(1, 1, leader(1, at(1, 2))).sees(2, 1, follower(1, at(1, 2))).sees(3, 1, follower(1, at(1, 1)));
    group.is_judged_durable(None);
    // Node 1 goes down and loses its unsynced entries; node 2 leads.
    group.always.ended_unseen(1);
    group.holds(2, &[1, 1, 2]).sees(2, 1, leader(2, at(2, 3)));
    group.holds(3, &[1, 1, 2]).sees(3, 1, follower(2, at(2, 3)));
    group.sees(1, 2, follower(1, at(1, 2))).is_judged_durable(None);
    group.holds(1, &[1, 1, 2]).sees(1, 2, follower(2, at(2, 3))).is_judged_durable(None);
    group.keeps_all();
}

#[test]
fn two_leaders_of_one_term_are_found() {
    let mut group = Group::default();
    group.sees(1, 1, leader(4, None)).sees(2, 1, leader(4, None));
    group.breaks("one-leader-a-term");
}

#[test]
fn leaders_of_different_terms_may_coexist() {
    let mut group = Group::default();
    group.sees(1, 1, leader(4, None)).sees(2, 1, leader(5, None)).sees(1, 1, leader(4, None));
    group.keeps_all();
}

#[test]
fn old_status_of_a_leader_is_no_lost_vote() {
    let mut group = Group::default();
    group.sees(2, 1, leader(1, at(1, 1))).sees(1, 1, leader(2, at(2, 2)));
    group.sees(3, 1, follower(1, at(1, 1))).sees(2, 1, leader(1, at(1, 1))).keeps_all();
}

#[test]
fn lost_vote_after_a_crash_is_found() {
    let mut group = Group::default();
    group.sees(2, 1, follower(1, at(1, 1))).sees(1, 1, leader(2, at(2, 2)));
    // One of three voters may have voted for another, but two may not.
    group.sees(3, 1, follower(1, at(1, 1))).keeps_all();
    group.sees(2, 2, follower(1, at(1, 1))).breaks("votes-are-kept");
}

#[test]
fn vote_on_a_damaged_disk_may_be_lost() {
    let mut group = Group::default();
    group.sees(1, 1, leader(2, at(2, 2))).sees(3, 1, follower(1, at(1, 1)));
    group.looks(2, 2, Some(follower(1, at(1, 1))), true, Vec::new()).keeps_all();
}

#[test]
fn decreasing_term_is_found() {
    let mut group = Group::default();
    group.sees(1, 1, follower(4, None)).sees(1, 1, follower(3, None));
    group.breaks("term-never-goes-back");
}

#[test]
fn decreasing_commit_index_is_found() {
    let mut group = Group::default();
    let forgetful = GroupStatus { committed: at(1, 1), ..follower(1, at(1, 2)) };
    group.holds(1, &[1, 1]).sees(1, 1, follower(1, at(1, 2))).sees(1, 1, forgetful);
    group.breaks("commit-never-goes-back");
}

#[test]
fn decreasing_applied_index_is_found() {
    let mut group = Group::default();
    let forgetful = GroupStatus { applied: at(1, 1), ..follower(1, at(1, 2)) };
    group.holds(1, &[1, 1]).sees(1, 1, follower(1, at(1, 2))).sees(1, 1, forgetful);
    group.breaks("applied-never-goes-back");
}

/// Term, commit and applied index are not saved at every change.
#[test]
fn restarted_process_may_report_lower_indexes() {
    let mut group = Group::default();
    let started = GroupStatus { committed: None, applied: None, ..follower(3, at(1, 2)) };
    group.holds(1, &[1, 1]).sees(1, 1, follower(4, at(1, 2))).sees(1, 2, started);
    group.keeps_all();
}

#[test]
fn applied_entry_that_the_log_lacks_is_found() {
    let mut group = Group::default();
    group.holds(1, &[1]).sees(1, 1, GroupStatus { applied: at(1, 2), ..follower(1, at(1, 1)) });
    group.breaks("applied-lies-within-the-log");
}

#[test]
fn fsynced_entry_lost_by_a_crash_is_found() {
    let mut group = Group::default();
    group.holds(1, &[1, 1]).sees(1, 1, follower(1, at(1, 2)));
    let started = GroupStatus { committed: None, applied: None, ..follower(1, at(1, 1)) };
    group.holds(1, &[1]).sees(1, 2, started);
    group.breaks("fsynced-survives");
}

#[test]
fn newer_leader_may_replace_uncommitted_entries_only() {
    for (left, breaks) in [(2, false), (1, true)] {
        let uncommitted = GroupStatus { committed: at(1, 2), applied: at(1, 2), ..follower(1, at(1, 3)) };
        let started = GroupStatus { committed: None, applied: None, ..follower(1, at(1, left)) };
        for term in [None, Some(Term::new(1)), Some(Term::new(2))] {
            let mut group = Group { followed: term, ..Group::default() };
            group.holds(1, &[1, 1, 1]).sees(1, 1, uncommitted.clone());
            group.holds(1, &[1, 1][..usize::try_from(left).unwrap()]).sees(1, 2, started.clone());
            if breaks || term < Some(Term::new(2)) {
                group.breaks("fsynced-survives");
            } else {
                group.keeps_all();
            }
        }
    }
}

#[test]
fn entries_that_were_not_fsynced_may_be_lost_by_a_crash() {
    let mut group = Group::default();
    let unsynced = GroupStatus { durable: at(1, 1), committed: at(1, 1), applied: at(1, 1), ..follower(1, at(1, 2)) };
    group.holds(1, &[1, 1]).sees(1, 1, unsynced);
    group.holds(1, &[1]).sees(1, 2, follower(1, at(1, 1)));
    group.keeps_all();
}

#[test]
fn shorter_log_of_a_newer_leader_may_replace_fsynced_entries() {
    let mut group = Group::default();
    let before = GroupStatus { committed: at(1, 1), applied: at(1, 1), ..follower(1, at(1, 3)) };
    group.holds(1, &[1, 1, 1]).sees(1, 1, before);
    group.holds(1, &[1, 2]).sees(1, 2, follower(2, at(2, 2)));
    group.keeps_all();
}

#[test]
fn damaged_disk_may_lack_fsynced_entries() {
    let mut group = Group::default();
    group.holds(1, &[1, 1]).sees(1, 1, follower(1, at(1, 2)));
    group.holds(1, &[]).looks(1, 2, Some(follower(1, None)), true, Vec::new());
    group.keeps_all();
}

#[test]
fn different_committed_entries_of_replicas_are_found() {
    let mut group = Group::default();
    group.holds(1, &[1, 1]).sees(1, 1, follower(2, at(1, 2)));
    group.holds(2, &[1, 2]).sees(2, 1, follower(2, at(2, 2)));
    group.breaks("committed-never-changes");
}

#[test]
fn entries_that_a_snapshot_replaces_may_differ() {
    let mut group = Group::default();
    group.holds(1, &[1, 2, 2]).sees(1, 1, GroupStatus { committed: at(2, 3), ..follower(2, at(2, 3)) });
    let taking_over = GroupStatus { committed: at(2, 3), applied: at(1, 1), ..follower(2, at(1, 2)) };
    group.holds(2, &[1, 1]).sees(2, 1, taking_over.clone()).keeps_all();
    let applied = GroupStatus { applied: at(1, 2), ..taking_over };
    group.sees(2, 1, applied).breaks("committed-never-changes");
}

#[test]
fn uncommitted_entries_may_differ() {
    let mut group = Group::default();
    let ahead = GroupStatus { committed: at(1, 1), applied: at(1, 1), ..follower(2, at(1, 2)) };
    group.holds(1, &[1, 1]).sees(1, 1, ahead);
    group.holds(2, &[1, 2]).sees(2, 1, follower(2, at(2, 2)));
    group.keeps_all();
}

#[test]
fn leader_without_a_committed_entry_is_found() {
    let mut group = Group::default();
    group.holds(1, &[1, 1]).sees(1, 1, follower(1, at(1, 2)));
    group.holds(2, &[1]).sees(2, 1, leader(2, at(1, 1)));
    group.breaks("leader-has-all-that-is-committed");
}

#[test]
fn leader_of_an_older_term_may_lack_entries_committed_later() {
    let mut group = Group::default();
    group.holds(1, &[1, 3]).sees(1, 1, leader(3, at(3, 2)));
    group.holds(2, &[1]).sees(2, 1, leader(2, at(1, 1)));
    group.keeps_all();
}

#[test]
fn commit_that_only_a_minority_has_fsynced_is_found() {
    let mut group = Group::default();
    group.holds(1, &[1, 1]).holds(2, &[1]).holds(3, &[1]);
    group.sees(1, 1, leader(1, at(1, 2))).sees(2, 1, follower(1, at(1, 1))).sees(3, 1, follower(1, at(1, 1)));
    group.is_judged_durable(None);
    group.breaks("committed-is-durable-on-a-majority");
}

#[test]
fn commit_may_count_by_a_membership_that_only_the_leader_has() {
    let without = |removed: u64, is_truncated: bool| {
        let status = |mut status: GroupStatus| {
            status.membership.voters = vec![(1..=4).map(ReplicaId::new).collect()];
            status
        };
        let mut changing =
            GroupStatus { committed: follower(1, at(1, 2)).committed, applied: None, ..status(leader(1, at(1, 3))) };
        changing.membership.voters[0].remove(&ReplicaId::new(removed));
        (changing.membership.set_at, changing.membership_committed) = (changing.last, false);
        let mut group = Group::default();
        group.holds(1, &[1, 1, 1]).holds(2, &[1, 1]).holds(3, &[1]).holds(4, &[1]).sees(1, 1, changing);
        for (node, last) in [(2, 2), (3, 1), (4, 1)] {
            group.sees(node, 1, status(follower(1, at(1, last))));
        }
        if is_truncated {
            group.holds(1, &[1, 1]).sees(1, 1, status(follower(2, at(1, 2))));
        }
        group.is_judged_durable(None);
        group
    };
    for is_truncated in [false, true] {
        without(4, is_truncated).keeps_all();
        without(2, is_truncated).breaks("committed-is-durable-on-a-majority");
    }
}

#[test]
fn damaged_disk_counts_as_if_it_had_the_committed_entries() {
    let mut group = Group::default();
    group.holds(1, &[1, 1]).holds(2, &[1]).holds(3, &[1]);
    group.sees(1, 1, leader(1, at(1, 2))).sees(2, 1, follower(1, at(1, 1))).sees(3, 1, follower(1, at(1, 1)));
    group.is_judged_durable(Some(2)).keeps_all();
}

#[test]
fn process_that_ended_unobserved_may_have_fsynced_more_entries() {
    let mut group = Group::default();
    group.holds(1, &[1, 1]).holds(2, &[1]).holds(3, &[1]);
    group.sees(1, 1, leader(1, at(1, 2))).sees(2, 1, follower(1, at(1, 1))).sees(3, 1, follower(1, at(1, 1)));
    group.always.ended_unseen(3);
    group.is_judged_durable(None).keeps_all();
}

#[test]
fn damage_without_a_cause_is_found() {
    let mut group = Group::default();
    group.looks(1, 1, None, false, damaged());
    group.breaks("no-damage-without-a-cause");
}

#[test]
fn damage_on_a_disk_with_an_injected_fault_is_accepted() {
    let mut group = Group::default();
    group.looks(1, 1, None, true, damaged());
    group.keeps_all();
}

fn gauge(name: &'static str, value: u64, bound: u64) -> Gauge {
    Gauge { name, value, bound }
}

#[test]
fn queue_beyond_its_limit_is_found() {
    let footprint = vec![gauge("link-calls", 3, 8), gauge("link-bytes", 101, 100)];
    let mut group = Group { footprint, ..Group::default() };
    group.sees(1, 1, follower(1, None));
    group.breaks("bounds-hold");
}

#[test]
fn queue_at_its_limit_is_accepted() {
    let mut group = Group { footprint: vec![gauge("link-bytes", 100, 100)], ..Group::default() };
    group.sees(1, 1, follower(1, None)).keeps_all();
}

#[test]
fn leaked_tasks_are_found() {
    let mut group = Group { tasks: Tasks { alive: 1_000, peers: 2, ..Tasks::default() }, ..Group::default() };
    group.sees(1, 1, follower(1, None));
    group.breaks("tasks-are-bounded");
}

#[test]
fn tasks_of_active_requests_are_accepted() {
    let footprint = vec![gauge("requests", 1_000, 4_096), gauge("connections", 10, 4_096)];
    let mut group =
        Group { tasks: Tasks { alive: 1_000, peers: 2, ..Tasks::default() }, footprint, ..Group::default() };
    group.sees(1, 1, follower(1, None)).keeps_all();
}

#[test]
fn tasks_that_remain_after_all_requests_are_found() {
    let replicas = [(GROUP, ReplicaId::new(1), follower(1, None))];
    let judge = |alive| {
        tasks_end(1, Tasks { alive, peers: 2, ..Tasks::default() }, &replicas).map(|violation| violation.promise)
    };
    assert_eq!(judge(500).as_deref(), Some("tasks-end"));
    assert_eq!(judge(50), None);
}
