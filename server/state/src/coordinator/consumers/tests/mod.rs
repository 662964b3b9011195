//! The steps of a consumer group.

mod mixed;
mod sharing;

use bytes::Bytes;
use quipu_formats::stored::consumer_group_command::{Assign, Commit, DeleteOffsets, Join, Leave, Reconcile};
use quipu_formats::stored::{CommittedOffset, Consumer, ConsumerId, NamedBytes, TopicPartition};
use quipu_protocol::v1::ConsumerGroupState::{CompletingRebalance, Empty, PreparingRebalance, Stable};
use quipu_protocol::v1::{TransactionKey, TransactionalProducer};

use super::*;
use crate::coordinator::{ConsumerRefusal, MAX_OFFSETS};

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

    fn run(&mut self, sender: Option<(&str, i32)>, action: Action) -> Answer {
        let sender =
            sender.map(|(member, generation)| ConsumerId { member: member.into(), instance: None, generation });
        self.run_as(sender, action)
    }

    /// Also checks that a refusal changes nothing, and that a snapshot restores the state with its sums.
    fn run_as(&mut self, sender: Option<ConsumerId>, action: Action) -> Answer {
        let command = stored::ConsumerGroupCommand { group: "g".into(), sender, owner: None, action: Some(action) };
        let before = self.0.clone();
        let answer = self.0.apply(command, Timestamp::new(0));
        assert!(answer.is_ok() || self.0 == before);
        assert_eq!(ConsumerGroups::from_stored(self.0.to_stored(), self.0.transactions.clone()), self.0);
        answer
    }

    fn join(&mut self, id: &str, instance: Option<&str>, protocols: &[&str]) -> Answer {
        let protocols = protocols.iter().map(|name| NamedBytes { name: (*name).into(), bytes: Bytes::new() }).collect();
        let member = Consumer { id: id.into(), instance: instance.map(Into::into), protocols, ..Consumer::default() };
        self.run(
            None,
            Action::Join(Join {
                member: Some(member),
                is_new: true,
                protocol_type: "consumer".into(),
                ..Join::default()
            }),
        )
    }

    fn commit(&mut self, sender: Option<(&str, i32)>, logs: u64) -> Answer {
        let offsets = (0..logs)
            .map(|log| CommittedOffset { log, offset: 9, metadata: "m".into(), ..Default::default() })
            .collect();
        self.run(sender, Action::Commit(Commit { transaction: None, offsets, retention_ms: 1_000 }))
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
        let action = Some(Action::Commit(Commit { transaction: None, offsets, retention_ms: 1 }));
        groups
            .apply(stored::ConsumerGroupCommand { group: group.into(), sender: None, owner, action }, Timestamp::new(0))
            .is_ok()
    };
    assert_eq!([commit("ann", "a", 2, 3), commit("ann", "b", 2, 3), commit("bob", "b", 3, 3)], [true, false, true]);
    assert!(commit("ann", "a", 2, 1), "a lowered quota stops no running consumer");
}

impl Story {
    /// Sends a heartbeat for topics with so many partitions. `None` if it is refused.
    fn heartbeat(
        &mut self,
        sender: (&str, i32),
        assignor: &str,
        sizes: &[u32],
        owned: &[TopicPartition],
    ) -> Option<stored::MemberProgress> {
        let last_partitions =
            (1..).zip(sizes).map(|(topic, size)| TopicPartition { topic, number: size - 1 }).collect();
        let subscription =
            Some(stored::Subscription { last_partitions, assignor: assignor.into(), regex: String::new() });
        let member = Some(Consumer { id: sender.0.into(), subscription, ..Consumer::default() });
        self.run(
            Some(sender),
            Action::Reconcile(Reconcile { member, reports_owned: true, owned: owned.into(), upgrade: None }),
        )
        .ok()?;
        self.group().members.get(sender.0)?.progress.clone()
    }

    fn targets(&self) -> Vec<BTreeSet<TopicPartition>> {
        self.group()
            .members
            .values()
            .flat_map(|member| &member.progress)
            .map(|progress| progress.target.iter().copied().collect())
            .collect()
    }
}

#[test]
fn no_two_members_read_a_partition_while_they_come_go_and_miss_answers() {
    for mut chance in 1..200_u64 {
        let (assignor, mut story, mut sizes) = (ASSIGNORS[usize::from(chance % 2 == 0)], Story::default(), [3, 4]);
        let mut below = |bound: u64| {
            chance = chance.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            usize::try_from((chance >> 33) % bound).unwrap()
        };
        let mut clients: [(i32, Vec<TopicPartition>); 4] = Default::default();
        for step in 0..120 {
            let (at, event) = if step < 100 { (below(4), below(12)) } else { (step % 4, 11) };
            sizes[1] += u32::from(event == 0);
            let (epoch, owned) = &clients[at];
            let answer =
                story.heartbeat((&at.to_string(), if event == 1 { -1 } else { *epoch }), assignor, &sizes, owned);
            if event != 2 {
                clients[at] = answer.map(|progress| (progress.epoch, progress.assigned)).unwrap_or_default();
            }
            let all: Vec<_> = clients.iter().flat_map(|client| &client.1).collect();
            assert_eq!(all.len(), BTreeSet::from_iter(&all).len(), "{clients:?}");
        }
        assert_eq!(
            (story.group().state, clients.iter().map(|client| client.1.len()).sum()),
            (Stable, (3 + sizes[1]) as usize)
        );
    }
}

