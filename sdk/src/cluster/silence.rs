//! Time in which no node has answered, for display to a waiting user.
//!
//! ```text
//!   request ──▶ failed, failed, … ──▶ answered
//!     └──────────── silence ─────────────┘
//! ```
//!
//! All requests of a client share one timer. It shows whether the cluster answers at all, not the
//! state of a single request.

use std::time::Duration;

use parking_lot::Mutex;

use crate::FailedAttempt;

/// Time without an answer from the cluster; see [`Client::silence`](crate::Client::silence).
#[derive(Clone, Debug)]
pub struct Silence {
    /// Time since the first request without an answer.
    pub waited: Duration,
    /// The addresses that are tried.
    pub addresses: Vec<String>,
    /// Failure of the last attempt; `None` if none has failed yet.
    pub last: Option<FailedAttempt>,
}

/// Measures the time without an answer.
#[derive(Default)]
pub(crate) struct SilenceTimer {
    unanswered: Mutex<Option<Unanswered>>,
}

/// Requests that no node has answered.
#[derive(Clone)]
pub(super) struct Unanswered {
    /// Time of the first one.
    pub(super) since: Duration,
    pub(super) last: Option<FailedAttempt>,
}

impl SilenceTimer {
    /// Records a request. Starts the timer if it is the only open one.
    pub(crate) fn on_request(&self, now: Duration) {
        self.unanswered.lock().get_or_insert(Unanswered { since: now, last: None });
    }

    /// Records a failed attempt. Ignored if no request is open, for example if an idle stream
    /// breaks.
    pub(super) fn on_failure(&self, attempt: &FailedAttempt) {
        if let Some(unanswered) = &mut *self.unanswered.lock() {
            unanswered.last = Some(attempt.clone());
        }
    }

    /// Records an answer. `next` is the time since which another one is awaited; `None` if none is.
    pub(crate) fn on_response(&self, next: Option<Duration>) {
        *self.unanswered.lock() = next.map(|since| Unanswered { since, last: None });
    }

    /// Returns the open requests; `None` if there are none.
    pub(super) fn unanswered(&self) -> Option<Unanswered> {
        self.unanswered.lock().clone()
    }
}
