//! Background reads, which share a limited rate while the node replicates appends.
//!
//! The node counts as busy if one of its logs has grown within the last second. Reads then wait in the
//! order of their arrival. Other writes do not count: a read that wakes its log causes some itself.

use std::time::Duration;

use quipu_protocol::point;
use quipu_raft::RateLimiter;
use tokio::sync::Mutex;

use super::Shared;

/// Number of bytes that the rate adds for each batch. Handling one takes about as much CPU time as reading and sending
/// this many further bytes.
const BATCH_COST_BYTES: u64 = 1 << 10;

/// Longest unused time that the rate limiter credits to the next read. Timers fire about a millisecond late, which
/// would otherwise lower the rate.
const MAX_CREDIT: Duration = Duration::from_millis(5);
/// Size limit of the batches in one answer on a busy node, in bytes. It is small, because appends wait while the CPU
/// prepares an answer.
pub(super) const BUSY_ANSWER_BYTES: u64 = 64 << 10;
/// Size limit of the batches in one answer on an idle node, in bytes. Larger answers are no faster.
const IDLE_ANSWER_BYTES: u64 = 448 << 10;

/// Time for which a background read counts as recent.
const ACTIVE_FOR: Duration = Duration::from_secs(1);

/// The state that all background reads of a node share.
#[derive(Default)]
pub(crate) struct BackgroundReads {
    pace: Mutex<RateLimiter>,
    /// Monotonic time until which the last read counts as recent.
    active_until: parking_lot::Mutex<Duration>,
}

impl BackgroundReads {
    /// Returns true if there has been a background read lately.
    pub(crate) fn is_active(&self, now: Duration) -> bool {
        now < *self.active_until.lock()
    }
}

/// Waits until `bytes` of a background read may be sent. They consist of this number of `batches`. Returns the size limit of its next answer.
pub(super) async fn admit(shared: &Shared, bytes: u64, batches: u64) -> u64 {
    let clock = &shared.environment.clock;
    let rate = shared.settings.background_read_bytes_per_second;
    let is_busy = shared.node.is_busy();
    if is_busy {
        let mut pace = shared.background.pace.lock().await;
        let wait = pace.wait(clock.monotonic(), MAX_CREDIT);
        if !wait.is_zero() {
            point!("background-read-delayed");
            clock.sleep(wait).await;
        }
        // The bytes are charged after the last wait, so that a read whose client has gone costs the others nothing.
        pace.charge(clock.monotonic(), bytes + batches * BATCH_COST_BYTES, rate);
    }
    *shared.background.active_until.lock() = clock.monotonic() + ACTIVE_FOR;
    shared.metrics.background_bytes.add(bytes);
    if is_busy { BUSY_ANSWER_BYTES } else { IDLE_ANSWER_BYTES }
}
