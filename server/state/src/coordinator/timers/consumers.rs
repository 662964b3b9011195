//! Timers of consumer groups: the sessions of members, and the steps of rebalances.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quipu_formats::stored::consumer_group_command::{Action, Leave};
use quipu_protocol::v1::ConsumerGroupState;

use super::deadlines::Deadlines;
use crate::coordinator::{ConsumerGroup, is_classic};

/// Interval at which a leader checks these timers, while there are members.
pub(in crate::coordinator) const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The timers of all consumer groups of a coordinator that have members.
#[derive(Debug, Default)]
pub(in crate::coordinator) struct ConsumerTimers {
    by_group: BTreeMap<String, ConsumerGroupTimers>,
}

/// The timers of one consumer group. The other fields show whether it has changed since the last check.
#[derive(Debug, Default)]
struct ConsumerGroupTimers {
    deadlines: Deadlines<Awaited>,
    step: u64,
    members: Vec<String>,
    rebalance_timeout: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Awaited {
    Heartbeat {
        member: String,
    },
    /// The release of the partitions that a member loses, under `group.protocol=consumer`.
    Release {
        member: String,
        epoch: i32,
    },
    /// The join of a classic member that is behind the generation of its server-assigned consumer group.
    Join {
        member: String,
        epoch: i32,
    },
    /// The end of a step of a classic rebalance.
    Rebalance {
        step: u64,
    },
    /// Another member, during the delay of the first classic rebalance.
    Newcomer,
}

impl ConsumerTimers {
    /// Records a heartbeat. A member that has no timer yet gets one at the next check.
    pub(in crate::coordinator) fn on_heartbeat(&mut self, id: &str, member: &str, session: Duration, now: Duration) {
        if let Some(timers) = self.by_group.get_mut(id) {
            timers.deadlines.renew(Awaited::Heartbeat { member: member.to_owned() }, session, now);
        }
    }

    /// Returns the actions that are due, each with the id of its consumer group.
    pub(in crate::coordinator) fn check(
        &mut self,
        consumer_groups: &BTreeMap<String, ConsumerGroup>,
        now: Duration,
    ) -> Vec<(String, Action)> {
        let has_members = |consumers: &ConsumerGroup| !consumers.members.is_empty();
        self.by_group.retain(|id, _| consumer_groups.get(id).is_some_and(has_members));
        let mut actions = Vec::new();
        for (id, consumers) in consumer_groups.iter().filter(|(_, consumers)| has_members(consumers)) {
            let timers = self.by_group.entry(id.clone()).or_default();
            timers.follow(consumers, now);
            timers.deadlines.announce_check(CHECK_INTERVAL, now);
            if let Some(action) = action_for(timers.deadlines.due(now), consumers) {
                actions.push((id.clone(), action));
            }
        }
        actions
    }
}

impl ConsumerGroupTimers {
    /// Brings the timers up to date with a consumer group. Nothing is allocated unless it has changed.
    fn follow(&mut self, consumers: &ConsumerGroup, now: Duration) {
        let has_same_members = self.members.iter().eq(consumers.members.keys());
        let rebalance_timeout = rebalance_timeout_of(consumers);
        if has_same_members && self.step == consumers.step && self.rebalance_timeout == rebalance_timeout {
            return;
        }
        if !has_same_members {
            self.members = consumers.members.keys().cloned().collect();
            // The delay of the first rebalance begins again with each new member.
            self.deadlines.stop(&Awaited::Newcomer);
        }
        self.step = consumers.step;
        self.rebalance_timeout = rebalance_timeout;
        self.deadlines.track(timeouts_of(consumers), now);
    }
}

fn timeouts_of(consumers: &ConsumerGroup) -> BTreeMap<Awaited, Duration> {
    let mut timeouts = BTreeMap::new();
    for (id, member) in &consumers.members {
        timeouts.insert(Awaited::Heartbeat { member: id.clone() }, millis(member.session_ms));
        let Some(progress) = member.progress.as_ref().filter(|_| consumers.is_server_assigned) else { continue };
        let epoch = progress.epoch;
        if !progress.revoked.is_empty() {
            timeouts.insert(Awaited::Release { member: id.clone(), epoch }, millis(member.rebalance_ms));
        } else if is_classic(member) && epoch != consumers.generation {
            timeouts.insert(Awaited::Join { member: id.clone(), epoch }, millis(member.rebalance_ms));
        }
    }
    if !consumers.is_server_assigned && consumers.state != ConsumerGroupState::Stable {
        timeouts.insert(Awaited::Rebalance { step: consumers.step }, rebalance_timeout_of(consumers));
        if consumers.delay_ms > 0 {
            timeouts.insert(Awaited::Newcomer, millis(consumers.delay_ms));
        }
    }
    timeouts
}

/// Chooses one action for the timers that are `due`. The removal of members comes first, because it may end a rebalance.
fn action_for(due: Vec<Awaited>, consumers: &ConsumerGroup) -> Option<Action> {
    if due.is_empty() {
        return None;
    }
    let mut late_members = BTreeSet::new();
    for awaited in due {
        if let Awaited::Heartbeat { member } | Awaited::Release { member, .. } | Awaited::Join { member, .. } = awaited
        {
            late_members.insert(member);
        }
    }
    if late_members.is_empty() {
        return Some(Action::TimeOut(consumers.step));
    }
    Some(Action::Leave(Leave { members: late_members.into_iter().collect() }))
}

/// Returns the longest rebalance timeout of any member.
fn rebalance_timeout_of(consumers: &ConsumerGroup) -> Duration {
    let longest = consumers.members.values().map(|member| member.rebalance_ms).max();
    millis(longest.unwrap_or(0))
}

fn millis(ms: u32) -> Duration {
    Duration::from_millis(ms.into())
}

#[cfg(test)]
mod tests {
    use quipu_formats::stored::{Consumer, MemberProgress, NamedBytes, TopicPartition};

