use std::collections::{BTreeMap, BTreeSet};

use quipu_protocol::{Index, LogConfig, NodeId, ReplicaId, Term, Timestamp};
use quipu_raft::group::{GroupStatus, Membership, Role};
use quipu_state::catalog::{CatalogLog, GroupKind, Move, Place};
use quipu_storage::journal::EntryId;

use super::{MembershipChange, Step, WantedMembership, depends_on_plan, is_settled, next_change, next_step};

const LAST: u64 = 10_000;

fn id(replica: u64) -> ReplicaId {
    ReplicaId::new(replica)
}

/// Replica r is on node r mod 10.
fn places(replicas: &[u64]) -> BTreeMap<ReplicaId, NodeId> {
    replicas.iter().map(|replica| (id(*replica), NodeId::new(replica % 10))).collect()
}

fn set(replicas: &[u64]) -> BTreeSet<ReplicaId> {
    replicas.iter().copied().map(ReplicaId::new).collect()
}

fn entry(index: u64) -> EntryId {
    EntryId { term: Term::new(1), index: Index::new(index) }
}

struct Group {
    status: GroupStatus,
    wanted: WantedMembership,
    unreliable: Option<NodeId>,
}

impl Group {
    fn new(voters: &[u64], wanted: &[u64]) -> Self {
        let status = GroupStatus {
            role: Role::Leader,
            term: Term::new(1),
            leader: None,
            last: Some(entry(LAST)),
            durable: Some(entry(LAST)),
            committed: Some(entry(LAST)),
            applied: Some(entry(LAST)),
            membership: Membership { set_at: Some(entry(0)), voters: vec![set(voters)], replicas: places(voters) },
            membership_committed: true,
            matched: voters.iter().map(|voter| (id(*voter), Some(entry(LAST)))).collect(),
        };
        let wanted = WantedMembership { voters: places(wanted), learners: BTreeMap::new() };
        Self { status, wanted, unreliable: None }
    }

    fn learner(mut self, replica: u64, matched: Option<u64>) -> Self {
        self.status.membership.replicas.extend(places(&[replica]));
        self.status.matched.insert(id(replica), matched.map(entry));
        self
    }

    fn step(&self) -> Option<MembershipChange> {
        next_change(&self.wanted, &self.status)
    }

    /// Next step of the `leader` in a move to node 4, if these replicas follow it.
    fn moves(&mut self, leader: u64, following: &[u64]) -> Option<Step> {
        self.status.leader = Some((id(leader), NodeId::new(leader)));
        let moving = Move {
            last_replica: ReplicaId::new(u64::MAX),
            revision: 1,
            from: Some(NodeId::new(1)),
            to: Some(NodeId::new(4)),
            companion: None,
            is_cancelled: false,
            bytes: 0,
            began_at: Timestamp::new(0),
        };
        let log = CatalogLog {
            kind: GroupKind::Records,
            name: "orders".parse().expect("a name"),
            config: LogConfig::default(),
            founders: Vec::new(),
            wanted: self
                .status
                .membership
                .replicas
                .iter()
                .map(|(replica, node)| Place { replica: *replica, node: *node })
                .collect(),
            moving: Some(Box::new(moving)),
            was_tiered: false,
            has_default_replicas: false,
            first_leader_epoch: quipu_state::LeaderEpoch::FIRST,
        };
        next_step(&self.wanted, Some(&log), &self.status, &set(following), &|node| self.unreliable == Some(node))
    }

    /// Makes the change as a group would.
    fn take(&mut self, step: MembershipChange) {
        let membership = &mut self.status.membership;
        match step {
            MembershipChange::AddLearner { replica, node } => {
                membership.replicas.insert(replica, node);
                self.status.matched.insert(replica, Some(entry(LAST)));
            }
            MembershipChange::SetVoters { voters } => {
                let before = membership.voters.concat_all();
                membership.replicas.retain(|id, _| voters.contains(id) || !before.contains(id));
                membership.voters = vec![voters];
            }
            MembershipChange::RemoveLearners { learners } => membership.replicas.retain(|id, _| !learners.contains(id)),
        }
    }
}

