//! Keeps the journal's view of the free space up to date, and acts on it.
//!
//! ```text
//!   space is low ─► garbage collection continues; leaderships go to nodes with space
//!   space is back ─► a segment is prepared ─► the journal reports it ─► failed replicas start
//! ```
//!
//! Each check also frees the memory of the journal's readers that have stopped.
//!
//! A full node still stands for elections: if all nodes are full, one of them has to propose the trim.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;

use super::Replicas;
use super::restarts::Restarts;

/// Factor by which checks become more frequent while space is low. Each check continues the garbage collection.
const FASTER_WHILE_LOW: u32 = 5;

/// A journal is quiet if it gains less than a sixteenth of a segment in this time.
const QUIET_TIME: Duration = Duration::from_secs(5);

impl Replicas {
    /// Watches the space while the node runs.
    pub(crate) async fn watch_space(self: Arc<Self>) {
        let is_back = Arc::new(Notify::new());
        let hook = Arc::clone(&is_back);
        self.context.journal().set_space_hook(Box::new(move || hook.notify_one()));
        let mut was_low = false;
        let mut period_start = self.context.clock().monotonic();
        let mut written_bytes = 0;
        let mut restarts = Restarts::default();
        loop {
            // The space may have run out and come back since the last check.
            was_low |= self.context.journal().low_space().is_some();
            if let Err(error) = self.context.journal().check_space() {
                tracing::warn!(%error, "cannot read the free space of the file system");
            }
            let clock = self.context.clock();
            self.context.journal().expire_readers(clock.monotonic());
            if clock.monotonic() >= period_start + QUIET_TIME {
                let before = std::mem::replace(&mut written_bytes, self.context.journal().counters().payload_bytes);
                if written_bytes - before < self.context.config().storage.journal.segment_bytes / 16 {
                    self.context.journal().collect_quietly();
                }
                period_start = clock.monotonic();
            }
            let mut interval = self.context.config().storage.space_check_interval;
            if self.context.journal().low_space().is_some() {
                // Only a running replica learns of the trim that frees its space.
                restarts.run(&self, false).await;
                // The transfers continue without this task.
                let _ = clock.timeout(interval, self.leadership.hand_over_to_nodes_with_space()).await;
                was_low = true;
                interval /= FASTER_WHILE_LOW;
            } else {
                // Replicas whose entries are not durable yet are retried with the next check.
                let all_started = restarts.run(&self, was_low).await;
                if all_started {
                    was_low = false;
                }
            }
            let _ = clock.timeout(interval, is_back.notified()).await;
        }
    }
}
