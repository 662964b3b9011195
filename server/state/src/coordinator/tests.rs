//! Stories about reader groups: which member has which log after a series of commands.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use quipu_formats::stored::coordinator_command::Command;
use quipu_protocol::{Generation, Index, LogId, LogPattern, MemberId, ReaderGroupName, Term, Timestamp};
use quipu_raft::clocks::Stamp;
use quipu_raft::machine::Machine;
use quipu_storage::journal::EntryId;

use super::commands::{drop_members, join, match_logs, return_logs, take_logs};
use super::*;

/// A coordinator that applies commands one after another.
struct Story {
    coordinator: GroupCoordinator,
    index: u64,
    now: i64,
    version: u64,
    requests: u8,
    logs: BTreeSet<u64>,
}

impl Story {
    fn of_logs(logs: impl IntoIterator<Item = u64>) -> Self {
        let logs = logs.into_iter().collect();
        Self { coordinator: GroupCoordinator::default(), index: 0, now: 1_000, version: 1, requests: 0, logs }
    }

    fn apply(&mut self, command: Command) -> CoordinatorAnswer {
        self.index += 1;
        let id = EntryId { term: Term::new(1), index: Index::new(self.index) };
        let stamp = Stamp { at: Timestamp::new(self.now), steady_ms: u64::MAX };
        self.coordinator.apply(id, &encode(stamp, command)).expect("it is understood")
    }

    fn matched(&self) -> Matched {
        Matched { version: self.version, logs: self.logs.iter().copied().map(LogId::new).collect(), left_out: 0 }
    }

    fn joining(&mut self, group: &str) -> NewMember {
        self.requests += 1;
        NewMember {
            group: name(group),
            pattern: pattern(),
            client: format!("client-{}", self.requests),
            session_ms: 6_000,
            request_id: vec![self.requests; 16].into(),
            may_wait: false,
            owner: Owner::default(),
        }
    }

    fn joins(&mut self, group: &str) -> MemberId {
        let joining = self.joining(group);
        match self.apply(join(joining, &self.matched())) {
            CoordinatorAnswer::Joined { member, .. } => member,
            other => panic!("{other:?}"),
        }
    }

    fn refuses(&mut self, command: Command) -> Refused {
        let before = self.coordinator.clone();
        let CoordinatorAnswer::Refused(refused) = self.apply(command) else { panic!("it was not refused") };
        assert_eq!(
            self.coordinator,
            GroupCoordinator { time: self.coordinator.time, ..before },
            "a refusal changes nothing"
        );
        refused
    }

    fn group(&self, group: &str) -> &ReaderGroup {
        &self.coordinator.reader_groups()[&name(group)]
    }

    /// Logs of a member, each with its generation, and true if the member has been asked to return
    /// it.
    fn has(&self, group: &str, member: MemberId) -> Vec<(u64, u64, bool)> {
        let logs = self.group(group).logs_of(member);
        logs.map(|(log, held)| (log.get(), held.generation.get(), held.returning)).collect()
    }

    fn asked_for(&self, group: &str, member: MemberId) -> Vec<(LogId, Generation)> {
        let asked = self.group(group).logs_of(member).filter(|(_, held)| held.returning);
        asked.map(|(log, held)| (log, held.generation)).collect()
    }
}

fn pattern() -> LogPattern {
    "orders/*".parse().expect("a pattern")
}

fn name(group: &str) -> ReaderGroupName {
    group.parse().expect("a group's name")
}

#[test]
fn second_member_gets_its_half_once_the_first_returns_it() {
    let mut story = Story::of_logs(1..=4);
    let first = story.joins("billing");
    assert_eq!(story.has("billing", first), [(1, 1, false), (2, 1, false), (3, 1, false), (4, 1, false)]);

    let second = story.joins("billing");
    assert_eq!(story.has("billing", first), [(1, 1, false), (2, 1, false), (3, 1, true), (4, 1, true)]);
    assert!(story.has("billing", second).is_empty(), "two never have the same log");

    let returned = story.asked_for("billing", first);
    assert_eq!(story.apply(return_logs(&name("billing"), first, &returned)), CoordinatorAnswer::Done(2));
    assert_eq!(story.has("billing", first), [(1, 1, false), (2, 1, false)]);
    assert_eq!(story.has("billing", second), [(3, 3, false), (4, 3, false)]);
}

