//! Deadlines of writer sessions. Kept in memory, by the leader only. Does no I/O.
//!
//! ```text
//!   heartbeat ─▶ running ─▶ due ─▶ expired: heartbeats are refused ─▶ its end is applied
//!                   ▲        │
//!                   └────────┘ a heartbeat, or the leader itself was cut off
//! ```
//!
//! # Invariants
//! - A session expires no earlier than one timeout after its last accepted heartbeat, and after this
//!   leader's election. Clients rely on this to answer as leaders.
//! - No heartbeat of an expired session is accepted in the same term.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quipu_protocol::Term;

use super::writer_sessions::WriterSessions;

/// Lateness of a check that still counts as silence of the clients. Beyond it, the leader was paused.
const MAX_LATENESS: Duration = Duration::from_millis(50);
/// Shortest pause between two checks, unless a session is due earlier.
const MIN_PAUSE: Duration = Duration::from_millis(10);

/// Deadlines of the sessions in one term.
#[derive(Debug, Default)]
pub(super) struct SessionTimers {
    term: Term,
    clock: RunningClock,
    /// Highest number that [`check`](Self::check) has seen.
    newest: u64,
    timers: BTreeMap<u64, Timer>,
    /// The same, by deadline.
    deadlines: BTreeSet<(Duration, u64)>,
    expired: BTreeSet<u64>,
}

#[derive(Clone, Copy, Debug)]
struct Timer {
    /// Time of the running clock.
    deadline: Duration,
    /// Time of the monotonic clock until which the client may rely on its session.
    promised: Duration,
    /// True if it was restarted without a heartbeat.
    is_extended: bool,
}

/// Counts the time in which the leader has checked its sessions as planned. Never faster than the
/// monotonic clock.
#[derive(Debug, Default)]
struct RunningClock {
    counted: Duration,
    /// Monotonic time of the last reading, and that at which the clock stops.
    read_at: Duration,
    stops_at: Duration,
}

/// Next step of the leader.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Confirm its majority, and then call [`expire`](SessionTimers::expire).
    Confirm,
    /// Propose the end of these sessions.
    End(Vec<u64>),
    /// Check again after this time, or after the next entry.
    Wait(Option<Duration>),
}

/// Outcome of the leader's attempt to confirm its majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Confirmation {
    Prompt,
    /// The leader may have been cut off from the clients, too.
    Slow,
    Failed,
}

impl SessionTimers {
    /// Timers of `term`; `None` if there are those of a later one.
    pub(super) fn of_term(&mut self, term: Term) -> Option<&mut Self> {
        if term > self.term {
            *self = Self { term, ..Self::default() };
        }
        (term == self.term).then_some(self)
    }

    /// Records a heartbeat. Returns false if the session has expired.
    pub(super) fn on_heartbeat(&mut self, number: u64, timeout: Duration, now: Duration) -> bool {
        let is_accepted = !self.expired.contains(&number);
        if is_accepted {
            let deadline = self.clock.read(now) + timeout;
            self.start(number, Timer { deadline, promised: now + timeout, is_extended: false });
        }
        is_accepted
    }

    /// Starts the timers of sessions that are new to this leader, and returns the next step.
    pub(super) fn check(&mut self, sessions: &WriterSessions, now: Duration) -> Step {
        let running = self.clock.read(now);
        for (number, session) in sessions.after(self.newest) {
            self.newest = number;
            let timeout = session.timeout();
            self.start(number, Timer { deadline: running + timeout, promised: now + timeout, is_extended: false });
        }
        self.expired.retain(|number| sessions.get(*number).is_some());
        if !self.expired.is_empty() {
            return Step::End(self.expired.iter().copied().collect());
        }
        while let Some(&(_, closed)) = self.deadlines.first().filter(|(_, number)| sessions.get(*number).is_none()) {
            self.stop(closed);
        }
        let Some(&(deadline, _)) = self.deadlines.first() else { return Step::Wait(None) };
        let left = deadline.saturating_sub(running);
        if left.is_zero() {
            return Step::Confirm;
        }
        // A pause of the leader counts for at most this long.
        let pause = (left / 4).max(MIN_PAUSE).min(left);
        self.clock.stops_at = now + pause + MAX_LATENESS;
        Step::Wait(Some(pause))
    }