trait ConcatAll {
    fn concat_all(&self) -> BTreeSet<ReplicaId>;
}

impl ConcatAll for Vec<BTreeSet<ReplicaId>> {
    fn concat_all(&self) -> BTreeSet<ReplicaId> {
        self.iter().flatten().copied().collect()
    }
}

#[test]
fn matching_membership_needs_no_change() {
    let group = Group::new(&[1, 2, 3], &[1, 2, 3]);
    assert_eq!(group.step(), None);
    assert!(is_settled(&group.wanted, &group.status));
}

#[test]
fn group_with_a_lagging_learner_or_an_uncommitted_membership_is_not_settled() {
    let lagging = Group::new(&[1, 2, 3], &[1, 2, 13]).learner(13, Some(LAST / 2));
    let mut uncommitted = Group::new(&[1, 2, 3], &[1, 2, 3]);
    uncommitted.status.membership_committed = false;
    for group in [lagging, uncommitted] {
        assert_eq!(group.step(), None);
        assert!(!is_settled(&group.wanted, &group.status));
    }
}

#[test]
fn replacement_first_becomes_a_learner() {
    let group = Group::new(&[1, 2, 3], &[1, 2, 13]);
    assert_eq!(group.step(), Some(MembershipChange::AddLearner { replica: id(13), node: NodeId::new(3) }));
}

#[test]
fn learner_that_lags_is_not_promoted() {
    for matched in [None, Some(LAST / 2)] {
        assert_eq!(Group::new(&[1, 2, 3], &[1, 2, 13]).learner(13, matched).step(), None);
    }
}

#[test]
fn replacement_gets_its_vote_in_the_change_that_removes_the_old_replica() {
    let group = Group::new(&[1, 2, 3], &[1, 2, 13]).learner(13, Some(LAST - 5));
    assert_eq!(group.step(), Some(MembershipChange::SetVoters { voters: set(&[1, 2, 13]) }));
}

#[test]
fn step_swaps_only_one_voter_for_a_learner() {
    let group = Group::new(&[1, 2, 3, 4, 5], &[1, 2, 3, 14, 15]).learner(14, Some(LAST)).learner(15, Some(LAST));
    assert_eq!(group.step(), Some(MembershipChange::SetVoters { voters: set(&[1, 2, 3, 5, 14]) }));
}

#[test]
fn joint_membership_is_completed_before_any_other_change() {
    let mut group = Group::new(&[1, 2, 3], &[1, 2, 13]).learner(13, Some(LAST));
    group.status.membership.voters.push(set(&[1, 2, 13]));
    assert_eq!(group.step(), Some(MembershipChange::SetVoters { voters: set(&[1, 2, 13]) }));
}

#[test]
fn no_change_begins_while_another_one_is_uncommitted() {
    let mut group = Group::new(&[1, 2, 3], &[1, 2, 13]);
    group.status.membership_committed = false;
    assert_eq!(group.step(), None);
}

#[test]
fn voter_is_removed_only_after_its_successor_votes() {
    let group = Group::new(&[1, 2, 3], &[1, 2, 4]).learner(4, Some(LAST / 2));
    assert_eq!(group.step(), None, "node 4's replica is not ready: node 3's stays");
    let group = Group::new(&[1, 2, 3, 4], &[1, 2, 4]);
    assert_eq!(group.step(), Some(MembershipChange::SetVoters { voters: set(&[1, 2, 4]) }));
}

#[test]
fn unwanted_learner_is_removed() {
    let group = Group::new(&[1, 2, 3], &[1, 2, 3]).learner(13, Some(LAST));
    assert_eq!(group.step(), Some(MembershipChange::RemoveLearners { learners: set(&[13]) }));
}

