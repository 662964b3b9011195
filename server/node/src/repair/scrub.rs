//! Reads stored data to find corruption early.

use std::sync::Arc;

use quipu_protocol::environment::Clock;
use quipu_raft::RateLimiter;
use quipu_storage::journal::{Journal, Scrubbed};
use tokio::sync::oneshot;

use crate::config::{MIN_SCRUB_INTERVAL, NodeConfig};

/// Approximate number of portions per second. They are many and short, because an append may have to wait for one.
const PORTIONS_PER_SECOND: u64 = 16;
/// Largest size of one portion in bytes, at any rate.
const MAX_PORTION_BYTES: u64 = 4 << 20;

/// Reads all sealed segments again and again, at the configured rate.
pub(crate) fn run(
    journal: Journal,
    clock: Arc<dyn Clock>,
    config: &NodeConfig,
) -> impl Future<Output = ()> + Send + 'static {
    let rate = config.storage.scrub_bytes_per_second;
    let interval = config.storage.scrub_interval;
    async move {
        if rate == 0 {
            return;
        }
        loop {
            let began = clock.monotonic();
            scrub_once(&journal, &*clock, rate).await;
            let due = began + interval.max(MIN_SCRUB_INTERVAL);
            clock.sleep(due.saturating_sub(clock.monotonic())).await;
        }
    }
}

/// Reads all sealed segments once.
async fn scrub_once(journal: &Journal, clock: &dyn Clock, rate: u64) {
    let portion = (rate / PORTIONS_PER_SECOND).min(MAX_PORTION_BYTES);
    let mut from = None;
    let mut limiter = RateLimiter::default();
    loop {
        let (done, scrubbed) = oneshot::channel();
        journal.scrub(from, portion, Box::new(move |scrubbed| drop(done.send(scrubbed))));
        let Scrubbed { counted_bytes, next, .. } = match scrubbed.await {
            Ok(Ok(scrubbed)) => scrubbed,
            Ok(Err(error)) => {
                tracing::warn!(%error, "a scrub was interrupted");
                return;
            }
            // The journal has ended.
            Err(_) => return,
        };
        let Some(next) = next else { return };
        from = Some(next);
        limiter.pace(clock, counted_bytes, rate).await;
    }
}
