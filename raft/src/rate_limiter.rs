//! Limits a rate with the generic cell rate algorithm. All rate limits of the server use it.

use std::time::Duration;

use quipu_protocol::environment::Clock;

/// Converts work into the time that it takes at a given rate. The caller waits until that time has passed, and the
/// work is then called paid for.
#[derive(Clone, Copy, Debug, Default)]
pub struct RateLimiter {
    /// Moment at which all work so far is paid for.
    paid_at: Duration,
}

impl RateLimiter {
    /// Time that the caller has to wait. Work that takes up to `burst` may remain unpaid.
    pub fn wait(self, now: Duration, burst: Duration) -> Duration {
        self.paid_at.saturating_sub(now + burst)
    }

    /// Adds `amount` at `rate` per second.
    pub fn charge(&mut self, now: Duration, amount: u64, rate: u64) {
        let nanos = u128::from(amount) * 1_000_000_000 / u128::from(rate.max(1));
        self.paid_at = self.paid_at.max(now).saturating_add(Duration::from_nanos(nanos.try_into().unwrap_or(u64::MAX)));
    }

    /// Adds `amount` at `rate` per second, and waits until it is paid for.
    pub async fn pace(&mut self, clock: &dyn Clock, amount: u64, rate: u64) {
        self.charge(clock.monotonic(), amount, rate);
        clock.sleep(self.wait(clock.monotonic(), Duration::ZERO)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX_CREDIT: Duration = Duration::from_millis(5);

    #[test]
    fn late_timers_keep_to_the_rate_and_save_no_credit_in_a_pause() {
        let (mut pace, ms) = (RateLimiter::default(), Duration::from_millis);
        let mut now = ms(1_000);
        for _ in 0..100 {
            // The timer is late.
            now += pace.wait(now, MAX_CREDIT) + ms(1);
            pace.charge(now, 10_000, 1_000_000);
        }
        assert_eq!(now + pace.wait(now, MAX_CREDIT), ms(2_001) - MAX_CREDIT);
        now += ms(9_000);
        pace.charge(now, 10_000, 1_000_000);
        assert_eq!(pace.wait(now, MAX_CREDIT), ms(10) - MAX_CREDIT);
    }
}