    /// Expires the sessions that are still due. Without a prompt confirmation they get another
    /// timeout, but only one if it is merely slow.
    pub(super) fn expire(&mut self, sessions: &WriterSessions, confirmation: Confirmation, now: Duration) {
        let running = self.clock.read(now);
        while let Some(&(_, number)) = self.deadlines.first().filter(|(deadline, _)| *deadline <= running) {
            let (Some(timer), Some(session)) = (self.stop(number), sessions.get(number)) else { continue };
            if confirmation == Confirmation::Failed || (confirmation == Confirmation::Slow && !timer.is_extended) {
                self.start(number, Timer { deadline: running + session.timeout(), is_extended: true, ..timer });
            } else {
                assert!(timer.promised <= self.clock.read_at, "session {number} expires before its timeout");
                self.expired.insert(number);
            }
        }
    }

    fn start(&mut self, number: u64, timer: Timer) {
        self.stop(number);
        self.timers.insert(number, timer);
        self.deadlines.insert((timer.deadline, number));
    }

    fn stop(&mut self, number: u64) -> Option<Timer> {
        let timer = self.timers.remove(&number)?;
        self.deadlines.remove(&(timer.deadline, number));
        Some(timer)
    }
}

impl RunningClock {
    fn read(&mut self, now: Duration) -> Duration {
        self.counted += now.min(self.stops_at).saturating_sub(self.read_at);
        self.read_at = self.read_at.max(now);
        self.counted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: fn(u64) -> Duration = Duration::from_millis;

    /// A leader with the session 1, whose timeout is 400 ms.
    struct Leader {
        sessions: WriterSessions,
        timers: SessionTimers,
        now: Duration,
    }

    impl Leader {
        fn new() -> Self {
            let mut sessions = WriterSessions::default();
            sessions.open(400, &crate::coordinator::Owner::default(), 0);
            Self { sessions, timers: SessionTimers::default(), now: MS(10_000) }
        }

        /// Checks as planned until the session is due. Returns the time that this took.
        fn until_due(&mut self) -> Duration {
            let began = self.now;
            loop {
                match self.timers.check(&self.sessions, self.now) {
                    Step::Wait(Some(pause)) => self.now += pause,
                    Step::Confirm => return self.now - began,
                    step => panic!("{step:?}"),
                }
            }
        }

        /// Returns true if the session expires.
        fn expires(&mut self, confirmation: Confirmation) -> bool {
            self.timers.expire(&self.sessions, confirmation, self.now);
            self.timers.check(&self.sessions, self.now) == Step::End(vec![1])
        }

        fn heartbeat(&mut self) -> bool {
            self.timers.on_heartbeat(1, MS(400), self.now)
        }
    }

    #[test]
    fn new_leader_waits_a_whole_session() {
        let mut leader = Leader::new();
        assert_eq!(leader.until_due(), MS(400));
        assert!(leader.timers.of_term(Term::new(3)).is_some());
        assert_eq!(leader.until_due(), MS(400));
        assert!(leader.timers.of_term(Term::new(2)).is_none());
    }

    #[test]
    fn heartbeat_is_accepted_until_the_session_expires_and_never_after() {
        let mut leader = Leader::new();
        leader.until_due();
        assert!(leader.heartbeat());
        assert!(!leader.expires(Confirmation::Prompt));
        assert_eq!(leader.until_due(), MS(400));
        assert!(leader.expires(Confirmation::Prompt));
        assert!(!leader.heartbeat());
    }

    #[test]
    fn pause_of_the_leader_is_no_silence_of_the_client() {
        let mut leader = Leader::new();
        assert_eq!(leader.timers.check(&leader.sessions, leader.now), Step::Wait(Some(MS(100))));
        leader.now += MS(60_000);
        assert_eq!(leader.until_due(), MS(250));
    }

    #[test]
    fn leader_that_was_cut_off_waits_another_session() {
        let mut leader = Leader::new();
        for (confirmation, expires) in
            [(Confirmation::Slow, false), (Confirmation::Failed, false), (Confirmation::Slow, true)]
        {
            assert_eq!(leader.until_due(), MS(400));
            assert_eq!(leader.expires(confirmation), expires);
        }
    }
}
