//! Reads stored data to find corruption early, and watches the free space.

use std::sync::{Arc, Weak};
use std::time::Duration;

use quipu_protocol::environment::Clock;
use quipu_storage::journal::{Journal, Scrubbed};
use tokio::sync::{Notify, oneshot};

use super::restarts::Restarts;
use super::{Inner, NodeConfig};

/// Approximate number of reads per second.
const PORTIONS_PER_SECOND: u64 = 4;
/// Largest size of one read in bytes, at any rate.
const MAX_PORTION_BYTES: u64 = 4 << 20;
/// Shortest time between the starts of two passes, even if the interval is shorter.
pub(super) const MIN_PASS_INTERVAL: Duration = Duration::from_secs(1);

/// Reads all sealed segments again and again, at the configured rate.
pub(super) fn run(
    journal: Journal,
    clock: Arc<dyn Clock>,
    config: &NodeConfig,
) -> impl Future<Output = ()> + Send + 'static {
    let (rate, interval) = (config.scrub_bytes_per_second, config.scrub_interval);
    async move {
        if rate == 0 {
            return;
        }
        loop {
            let began = clock.monotonic();
            pass(&journal, &*clock, rate).await;
            let due = began + interval.max(MIN_PASS_INTERVAL);
            clock.sleep(due.saturating_sub(clock.monotonic())).await;
        }
    }
}

/// Reads all sealed segments once.
async fn pass(journal: &Journal, clock: &dyn Clock, rate: u64) {
    let portion = (rate / PORTIONS_PER_SECOND).clamp(1, MAX_PORTION_BYTES);
    let mut from = None;
    loop {
        let (done, scrubbed) = oneshot::channel();
        journal.scrub(from, portion, Box::new(move |scrubbed| drop(done.send(scrubbed))));
        let Scrubbed { bytes, next, .. } = match scrubbed.await {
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
        let nanos = u128::from(bytes) * 1_000_000_000 / u128::from(rate);
        clock.sleep(Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))).await;
    }
}

/// Keeps the journal's view of the free space up to date, and restarts failed replicas. Those
/// that stopped for lack of space start as soon as there is space again.
///
/// ```text
///   a check finds space ─► a segment is prepared ─► the journal reports it ─► start
/// ```
pub(super) async fn watch_space(node: Weak<Inner>) {
    let is_back = Arc::new(Notify::new());
    if let Some(node) = node.upgrade() {
        let hook = Arc::clone(&is_back);
        node.journal.set_space_hook(Box::new(move || hook.notify_one()));
    }
    let mut was_low = false;
    let mut restarts = Restarts::default();
    loop {
        let Some(node) = node.upgrade() else { return };
        // The space may have run out and come back since the last check.
        was_low |= node.journal.low_space().is_some();
        if let Err(error) = node.journal.check_space() {
            tracing::warn!(%error, "cannot read the free space of the file system");
        }
        let is_low = node.journal.low_space().is_some();
        if is_low {
            was_low = true;
        } else {
            // Replicas whose entries are not durable yet are retried with the next check.
            was_low = !restarts.run(&node, was_low).await && was_low;
        }
        let (clock, interval) = (Arc::clone(&node.environment.clock), node.config.space_check_interval);
        drop(node);
        let _ = clock.timeout(interval, is_back.notified()).await;
    }
}
