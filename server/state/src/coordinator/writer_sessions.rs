//! Writer sessions in a coordinator's state. A log's lease names the session of its holder.
//!
//! ```text
//!   open ─▶ alive ─┬▶ closed by its client
//!                  └▶ expired: its heartbeats have stopped
//! ```
//!
//! # Invariant
//! A number is never reused, so that a session that has ended stays so.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quipu_formats::stored;
use quipu_protocol::access::Quota;
use quipu_protocol::{MAX_SESSION_MS, MIN_SESSION_MS, Term, point};

use super::{CoordinatorAnswer, MAX_WRITER_SESSIONS, Owner, check_limit};

/// The writer sessions of one coordinator.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct WriterSessions {
    /// Number of the newest session, which may have ended.
    last: u64,
    alive: BTreeMap<u64, WriterSession>,
}

/// A writer session that has not ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriterSession {
    timeout_ms: u64,
    /// Number of reports that a writer epoch of this session was fenced. The client sees it in the answers to its
    /// heartbeats.
    pub fences: u64,
    /// The user that has opened the session; empty without a login.
    pub owner: Arc<str>,
    /// Random number that a report of a fence has to present. It is part of the [`WriterSessionId`](quipu_protocol::WriterSessionId).
    pub(super) fence_key: u64,
}

/// A stored writer session whose number was never issued, or whose timeout is out of range.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("writer session {number} of {last} has a timeout of {timeout_ms} ms")]
pub(super) struct InvalidWriterSession {
    number: u64,
    last: u64,
    timeout_ms: u64,
}

impl WriterSession {
    /// Time without heartbeats after which it expires.
    pub fn timeout(&self) -> Duration {
        Duration::from_millis(self.timeout_ms)
    }
}

impl WriterSessions {
    /// Gives new sessions numbers above `last`.
    pub(super) fn number_after(&mut self, last: u64) {
        self.last = self.last.max(last);
    }

    pub(super) fn get(&self, number: u64) -> Option<WriterSession> {
        self.alive.get(&number).cloned()
    }

    pub(super) fn count(&self) -> usize {
        self.alive.len()
    }

    /// The sessions with higher numbers than `number`, in order.
    pub(super) fn after(&self, number: u64) -> impl Iterator<Item = (u64, WriterSession)> {
        self.alive.range(number.saturating_add(1)..).map(|(number, session)| (*number, session.clone()))
    }

    /// Opens a session for `owner`, unless a quota or a limit forbids it. The timeout is clamped to the allowed range.
    pub(super) fn open(&mut self, timeout_ms: u64, owner: &Owner, fence_key: u64) -> CoordinatorAnswer {
        let own = || self.alive.values().filter(|session| *session.owner == *owner.user()).count() + 1;
        if let Err(refused) = owner.may_have(Quota::WriterSessions, own) {
            return CoordinatorAnswer::Refused(refused);
        }
        if let Err(refused) = check_limit("writer_sessions", MAX_WRITER_SESSIONS, self.alive.len() + 1) {
            return CoordinatorAnswer::Refused(refused);
        }
        self.last += 1;
        let timeout_ms = timeout_ms.clamp(MIN_SESSION_MS, MAX_SESSION_MS);
        let session = WriterSession { timeout_ms, fences: 0, owner: owner.user().into(), fence_key };
        let replaced = self.alive.insert(self.last, session);
        assert!(replaced.is_none(), "the number of writer session {} was issued before", self.last);
        CoordinatorAnswer::Opened(self.last)
    }

    /// Ends the sessions that `command` names. `term` is the term of its entry.
    ///
    /// An expiry carries the term in which the leader has found it, and takes effect only in that term. A close by the
    /// client carries the term 0, and always takes effect.
    pub(super) fn end(&mut self, command: &stored::EndWriterSessions, term: Term) -> CoordinatorAnswer {
        // A leader between the two terms may have acknowledged heartbeats.
        if command.term != 0 && command.term != term.get() {
            return CoordinatorAnswer::Done(0);
        }
        point!("writer-session-ended");
        let mut ended = 0;
        for number in &command.numbers {
            if self.alive.remove(number).is_some() {
                ended += 1;
            }
        }
        CoordinatorAnswer::Done(ended)
    }

    pub(super) fn report_fence(&mut self, number: u64) -> CoordinatorAnswer {
        let Some(session) = self.alive.get_mut(&number) else { return CoordinatorAnswer::Done(0) };
        session.fences = session.fences.saturating_add(1);
        CoordinatorAnswer::Done(1)
    }

    /// Encodes the last number and the sessions for a snapshot.
    pub(super) fn snapshot(&self) -> (u64, Vec<stored::WriterSession>) {
        let stored = |(number, WriterSession { timeout_ms, fences, owner, fence_key })| stored::WriterSession {
            number,
            timeout_ms,
            fences,
            owner: owner.to_string(),
            fence_key,
        };
        (self.last, self.after(0).map(stored).collect())
    }

    pub(super) fn from_snapshot(last: u64, sessions: &[stored::WriterSession]) -> Result<Self, InvalidWriterSession> {
        let mut alive = BTreeMap::new();
        for &stored::WriterSession { number, timeout_ms, fences, ref owner, fence_key } in sessions {
            if !(1..=last).contains(&number) || !(MIN_SESSION_MS..=MAX_SESSION_MS).contains(&timeout_ms) {
                return Err(InvalidWriterSession { number, last, timeout_ms });
            }
            alive.insert(number, WriterSession { timeout_ms, fences, owner: owner.as_str().into(), fence_key });
        }
        Ok(Self { last, alive })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::coordinator::Refused;

    #[test]
    fn expiry_counts_only_in_the_term_that_found_it() {
        let mut sessions = WriterSessions::default();
        sessions.number_after(6);
        assert_eq!(
            [sessions.open(400, &Owner::default(), 7), sessions.open(400, &Owner::default(), 7)],
            [7, 8].map(CoordinatorAnswer::Opened)
        );
        let mut end =
            |number, term| sessions.end(&stored::EndWriterSessions { numbers: vec![number], term }, Term::new(5));
        assert_eq!([end(7, 3), end(7, 5), end(7, 5), end(8, 0)], [0, 1, 0, 1].map(CoordinatorAnswer::Done));
        assert_eq!(sessions.open(400, &Owner::default(), 7), CoordinatorAnswer::Opened(9));
    }

    #[test]
    fn snapshot_round_trips_and_an_invalid_one_is_refused() {
        let mut sessions = WriterSessions::default();
        sessions.open(400, &Owner::default(), 7);
        sessions.report_fence(1);
        let (last, stored) = sessions.snapshot();
        assert_eq!(WriterSessions::from_snapshot(last, &stored), Ok(sessions));
        WriterSessions::from_snapshot(0, &stored).unwrap_err();
        WriterSessions::from_snapshot(last, &[stored::WriterSession { timeout_ms: 0, ..stored[0].clone() }])
            .unwrap_err();
    }

    #[test]
    fn number_of_sessions_is_limited() {
        let mut sessions = WriterSessions::default();
        (0..MAX_WRITER_SESSIONS).for_each(|_| drop(sessions.open(400, &Owner::default(), 7)));
        assert!(matches!(
            sessions.open(400, &Owner::default(), 7),
            CoordinatorAnswer::Refused(Refused::TooMany { .. })
        ));
    }
}
