//! Transfers leadership to other nodes while this node's disk completes no writes.
//!
//! A disk may hang without an error, for example because of a lost volume or a frozen file
//! system. Groups do not need this node as a follower. But a leader's own disk is part of every
//! append: its queue fills up, and its logs refuse appends until the disk is back.
//!
//! ```text
//!   stalled for 2 s ─▶ transfer all leadership, start no elections, refuse appends,
//!                      end the reads that wait
//!   a write completes ─▶ back to normal
//! ```

use std::sync::Arc;

use quipu_protocol::point;
use quipu_storage::journal::CHECK_PROGRESS_EVERY;

use super::Leadership;

impl Leadership {
    /// Watches the disk while the node runs.
    pub(crate) async fn watch_disk(self: Arc<Self>) {
        let clock = self.context.clock();
        let mut was_stalled = false;
        loop {
            let is_stalled = self.context.journal().check_progress(clock.monotonic()).is_some();
            if is_stalled && !was_stalled {
                self.on_disk_stalled();
            } else if !is_stalled && was_stalled {
                self.on_disk_resumed();
            }
            was_stalled = is_stalled;
            clock.sleep(CHECK_PROGRESS_EVERY).await;
        }
    }

    fn on_disk_stalled(self: &Arc<Self>) {
        self.stand_for_elections(false);
        self.is_stalled.send_replace(true);
        point!("disk-stalled");
        tracing::error!(
            node = self.context.config().node.get(),
            "the disk completes no writes; other nodes lead until it does"
        );
        let leadership = Arc::clone(self);
        self.context.spawn("disk-hand-over", async move { leadership.hand_over().await });
    }

    fn on_disk_resumed(&self) {
        self.stand_for_elections(true);
        self.is_stalled.send_replace(false);
        tracing::info!(node = self.context.config().node.get(), "the disk completes writes again");
    }

    /// Completes once the disk is stalled, and still is half a second later. Requests that have not
    /// ended by then are better served by another node. Never completes in a cluster of one node.
    pub async fn disk_hangs(&self) {
        let mut is_stalled = self.is_stalled.subscribe();
        loop {
            // `self` owns the sender.
            drop(is_stalled.wait_for(|is_stalled| *is_stalled).await);
            self.context.clock().sleep(CHECK_PROGRESS_EVERY).await;
            if *is_stalled.borrow() && !self.context.peers().others().is_empty() {
                return;
            }
        }
    }

    /// Allows or forbids all running replicas to start elections.
    fn stand_for_elections(&self, stands: bool) {
        for (_, local) in self.context.peers().registry().all() {
            local.endpoint.stand_for_elections(stands);
        }
    }
}
