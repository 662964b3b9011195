//! Limits the time in which a large request has to arrive. It has memory reserved meanwhile, for which other clients
//! may wait.

use std::time::Duration;

use quipu_protocol::environment::Clock;

/// Longest time for which a request may stall. It is also the time that a request has at its beginning.
const MAX_DELAY: Duration = Duration::from_secs(20);

/// Each part that arrives adds the time that it would have taken at this rate.
const SLOWEST_BYTES_PER_SECOND: u32 = 100_000;

/// The deadline of a request that is being received.
pub(crate) struct Arrival<'a> {
    clock: &'a dyn Clock,
    deadline: Duration,
}

impl<'a> Arrival<'a> {
    pub(crate) fn begin(clock: &'a dyn Clock) -> Self {
        Self { clock, deadline: clock.monotonic() + MAX_DELAY }
    }

    /// Returns the time within which the next part has to arrive.
    pub(crate) fn time_left(&self) -> Duration {
        self.deadline.saturating_sub(self.clock.monotonic())
    }

    /// Extends the deadline for a part of `bytes` that has arrived.
    pub(crate) fn advance(&mut self, bytes: usize) {
        let earned = Duration::from_secs(bytes as u64) / SLOWEST_BYTES_PER_SECOND;
        self.deadline = (self.deadline + earned).min(self.clock.monotonic() + MAX_DELAY);
    }
}
