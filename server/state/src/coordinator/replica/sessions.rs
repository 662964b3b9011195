//! Requests about writer sessions, and their expiry by a coordinator's leader.
//!
//! A client may answer as a leader for one timeout after it *sent* an acknowledged heartbeat:
//!
//! ```text
//!   client   sent ─────────────────────────── acknowledged ─────── sent + timeout
//!   leader         arrived ─ a majority confirms ─ timer restarts ───────────────── expiry
//! ```
//!
//! The session cannot expire before that time. This leader restarts its timer after the heartbeat was sent. Any later
//! leader is elected after the confirmation has begun, and then waits a whole timeout.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use quipu_formats::stored;
use quipu_formats::stored::coordinator_command::Command;
use quipu_protocol::{Term, point};

use super::{CoordinatorError, CoordinatorReplica, Shared};
use crate::coordinator::timers::{Confirmation, SessionTimers, Step};
use crate::coordinator::writer_sessions::WriterSessions;
use crate::coordinator::{Owner, Refused, WriterSession};

/// A leader that needs longer to confirm its majority may have been cut off.
const PROMPT_CONFIRMATION: Duration = Duration::from_millis(100);
/// Delay before a failed proposal is tried again.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// A writer session that was just opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenedSession {
    /// Number of the session at this coordinator.
    pub number: u64,
    /// Random number that a caller of [`CoordinatorReplica::report_fence`] has to present for this session.
    pub fence_key: u64,
}

impl CoordinatorReplica {
    /// Opens a writer session of `owner`.
    ///
    /// # Errors
    /// After an unknown outcome, open another one: an unused session expires.
    pub async fn open_session(&self, timeout_ms: u64, owner: &Owner) -> Result<OpenedSession, CoordinatorError> {
        let shared = &self.inner.shared;
        let fence_key = shared.environment.random.next();
        let open = stored::OpenWriterSession { timeout_ms, owner: owner.to_stored(), fence_key };
        let number = shared.propose(Command::OpenSession(open)).await?;
        Ok(OpenedSession { number, fence_key })
    }

    /// Returns the [`owner`](WriterSession::owner) of a writer session; `None` if it has ended.
    pub async fn session_owner(&self, number: u64) -> Result<Option<Arc<str>>, CoordinatorError> {
        let shared = &self.inner.shared;
        if shared.session(number).is_none() {
            // Only a confirmed leader may report that a session has ended.
            shared.barrier().await?;
        }
        Ok(shared.session(number).map(|session| session.owner))
    }

    /// Receives a heartbeat of a writer session. Returns the session; `None` if it has ended.
    pub async fn renew_session(&self, number: u64) -> Result<Option<WriterSession>, CoordinatorError> {
        let shared = &self.inner.shared;
        let term = shared.leads()?;
        let began = shared.environment.clock.monotonic();
        // The timer restarts both before and after the barrier. The first restart keeps the session from expiring while
        // a slow majority confirms.
        shared.restart_timer(number, term)?;
        shared.barrier().await?;
        point!(
            "session-renewed",
            group = shared.group.key().group.get(),
            term = term.get(),
            ms = u64::try_from(began.as_millis()).unwrap_or(u64::MAX)
        );
        shared.restart_timer(number, term)
    }

    /// Returns a writer session after `wait`, or `None` as soon as it has ended.
    pub async fn watch_session(&self, number: u64, wait: Duration) -> Result<Option<WriterSession>, CoordinatorError> {
        let shared = &self.inner.shared;
        shared.barrier().await?;
        let mut applied = shared.group.applied();
        let ended = async {
            while shared.session(number).is_some() && shared.leads().is_ok() {
                if applied.changed().await.is_err() {
                    break;
                }
            }
        };
        let _ = shared.environment.clock.timeout(wait, ended).await;
        Ok(shared.session(number))
    }