#[test]
fn logs_of_a_removed_member_move_at_a_higher_generation() {
    let mut story = Story::of_logs(1..=3);
    let (first, second) = (story.joins("billing"), story.joins("billing"));
    let returned = story.asked_for("billing", first);
    story.apply(return_logs(&name("billing"), first, &returned));
    let before = story.has("billing", first);
    assert_eq!(story.apply(drop_members(&name("billing"), &[first])), CoordinatorAnswer::Done(1));
    let after: BTreeMap<u64, u64> = story.has("billing", second).iter().map(|(log, at, _)| (*log, *at)).collect();
    assert_eq!(after.len(), 3);
    for (log, generation, _) in before {
        assert!(after[&log] > generation, "log {log}: what the dead one commits has to be refused");
    }
    assert_eq!(
        story.apply(drop_members(&name("billing"), &[first])),
        CoordinatorAnswer::Done(0),
        "again, nothing happens"
    );
}

#[test]
fn log_that_is_not_returned_in_time_is_taken() {
    let mut story = Story::of_logs(1..=2);
    let (first, second) = (story.joins("billing"), story.joins("billing"));
    let asked = story.asked_for("billing", first);
    assert_eq!(asked.len(), 1);
    assert_eq!(story.apply(take_logs(&name("billing"), &asked)), CoordinatorAnswer::Done(1));
    assert_eq!(story.has("billing", second).len(), 1);
    // The member returns the log too late: another one has it by now.
    assert_eq!(story.apply(return_logs(&name("billing"), first, &asked)), CoordinatorAnswer::Done(0));
    assert_eq!(story.has("billing", second).len(), 1);
}

#[test]
fn log_that_is_no_longer_requested_back_is_not_taken() {
    let mut story = Story::of_logs(1..=2);
    let (first, second) = (story.joins("billing"), story.joins("billing"));
    let asked = story.asked_for("billing", first);
    story.apply(drop_members(&name("billing"), &[second]));
    assert_eq!(story.has("billing", first), [(1, 1, false), (2, 1, false)], "it may keep it");
    assert_eq!(story.apply(take_logs(&name("billing"), &asked)), CoordinatorAnswer::Done(0));
    // It returns the log all the same. The log is assigned to it anew, at a higher generation.
    assert_eq!(story.apply(return_logs(&name("billing"), first, &asked)), CoordinatorAnswer::Done(1));
    assert_eq!(story.has("billing", first), [(1, 1, false), (2, 4, false)]);
}

#[test]
fn logs_that_are_being_returned_are_moved_first() {
    let mut story = Story::of_logs(1..=4);
    let first = story.joins("billing");
    story.joins("billing");
    let readers = story.coordinator.readers.by_name.get_mut(&name("billing")).unwrap();
    for (log, shared_log) in &mut readers.logs {
        shared_log.held.as_mut().unwrap().returning = log.get() <= 2;
    }
    assert!(!readers.rebalance(Generation::new(9)));
    assert_eq!(story.has("billing", first), [(1, 1, true), (2, 1, true), (3, 1, false), (4, 1, false)]);
}

#[test]
fn repeated_join_gets_its_first_answer() {
    let mut story = Story::of_logs(1..=2);
    let joining = story.joining("billing");
    let first = story.apply(join(joining.clone(), &story.matched()));
    story.joins("billing");
    let before = story.coordinator.clone();
    assert_eq!(story.apply(join(joining, &story.matched())), first);
    assert_eq!(story.coordinator, before);
}

#[test]
fn other_pattern_is_refused_while_the_group_has_members() {
    let mut story = Story::of_logs(1..=2);
    let member = story.joins("billing");
    let other = NewMember { pattern: "*".parse().expect("a pattern"), ..story.joining("billing") };
    let refused = story.refuses(join(other.clone(), &story.matched()));
    assert_eq!(refused, Refused::OtherPattern { pattern: "orders/*".to_owned() });
    story.apply(drop_members(&name("billing"), &[member]));
    assert!(matches!(story.apply(join(other, &story.matched())), CoordinatorAnswer::Joined { .. }));
    assert_eq!(story.group("billing").pattern.as_str(), "*");
}

