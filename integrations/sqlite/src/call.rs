//! Decides when the statements of a closure are interrupted: when its caller has gone, its time is over, or the database closes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quipu_sdk::environment::Clock;

use crate::error::Error;

/// The call for which a closure runs.
#[derive(Clone)]
pub(crate) struct Call {
    clock: Arc<dyn Clock>,
    time_limit: Duration,
    is_abandoned: Arc<AtomicBool>,
    is_closing: Arc<AtomicBool>,
}

/// A guard in the future of a call. Dropping it abandons the call.
pub(crate) struct Caller {
    is_abandoned: Arc<AtomicBool>,
}

/// A call whose closure has begun.
pub(crate) struct RunningCall {
    call: Call,
    deadline: Duration,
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

    /// Starts its time. Fails if its caller has gone, so that its closure does not run.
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
    /// Returns true if the running statement has to be interrupted, and remembers that.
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
