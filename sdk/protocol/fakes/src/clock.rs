//! A clock that a test controls.
//!
//! ```text
//!   monotonic = time that tokio has counted (none if the clock is stopped) + all advances
//!   wall      = start time + monotonic + skew
//! ```

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quipu_protocol::Timestamp;
use quipu_protocol::environment::{BoxFuture, Clock};
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// Default wall-clock time at which a [`TestClock`] starts: 2023-11-14.
pub const START_TIME: Timestamp = Timestamp::new(1_700_000_000_000);

/// Duration of a sleep that [`TestClock::shorten_sleeps`] has shortened.
const SHORTENED_SLEEP: Duration = Duration::from_millis(1);

/// A clock that a test can move forward, and whose wall clock it can make wrong.
#[derive(Debug)]
pub struct TestClock {
    time: Arc<Time>,
    start_time: Timestamp,
    skew_ms: AtomicI64,
}

/// Monotonic time. The clocks of several machines can share it.
#[derive(Debug, Default)]
struct Time {
    /// Moment of tokio's clock at which this one started. A stopped clock has none.
    started: Option<Instant>,
    /// Sum of all advances.
    advanced: watch::Sender<Duration>,
    shortens_sleeps_up_to: Mutex<Option<Duration>>,
}

impl TestClock {
    /// Returns a clock that follows tokio's, whether that runs in real time or is paused.
    #[expect(clippy::disallowed_methods, reason = "the environment is where time comes from")]
    pub fn running() -> Self {
        Self::new(Time { started: Some(Instant::now()), ..Time::default() })
    }

    /// Returns a clock that moves only when it is advanced. It needs no runtime.
    pub fn stopped() -> Self {
        Self::new(Time::default())
    }

    fn new(time: Time) -> Self {
        Self { time: Arc::new(time), start_time: START_TIME, skew_ms: AtomicI64::new(0) }
    }

    /// Lets the wall clock start at `start_time` instead of [`START_TIME`].
    #[must_use]
    pub fn starting_at(self, start_time: Timestamp) -> Self {
        Self { start_time, ..self }
    }

    /// Returns a clock that moves together with this one, but has a [skew](Self::set_skew_ms) of its own.
    #[must_use]
    pub fn for_another_machine(&self) -> Self {
        Self { time: Arc::clone(&self.time), start_time: self.start_time, skew_ms: AtomicI64::new(0) }
    }

    /// Moves the clock forward at once. Sleeps end as if `duration` had passed.
    pub fn advance(&self, duration: Duration) {
        self.time.advanced.send_modify(|advanced| *advanced += duration);
    }

    /// Moves the clock forward until its monotonic time is `target`.
    ///
    /// # Panics
    /// If that time has passed.
    pub fn advance_to(&self, target: Duration) {
        let now = self.monotonic();
        assert!(now <= target, "the clock shows {now:?}, and cannot go back to {target:?}");
        self.advance(target - now);
    }

    /// Sets how far the wall clock is ahead, or behind if `skew_ms` is negative. Monotonic time and sleeps are not affected.
    pub fn set_skew_ms(&self, skew_ms: i64) {
        self.skew_ms.store(skew_ms, Ordering::Relaxed);
    }

    /// Lets each later sleep of at most `limit` take one millisecond, so that retries follow each other at once.
    pub fn shorten_sleeps(&self, limit: Duration) {
        *self.time.shortens_sleeps_up_to.lock() = Some(limit);
    }

    /// Ends [`shorten_sleeps`](Self::shorten_sleeps).
    pub fn stop_shortening_sleeps(&self) {
        *self.time.shortens_sleeps_up_to.lock() = None;
    }
}

impl Clock for TestClock {
    fn monotonic(&self) -> Duration {
        let counted = self.time.started.map_or(Duration::ZERO, |started| started.elapsed());
        counted + *self.time.advanced.borrow()
    }

    fn wall(&self) -> Timestamp {
        let passed_ms = i64::try_from(self.monotonic().as_millis()).unwrap_or(i64::MAX);
        let correct = self.start_time.get().saturating_add(passed_ms);
        Timestamp::new(correct.saturating_add(self.skew_ms.load(Ordering::Relaxed)))
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        let is_shortened = self.time.shortens_sleeps_up_to.lock().is_some_and(|limit| duration <= limit);
        let duration = if is_shortened { SHORTENED_SLEEP } else { duration };
        let end = self.monotonic().saturating_add(duration);
        Box::pin(Arc::clone(&self.time).sleep_until(end))
    }
}

impl Time {
    /// Waits until the monotonic time is `end`. Each advance brings the deadline on tokio's clock closer.
    async fn sleep_until(self: Arc<Self>, end: Duration) {
        let mut advances = self.advanced.subscribe();
        loop {
            let left_to_count = end.saturating_sub(*advances.borrow_and_update());
            match self.started.and_then(|started| started.checked_add(left_to_count)) {
                Some(deadline) => {
                    if timeout_at(deadline, advances.changed()).await.is_err() {
                        return;
                    }
                }
                None if left_to_count.is_zero() => return,
                // The clock is stopped, or the sleep is too long for tokio. Only an advance can end it.
                None => advances.changed().await.expect("this sleep keeps the sender alive"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn sleep_on_a_stopped_clock_ends_exactly_when_the_clock_reaches_its_end() {
        let clock = TestClock::stopped();
        clock.advance(SECOND);
        let mut sleep = clock.sleep(2 * SECOND);
        clock.advance_to(3 * SECOND - Duration::from_nanos(1));
        assert_eq!((&mut sleep).now_or_never(), None);
        clock.advance_to(3 * SECOND);
        assert_eq!(sleep.now_or_never(), Some(()));
    }

    #[tokio::test(start_paused = true)]
    async fn advance_counts_towards_a_sleep_on_a_running_clock() {
        let clock = TestClock::running();
        let mut sleep = clock.sleep(10 * SECOND);
        let mut endless = clock.sleep(Duration::MAX);
        assert_eq!((&mut sleep).now_or_never(), None);
        clock.advance(7 * SECOND);
        sleep.await;
        assert_eq!(clock.monotonic(), 10 * SECOND);
        assert_eq!((&mut endless).now_or_never(), None);
    }

    #[test]
    fn skew_changes_only_the_wall_clock_of_one_machine() {
        let correct = TestClock::stopped().starting_at(Timestamp::new(5_000));
        let wrong = correct.for_another_machine();
        wrong.set_skew_ms(-300);
        correct.advance(SECOND);
        assert_eq!(correct.wall(), Timestamp::new(6_000));
        assert_eq!(wrong.wall(), Timestamp::new(5_700));
        assert_eq!(wrong.monotonic(), SECOND);
    }

    #[tokio::test(start_paused = true)]
    async fn only_sleeps_up_to_the_limit_are_shortened() {
        let clock = TestClock::running();
        clock.shorten_sleeps(SECOND);
        clock.sleep(SECOND).await;
        clock.sleep(2 * SECOND).await;
        clock.stop_shortening_sleeps();
        clock.sleep(SECOND).await;
        assert_eq!(clock.monotonic(), SHORTENED_SLEEP + 3 * SECOND);
    }
}