#[test]
fn group_without_logs_is_refused_unless_its_members_wait() {
    let mut story = Story::of_logs([]);
    let joining = story.joining("billing");
    assert_eq!(story.refuses(join(joining.clone(), &story.matched())), Refused::NoLogs);
    assert!(story.coordinator.reader_groups().is_empty());
    let waiting = NewMember { may_wait: true, ..joining };
    let CoordinatorAnswer::Joined { member, .. } = story.apply(join(waiting, &story.matched())) else {
        panic!("it waits")
    };
    story.logs.insert(7);
    story.version += 1;
    assert_eq!(story.apply(match_logs(&name("billing"), &pattern(), &story.matched())), CoordinatorAnswer::Done(1));
    assert_eq!(story.has("billing", member), [(7, 2, false)]);
}

#[test]
fn older_state_of_the_catalog_changes_no_assignment() {
    let mut story = Story::of_logs(1..=2);
    story.version = 5;
    let member = story.joins("billing");
    let older = Matched { version: 4, logs: vec![LogId::new(1)], left_out: 0 };
    assert_eq!(story.apply(match_logs(&name("billing"), &pattern(), &older)), CoordinatorAnswer::Done(0));
    assert_eq!(story.has("billing", member).len(), 2);
    let newer = Matched { version: 6, ..older };
    assert_eq!(story.apply(match_logs(&name("billing"), &pattern(), &newer)), CoordinatorAnswer::Done(1));
    assert_eq!(story.has("billing", member), [(1, 1, false)]);
}

#[test]
fn generations_still_increase_after_a_group_was_removed() {
    let mut story = Story::of_logs(1..=2);
    let member = story.joins("billing");
    story.apply(drop_members(&name("billing"), &[member]));
    let last = story.coordinator.generation();
    story.now += EMPTY_GROUP_EXPIRY_MS + 1;
    story.joins("audit");
    assert!(!story.coordinator.reader_groups().contains_key(&name("billing")), "nobody was in it for long");
    let again = story.joins("billing");
    assert!(story.has("billing", again).iter().all(|(_, generation, _)| *generation > last.get()));
    assert_ne!(again, member);
}

#[test]
fn clock_jump_removes_no_group() {
    let mut story = Story::of_logs(1..=2);
    let member = story.joins("billing");
    story.apply(drop_members(&name("billing"), &[member]));
    let command = Some(join(story.joining("audit"), &story.matched()));
    let stamp = story.now + 365 * EMPTY_GROUP_EXPIRY_MS;
    let joins =
        quipu_formats::stored::CoordinatorCommand { stamp, steady_ms: 1_000, level: 1, command, numbered_after: 0 };
    let id = EntryId { term: Term::new(1), index: Index::new(3) };
    story.coordinator.apply(id, &prost::Message::encode_to_vec(&joins).into()).expect("it is understood");
    assert!(story.coordinator.reader_groups().contains_key(&name("billing")));
}

#[test]
fn error_for_too_many_members_or_logs_names_the_limit() {
    let mut story = Story::of_logs(1..=2);
    for _ in 0..3 {
        story.joins("billing");
    }
    let mut snapshot = quipu_formats::stored::GroupCoordinator::default();
    let stored: quipu_formats::stored::GroupCoordinator =
        prost::Message::decode(story.coordinator.snapshot()).expect("its own snapshot");
    snapshot.clone_from(&stored);
    let last = snapshot.groups[0].members.last().expect("a member").clone();
    snapshot.next_member = 100 + MAX_MEMBERS as u64;
    for id in 100..100 + MAX_MEMBERS as u64 - 3 {
        snapshot.groups[0].members.push(quipu_formats::stored::ReaderMember { id, ..last.clone() });
    }
    story.coordinator.install(&prost::Message::encode_to_vec(&snapshot).into()).expect("it is within bounds");
    let joining = story.joining("billing");
    let refused = story.refuses(join(joining, &story.matched()));
    let limit = MAX_MEMBERS as u64;
    assert_eq!(refused, Refused::TooMany { bound: "reader_group_members", limit, actual: limit + 1 });

    let many = Matched { version: 1, logs: vec![LogId::new(1)], left_out: MAX_GROUP_LOGS as u64 };
    let joining = story.joining("audit");
    let refused = story.refuses(join(joining, &many));
    let limit = MAX_GROUP_LOGS as u64;
    assert_eq!(refused, Refused::TooMany { bound: "reader_group_logs", limit, actual: limit + 1 });
}

