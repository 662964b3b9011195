//! Timers of writer sessions.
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

use std::collections::BTreeSet;
use std::time::Duration;

use super::deadlines::Deadlines;
use crate::coordinator::writer_sessions::WriterSessions;

/// The timers of all writer sessions of a coordinator, by their numbers.
#[derive(Debug, Default)]
pub(in crate::coordinator) struct SessionTimers {
    deadlines: Deadlines<u64>,
    /// Highest number that [`check`](Self::check) has found.
    newest: u64,
    /// Sessions whose timers were last restarted without a heartbeat.
    extended: BTreeSet<u64>,
    /// Sessions that have expired, and whose end is not applied yet.
    expired: BTreeSet<u64>,
}

/// Next step of the leader.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::coordinator) enum Step {
    /// Confirm its majority, and then call [`expire`](SessionTimers::expire).
    Confirm,
    /// Propose the end of these sessions.
    End(Vec<u64>),
    /// Check again after this time, or after the next entry.
    Wait(Option<Duration>),
}

/// Outcome of the leader's attempt to confirm its majority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::coordinator) enum Confirmation {
    /// The majority has confirmed at once.
    Prompt,
    /// The majority has confirmed, but late. The leader may have been cut off from the clients, too.
    Slow,
    /// No majority has confirmed.
    Failed,
}

impl SessionTimers {
    /// Records a heartbeat. Returns false if the session has expired.
    pub(in crate::coordinator) fn on_heartbeat(&mut self, number: u64, timeout: Duration, now: Duration) -> bool {
        if self.expired.contains(&number) {
            return false;
        }
        self.extended.remove(&number);
        self.deadlines.start(number, timeout, now);
        true
    }

    /// Starts the timers of sessions that are new to this leader, and returns the next step.
    pub(in crate::coordinator) fn check(&mut self, sessions: &WriterSessions, now: Duration) -> Step {
        for (number, session) in sessions.after(self.newest) {
            self.newest = number;
            self.deadlines.start(number, session.timeout(), now);
        }
        self.expired.retain(|number| sessions.get(*number).is_some());
        if !self.expired.is_empty() {
            return Step::End(self.expired.iter().copied().collect());
        }
        // The timer of a closed session is stopped only when it is next, so that no check visits all sessions.
        while let Some(&number) = self.deadlines.earliest()
            && sessions.get(number).is_none()
        {
            self.stop(number);
        }
        match self.deadlines.plan_check(now) {
            Some(Duration::ZERO) => Step::Confirm,
            interval => Step::Wait(interval),
        }
    }

    /// Expires the sessions that are still due after the leader's attempt to confirm its majority.
    ///
    /// If that was not prompt, the leader itself may have been cut off, and may have missed heartbeats. So after a
    /// failed confirmation, the sessions get another timeout. After a slow one they do too, but not twice in a row.
    pub(in crate::coordinator) fn expire(
        &mut self,
        sessions: &WriterSessions,
        confirmation: Confirmation,
        now: Duration,
    ) {
        for number in self.deadlines.due(now) {
            let gets_another_timeout = match confirmation {
                Confirmation::Prompt => false,
                Confirmation::Slow => !self.extended.contains(&number),
                Confirmation::Failed => true,
            };
            self.stop(number);
            let Some(session) = sessions.get(number) else { continue };
            if gets_another_timeout {
                self.deadlines.start(number, session.timeout(), now);
                self.extended.insert(number);
            } else {
                self.expired.insert(number);
            }
        }
    }

    fn stop(&mut self, number: u64) {
        self.deadlines.stop(&number);
        self.extended.remove(&number);
    }
}

#[cfg(test)]
mod tests {
    use quipu_protocol::Term;

    use super::*;
    use crate::coordinator::timers::PerTerm;

    const MS: fn(u64) -> Duration = Duration::from_millis;

    /// A leader with the session 1, whose timeout is 400 ms.
    struct Leader {
        sessions: WriterSessions,
        timers: PerTerm<SessionTimers>,
        now: Duration,
    }

    impl Leader {
        fn new() -> Self {
            let mut sessions = WriterSessions::default();
            sessions.open(400, &crate::coordinator::Owner::default(), 0);
            Self { sessions, timers: PerTerm::default(), now: MS(10_000) }
        }

        /// Checks as planned until the session is due. Returns the time that this took.
        fn until_due(&mut self) -> Duration {
            let began = self.now;
            loop {
                match self.timers.latest().check(&self.sessions, self.now) {
                    Step::Wait(Some(pause)) => self.now += pause,
                    Step::Confirm => return self.now - began,
                    step => panic!("{step:?}"),
                }
            }
        }

        /// Returns true if the session expires.
        fn expires(&mut self, confirmation: Confirmation) -> bool {
            self.timers.latest().expire(&self.sessions, confirmation, self.now);
            self.timers.latest().check(&self.sessions, self.now) == Step::End(vec![1])
        }

        fn heartbeat(&mut self) -> bool {
            self.timers.latest().on_heartbeat(1, MS(400), self.now)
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
        assert_eq!(leader.timers.latest().check(&leader.sessions, leader.now), Step::Wait(Some(MS(100))));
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
