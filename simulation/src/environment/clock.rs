//! Simulated time: one monotonic clock for all hosts, and a wall clock for each.
//!
//! ```text
//!                         machines run │ suspended │ run
//!   now(), tokio's timers ─────────────┤           ├───────▶
//!   Clock::monotonic      ─────────────────────────────────▶
//!   Clock::wall           ─────────────────────────────────▶ plus the host's skew
//! ```
//!
//! turmoil moves the timers of all hosts together, so that none can be held back alone.
//! A suspension therefore ends with a moment in which all machines are suspended, which
//! takes no time to simulate, however long it lasts (see `faults::processes`).

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quipu_protocol::Timestamp;
use quipu_protocol::environment::{BoxFuture, Clock};

/// The wall clock at the start of every run: 2026-01-01T00:00:00Z.
const STARTED_AT_MS: i64 = 1_767_225_600_000;

/// Error of a host's wall clock, in milliseconds.
#[derive(Debug, Default)]
pub(crate) struct WallClock {
    off_by_ms: AtomicI64,
}

impl WallClock {
    /// Sets how far the wall clock is ahead of the simulated time; negative if it is behind. It
    /// jumps there.
    pub(crate) fn set_off_by(&self, milliseconds: i64) {
        self.off_by_ms.store(milliseconds, Ordering::Relaxed);
    }
}

/// Suspensions of all machines of a run, in their order.
#[derive(Debug, Default)]
pub(crate) struct Suspensions(Mutex<Vec<Suspension>>);

#[derive(Clone, Copy, Debug)]
struct Suspension {
    /// Its beginning, without the suspensions before it.
    at: Duration,
    length: Duration,
}

impl Suspensions {
    /// Records a suspension of all machines at `at` for `length`.
    pub(crate) fn add(&self, at: Duration, length: Duration) {
        self.0.lock().push(Suspension { at, length });
    }

    /// Time `now`, with all suspensions so far.
    pub(crate) fn counted(&self, now: Duration) -> Duration {
        now + self.0.lock().iter().map(|suspension| suspension.length).sum::<Duration>()
    }

    /// Time without suspensions when [`counted`](Self::counted) was `counted`.
    pub(crate) fn uncounted(&self, counted: Duration) -> Duration {
        let mut before = Duration::ZERO;
        for Suspension { at, length } in self.0.lock().iter() {
            if counted <= *at + before {
                break;
            }
            if counted < *at + before + *length {
                return *at;
            }
            before += *length;
        }
        counted - before
    }
}

/// A host's clock.
pub(crate) struct SimulatedClock {
    wall: Arc<WallClock>,
    suspensions: Arc<Suspensions>,
}

impl SimulatedClock {
    pub(crate) fn new(wall: Arc<WallClock>, suspensions: Arc<Suspensions>) -> Self {
        Self { wall, suspensions }
    }
}

/// Simulated time since the run began, on the current host, without suspensions.
pub(crate) fn now() -> Duration {
    // `None` only while the simulation is dropped.
    turmoil::sim_elapsed().unwrap_or_default()
}

/// Time that an exact wall clock shows `elapsed` after the run began.
pub(crate) fn wall_at(elapsed: Duration) -> Timestamp {
    Timestamp::new(STARTED_AT_MS.saturating_add(i64::try_from(elapsed.as_millis()).unwrap_or(i64::MAX)))
}

impl Clock for SimulatedClock {
    fn monotonic(&self) -> Duration {
        self.suspensions.counted(now())
    }

    fn wall(&self) -> Timestamp {
        let off_by = self.wall.off_by_ms.load(Ordering::Relaxed);
        Timestamp::new(wall_at(self.suspensions.counted(now())).get().saturating_add(off_by))
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        Box::pin(tokio::time::sleep(duration))
    }
}

/// A clock that runs faster or slower than another one. Its wall clock stays right.
pub(crate) struct DriftingClock {
    exact: Arc<dyn Clock>,
    /// Rate in thousandths of the exact one, at least 1.
    permille: u32,
}

impl DriftingClock {
    pub(crate) fn new(exact: Arc<dyn Clock>, permille: u32) -> Self {
        Self { exact, permille: permille.max(1) }
    }
}

impl Clock for DriftingClock {
    fn monotonic(&self) -> Duration {
        self.exact.monotonic() * self.permille / 1_000
    }

    fn wall(&self) -> Timestamp {
        self.exact.wall()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        // Rounded up, so that no sleep ends early.
        let rounding = Duration::from_nanos(u64::from(self.permille - 1));
        self.exact.sleep(duration.saturating_mul(1_000).saturating_add(rounding) / self.permille)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: fn(u64) -> Duration = Duration::from_millis;

    #[test]
    fn suspensions_are_added_to_a_time_and_subtracted_again() {
        let suspensions = Suspensions::default();
        assert_eq!(suspensions.counted(MS(7)), MS(7));
        assert_eq!(suspensions.uncounted(MS(7)), MS(7));
        suspensions.add(MS(10), MS(1_000));
        suspensions.add(MS(20), MS(500));
        assert_eq!(suspensions.counted(MS(25)), MS(1_525));
        let times = [(0, 0), (10, 10), (500, 10), (1_010, 10), (1_015, 15), (1_020, 20), (1_400, 20), (1_525, 25)];
        for (counted, uncounted) in times {
            assert_eq!(suspensions.uncounted(MS(counted)), MS(uncounted), "when clocks showed {counted} ms");
        }
    }
}