#[test]
fn long_empty_groups_make_space_for_new_ones() {
    let mut story = Story::of_logs(1..=2);
    let member = story.joins("billing");
    story.apply(drop_members(&name("billing"), &[member]));
    let mut snapshot: quipu_formats::stored::GroupCoordinator =
        prost::Message::decode(story.coordinator.snapshot()).expect("its own snapshot");
    let empty = snapshot.groups[0].clone();
    let of = |number| quipu_formats::stored::ReaderGroup { name: format!("group-{number:05}"), ..empty.clone() };
    snapshot.groups = (0..MAX_GROUPS).map(of).collect();
    story.coordinator.install(&prost::Message::encode_to_vec(&snapshot).into()).expect("it is within bounds");

    story.now += EMPTY_GROUP_EXPIRY_MS;
    let joining = story.joining("billing");
    let refused = story.refuses(join(joining, &story.matched()));
    let limit = MAX_GROUPS as u64;
    assert_eq!(refused, Refused::TooMany { bound: "reader_groups", limit, actual: limit + 1 });
    story.now += 1;
    story.joins("billing");
    assert_eq!(story.coordinator.reader_groups().len(), 1);
}

#[test]
fn command_of_a_newer_version_stops_the_replica() {
    let id = EntryId { term: Term::new(1), index: Index::new(1) };
    let unknown = quipu_formats::stored::CoordinatorCommand { stamp: 1, ..Default::default() };
    for bytes in [prost::Message::encode_to_vec(&unknown), vec![0xff; 8]] {
        GroupCoordinator::default().apply(id, &bytes.into()).expect_err("it cannot be applied");
    }
}

#[test]
fn snapshot_in_an_impossible_state_is_refused() {
    let mut story = Story::of_logs(1..=2);
    story.joins("billing");
    let mut snapshot: quipu_formats::stored::GroupCoordinator =
        prost::Message::decode(story.coordinator.snapshot()).expect("its own snapshot");
    let refuses = |snapshot: &quipu_formats::stored::GroupCoordinator| {
        let snapshot = prost::Message::encode_to_vec(snapshot).into();
        GroupCoordinator::default().install(&snapshot).expect_err("no coordinator comes to that");
    };
    let counted = quipu_formats::stored::GroupCoordinator { next_member: 1, ..snapshot.clone() };
    refuses(&counted);
    let earlier = quipu_formats::stored::GroupCoordinator { generation: 0, ..snapshot.clone() };
    refuses(&earlier);
    refuses(&quipu_formats::stored::GroupCoordinator { generation: u64::MAX, ..snapshot.clone() });
    snapshot.groups[0].members.clear();
    refuses(&snapshot);
}

/// An event in a group.
#[derive(Clone, Debug)]
enum Step {
    Join,
    Drop(prop::sample::Index),
    Return(prop::sample::Index),
    Take(prop::sample::Index),
    Match(BTreeSet<u64>),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        3 => Just(Step::Join),
        2 => any::<prop::sample::Index>().prop_map(Step::Drop),
        4 => any::<prop::sample::Index>().prop_map(Step::Return),
        2 => any::<prop::sample::Index>().prop_map(Step::Take),
        1 => prop::collection::btree_set(1_u64..12, 1..10).prop_map(Step::Match),
    ]
}