    use super::*;

    /// A leader with the one consumer group `g`.
    struct Leader {
        consumers: ConsumerGroup,
        timers: ConsumerTimers,
        now: Duration,
    }

    impl Leader {
        fn of(state: ConsumerGroupState) -> Self {
            let mut consumers = ConsumerGroup::default();
            consumers.state = state;
            Self { consumers, timers: ConsumerTimers::default(), now: Duration::ZERO }
        }

        fn add(&mut self, id: &str, session_ms: u32, rebalance_ms: u32) -> &mut Consumer {
            let member = Consumer { id: id.into(), session_ms, rebalance_ms, ..Consumer::default() };
            self.consumers.members.entry(id.into()).or_insert(member)
        }

        /// Checks until an action is due, or until the time `end_ms`.
        fn run_until(&mut self, end_ms: u32) -> Option<(Duration, Action)> {
            let all = BTreeMap::from([("g".to_owned(), self.consumers.clone())]);
            while self.now < millis(end_ms) {
                if let Some((_, action)) = self.timers.check(&all, self.now).pop() {
                    return Some((self.now, action));
                }
                self.now += CHECK_INTERVAL;
            }
            None
        }
    }

    fn removal_of(member: &str) -> Action {
        Action::Leave(Leave { members: vec![member.into()] })
    }

    #[test]
    fn only_the_member_without_heartbeats_is_removed() {
        let mut leader = Leader::of(ConsumerGroupState::Stable);
        leader.add("a", 1_000, 500);
        leader.add("b", 1_000, 500);
        assert_eq!(leader.run_until(600), None);
        leader.timers.on_heartbeat("g", "a", millis(1_000), leader.now);
        assert_eq!(leader.run_until(9_000), Some((millis(1_000), removal_of("b"))));
    }

    #[test]
    fn step_of_a_rebalance_lasts_for_the_longest_timeout_of_a_member() {
        let mut leader = Leader::of(ConsumerGroupState::PreparingRebalance);
        leader.add("a", 9_000, 500);
        assert_eq!(leader.run_until(300), None);
        leader.add("b", 9_000, 800);
        assert_eq!(leader.run_until(9_000), Some((millis(800), Action::TimeOut(0))));
        leader.consumers.step = 1;
        assert_eq!(leader.run_until(9_000), Some((millis(1_600), Action::TimeOut(1))));
    }

    #[test]
    fn delay_of_the_first_rebalance_begins_again_with_each_member() {
        let mut leader = Leader::of(ConsumerGroupState::PreparingRebalance);
        leader.consumers.delay_ms = 400;
        leader.add("a", 9_000, 9_000);
        assert_eq!(leader.run_until(300), None);
        leader.add("b", 9_000, 9_000);
        assert_eq!(leader.run_until(9_000), Some((millis(700), Action::TimeOut(0))));
    }

    #[test]
    fn classic_member_that_does_not_join_for_a_new_generation_is_removed() {
        let mut leader = Leader::of(ConsumerGroupState::CompletingRebalance);
        leader.consumers.is_server_assigned = true;
        leader.consumers.generation = 1;
        leader.add("a", 9_000, 100).progress = Some(MemberProgress::default());
        let classic = leader.add("b", 9_000, 500);
        classic.progress = Some(MemberProgress::default());
        classic.protocols = vec![NamedBytes::default()];
        assert_eq!(leader.run_until(9_000), Some((millis(500), removal_of("b"))));
    }

    #[test]
    fn member_that_releases_no_partition_in_time_is_removed() {
        let mut leader = Leader::of(ConsumerGroupState::CompletingRebalance);
        leader.consumers.is_server_assigned = true;
        leader.add("a", 9_000, 100).progress = Some(MemberProgress::default());
        let revoked = vec![TopicPartition::default()];
        leader.add("b", 9_000, 500).progress = Some(MemberProgress { revoked, ..MemberProgress::default() });
        assert_eq!(leader.run_until(9_000), Some((millis(500), removal_of("b"))));
    }
}