#[test]
fn group_is_not_stable_while_a_static_member_is_away() {
    let mut story = Story::default();
    let member = Consumer { id: "a".into(), instance: Some("static".into()), ..Consumer::default() };
    let heartbeat = Reconcile { member: Some(member), reports_owned: true, ..Reconcile::default() };
    for (epoch, state) in [(0, Stable), (-2, CompletingRebalance), (0, Stable)] {
        story.run(Some(("a", epoch)), Action::Reconcile(heartbeat.clone())).unwrap();
        assert_eq!(story.group().state, state, "after the epoch {epoch}");
    }
}

#[test]
fn uniform_is_even_and_moves_partitions_only_to_a_new_member() {
    let mut story = Story::default();
    story.heartbeat(("a", 0), "", &[12], &[]).unwrap();
    for (member, share) in [("b", 6), ("c", 4), ("d", 3)] {
        let before = story.targets();
        story.heartbeat((member, 0), "", &[12], &[]).unwrap();
        assert!(story.targets().iter().all(|target| target.len() == share));
        assert!(story.targets().iter().zip(before).all(|(now, before)| now.is_subset(&before)));
    }
}

#[test]
fn a_member_commits_under_an_old_epoch_only_until_it_has_released_a_partition() {
    let mut story = Story::default();
    let all = story.heartbeat(("a", 0), "range", &[2, 2], &[]).unwrap().assigned;
    assert_eq!(story.heartbeat(("b", 0), "range", &[2, 2], &[]).unwrap().assigned, []);
    let kept = story.heartbeat(("a", 1), "range", &[2, 2], &all).unwrap().assigned;
    assert_eq!(kept, [all[0], all[2]]);
    story.commit(Some(("a", 1)), 1).unwrap();
    assert_eq!(story.heartbeat(("a", 1), "range", &[2, 2], &kept).unwrap().epoch, 2);
    assert_eq!(story.commit(Some(("a", 1)), 1), Err(ConsumerRefusal::StaleEpoch.into()));
}

#[test]
fn pending_offsets_outlast_the_retention_and_count_only_after_their_commit() {
    for commits in [true, false] {
        let (mut story, transaction) = (Story::default(), Some(TransactionKey { number: 1, ..Default::default() }));
        let offsets = vec![CommittedOffset { log: 1, offset: 7, metadata: "note".into(), ..Default::default() }];
        let commit = Action::Commit(Commit { offsets, retention_ms: 1, transaction: transaction.clone() });
        story.run(None, commit.clone()).unwrap();
        story.0.sweep(&[], Timestamp::new(i64::MAX));
        assert!(story.group().offsets.is_empty());
        story.0.end_transaction(stored::MarkerCommand { transaction, commits, decided_at: 0 }, Timestamp::new(0));
        assert_eq!((story.group().offsets.len(), story.group().pending.len()), (commits.into(), 0));
        assert_eq!(story.run(None, commit), Err(Refused::TransactionEnding));
    }
}

impl Story {
    /// Sends an offset of log 1, in the first transaction of `producer` if there is one.
    fn send_offset(&mut self, producer: Option<i64>, offset: i64) {
        let offsets = vec![CommittedOffset { log: 1, offset, metadata: offset.to_string(), ..Default::default() }];
        let commit = Commit { offsets, retention_ms: 1_000, transaction: producer.map(first_transaction_of) };
        self.run(None, Action::Commit(commit)).unwrap();
    }

    fn receive_marker(&mut self, producer: i64, commits: bool) {
        let marker =
            stored::MarkerCommand { transaction: Some(first_transaction_of(producer)), commits, decided_at: 0 };
        self.0.end_transaction(marker, Timestamp::new(0));
        assert_eq!(ConsumerGroups::from_stored(self.0.to_stored(), self.0.transactions.clone()), self.0);
    }

    fn committed_offset(&self) -> Option<i64> {
        self.group().offsets.get(&LogId::new(1)).map(|committed| committed.offset)
    }
}

fn first_transaction_of(id: i64) -> TransactionKey {
    let producer = Some(TransactionalProducer { id, epoch: 0 });
    TransactionKey { transactional_id: id.to_string(), producer, number: 1 }
}

#[test]
fn offset_that_was_sent_last_wins_in_either_order_of_the_markers() {
    for (first, second) in [(10, 20), (20, 10)] {
        for markers in [[1, 2], [2, 1]] {
            let mut story = Story::default();
            story.send_offset(Some(1), first);
            story.send_offset(Some(2), second);
            for producer in markers {
                story.receive_marker(producer, true);
            }
            assert_eq!(story.committed_offset(), Some(second), "markers of {markers:?}");
        }
    }
}

#[test]
fn earlier_offset_counts_if_the_later_one_is_aborted() {
    let mut story = Story::default();
    story.send_offset(Some(1), 10);
    story.send_offset(Some(2), 20);
    story.receive_marker(2, false);
    story.receive_marker(1, true);
    assert_eq!(story.committed_offset(), Some(10));
}

#[test]
fn late_marker_undoes_neither_a_plain_commit_nor_a_deletion() {
    let mut story = Story::default();
    story.send_offset(Some(1), 10);
    story.send_offset(None, 5);
    story.receive_marker(1, true);
    assert_eq!(story.committed_offset(), Some(5));

    story.send_offset(Some(2), 20);
    story.run(None, Action::DeleteOffsets(DeleteOffsets { logs: vec![1] })).unwrap();
    story.receive_marker(2, true);
    assert_eq!(story.committed_offset(), None);
}
