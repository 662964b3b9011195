//! Makes new commits of a coordinator's leader wait for a moment, so that a [cut](crate::cut) can succeed.
//!
//! No guarantee depends on the pause: a cut checks afterwards that nothing was committed.

use std::sync::Arc;
use std::time::Duration;

use quipu_protocol::environment::Clock;
use tokio::sync::watch;

/// After a pause, no other one begins for this many times its length. So backups can pause commits for at most a fifth
/// of the time.
pub const REST_PER_PAUSE: u32 = 4;

/// The gate that every commit passes before it is proposed.
pub(super) struct CommitPause {
    clock: Arc<dyn Clock>,
    /// The last pause, which may still last.
    pause: watch::Sender<Pause>,
    /// Number of commits that are being proposed.
    in_flight: watch::Sender<usize>,
}

/// Monotonic times of a pause. Invariant: `start <= end`.
#[derive(Clone, Copy, Default)]
struct Pause {
    start: Duration,
    end: Duration,
}

/// Permission to propose one commit. A pause waits until all of these are dropped.
pub(super) struct Admission<'a> {
    in_flight: &'a watch::Sender<usize>,
}

impl CommitPause {
    pub(super) fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, pause: watch::Sender::default(), in_flight: watch::Sender::default() }
    }

    /// Waits for the end of the current pause, if there is one. The commit counts as in flight until the result is
    /// dropped.
    pub(super) async fn admit(&self) -> Admission<'_> {
        let end = self.pause.borrow().end;
        let left = end.saturating_sub(self.clock.monotonic());
        if !left.is_zero() {
            let mut pause = self.pause.subscribe();
            let has_ended_early = async { drop(pause.wait_for(|present| present.end != end).await) };
            let _ = self.clock.timeout(left, has_ended_early).await;
        }
        self.in_flight.send_modify(|count| *count += 1);
        Admission { in_flight: &self.in_flight }
    }

    /// Begins a pause of at most `limit`, unless the rest after the last pause still lasts. In both cases, waits for at
    /// most `limit` until no commit is in flight.
    pub(super) async fn begin(&self, limit: Duration) {
        let now = self.clock.monotonic();
        let last = *self.pause.borrow();
        let rest = (last.end - last.start) * REST_PER_PAUSE;
        if now >= last.end + rest {
            self.pause.send_replace(Pause { start: now, end: now + limit });
        }
        let mut in_flight = self.in_flight.subscribe();
        let are_applied = async { drop(in_flight.wait_for(|count| *count == 0).await) };
        let _ = self.clock.timeout(limit, are_applied).await;
    }

    /// Ends the pause.
    pub(super) fn end(&self) {
        let now = self.clock.monotonic();
        self.pause.send_modify(|pause| pause.end = now.clamp(pause.start, pause.end));
    }
}

impl Drop for Admission<'_> {
    fn drop(&mut self) {
        self.in_flight.send_modify(|count| {
            assert!(*count > 0, "more commits have ended than were admitted");
            *count -= 1;
        });
    }
}
