//! Consumer groups that change their protocol while they run.

use quipu_formats::stored::consumer_group_command::{Upgrade, UpgradedMember};
use quipu_formats::stored::{MemberProgress, Subscription};

use super::*;

/// Number of partitions of the only topic.
const PARTITIONS: u32 = 6;

fn partitions(numbers: impl IntoIterator<Item = u32>) -> Vec<TopicPartition> {
    numbers.into_iter().map(|number| TopicPartition { topic: 1, number }).collect()
}

fn subscription() -> Option<Subscription> {
    Some(Subscription { last_partitions: partitions([PARTITIONS - 1]), ..Subscription::default() })
}

impl Story {
    /// Describes the members of [`Story::of_two`]. Each has half of the topic, and `a` may still read `owned_by_a`.
    fn upgrade(&self, owned_by_a: &[u32]) -> Upgrade {
        let member = |id: &str, assigned, owned: &[u32]| UpgradedMember {
            id: id.into(),
            subscription: subscription(),
            assigned: partitions(assigned),
            owned: partitions(owned.iter().copied()),
        };
        Upgrade { step: self.group().step, members: vec![member("a", 0..3, owned_by_a), member("b", 3..6, &[])] }
    }

    /// Joins with `group.protocol=consumer`.
    fn join_with(&mut self, id: &str, instance: Option<&str>, upgrade: Option<Upgrade>) -> Answer {
        let instance = instance.map(String::from);
        let sender = ConsumerId { member: id.into(), instance: instance.clone(), generation: 0 };
        let member = Consumer { id: id.into(), instance, subscription: subscription(), ..Consumer::default() };
        let heartbeat = Reconcile { member: Some(member), reports_owned: true, owned: Vec::new(), upgrade };
        self.run_as(Some(sender), Action::Reconcile(heartbeat))
    }

    /// Returns [`Story::of_two`] after `new` has joined with `group.protocol=consumer`.
    fn upgraded() -> Self {
        let mut story = Self::of_two();
        story.join_with("new", None, Some(story.upgrade(&[]))).unwrap();
        story
    }

    /// Joins a server-assigned group as a classic member that keeps reading `owned`.
    fn join_owning(&mut self, id: &str, owned: &[TopicPartition]) -> MemberProgress {
        let protocols = vec![NamedBytes { name: "range".into(), bytes: Bytes::new() }];
        let member = Consumer { id: id.into(), protocols, subscription: subscription(), ..Consumer::default() };
        let protocol_type = "consumer".into();
        let join = Join { member: Some(member), is_new: true, protocol_type, delay_ms: 0, owned: owned.into() };
        self.run(None, Action::Join(join)).unwrap();
        self.progress(id)
    }

    fn progress(&self, id: &str) -> MemberProgress {
        self.group().members[id].progress.clone().unwrap()
    }

    fn is_told_to_join(&self, id: &str) -> bool {
        self.group().members.get(id).is_none_or(|member| self.group().has_step_to_take(member))
    }
}

#[test]
fn upgrade_takes_a_partition_from_a_classic_member_only_after_its_release() {
    let mut story = Story::upgraded();
    assert_eq!(story.progress("new").assigned, []);
    assert!(story.is_told_to_join("a"));
    story.commit(Some(("a", 2)), 1).unwrap();

    let revoking = story.join_owning("a", &partitions(0..3));
    assert_eq!((revoking.epoch, revoking.assigned.len()), (2, 2));
    assert_eq!(story.heartbeat(("new", 3), "", &[PARTITIONS], &[]).unwrap().assigned, []);

    assert_eq!(story.join_owning("a", &revoking.assigned).epoch, 3);
    assert!(!story.is_told_to_join("a"));
    assert_eq!(story.heartbeat(("new", 3), "", &[PARTITIONS], &[]).unwrap().assigned, revoking.revoked);
    assert_eq!(story.commit(Some(("a", 2)), 1), Err(ConsumerRefusal::IllegalGeneration.into()));
}

