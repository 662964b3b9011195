//! Background reads, which share a limited rate while the node replicates appends.
//!
//! The node counts as busy if its journal has written within the last 200 ms. Reads then wait in the
//! order of their arrival.

use std::time::Duration;

use quipu_protocol::point;
use tokio::sync::Mutex;

use super::Shared;

const BUSY_FOR: Duration = Duration::from_millis(200);
/// Unused time that a late read may make up for. Timers are late by about a millisecond.
const MAX_CREDIT: Duration = Duration::from_millis(5);
/// Size limit of the batches in one answer on a busy node, in bytes. Appends wait for its CPU time.
pub(super) const BUSY_ANSWER_BYTES: u64 = 64 << 10;
/// The same on an idle node. Larger answers are no faster.
const IDLE_ANSWER_BYTES: u64 = 448 << 10;

/// The state that all background reads of a node share.
#[derive(Default)]
pub(crate) struct BackgroundReads(Mutex<Pace>);

#[derive(Default)]
struct Pace {
    /// Time at which the bytes so far are within the rate.
    free_at: Duration,
}

impl Pace {
    /// Time until the bytes so far are within the rate.
    fn wait(&self, now: Duration) -> Duration {
        self.free_at.saturating_sub(now)
    }

    /// Accounts for `bytes` that are sent `now`.
    fn charge(&mut self, bytes: u64, rate: u64, now: Duration) {
        let cost = Duration::from_nanos(bytes.saturating_mul(1_000_000_000) / rate);
        self.free_at = self.free_at.max(now.saturating_sub(MAX_CREDIT)) + cost;
    }
}

/// Waits until `bytes` of a background read may be sent. Returns the size limit of its next answer.
pub(super) async fn admit(shared: &Shared, bytes: u64) -> u64 {
    let (clock, rate) = (&shared.environment.clock, shared.settings.background_read_bytes_per_second);
    let is_busy = shared.node.since_last_write() < BUSY_FOR;
    if is_busy {
        let mut pace = shared.background.0.lock().await;
        let wait = pace.wait(clock.monotonic());
        if !wait.is_zero() {
            point!("background-read-delayed");
            clock.sleep(wait).await;
        }
        // After the last wait, so that a read whose client has gone costs the others nothing.
        pace.charge(bytes, rate, clock.monotonic());
    }
    shared.metrics.background_bytes.add(bytes);
    if is_busy { BUSY_ANSWER_BYTES } else { IDLE_ANSWER_BYTES }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_keep_to_the_rate_and_save_no_credit_in_a_pause() {
        let (mut pace, ms) = (Pace::default(), Duration::from_millis);
        let mut now = ms(1_000);
        for _ in 0..100 {
            // The timer is late.
            now += pace.wait(now) + ms(1);
            pace.charge(10_000, 1_000_000, now);
        }
        assert_eq!(now + pace.wait(now), ms(2_001) - MAX_CREDIT);
        now += ms(9_000);
        pace.charge(10_000, 1_000_000, now);
        assert_eq!(pace.wait(now), ms(10) - MAX_CREDIT);
    }
}
