//! Limits the rate at which a node copies logs for new replicas, so that clients keep their latency.
//!
//! Only replicas without a vote are slowed, so no commit ever waits for this limit. The growth of a log
//! during its copy is not charged, so a copy ends at any rate.

use std::time::Duration;

use parking_lot::Mutex;
use quipu_protocol::environment::Clock;
use quipu_protocol::point;

use crate::RateLimiter;

/// A node is busy for this long after an append of a client.
const BUSY_FOR: Duration = Duration::from_secs(1);
/// Longest wait before a copy looks at the rates again.
const RECHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Unused time that a late copy may make up for. Timers are late by about a millisecond.
const MAX_CREDIT: Duration = Duration::from_millis(2);

/// Rate limits that all copies of a node share.
#[derive(Default)]
pub struct CopyPace(Mutex<State>);

#[derive(Default)]
struct State {
    /// The limit that always applies, and the one that applies only while a node is busy.
    limits: [Limit; 2],
    busy_until: Duration,
}

#[derive(Default)]
struct Limit {
    /// Bytes per second; `None` for no limit.
    rate: Option<u64>,
    limiter: RateLimiter,
}

impl CopyPace {
    /// Sets the rates in bytes per second; `None` for no limit.
    pub fn set_rates(&self, always: Option<u64>, while_busy: Option<u64>) {
        for (limit, rate) in self.0.lock().limits.iter_mut().zip([always, while_busy]) {
            if limit.rate != rate {
                *limit = Limit { rate, limiter: RateLimiter::default() };
            }
        }
    }

    /// Records that clients append to a log of this node.
    pub fn record_append(&self, now: Duration) {
        self.0.lock().busy_until = now + BUSY_FOR;
    }

    /// True if a client has appended to a log of this node within the last second.
    pub fn is_busy(&self, now: Duration) -> bool {
        now < self.0.lock().busy_until
    }

    /// Waits until `bytes` may be copied. `is_peer_busy` reports if the receiving node is busy. It returns `None`
    /// to end the wait without a charge.
    pub async fn admit(&self, clock: &dyn Clock, bytes: u64, is_peer_busy: impl Fn() -> Option<bool>) {
        while let Some(is_busy) = is_peer_busy() {
            let Err(wait) = self.charge(clock.monotonic(), bytes, is_busy) else { return };
            point!("copy-delayed");
            clock.sleep(wait.min(RECHECK_INTERVAL)).await;
        }
    }

    /// Charges `bytes` to the limits that apply. If one of them is used up, it fails with the time until the next
    /// attempt.
    fn charge(&self, now: Duration, bytes: u64, is_peer_busy: bool) -> Result<(), Duration> {
        let mut state = self.0.lock();
        let in_force = if is_peer_busy || now < state.busy_until { 2 } else { 1 };
        let limits = &mut state.limits[..in_force];
        let wait = limits.iter().map(|limit| limit.limiter.wait(now, MAX_CREDIT)).max().unwrap_or_default();
        if !wait.is_zero() {
            return Err(wait);
        }
        for limit in limits {
            if let Some(rate) = limit.rate {
                limit.limiter.charge(now, bytes, rate);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn busy_rate_counts_only_while_either_node_is_busy() {
        let pace = CopyPace::default();
        pace.set_rates(None, Some(100));
        assert_eq!([pace.charge(SECOND, 900, false), pace.charge(SECOND, 900, true)], [Ok(()), Ok(())]);
        assert_eq!(
            [pace.charge(SECOND, 1, false), pace.charge(SECOND, 1, true)],
            [Ok(()), Err(9 * SECOND - MAX_CREDIT)]
        );
        pace.record_append(SECOND);
        assert!(pace.charge(SECOND, 1, false).is_err());
        assert!(pace.charge(SECOND + BUSY_FOR, 1, false).is_ok());
    }

    #[test]
    fn new_rate_ends_the_wait_for_the_old_one() {
        let pace = CopyPace::default();
        let is_admitted = |rate| {
            pace.set_rates(Some(rate), None);
            pace.charge(SECOND, 900, false).is_ok()
        };
        assert_eq!([1, 1, 2].map(is_admitted), [true, false, true]);
    }
}