#[test]
fn changes_always_end_at_the_wanted_membership() {
    let cases: [(&[u64], &[u64]); 6] = [
        (&[1, 2, 3], &[11, 12, 13]),
        (&[1], &[1, 2, 3]),
        (&[1, 2, 3, 4, 5], &[3, 14, 15]),
        (&[1, 2, 3], &[4, 5, 6]),
        (&[1, 2], &[11, 2]),
        (&[1, 2, 3], &[1]),
    ];
    for (voters, wanted) in cases {
        let mut group = Group::new(voters, wanted);
        let mut steps = 0;
        while let Some(step) = group.step() {
            group.take(step);
            steps += 1;
            assert!(steps < 50, "{voters:?} never becomes {wanted:?}");
        }
        assert!(is_settled(&group.wanted, &group.status));
        assert_eq!(group.status.membership.voters, [set(wanted)], "from {voters:?}");
        assert_eq!(group.status.membership.replicas, places(wanted), "from {voters:?}");
    }
}

fn sets_voters(voters: &[u64]) -> Option<Step> {
    Some(Step::Change(MembershipChange::SetVoters { voters: set(voters) }))
}

#[test]
fn dead_learner_gets_no_vote_that_would_stop_the_group() {
    let mut group = Group::new(&[1], &[4]).learner(4, Some(LAST));
    assert_eq!(group.moves(1, &[1]), None);
    assert_eq!(group.moves(1, &[1, 4]), sets_voters(&[1, 4]));
}

#[test]
fn old_replica_leaves_only_after_the_new_one_has_every_entry_up_to_its_promotion() {
    let mut group = Group::new(&[1, 2, 3, 4], &[2, 3, 4]);
    group.status.membership.set_at = Some(entry(LAST));
    assert_eq!(group.moves(2, &[1, 2, 3]), None, "the new one is silent");
    assert_eq!(group.moves(2, &[2, 3, 4]), sets_voters(&[2, 3, 4]));
    group.status.matched.insert(id(4), Some(entry(LAST - 1)));
    assert_eq!(group.moves(2, &[1, 2, 3, 4]), None);
}

#[test]
fn leader_that_leaves_hands_over_to_the_new_replica_first() {
    assert_eq!(Group::new(&[1, 2, 3, 4], &[2, 3, 4]).moves(1, &[1, 2, 3, 4]), Some(Step::HandOver(id(4))));
}

#[test]
fn leader_that_leaves_hands_over_to_no_node_that_keeps_failing() {
    let mut group = Group::new(&[1, 2, 3, 4], &[2, 3, 4]);
    group.unreliable = Some(NodeId::new(4));
    assert_eq!(group.moves(1, &[1, 3, 4]), Some(Step::HandOver(id(3))));
}

#[test]
fn group_whose_only_voter_should_leave_without_a_successor_is_never_settled() {
    let group = Group::new(&[1], &[]);
    assert_eq!(group.step(), None);
    assert!(!is_settled(&group.wanted, &group.status));
}

#[test]
fn only_the_successor_of_a_replica_on_its_node_needs_no_fresh_catalog() {
    let places = [(1, 2), (2, 1), (3, 2), (4, 2), (5, 3)].map(|(id, node)| (ReplicaId::new(id), NodeId::new(node)));
    let membership = Membership { set_at: None, voters: vec![set(&[2, 3])], replicas: places.into() };
    let depends = |ids| depends_on_plan(&MembershipChange::SetVoters { voters: set(ids) }, &membership);
    assert!(!depends(&[2, 4]));
    for voters in [&[1, 2][..], &[2, 5], &[2], &[2, 3, 5], &[4]] {
        assert!(depends(voters), "{voters:?}");
    }
}

#[test]
fn only_voter_gets_two_more_at_once() {
    let group = Group::new(&[1], &[1, 2, 3]).learner(2, Some(LAST)).learner(3, Some(5));
    assert_eq!(group.step(), None);
    assert_eq!(group.learner(3, Some(LAST)).step(), Some(MembershipChange::SetVoters { voters: set(&[1, 2, 3]) }));
}
