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
//! until the log has a leader. The number of [permits](super::election_permits) follows the cluster's speed.
//!
//! A wake-up by a peer's message does not wait, because its sender has a permit or leads. Only the
//! number of such starts is limited. Beyond it the message is refused, and its sender repeats it.

use std::sync::Arc;
use std::time::Duration;

use quipu_protocol::point;
use quipu_raft::gauge::Gauge;
use quipu_storage::journal::ReplicaKey;
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};

use super::election_permits::ElectionPermits;
use super::{Cause, Replicas};
use crate::config::NodeConfig;
use crate::table::{RunState, SleepId};

/// Longest wait of a request for its turn. A client's attempt lasts 5 s.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(2);

/// Largest number of replicas that are being started for messages of peers.
const MAX_STARTS_BY_MESSAGE: usize = 64;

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
    requests: Arc<ElectionPermits>,
    /// Permits for wake-ups that messages of peers cause.
    messages: Arc<Semaphore>,
}

impl WakeAdmission {
    pub(crate) fn new(config: &NodeConfig) -> Self {
        Self {
            common_lane: WakeLane::default(),
            door: Mutex::default(),
            requests: ElectionPermits::new(config.sleep.concurrent_wake_ups),
            messages: Arc::new(Semaphore::new(MAX_STARTS_BY_MESSAGE)),
        }
    }

    /// Permit to start a replica for a message; `None` at the limit.
    pub(super) fn admit_message(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.messages).try_acquire_owned().ok()
    }

    pub(crate) fn gauges(&self) -> [Gauge; 2] {
        let gauge = |name, available: usize, bound: usize| Gauge {
            name,
            value: bound.saturating_sub(available) as u64,
            bound: bound as u64,
        };
        [
            gauge("wake-ups-by-request", self.requests.available(), self.requests.allowed()),
            gauge("wake-ups-by-message", self.messages.available_permits(), MAX_STARTS_BY_MESSAGE),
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
            if requests.available() == 0 {
                point!("wake-up-postponed");
            }
            let permit = requests.acquire().await;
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
