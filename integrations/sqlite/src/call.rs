//! Decides when the SQL statements of a user's closure are interrupted: when the caller drops the future, when the time
//! limit passes, or when the database closes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quipu_sdk::environment::Clock;

use crate::error::Error;

/// One call of a [`Database`](crate::Database) method that runs a user's closure.
#[derive(Clone)]
pub(crate) struct Call {
    clock: Arc<dyn Clock>,
    time_limit: Duration,
    is_abandoned: Arc<AtomicBool>,
    is_closing: Arc<AtomicBool>,
}

/// A guard that the future of a call holds. Dropping it marks the call as abandoned.
pub(crate) struct Caller {
    is_abandoned: Arc<AtomicBool>,
}

/// A call whose closure has begun.
pub(crate) struct RunningCall {
    call: Call,
    deadline: Duration,
    /// The first reason for which the call's statements were interrupted.
    interruption: Option<Error>,
}

impl Call {
    /// Returns a call and its guard. The database sets `is_closing`.
    pub(crate) fn new(clock: &Arc<dyn Clock>, time_limit: Duration, is_closing: &Arc<AtomicBool>) -> (Self, Caller) {
        let is_abandoned = Arc::new(AtomicBool::new(false));
        let caller = Caller { is_abandoned: Arc::clone(&is_abandoned) };
        let call = Self { clock: Arc::clone(clock), time_limit, is_abandoned, is_closing: Arc::clone(is_closing) };
        (call, caller)
    }

    pub(crate) const fn time_limit(&self) -> Duration {
        self.time_limit
    }

    /// Starts the time limit. Fails if the call was abandoned already, so that its closure never runs.
    pub(crate) fn begin(&self) -> Result<RunningCall, Error> {
        if self.is_abandoned.load(Ordering::Relaxed) {
            return Err(Error::Closed);
        }
        let deadline = self.clock.monotonic().saturating_add(self.time_limit);
        Ok(RunningCall { call: self.clone(), deadline, interruption: None })
    }
}

impl Drop for Caller {
    fn drop(&mut self) {
        self.is_abandoned.store(true, Ordering::Relaxed);
    }
}

impl RunningCall {
    /// Returns true if the running statement has to be interrupted, and stores the reason. Once true, it stays true.
    pub(crate) fn must_end(&mut self) -> bool {
        let Call { clock, time_limit, is_abandoned, is_closing } = &self.call;
        if is_abandoned.load(Ordering::Relaxed) || is_closing.load(Ordering::Relaxed) {
            self.interruption.get_or_insert(Error::Closed);
        } else if clock.monotonic() >= self.deadline {
            self.interruption.get_or_insert(Error::TimeLimit { limit: *time_limit });
        }
        self.interruption.is_some()
    }

    pub(crate) fn into_interruption(self) -> Option<Error> {
        self.interruption
    }
}
