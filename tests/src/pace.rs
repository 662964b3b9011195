//! Bounds the rate of load in the background, which would otherwise take all cores from the nodes.
//!
//! Load runs at full speed while a test waits for it, and for a moment afterwards: a fault that follows the wait
//! meets requests in flight. At other times it comes in bursts. With `QUIPU_FULL_LOAD=1`, as in `make test-long`,
//! it never rests.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_protocol::environment::Clock;
use quipu_sdk::system;

/// Time after a wait during which the load stays at full speed.
const AFTER_A_WAIT: Duration = Duration::from_millis(500);

/// The pace of one load. Clones share it.
#[derive(Clone)]
pub(crate) struct Pace {
    clock: Arc<dyn Clock>,
    /// Time between two bursts.
    rest: Duration,
    /// End of the time at full speed, by the monotonic clock.
    full_speed_until: Arc<Mutex<Duration>>,
}

impl Pace {
    pub(crate) fn resting_for(rest: Duration) -> Self {
        let rest = if std::env::var_os("QUIPU_FULL_LOAD").is_some() { Duration::ZERO } else { rest };
        Self { clock: system::environment().clock, rest, full_speed_until: Arc::default() }
    }

    /// Lets the load run at full speed until `wait` has ended, and for a moment longer.
    pub(crate) async fn at_full_speed<T>(&self, wait: impl Future<Output = T>) -> T {
        *self.full_speed_until.lock() = Duration::MAX;
        let outcome = wait.await;
        *self.full_speed_until.lock() = self.clock.monotonic() + AFTER_A_WAIT;
        outcome
    }

    /// Rests after a burst, unless the load runs at full speed.
    pub(crate) async fn end_burst(&self) {
        let is_at_full_speed = self.rest.is_zero() || self.clock.monotonic() < *self.full_speed_until.lock();
        if !is_at_full_speed {
            self.clock.sleep(self.rest).await;
        }
    }
}
