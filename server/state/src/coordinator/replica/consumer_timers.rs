//! Sessions of consumers and deadlines of rebalances, in the memory of a coordinator's leader. A new
//! leader starts all of them anew.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use parking_lot::Mutex;
use quipu_formats::stored::consumer_group_command::{Action, Leave};
use quipu_protocol::Term;
use quipu_protocol::v1::ConsumerGroupState as State;

use crate::coordinator::{ConsumerGroup, MAX_MEMBERS_IN_ALL};

/// See the module.
#[derive(Default)]
pub(super) struct ConsumerTimers {
    groups: Mutex<(Term, BTreeMap<String, GroupTimers>)>,
    /// Ids that were issued to consumers and have not joined yet, oldest first.
    issued: Mutex<VecDeque<String>>,
}

#[derive(Default)]
struct GroupTimers {
    /// The group's step, and the time at which it was first seen.
    step: Option<(u64, Duration)>,
    /// Time at which the newest member was first seen.
    grown_at: Duration,
    heartbeats: BTreeMap<String, Duration>,
    /// Time since which a member has had to release partitions, by its id and its epoch.
    revocations: BTreeMap<(String, i32), Duration>,
}

impl ConsumerTimers {
    pub(super) fn issue(&self, member: String) {
        let mut issued = self.issued.lock();
        if issued.len() >= MAX_MEMBERS_IN_ALL {
            issued.pop_front();
        }
        issued.push_back(member);
    }

    /// Returns true once for an issued id.
    pub(super) fn redeem(&self, member: &str) -> bool {
        let mut issued = self.issued.lock();
        let Some(position) = issued.iter().rposition(|id| id == member) else { return false };
        issued.remove(position);
        true
    }

    /// A member without a timer gets one at the next check.
    pub(super) fn on_heartbeat(&self, group: &str, member: &str, now: Duration) {
        if let Some(last) = self.groups.lock().1.get_mut(group).and_then(|group| group.heartbeats.get_mut(member)) {
            *last = now;
        }
    }

    /// Returns the commands that are due, each with its group.
    pub(super) fn check(
        &self,
        groups: &BTreeMap<String, ConsumerGroup>,
        term: Term,
        now: Duration,
    ) -> Vec<(String, Action)> {
        let (known_term, timers) = &mut *self.groups.lock();
        let is_same_term = std::mem::replace(known_term, term) == term;
        timers.retain(|id, _| is_same_term && groups.get(id).is_some_and(|group| !group.members.is_empty()));
        let active = groups.iter().filter(|(_, group)| !group.members.is_empty());
        active
            .filter_map(|(id, group)| {
                timers.entry(id.clone()).or_default().check(group, now).map(|due| (id.clone(), due))
            })
            .collect()
    }
}

impl GroupTimers {
    fn check_revocations(&mut self, group: &ConsumerGroup, now: Duration) -> Option<Action> {
        let known = std::mem::take(&mut self.revocations);
        let mut members = Vec::new();
        for member in group.members.values() {
            let Some(progress) = member.progress.as_ref().filter(|progress| !progress.revoked.is_empty()) else {
                continue;
            };
            let key = (member.id.clone(), progress.epoch);
            let since = known.get(&key).copied().unwrap_or(now);
            if now > since + Duration::from_millis(member.rebalance_ms.into()) {
                members.push(member.id.clone());
            }
            self.revocations.insert(key, since);
        }
        (!members.is_empty()).then_some(Action::Leave(Leave { members }))
    }

    fn check(&mut self, group: &ConsumerGroup, now: Duration) -> Option<Action> {
        let ms = |ms: u32| Duration::from_millis(ms.into());
        if !self.heartbeats.keys().eq(group.members.keys()) {
            let known = std::mem::take(&mut self.heartbeats);
            self.heartbeats =
                group.members.keys().map(|id| (id.clone(), known.get(id).copied().unwrap_or(now))).collect();
            self.grown_at = now;
        }
        let sessions = group.members.values().zip(self.heartbeats.values());
        let members: Vec<_> = sessions
            .filter(|(member, last)| now > **last + ms(member.session_ms))
            .map(|(member, _)| member.id.clone())
            .collect();
        if !members.is_empty() {
            return Some(Action::Leave(Leave { members }));
        }
        if group.is_server_assigned {
            return self.check_revocations(group, now);
        }
        self.step.take_if(|(step, _)| *step != group.step);
        let (step, since) = *self.step.get_or_insert((group.step, now));
        let timeout = group.members.values().map(|member| ms(member.rebalance_ms)).max()?;
        let has_waited = group.delay_ms > 0 && now >= self.grown_at + ms(group.delay_ms);
        (group.state != State::Stable && (has_waited || now >= since + timeout)).then_some(Action::TimeOut(step))
    }
}
