//! The steps of a consumer group.

use bytes::Bytes;
use quipu_formats::stored::consumer_group_command::{Assign, Commit, Join, Leave};
use quipu_formats::stored::{CommittedOffset, Consumer, ConsumerId, NamedBytes};
use quipu_protocol::v1::ConsumerGroupState::{CompletingRebalance, Empty, PreparingRebalance, Stable};

use super::*;
use crate::coordinator::MAX_OFFSETS;

#[derive(Default)]
struct Story(ConsumerGroups);

type Answer = Result<CoordinatorAnswer, Refused>;

impl Story {
    /// A stable group in generation 2, led by `a`. The instance id of `b` is `static`.
    fn of_two() -> Self {
        let mut story = Self::default();
        for (member, instance) in [("a", None), ("b", Some("static")), ("a", None)] {
            story.join(member, instance, &["range"]).unwrap();
        }
        let assignments = vec![NamedBytes { name: "b".into(), bytes: "all".into() }];
        story.run(Some(("a", 2)), Action::Assign(Assign { assignments })).unwrap();
        assert_eq!((story.group().state, story.group().generation), (Stable, 2));
        story
    }

    /// Also checks that a refusal changes nothing, and that a snapshot restores the state with its sums.
    fn run(&mut self, sender: Option<(&str, i32)>, action: Action) -> Answer {
        let sender =
            sender.map(|(member, generation)| ConsumerId { member: member.into(), instance: None, generation });
        let command = stored::ConsumerGroupCommand { group: "g".into(), sender, owner: None, action: Some(action) };
        let before = self.0.clone();
        let answer = self.0.apply(command, Timestamp::new(0));
        assert!(answer.is_ok() || self.0 == before);
        assert_eq!(ConsumerGroups::from_stored(self.0.to_stored()), self.0);
        answer
    }

    fn join(&mut self, id: &str, instance: Option<&str>, protocols: &[&str]) -> Answer {
        let protocols = protocols.iter().map(|name| NamedBytes { name: (*name).into(), bytes: Bytes::new() }).collect();
        let member = Consumer { id: id.into(), instance: instance.map(Into::into), protocols, ..Consumer::default() };
        self.run(
            None,
            Action::Join(Join { member: Some(member), is_new: true, protocol_type: "consumer".into(), delay_ms: 0 }),
        )
    }

    fn commit(&mut self, sender: Option<(&str, i32)>, logs: u64) -> Answer {
        let offsets = (0..logs).map(|log| CommittedOffset { log, offset: 9, metadata: "m".into() }).collect();
        self.run(sender, Action::Commit(Commit { offsets, retention_ms: 1_000 }))
    }

    fn time_out(&mut self) {
        self.run(None, Action::TimeOut(self.group().step)).unwrap();
    }

    fn group(&self) -> &ConsumerGroup {
        &self.0.groups["g"]
    }
}

#[test]
fn member_commits_until_the_next_generation_begins() {
    let mut story = Story::of_two();
    story.run(None, Action::Leave(Leave { members: vec!["b".into()] })).unwrap();
    assert!(story.commit(Some(("a", 2)), 1).is_ok());
    assert_eq!(story.commit(Some(("b", 2)), 1), Err(Refused::UnknownMember));
    assert_eq!(story.commit(None, 1), Err(ConsumerRefusal::NotEmpty.into()));

    story.join("a", None, &["range"]).unwrap();
    assert_eq!(story.commit(Some(("a", 2)), 1), Err(ConsumerRefusal::IllegalGeneration.into()));
    assert_eq!(story.commit(Some(("a", 3)), 1), Err(ConsumerRefusal::Rebalancing.into()));
}

#[test]
fn restarted_static_member_keeps_its_assignment_and_fences_its_predecessor() {
    let mut story = Story::of_two();
    assert_eq!(story.join("b2", Some("static"), &["range"]), Ok(CoordinatorAnswer::Admitted(2)));
    assert_eq!((story.group().state, &story.group().members["b2"].assignment[..]), (Stable, &b"all"[..]));
    assert_eq!(story.group().member("b", Some("static")), Err(ConsumerRefusal::FencedInstance.into()));
}

#[test]
fn rebalance_continues_without_late_members_but_keeps_static_ones() {
    let mut story = Story::of_two();
    story.join("c", None, &["range"]).unwrap();
    story.time_out();
    assert_eq!(story.group().members.keys().collect::<Vec<_>>(), ["b", "c"]);
    assert_eq!((story.group().state, story.group().leader.as_str()), (CompletingRebalance, "c"));

    story.time_out();
    story.time_out();
    assert_eq!((story.group().state, story.group().members.len()), (PreparingRebalance, 1));
}

#[test]
fn members_elect_a_protocol_that_all_support() {
    let mut story = Story::default();
    for (member, protocols) in
        [("a", ["x", "y", "z"]), ("b", ["w", "z", "y"]), ("c", ["z", "y", "x"]), ("a", ["x", "y", "z"])]
    {
        story.join(member, None, &protocols).unwrap();
    }
    assert_eq!(story.group().protocol, "z");
    assert_eq!(story.join("d", None, &["x"]), Err(ConsumerRefusal::InconsistentProtocol.into()));
}

#[test]
fn offsets_expire_only_without_members_and_survive_a_recovery() {
    let mut story = Story::of_two();
    story.commit(Some(("a", 2)), 2).unwrap();
    story.0.sweep(&[0], Timestamp::new(5_000));
    assert_eq!(story.group().offsets.len(), 1);

    let mut story = Story(story.0.recovered(Timestamp::new(5_000), |_| Offset::new(7)));
    story.0.sweep(&[], Timestamp::new(6_000));
    assert_eq!((story.group().state, story.group().offsets[&LogId::new(1)].offset), (Empty, 7));
    story.0.sweep(&[], Timestamp::new(6_001));
    assert_eq!(story.0, ConsumerGroups::default());
}

#[test]
fn commit_beyond_the_limit_creates_no_group() {
    let refused = Story::default().commit(None, MAX_OFFSETS as u64 + 1);
    assert!(matches!(refused, Err(Refused::TooMany { bound: "committed_offsets", .. })));
}

#[test]
fn quota_stops_only_the_growth_of_its_user() {
    let mut groups = ConsumerGroups::default();
    let mut commit = |user: &str, group: &str, logs, group_logs| {
        let offsets = (0..logs).map(|log| CommittedOffset { log, ..Default::default() }).collect();
        let owner = Some(stored::Owner { user: user.into(), group_logs, ..Default::default() });
        let action = Some(Action::Commit(Commit { offsets, retention_ms: 1 }));
        groups
            .apply(stored::ConsumerGroupCommand { group: group.into(), sender: None, owner, action }, Timestamp::new(0))
            .is_ok()
    };
    assert_eq!([commit("ann", "a", 2, 3), commit("ann", "b", 2, 3), commit("bob", "b", 3, 3)], [true, false, true]);
    assert!(commit("ann", "a", 2, 1), "a lowered quota stops no running consumer");
}
