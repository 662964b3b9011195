use std::cell::RefCell;

use quipu_protocol::{Incarnation, Index, NodeId, Term, Timestamp, v1};
use quipu_raft::clocks::Stamp;
use quipu_raft::machine::Machine;
use quipu_storage::journal::EntryId;

use super::super::commands::{NewMember, drop_members, join, match_logs};
use super::super::{CoordinatorAnswer, encode};
use super::*;
use crate::catalog;

/// States of a cluster, and a leader that keeps the logs of its groups up to date.
struct Story {
    catalog: RefCell<Catalog>,
    coordinator: RefCell<GroupCoordinator>,
    index: u64,
    matching: Matching,
}

impl States for Story {
    fn catalog<T>(&self, look: impl FnOnce(&Catalog) -> T) -> T {
        look(&self.catalog.borrow())
    }

    fn coordinator<T>(&self, look: impl FnOnce(&GroupCoordinator) -> T) -> T {
        look(&self.coordinator.borrow())
    }
}

impl Story {
    fn new() -> Self {
        let founder = (NodeId::new(1), (Incarnation::new(10), "n1:1".to_owned()));
        let founders = catalog::bootstrap_nodes(&[founder].into());
        let (catalog, coordinator) = (RefCell::default(), RefCell::default());
        let mut story = Self { catalog, coordinator, index: 0, matching: Matching::default() };
        story.apply_to_catalog(catalog::bootstrap(quipu_protocol::ClusterId::new(7), founders));
        story
    }

    fn next(&mut self) -> EntryId {
        self.index += 1;
        EntryId { term: Term::new(1), index: Index::new(self.index) }
    }

    fn apply_to_catalog(&mut self, command: quipu_formats::stored::catalog_command::Command) {
        let id = self.next();
        self.catalog.borrow_mut().apply(id, &catalog::encode(Timestamp::new(1), command)).expect("it is understood");
    }

    fn apply(&mut self, command: quipu_formats::stored::coordinator_command::Command) -> CoordinatorAnswer {
        let id = self.next();
        let stamp = Stamp { at: Timestamp::new(1), steady_ms: 0 };
        self.coordinator.borrow_mut().apply(id, &encode(stamp, command)).expect("it is understood")
    }

    fn create(&mut self, log: &str) {
        let config = v1::LogConfig { replicas: Some(1), max_batch_bytes: Some(1 << 20), ..v1::LogConfig::default() };
        self.apply_to_catalog(catalog::create_log(&log.parse().expect("a name"), config, []));
    }

    fn id(&self, log: &str) -> LogId {
        let name = log.parse().expect("a name");
        self.catalog.borrow().log_named(&name).expect("it is there").0
    }

    fn delete(&mut self, log: &str) {
        let id = self.id(log);
        self.apply_to_catalog(catalog::delete_log(id, &log.parse().expect("a name")));
    }

    /// Adds a member, which waits for logs if none match.
    fn joins(&mut self, group: &str, pattern: &str) -> quipu_protocol::MemberId {
        let pattern: LogPattern = pattern.parse().expect("a pattern");
        let matched = self.catalog(|catalog| {
            let (logs, left_out) = catalog.logs_matching(&pattern, MAX_GROUP_LOGS);
            Matched { version: catalog.version(), logs, left_out }
        });
        let joining = NewMember {
            owner: crate::coordinator::Owner::default(),
            group: name(group),
            pattern,
            client: "client".to_owned(),
            session_ms: 6_000,
            request_id: self.index.to_be_bytes().repeat(2).into(),
            may_wait: true,
        };
        match self.apply(join(joining, &matched)) {
            CoordinatorAnswer::Joined { member, .. } => member,
            answer => panic!("{answer:?}"),
        }
    }

    /// Updates the groups' logs. Returns the groups that changed, and the number of names that
    /// were compared with patterns.
    fn rounds(&mut self) -> (Vec<String>, usize) {
        let Some(scan) = self.matching.scan(self) else { return (Vec::new(), 0) };
        let matches = scan.matches;
        let changed = scan.changed.iter().map(|change| change.name.as_str().to_owned()).collect();
        for Change { name: group, pattern, matched } in &scan.changed {
            self.apply(match_logs(group, pattern, matched));
        }
        self.matching.settle(scan);
        (changed, matches)
    }

