//! Makes new commits of a coordinator's leader wait for a moment, so that a [cut](crate::cut) can succeed.
//!
//! No guarantee depends on the pause: a cut checks afterwards that nothing was committed.

use std::sync::Arc;
use std::time::Duration;

use quipu_protocol::environment::Clock;
use tokio::sync::watch;

/// After a pause, there is none for so many times as long. So backups cannot take more than a fifth of the time.
pub const REST_PER_PAUSE: u32 = 4;

pub(super) struct CommitPause {
    clock: Arc<dyn Clock>,
    /// Start and end of the last pause.
    pause: watch::Sender<(Duration, Duration)>,
    /// Number of commits that are being proposed.
    in_flight: watch::Sender<usize>,
}

/// A commit that may be proposed. A pause waits for its end.
pub(super) struct Admission<'a>(&'a CommitPause);

impl CommitPause {
    pub(super) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, pause: watch::Sender::default(), in_flight: watch::Sender::default() }
    }

    /// Waits for the end of a pause.
    pub(super) async fn admit(&self) -> Admission<'_> {
        let (_, end) = *self.pause.borrow();
        let left = end.saturating_sub(self.clock.monotonic());
        if !left.is_zero() {
            let mut pause = self.pause.subscribe();
            let has_ended_early = async { drop(pause.wait_for(|(_, present_end)| *present_end != end).await) };
            let _ = self.clock.timeout(left, has_ended_early).await;
        }
        self.in_flight.send_modify(|count| *count += 1);
        Admission(self)
    }

    /// Begins a pause of at most `limit`, unless there has just been one. Waits for the commits in flight.
    pub(super) async fn begin(&self, limit: Duration) {
        let now = self.clock.monotonic();
        let (start, end) = *self.pause.borrow();
        if now >= end + (end - start) * REST_PER_PAUSE {
            self.pause.send_replace((now, now + limit));
        }
        let mut in_flight = self.in_flight.subscribe();
        let are_applied = async { drop(in_flight.wait_for(|count| *count == 0).await) };
        let _ = self.clock.timeout(limit, are_applied).await;
    }

    /// Ends the pause.
    pub(super) fn end(&self) {
        let now = self.clock.monotonic();
        self.pause.send_modify(|(start, end)| *end = now.clamp(*start, *end));
    }
}

impl Drop for Admission<'_> {
    fn drop(&mut self) {
        self.0.in_flight.send_modify(|count| *count -= 1);
    }
}
