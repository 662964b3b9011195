//! Last heartbeat of each member. Kept in memory, by the leader only.
//!
//! A new leader has received no heartbeats. It therefore gives every member a whole session from
//! then on, and the whole time to return logs. A leader that was paused does the same, because it
//! has missed heartbeats. The result depends on the arguments alone. All times are of the
//! monotonic clock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quipu_protocol::{Generation, LogId, MemberId, ReaderGroupName, Term};

use super::GroupCoordinator;

/// A leader was paused if it checks so much later than something was to become due.
const PAUSE: Duration = Duration::from_millis(250);

/// Heartbeats that a leader has received.
#[derive(Debug, Default)]
pub(super) struct HeartbeatTracker {
    /// Term of the heartbeats. Older ones do not count.
    term: Option<Term>,
    last_heartbeats: BTreeMap<MemberId, Duration>,
    /// Time since which a member has been asked to return a log.
    asked_to_return: BTreeMap<(LogId, MemberId, Generation), Duration>,
    /// Time at which something was to become due, according to the last check.
    next: Option<Duration>,
}

/// Members and logs whose time is over.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Due {
    /// Members that miss heartbeats.
    pub(super) expired: BTreeMap<ReaderGroupName, Vec<MemberId>>,
    /// Logs that were not returned in time.
    pub(super) overdue: BTreeMap<ReaderGroupName, Vec<(LogId, Generation)>>,
    /// Time at which something may become due next.
    pub(super) next: Option<Duration>,
}

impl HeartbeatTracker {
    /// Term of the heartbeats, if there are any.
    pub(super) fn term(&self) -> Option<Term> {
        self.term
    }

    /// Records a heartbeat of `member` in `term`.
    pub(super) fn on_heartbeat(&mut self, member: MemberId, term: Term, now: Duration) {
        self.begin(term);
        self.last_heartbeats.insert(member, now);
    }

    /// Time of the last heartbeat of `member`, if there was one.
    pub(super) fn last_heartbeat(&self, member: MemberId) -> Option<Duration> {
        self.last_heartbeats.get(&member).copied()
    }

    /// Returns what is due `now` in the state that the leader of `term` has applied.
    pub(super) fn check(&mut self, coordinator: &GroupCoordinator, term: Term, now: Duration) -> Due {
        self.begin(term);
        if self.next.is_some_and(|next| now > next + PAUSE) {
            self.last_heartbeats.clear();
            self.asked_to_return.clear();
        }
        let mut due = Due::default();
        let mut members = BTreeSet::new();
        let mut asked_to_return = BTreeSet::new();
        for (name, group) in coordinator.groups() {
            for (id, member) in &group.members {
                members.insert(*id);
                let last_heartbeat = *self.last_heartbeats.entry(*id).or_insert(now);
                if due.is_over(last_heartbeat, member.session_ms, now) {
                    due.expired.entry(name.clone()).or_default().push(*id);
                }
            }
            for (log, shared_log) in &group.logs {
                let Some(held) = shared_log.held.filter(|held| held.returning) else { continue };
                let Some(member) = group.members.get(&held.member) else { continue };
                let key = (*log, held.member, held.generation);
                asked_to_return.insert(key);
                let since = *self.asked_to_return.entry(key).or_insert(now);
                if due.is_over(since, member.session_ms, now) {
                    due.overdue.entry(name.clone()).or_default().push((*log, held.generation));
                }
            }
        }
        self.last_heartbeats.retain(|member, _| members.contains(member));
        self.asked_to_return.retain(|key, _| asked_to_return.contains(key));
        self.next = due.next;
        due
    }

    fn begin(&mut self, term: Term) {
        if self.term != Some(term) {
            *self = Self { term: Some(term), ..Self::default() };
        }
    }
}

impl Due {
    /// Returns true if `session_ms` have passed since `since`. If not, they are part of `next`.
    fn is_over(&mut self, since: Duration, session_ms: u64, now: Duration) -> bool {
        let at = since + Duration::from_millis(session_ms);
        if at > now {
            self.next = Some(self.next.map_or(at, |next| next.min(at)));
        }
        at <= now
    }
}
