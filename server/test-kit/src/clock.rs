//! tokio's clock, which a test can also move forward.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quipu_sdk::Timestamp;
use quipu_sdk::environment::{BoxFuture, Clock};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// Founders repeat their first requests after pauses up to this long, which only a real network needs.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

pub(crate) struct MovedClock {
    started: Instant,
    wall_at_start: Timestamp,
    ahead: watch::Sender<Duration>,
    is_founding: AtomicBool,
}

impl MovedClock {
    #[expect(clippy::disallowed_methods, reason = "the environment is where time comes from")]
    pub(crate) fn new(wall_at_start: Timestamp) -> Self {
        Self {
            started: Instant::now(),
            wall_at_start,
            ahead: watch::Sender::default(),
            is_founding: AtomicBool::new(true),
        }
    }

    pub(crate) fn on_founded(&self) {
        self.is_founding.store(false, Ordering::Relaxed);
    }

    pub(crate) fn advance(&self, time: Duration) {
        self.ahead.send_modify(|ahead| *ahead += time);
    }
}

impl Clock for MovedClock {
    fn monotonic(&self) -> Duration {
        self.started.elapsed() + *self.ahead.borrow()
    }

    fn wall(&self) -> Timestamp {
        let passed = i64::try_from(self.monotonic().as_millis()).unwrap_or(i64::MAX);
        Timestamp::new(self.wall_at_start.get().saturating_add(passed))
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        let is_shortened = duration <= RETRY_PAUSE && self.is_founding.load(Ordering::Relaxed);
        let duration = if is_shortened { Duration::from_millis(1) } else { duration };
        let until = self.monotonic().saturating_add(duration);
        let started = self.started;
        let sender = self.ahead.clone();
        Box::pin(async move {
            let mut ahead = sender.subscribe();
            loop {
                let left = until.saturating_sub(started.elapsed() + *ahead.borrow_and_update());
                if timeout(left, ahead.changed()).await.is_err() {
                    return;
                }
            }
        })
    }
}