    /// Raises the [`fences`](WriterSession::fences) of a writer session, unless it has ended.
    ///
    /// # Errors
    /// Reporting again is harmless, whatever the outcome of the first attempt.
    pub async fn report_fence(&self, number: u64, fence_key: u64) -> Result<(), CoordinatorError> {
        let shared = &self.inner.shared;
        shared.barrier().await?;
        let Some(session) = shared.session(number) else { return Ok(()) };
        if session.fence_key != fence_key {
            return Err(Refused::WrongFenceKey.into());
        }
        shared.done(Command::ReportFence(stored::ReportFence { number })).await?;
        Ok(())
    }

    /// Ends a writer session at once.
    ///
    /// # Errors
    /// Closing again is harmless, whatever the outcome of the first attempt.
    pub async fn close_session(&self, number: u64) -> Result<(), CoordinatorError> {
        let shared = &self.inner.shared;
        shared.barrier().await?;
        if shared.session(number).is_some() {
            // Unlike an expiry, a close is valid in any term.
            let end = stored::EndWriterSessions { numbers: vec![number], term: 0 };
            shared.done(Command::EndSessions(end)).await?;
        }
        Ok(())
    }
}

impl Shared {
    /// Ends the writer sessions whose heartbeats have stopped. Runs until the replica stops.
    pub(super) async fn expire_sessions(&self) {
        let mut applied = self.group.applied();
        loop {
            applied.mark_unchanged();
            let pause = match self.end_due_sessions().await {
                Ok(pause) => pause,
                Err(CoordinatorError::Stopped(_)) => return,
                // A new leader always applies an entry, which wakes this task.
                Err(_) => self.leads().is_ok().then_some(RETRY_DELAY),
            };
            let due = match pause {
                Some(pause) => self.environment.clock.sleep(pause),
                None => Box::pin(pending()),
            };
            tokio::select! {
                biased;
                changed = applied.changed() => if changed.is_err() {
                    return;
                },
                () = due => {}
            }
        }
    }

    /// Takes the steps that the timers ask for. Returns the time until the next check; `None` if only an entry can make
    /// one necessary.
    async fn end_due_sessions(&self) -> Result<Option<Duration>, CoordinatorError> {
        let term = self.leads()?;
        loop {
            match self.timers(term, SessionTimers::check)? {
                Step::Wait(pause) => return Ok(pause),
                Step::Confirm => {
                    let began = self.now();
                    let confirmed = self.barrier().await;
                    let confirmation = match confirmed {
                        Ok(()) if self.now().saturating_sub(began) <= PROMPT_CONFIRMATION => Confirmation::Prompt,
                        Ok(()) => Confirmation::Slow,
                        Err(_) => Confirmation::Failed,
                    };
                    self.timers(term, |timers, sessions, now| timers.expire(sessions, confirmation, now))?;
                    confirmed?;
                }
                Step::End(numbers) => {
                    tracing::info!(?numbers, "ending writer sessions that miss heartbeats");
                    point!("writer-session-expired");
                    self.done(Command::EndSessions(stored::EndWriterSessions { numbers, term: term.get() })).await?;
                    // The term may have changed.
                    return Ok(Some(Duration::ZERO));
                }
            }
        }
    }

    /// Restarts the timer of a session, and returns the session; `None` if it has ended.
    fn restart_timer(&self, number: u64, term: Term) -> Result<Option<WriterSession>, CoordinatorError> {
        self.timers(term, |timers, sessions, now| {
            let Some(session) = sessions.get(number) else { return Ok(None) };
            let is_accepted = timers.on_heartbeat(number, session.timeout(), now);
            if !is_accepted {
                let reason = "the session has expired, and its end is not committed yet";
                return Err(CoordinatorError::Unavailable { reason });
            }
            Ok(Some(session))
        })?
    }

    fn session(&self, number: u64) -> Option<WriterSession> {
        self.group.view(|coordinator| coordinator.sessions.get(number))
    }

    /// Calls `change` with the timers of `term`, the sessions and the time. No entry is applied meanwhile.
    fn timers<T>(
        &self,
        term: Term,
        change: impl FnOnce(&mut SessionTimers, &WriterSessions, Duration) -> T,
    ) -> Result<T, CoordinatorError> {
        self.with_timers(&self.session_timers, term, |timers, coordinator, now| {
            change(timers, &coordinator.sessions, now)
        })
    }
}