proptest! {
    #[test]
    fn assignments_are_balanced_and_generations_increase_in_any_order_of_events(
        steps in prop::collection::vec(step(), 1..40),
    ) {
        let mut story = Story::of_logs(1..=7);
        story.joins("billing");
        // The highest generation at which each log was ever given, and to whom.
        let mut given: BTreeMap<LogId, (u64, MemberId)> = BTreeMap::new();
        let group = name("billing");
        for step in steps {
            let members: Vec<MemberId> = story.group("billing").members.keys().copied().collect();
            let one_of = |index: &prop::sample::Index| members.get(index.index(members.len().max(1))).copied();
            match step {
                Step::Join => drop(story.joins("billing")),
                Step::Drop(index) => if let Some(member) = one_of(&index) {
                    story.apply(drop_members(&group, &[member]));
                },
                Step::Return(index) => if let Some(member) = one_of(&index) {
                    let asked = story.asked_for("billing", member);
                    story.apply(return_logs(&group, member, &asked));
                },
                Step::Take(index) => if let Some(member) = one_of(&index) {
                    let asked = story.asked_for("billing", member);
                    story.apply(take_logs(&group, &asked));
                },
                Step::Match(logs) => {
                    (story.logs, story.version) = (logs, story.version + 1);
                    story.apply(match_logs(&group, &pattern(), &story.matched()));
                }
            }
            for (log, shared_log) in &story.group("billing").logs {
                let held = shared_log.held.expect("while there are members, no log is nobody's");
                let now = (held.generation.get(), held.member);
                let before = given.insert(*log, now);
                prop_assert!(before.is_none_or(|before| before == now || before.0 < now.0), "{:?} {:?}", before, now);
            }
            let snapshot = story.coordinator.snapshot();
            let mut copy = GroupCoordinator::default();
            copy.install(&snapshot).expect("its own snapshot");
            prop_assert_eq!(&copy, &story.coordinator);
        }
        // All members return the requested logs. Then everything is as planned.
        story.joins("billing");
        loop {
            let members: Vec<MemberId> = story.group("billing").members.keys().copied().collect();
            let asked: Vec<_> = members.iter().map(|member| (*member, story.asked_for("billing", *member))).collect();
            if asked.iter().all(|(_, asked)| asked.is_empty()) {
                break;
            }
            for (member, asked) in asked {
                story.apply(return_logs(&group, member, &asked));
            }
        }
        let counts = story.group("billing").members.keys().map(|member| story.has("billing", *member).len());
        let counts: Vec<usize> = counts.collect();
        prop_assert!(counts.iter().max().expect("members") - counts.iter().min().expect("members") <= 1);
    }
}

mod heartbeats {
    use std::time::Duration;

    use super::*;
    use crate::coordinator::timers::{PerTerm, ReaderTimers};

    const MS: fn(u64) -> Duration = Duration::from_millis;

    /// The leader of a reader group with two members, of which the first has to return a log. Sessions last 6 s.
    struct Leader {
        story: Story,
        members: [MemberId; 2],
        timers: PerTerm<ReaderTimers>,
        term: Term,
        now: Duration,
    }

    impl Leader {
        fn new() -> Self {
            let mut story = Story::of_logs(1..=2);
            let members = [story.joins("billing"), story.joins("billing")];
            Self { story, members, timers: PerTerm::default(), term: Term::new(1), now: MS(10_000) }
        }

        /// Checks as planned until the time `end_ms`, before which nothing may be due. Returns the members and the logs
        /// that are due then.
        fn due_at(&mut self, end_ms: u64) -> (Vec<MemberId>, Vec<(LogId, Generation)>) {
            loop {
                let due = self.timers.of_term(self.term).unwrap().check(&self.story.coordinator, self.now);
                if self.now == MS(end_ms) {
                    return (
                        due.expired.into_values().flatten().collect(),
                        due.overdue.into_values().flatten().collect(),
                    );
                }
                assert!(due.expired.is_empty() && due.overdue.is_empty(), "{due:?} at {:?}", self.now);
                self.now = due.next_check.unwrap().min(MS(end_ms));
            }
        }

        fn heartbeat(&mut self, member: MemberId) {
            self.timers.latest().on_heartbeat(&name("billing"), member, MS(6_000), self.now);
        }
    }

    #[test]
    fn member_without_heartbeats_is_due_after_its_session_time() {
        let mut leader = Leader::new();
        let [first, second] = leader.members;
        leader.due_at(14_000);
        leader.heartbeat(first);
        assert_eq!(leader.due_at(16_000).0, [second]);
        leader.story.apply(drop_members(&name("billing"), &[second]));
        leader.heartbeat(second);
        assert_eq!(leader.due_at(20_000), (vec![first], vec![]));
    }

    #[test]
    fn new_leader_gives_each_member_a_full_session() {
        let mut leader = Leader::new();
        leader.due_at(15_000);
        leader.term = Term::new(3);
        assert_eq!(leader.due_at(21_000).0, leader.members);
    }

    #[test]
    fn paused_leader_leaves_each_member_most_of_its_remaining_time() {
        let mut leader = Leader::new();
        leader.due_at(10_000);
        leader.now = MS(60_000);
        assert_eq!(leader.due_at(64_450).0, leader.members);
    }

    #[test]
    fn log_that_is_not_returned_is_due_after_a_session() {
        let mut leader = Leader::new();
        leader.due_at(15_000);
        for member in leader.members {
            leader.heartbeat(member);
        }
        let asked = leader.story.asked_for("billing", leader.members[0]);
        assert_eq!(asked.len(), 1);
        assert_eq!(leader.due_at(16_000), (vec![], asked));
    }
}
