//! Limits the wake-ups that run at a time, so that each one ends.
//!
//! ```text
//!   requests of one connection ─▶ lane ─┐
//!   requests of another one ────▶ lane ─┼▶ door ─▶ a permit ─▶ a place among the awake ─▶ wake
//!   all other requests ─────────▶ lane ─┘
//! ```
//!
//! A *lane* is the queue of one client connection. The *door* is a lock for which the first requests of all lanes
//! compete. So lanes take turns: a client that needs 10,000 logs delays another client by one wake-up. The permit lasts
//! until the log has a leader.
//!
//! The number of permits follows the cluster's speed. Each wake-up that outlasts the shortest election
//! timeout removes one, and each other one restores one. Otherwise a node with little CPU time would
//! run so many elections at once that their votes came too late. Likewise, each wake-up for background work that
//! finds no leader within the longest election timeout reserves one of the permits for such work, and each other one
//! frees one.
//!
//! A wake-up by a peer's message does not wait, because its sender has a permit or leads. Only the
//! number of such starts is limited. Beyond it the message is refused, and its sender repeats it.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use quipu_protocol::point;
use quipu_raft::gauge::Gauge;
use quipu_storage::journal::ReplicaKey;
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};

use super::{Cause, Replicas};
use crate::config::NodeConfig;
use crate::table::{RunState, SleepId};

/// Longest wait of a request for its turn. A client's attempt lasts 5 s.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(2);

/// Largest number of replicas that are being started for messages of peers.
const MAX_STARTS_BY_MESSAGE: usize = 64;

/// Number of permits that remain however slow wake-ups are. It is two, because a log without a majority may block one.
const MIN_PERMITS: usize = 2;

/// Queue of one client's requests for sleeping logs. Queues take turns. Clones are the same queue.
#[derive(Clone, Debug, Default)]
pub struct WakeLane(Arc<Mutex<()>>);

/// A request has waited too long for its turn.
pub(crate) struct QueueTimeout;

/// The queues and permits of wake-ups.
pub(super) struct WakeAdmission {
    /// The lane of requests that have none of their own.
    common_lane: WakeLane,
    /// Held by the one request that waits for a permit.
    door: Mutex<()>,
    /// Permits for wake-ups that clients request.
    requests: Arc<Semaphore>,
    /// Permits that were removed from `requests`. Invariant: `withheld <= max_withheld`.
    withheld: AtomicUsize,
    max_withheld: usize,
    /// Permits for wake-ups that messages of peers cause.
    messages: Arc<Semaphore>,
    /// Permits for background work that have to stay unused. Invariant: `background_reserve <= max_background_reserve`.
    background_reserve: AtomicUsize,
    max_background_reserve: usize,
}

impl WakeAdmission {
    pub(crate) fn new(config: &NodeConfig) -> Self {
        Self {
            common_lane: WakeLane::default(),
            door: Mutex::default(),
            requests: Arc::new(Semaphore::new(config.sleep.concurrent_wake_ups)),
            withheld: AtomicUsize::new(0),
            max_withheld: config.sleep.concurrent_wake_ups.saturating_sub(MIN_PERMITS),
            messages: Arc::new(Semaphore::new(MAX_STARTS_BY_MESSAGE)),
            background_reserve: AtomicUsize::new(0),
            max_background_reserve: config.sleep.background_wake_ups.saturating_sub(MIN_PERMITS),
        }
    }

    /// Returns the number of permits for background work that have to stay unused, because elections have failed.
    pub(super) fn background_reserve(&self) -> usize {
        self.background_reserve.load(Ordering::Relaxed)
    }

    /// Adapts the reserve to a log that was woken for background work, and `has_found_leader` in time or not.
    pub(super) fn note_background_election(&self, has_found_leader: bool) {
        let adapt = |reserve: usize| {
            if has_found_leader { reserve.saturating_sub(1) } else { self.max_background_reserve.min(reserve + 1) }
        };
        self.background_reserve.update(Ordering::Relaxed, Ordering::Relaxed, adapt);
    }

    /// Ends a wake-up that took too long. Withholds its permit, unless only [`MIN_PERMITS`] are left.
    pub(super) fn end_slow(&self, permit: OwnedSemaphorePermit) {
        let one_more = |withheld| (withheld < self.max_withheld).then_some(withheld + 1);
        if self.withheld.try_update(Ordering::Relaxed, Ordering::Relaxed, one_more).is_ok() {
            permit.forget();
        }
    }

