//! Requests that wait at a running replica: for a leader, for records, or for jobs.

use std::sync::Arc;
use std::time::Duration;

use quipu_protocol::Offset;
use quipu_raft::group::{BarrierError, StopReason};

use super::{Awaited, Inner, Isolation, LogReplica, LogView};

/// Time within which a client retries a request that found no leader or no space. The SDK waits up to 500 ms.
const RETRY_WAIT: Duration = Duration::from_secs(2);

impl LogReplica {
    /// Holds a request during an election, for at most 250 ms. The log stays awake for the request,
    /// or for its retry: otherwise each retry would meet another election.
    pub async fn wait_for_leader(&self) {
        let Inner { group, activity, .. } = &*self.inner;
        let _awake = activity.keep_awake();
        let has_leader = group.wait_for_leader().await;
        // A request that fails now will be retried, so the log stays awake for it. That includes a full disk, where an
        // election for each retry would use up the space that garbage collection needs.
        let is_served = has_leader && self.space_shortage().is_none();
        activity.expect_request(if is_served { Duration::ZERO } else { RETRY_WAIT });
    }

    /// Holds a request until the election after a wake-up has ended, at most until `limit` after that wake-up.
    pub async fn wait_for_first_leader(&self, limit: Duration) {
        let Inner { group, activity, environment, .. } = &*self.inner;
        if let Some(left) = (activity.started() + limit).checked_sub(environment.clock.monotonic()) {
            let _awake = activity.keep_awake();
            let _ = environment.clock.timeout(left, group.leader_known()).await;
        }
    }

    /// Waits until the record at `offset` can be read here. Fails once this replica has stopped.
    pub async fn wait_past(&self, offset: Offset) -> Result<(), StopReason> {
        self.wait_for(Awaited { offset, isolation: Isolation::Committed, known_range: None }).await
    }

    /// Waits until `is_ready` returns true for the applied state. Does not keep the log awake.
    ///
    /// # Errors
    /// Once this replica does not lead, or has stopped.
    pub async fn wait_as_leader(&self, is_ready: &(dyn Fn(&LogView) -> bool + Sync)) -> Result<(), BarrierError> {
        let group = &self.inner.group;
        let mut applied = group.applied();
        let mut roles = group.watch_roles();
        loop {
            applied.mark_unchanged();
            if is_ready(self) {
                return Ok(());
            }
            if !group.leads() {
                group.wait_for_leader().await;
                if !group.leads() {
                    return Err(BarrierError::NotLeader { leader: group.status().leader });
                }
            }
            let is_running = tokio::select! {
                biased;
                changed = applied.changed() => changed.is_ok(),
                is_running = roles.changed() => is_running,
                _ = group.stopped() => false,
            };
            if !is_running {
                return Err(BarrierError::Stopped(group.stopped().await));
            }
        }
    }

    /// Number of readers that wait here for records behind an open transaction.
    pub fn held_up_readers(&self) -> usize {
        Arc::strong_count(&self.inner.held_up) - 1
    }

    /// Waits until the `awaited` record can be read here, or the log's range differs from a known one. Fails once this
    /// replica has stopped.
    pub async fn wait_for(&self, awaited: Awaited) -> Result<(), StopReason> {
        let _reader = self.inner.group.readers().wait();
        let mut applied = self.inner.group.applied();
        let stopped = self.inner.group.stopped();
        let mut stopped = std::pin::pin!(stopped);
        loop {
            applied.mark_unchanged();
            let range = self.log_range();
            if awaited.is_met_by(range) {
                return Ok(());
            }
            let _held_up = (range.end() > awaited.offset).then(|| Arc::clone(&self.inner.held_up));
            tokio::select! {
                biased;
                reason = &mut stopped => return Err(reason),
                changed = applied.changed() => changed.map_err(|_| StopReason::Panicked)?,
            }
        }
    }
}