#[test]
fn upgrade_waits_for_partitions_that_a_cooperative_member_is_still_releasing() {
    let mut story = Story::of_two();
    let mut upgrade = story.upgrade(&[0, 1, 2, 5]);
    upgrade.members[1].assigned = partitions(3..5);
    story.join_with("new", None, Some(upgrade)).unwrap();
    assert!(story.progress("new").target.contains(&partitions([5])[0]));
    assert_eq!(story.progress("new").assigned, []);
}

#[test]
fn upgrade_is_refused_if_the_members_have_changed_since_they_were_read() {
    let rebalancing = Err(ConsumerRefusal::Rebalancing.into());
    let mut story = Story::of_two();
    assert_eq!(story.join_with("new", None, None), rebalancing);

    let before_the_restart = story.upgrade(&[]);
    story.join("b2", Some("static"), &["range"]).unwrap();
    assert_eq!(story.join_with("new", None, Some(before_the_restart)), rebalancing);

    let mut story = Story::of_two();
    let before_the_rebalance = story.upgrade(&[]);
    story.join("a", None, &["range"]).unwrap();
    assert_eq!(story.join_with("new", None, Some(before_the_rebalance)), rebalancing);
}

#[test]
fn static_member_keeps_its_partitions_when_it_restarts_with_the_new_protocol() {
    let mut story = Story::of_two();
    story.join_with("b2", Some("static"), Some(story.upgrade(&[]))).unwrap();
    assert_eq!(story.progress("b2").assigned, partitions(3..6));
    assert_eq!(story.group().member("b", Some("static")), Err(ConsumerRefusal::FencedInstance.into()));
}

#[test]
fn group_becomes_classic_again_and_accepts_the_commits_of_members_that_are_behind() {
    let mut story = Story::upgraded();
    story.heartbeat(("new", -1), "", &[PARTITIONS], &[]);
    assert!(!story.group().is_server_assigned);
    assert_eq!((story.group().state, story.group().generation), (PreparingRebalance, 4));
    story.commit(Some(("b", 2)), 1).unwrap();

    story.join("a", None, &["range"]).unwrap();
    story.time_out();
    assert_eq!((story.group().state, story.group().leader.as_str()), (CompletingRebalance, "a"));
    assert_eq!(story.commit(Some(("b", 2)), 1), Err(ConsumerRefusal::IllegalGeneration.into()));
}

#[test]
fn no_two_members_of_different_protocols_read_a_partition() {
    /// The first two are the classic members of the story. `b` is eager: it releases everything before it joins.
    const IDS: [&str; 5] = ["a", "b", "c", "new", "newer"];
    for mut chance in 1..200_u64 {
        let mut below = |bound: u64| {
            chance = chance.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            usize::try_from((chance >> 33) % bound).unwrap()
        };
        let mut story = Story::upgraded();
        let mut epochs = [2, 2, 0, 3, 0];
        let mut owned = [partitions(0..3), partitions(3..6), Vec::new(), Vec::new(), Vec::new()];
        for step in 0..130 {
            let is_settling = step >= 100;
            let at = if is_settling { step % IDS.len() } else { below(5) };
            let id = IDS[at];
            // `new` stays, so that the group is not downgraded.
            let leaves = !is_settling && id != "new" && below(10) == 0;
            let misses_the_answer = !is_settling && below(10) == 0;

            let answer = if leaves {
                story.run(None, Action::Leave(Leave { members: vec![id.into()] })).unwrap();
                MemberProgress::default()
            } else if id.starts_with("new") {
                story.heartbeat((id, epochs[at]), "", &[PARTITIONS], &owned[at]).unwrap_or_default()
            } else if story.is_told_to_join(id) {
                if id == "b" {
                    owned[at].clear();
                }
                story.join_owning(id, &owned[at])
            } else {
                // A classic member that has missed the answer to its SyncGroup asks again.
                story.progress(id)
            };
            if leaves || !misses_the_answer {
                epochs[at] = answer.epoch;
                owned[at] = answer.assigned;
            }
            let all = owned.concat();
            assert_eq!(all.len(), BTreeSet::from_iter(&all).len(), "{owned:?}");
        }
        assert_eq!((story.group().state, owned.concat().len()), (Stable, PARTITIONS as usize));
    }
}