    /// Ends a wake-up that was fast enough. Releases its permit, and one withheld permit if there is any.
    pub(super) fn end_in_time(&self, permit: OwnedSemaphorePermit) {
        if self.withheld.try_update(Ordering::Relaxed, Ordering::Relaxed, |withheld| withheld.checked_sub(1)).is_ok() {
            self.requests.add_permits(1);
        }
        drop(permit);
    }

    /// Permit to start a replica for a message; `None` at the limit.
    pub(super) fn admit_message(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.messages).try_acquire_owned().ok()
    }

    pub(crate) fn gauges(&self, config: &NodeConfig) -> [Gauge; 2] {
        let allowed = config.sleep.concurrent_wake_ups - self.withheld.load(Ordering::Relaxed);
        let gauge = |name, permits: &Semaphore, bound: usize| Gauge {
            name,
            value: bound.saturating_sub(permits.available_permits()) as u64,
            bound: bound as u64,
        };
        [
            gauge("wake-ups-by-request", &self.requests, allowed),
            gauge("wake-ups-by-message", &self.messages, MAX_STARTS_BY_MESSAGE),
        ]
    }
}

impl Replicas {
    /// Wakes `key` for a request once it is the turn of `lane`. Returns earlier if `sleep` ends for
    /// another reason.
    pub(super) async fn wake_in_turn(
        self: &Arc<Self>,
        key: ReplicaKey,
        sleep: SleepId,
        lane: Option<&WakeLane>,
    ) -> Result<(), QueueTimeout> {
        let has_ended = self.table.wait_for(key.group, |here| {
            let still_sleeps =
                matches!(here.map(|here| here.state), Some(RunState::Asleep(current)) if current == sleep);
            (!still_sleeps).then_some(())
        });
        let turn = async {
            let WakeAdmission { common_lane, door, requests, .. } = &self.wake_admission;
            let _lane = lane.unwrap_or(common_lane).0.lock().await;
            let _door = door.lock().await;
            if requests.available_permits() == 0 {
                point!("wake-up-postponed");
            }
            let permit = Arc::clone(requests).acquire_owned().await.expect("the semaphore is never closed");
            self.wait_for_place().await;
            point!("woken-by-request");
            self.wake(key, sleep, Cause::Request { permit: Some(permit) });
        };
        let woken = async {
            tokio::select! {
                biased;
                () = has_ended => {}
                () = turn => {}
            }
        };
        self.context.clock().timeout(QUEUE_TIMEOUT, woken).await.map_err(|_| QueueTimeout)
    }

    /// Waits until fewer replicas than the limit are awake, for at most one heartbeat interval. At the
    /// limit, every unused log falls asleep. Logs in constant use stay, and must not keep all
    /// others asleep.
    async fn wait_for_place(&self) {
        let place = self.table.wait_for_fewer_active(self.context.config().sleep.max_awake_logs);
        let _ = self.context.clock().timeout(self.context.config().group.heartbeat, place).await;
    }
}

#[cfg(test)]
mod tests {
    use quipu_protocol::NodeId;

    use super::*;

    #[test]
    fn permits_shrink_with_slow_wake_ups_and_return_with_fast_ones() {
        let admission = WakeAdmission::new(&NodeConfig::new(NodeId::new(1), "node:1"));
        let after = |count: usize, end: fn(&WakeAdmission, OwnedSemaphorePermit)| {
            let permit = || Arc::clone(&admission.requests).try_acquire_owned().expect("some remain");
            (0..count).for_each(|_| end(&admission, permit()));
            admission.requests.available_permits()
        };
        assert_eq!([after(4, WakeAdmission::end_slow), after(100, WakeAdmission::end_slow)], [12, MIN_PERMITS]);
        assert_eq!([after(3, WakeAdmission::end_in_time), after(100, WakeAdmission::end_in_time)], [5, 16]);
    }

    #[test]
    fn background_reserve_grows_with_failed_elections_and_always_leaves_permits() {
        let admission = WakeAdmission::new(&NodeConfig::new(NodeId::new(1), "node:1"));
        let after = |count: usize, has_found_leader: bool| {
            (0..count).for_each(|_| admission.note_background_election(has_found_leader));
            admission.background_reserve()
        };
        assert_eq!([after(4, false), after(100, false)], [4, NodeConfig::BACKGROUND_WAKE_UPS - MIN_PERMITS]);
        assert_eq!([after(60, true), after(100, true)], [2, 0]);
    }
}