    /// Returns true if the group has the logs that its pattern matches.
    fn is_right(&self, group: &str) -> bool {
        let coordinator = self.coordinator.borrow();
        let group = &coordinator.reader_groups()[&name(group)];
        let (logs, _) = self.catalog.borrow().logs_matching(&group.pattern, MAX_GROUP_LOGS);
        group.logs.keys().eq(logs.iter())
    }
}

fn name(group: &str) -> ReaderGroupName {
    group.parse().expect("a group's name")
}

#[test]
fn created_and_deleted_logs_change_only_matching_groups() {
    let mut story = Story::new();
    for log in ["orders/a", "orders/b", "users/a"] {
        story.create(log);
    }
    story.joins("orders", "orders/*");
    story.joins("users", "users/*");
    story.joins("none", "none/*");
    assert_eq!(story.rounds(), (vec![], 0), "what was matched as they joined is right");
    assert_eq!(story.rounds(), (vec![], 0));

    story.create("orders/c");
    assert_eq!(story.rounds(), (vec!["orders".to_owned()], 3), "the new log against each pattern");
    story.delete("users/a");
    story.delete("orders/b");
    assert_eq!(story.rounds(), (vec!["orders".to_owned(), "users".to_owned()], 0));
    // A new log of the same name is another log.
    story.create("users/a");
    story.delete("orders/a");
    assert_eq!(story.rounds(), (vec!["orders".to_owned(), "users".to_owned()], 3));
    // Created and deleted between two looks.
    story.create("none/x");
    story.delete("none/x");
    assert_eq!(story.rounds(), (vec![], 0));
    assert!(["orders", "users", "none"].iter().all(|group| story.is_right(group)));
}

#[test]
fn group_with_a_new_pattern_gets_no_logs_of_the_old_one() {
    let mut story = Story::new();
    story.create("orders/a");
    story.create("users/a");
    let member = story.joins("group", "orders/*");
    story.rounds();
    story.create("users/b");
    // The result of a scan is proposed after the group has got another pattern.
    let stale = story.matching.scan(&story).expect("something is new");
    story.apply(drop_members(&name("group"), &[member]));
    story.joins("group", "users/*");
    story.apply(match_logs(
        &name("group"),
        &"orders/*".parse().expect("a pattern"),
        &Matched { version: u64::MAX, ..Matched::default() },
    ));
    story.matching.settle(stale);
    story.rounds();
    assert!(story.is_right("group"));
}

#[test]
fn new_leader_scans_every_group_and_repeats_a_scan_that_was_lost() {
    let mut story = Story::new();
    story.joins("orders", "orders/*");
    story.rounds();
    story.create("orders/a");
    for _ in 0..2 {
        // Nothing could be proposed.
        let scan = story.matching.scan(&story).expect("something is new");
        assert_eq!((scan.changed.len(), scan.matches), (1, 1));
    }
    story.matching = Matching::default();
    assert_eq!(story.rounds(), (vec!["orders".to_owned()], 1));
    assert!(story.is_right("orders"));
}

/// A coordinator with many groups in a cluster with many logs. If every change cost as much as the
/// first scan of a new leader, it would take `GROUPS * LOGS` comparisons.
#[test]
#[ignore = "long: scale"]
fn changed_log_is_matched_once_per_group() {
    const GROUPS: usize = 1_000;
    const LOGS: usize = 10_000;
    let mut story = Story::new();
    for log in 0..LOGS {
        story.create(&format!("logs/{log:05}"));
    }
    for group in 0..GROUPS {
        // Ten logs per group, which no prefix selects.
        story.joins(&format!("group-{group}"), &format!("*s/{group:04}?"));
    }
    let as_before = Matching::default().scan(&story).expect("a first look").matches;
    story.matching = Matching::default();
    assert_eq!((as_before, story.rounds().1), (0, 0), "what joined just now is right");
    story.create("other");
    story.matching = Matching::default();
    assert_eq!(story.rounds(), (vec![], GROUPS * (LOGS + 1)), "what each change took");
    story.create("others");
    assert_eq!(story.rounds(), (vec![], GROUPS));
    story.delete("others");
    assert_eq!(story.rounds(), (vec![], 0));
    story.joins("one-more", "*s/0000?");
    assert_eq!(story.rounds(), (vec![], 0));
    story.delete("logs/00000");
    assert_eq!(story.rounds(), (vec!["group-0".to_owned(), "one-more".to_owned()], 0));
    assert!(story.is_right("group-0") && story.is_right("one-more"));
}
