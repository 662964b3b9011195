//! Timers of reader groups. A member has its session timeout for the next heartbeat, and the same time to return a log.

use std::collections::BTreeMap;
use std::time::Duration;

use quipu_protocol::{Generation, LogId, MemberId, ReaderGroupName};

use super::deadlines::Deadlines;
use crate::coordinator::GroupCoordinator;

/// The timers of all reader groups of a coordinator.
#[derive(Debug, Default)]
pub(in crate::coordinator) struct ReaderTimers {
    deadlines: Deadlines<(ReaderGroupName, Awaited)>,
    /// Generation of the coordinator at the last check. Every change of members or assignments raises it.
    tracked: Option<Generation>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Awaited {
    Heartbeat(MemberId),
    /// The return of a log that was assigned at this generation.
    Return(LogId, Generation),
}

/// Members and logs whose time is over.
#[derive(Debug, Default, PartialEq, Eq)]
pub(in crate::coordinator) struct Due {
    /// Members that miss heartbeats.
    pub(in crate::coordinator) expired: BTreeMap<ReaderGroupName, Vec<MemberId>>,
    /// Logs that were not returned in time.
    pub(in crate::coordinator) overdue: BTreeMap<ReaderGroupName, Vec<(LogId, Generation)>>,
    /// Time of the next check; `None` without members.
    pub(in crate::coordinator) next_check: Option<Duration>,
}

impl ReaderTimers {
    /// Records a heartbeat. A member that has no timer yet gets one at the next check.
    pub(in crate::coordinator) fn on_heartbeat(
        &mut self,
        name: &ReaderGroupName,
        member: MemberId,
        session: Duration,
        now: Duration,
    ) {
        self.deadlines.renew((name.clone(), Awaited::Heartbeat(member)), session, now);
    }

    /// Returns the time of the last heartbeat of `member`. Before its first heartbeat, this is the time at which its
    /// timer was started. Returns `None` if it has no timer yet.
    pub(in crate::coordinator) fn last_heartbeat(&self, name: &ReaderGroupName, member: MemberId) -> Option<Duration> {
        self.deadlines.started_at(&(name.clone(), Awaited::Heartbeat(member)))
    }

    /// Returns the members and logs of `coordinator` that are due.
    pub(in crate::coordinator) fn check(&mut self, coordinator: &GroupCoordinator, now: Duration) -> Due {
        if self.tracked != Some(coordinator.generation()) {
            self.deadlines.track(timeouts_of(coordinator), now);
            self.tracked = Some(coordinator.generation());
        }
        let mut due = Due::default();
        for (name, awaited) in self.deadlines.due(now) {
            match awaited {
                Awaited::Heartbeat(member) => due.expired.entry(name).or_default().push(member),
                Awaited::Return(log, generation) => due.overdue.entry(name).or_default().push((log, generation)),
            }
        }
        let interval = self.deadlines.plan_check(now);
        due.next_check = interval.map(|interval| now + interval);
        due
    }
}

fn timeouts_of(coordinator: &GroupCoordinator) -> BTreeMap<(ReaderGroupName, Awaited), Duration> {
    let mut timeouts = BTreeMap::new();
    for (name, readers) in coordinator.reader_groups() {
        for (id, member) in &readers.members {
            timeouts.insert((name.clone(), Awaited::Heartbeat(*id)), Duration::from_millis(member.session_ms));
        }
        for (log, shared_log) in &readers.logs {
            if let Some(held) = shared_log.held
                && held.returning
                && let Some(holder) = readers.members.get(&held.member)
            {
                let awaited = Awaited::Return(*log, held.generation);
                timeouts.insert((name.clone(), awaited), Duration::from_millis(holder.session_ms));
            }
        }
    }
    timeouts
}
