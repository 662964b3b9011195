//! Ranges of logs for readers that poll thousands of them. Nothing here counts as use of a log.
//!
//! There are three ways to get a range, from the cheapest to the most reliable:
//! - The [local](Replicas::local_range) range is that of this node's replica, which may lag behind the leader.
//! - The [served](Replicas::served_range) range is the local one, but there is none if another node is known to lead.
//! - The [confirmed](Replicas::confirmed_range) range includes every acknowledged record. Only this one asks the peers.
//!
//! | the replica | may serve reads | its range is confirmed by |
//! |---|---|---|
//! | leads | yes | a barrier |
//! | sleeps | yes | a majority without newer entries; in doubt, a wake-up |
//! | follows | for readers in its zone, while it is [current](super::followers) | the next heartbeats of its leader |
//!
//! Invariant: The futures of this module hold no place in the queue of wake-ups. So a caller may stop polling them for
//! any time without blocking other logs, as a Kafka fetch session does between two requests.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quipu_protocol::{LogId, NodeId, point};
use quipu_state::catalog::CatalogLog;
use quipu_state::log::{Awaited, LogRange, LogReplica, LogView};
use quipu_storage::journal::ReplicaKey;
use tokio::sync::oneshot;

use super::{ReadFrom, Replicas, START_TIMEOUT};
use crate::leadership::LeadershipLoss;
use crate::table::{AssignedReplica, RunState, SleepId, SleepingRange};

/// Interval at which a waiting reader checks that this replica still has the newest records.
const CONFIRMATION_INTERVAL: Duration = Duration::from_secs(5);

/// Number of times that a replica may wake up or fall asleep during one confirmation.
const MAX_CHANGES: usize = 3;

/// The reason why a reader's wait for a change has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitEnd {
    /// The awaited record can be read, or the log has another range.
    Changed,
    /// This replica may lack the newest records. The reader has to confirm its range again, or ask another node.
    InDoubt,
}

impl Replicas {
    /// Range that includes everything that was acknowledged before the call. `None` if the reader has to
    /// ask another node, or again later.
    pub(crate) async fn confirmed_range(self: &Arc<Self>, log: LogId) -> Option<LogRange> {
        for _ in 0..=MAX_CHANGES {
            let here = self.steady_replica(log).await?;
            let key = ReplicaKey { group: log, replica: here.replica };
            match here.state {
                RunState::Running(replica) => {
                    replica.group().wait_for_leader().await;
                    if Box::pin(replica.group().barrier()).await.is_ok() {
                        return Some(replica.log_range());
                    }
                    // A further attempt is useful only if the barrier has failed because the replica has stopped, for
                    // example to fall asleep. A replica that still runs cannot confirm the range.
                    if runs(self.table.lock().get(log).as_ref(), &replica) {
                        return None;
                    }
                }
                RunState::Asleep(sleep) => match self.confirm_asleep(key, sleep).await {
                    Some(range) => return Some(range),
                    None => self.wake_detached(key, sleep).await?,
                },
                _ => return None,
            }
        }
        None
    }

    /// Range of the local replica, unless it follows another one and may not serve the reader. Asks no other node.
    pub(crate) async fn served_range(&self, log: LogId, from: ReadFrom) -> Option<LogRange> {
        let here = self.table.lock().get(log)?;
        let leader = here.state.log().and_then(|replica| replica.group().watch_roles().leader());
        let follows = leader.is_some_and(|(_, node)| !self.context.is_me(node));
        if follows && (from == ReadFrom::Leader || !self.is_current(log)) {
            return None;
        }
        self.local_range(log).await
    }

    /// Range of the local replica, whatever its role.
    pub(crate) async fn local_range(&self, log: LogId) -> Option<LogRange> {
        let here = self.steady_replica(log).await?;
        match here.state {
            RunState::Running(replica) => Some(replica.log_range()),
            RunState::Asleep(sleep) => {
                Some(self.sleeping_range(ReplicaKey { group: log, replica: here.replica }, sleep).await?.offsets)
            }
            _ => None,
        }
    }

    /// Waits until the `awaited` condition is met here, or this replica may lack the newest records. The wait continues
    /// when the replica falls asleep or wakes up.
    pub(crate) async fn wait_for_change(&self, log: LogId, awaited: Awaited, from: ReadFrom) -> WaitEnd {
        loop {
            let Some(here) = self.steady_replica(log).await else { return WaitEnd::InDoubt };
            let key = ReplicaKey { group: log, replica: here.replica };
            let end = match here.state {
                RunState::Running(replica) => Box::pin(self.wait_while_running(&replica, awaited, from)).await,
                RunState::Asleep(sleep) => self.wait_while_asleep(key, sleep, awaited).await,
                _ => Some(WaitEnd::InDoubt),
            };
            if let Some(end) = end {
                return end;
            }
        }
    }

    /// Waits at a running replica. Returns `None` if it stops first.
    async fn wait_while_running(&self, replica: &LogReplica, awaited: Awaited, from: ReadFrom) -> Option<WaitEnd> {
        let group = replica.group();
        let loss = async {
            let loss = self.leadership.wait_for_loss(group).await;
            if loss == LeadershipLoss::Stopped || from == ReadFrom::Leader {
                return loss;
            }
            tokio::select! {
                biased;
                _ = group.stopped() => LeadershipLoss::Stopped,
                () = self.wait_until_outdated(replica) => loss,
            }
        };
        // The wait ends if the awaited condition is met, or if this replica may no longer serve. If it stops instead,
        // the futures return an `Err` and `LeadershipLoss::Stopped`. These match no pattern, which disables their
        // branches, so `else` runs once both futures have seen the stop.
        tokio::select! {
            biased;
            Ok(()) = replica.wait_for(awaited) => return Some(WaitEnd::Changed),
            LeadershipLoss::Replaced = loss => return Some(WaitEnd::InDoubt),
            else => {}
        }
        // The table shows the stop a moment later.
        self.table.wait_for(group.key().group, |here| (!runs(here.as_ref(), replica)).then_some(())).await;
        None
    }

    /// Waits at a sleeping replica. Returns `None` if `sleep` ends first. Meanwhile the peers have to confirm at intervals
    /// that they have no newer entries.
    async fn wait_while_asleep(&self, key: ReplicaKey, sleep: SleepId, awaited: Awaited) -> Option<WaitEnd> {
        let clock = self.context.clock();
        let mut known = self.sleeping_range(key, sleep).await.map(|range| range.offsets);
        while let Some(range) = known {
            if awaited.is_met_by(range) {
                return Some(WaitEnd::Changed);
            }
            // `wait_for` releases the lock of the table before it calls the closure, which may therefore take it.
            let has_woken =
                self.table.wait_for(key.group, |_| (!self.table.lock().still_sleeps(key.group, sleep)).then_some(()));
            // The checks are aligned to multiples of the interval. So all readers ask at the same moments, and share
            // their requests.
            let into_interval = clock.monotonic().as_millis() % CONFIRMATION_INTERVAL.as_millis();
            let until_check =
                CONFIRMATION_INTERVAL - Duration::from_millis(into_interval.try_into().unwrap_or_default());
            if clock.timeout(until_check, has_woken).await.is_ok() {
                return None;
            }
            known = self.confirm_asleep(key, sleep).await;
        }
        Some(WaitEnd::InDoubt)
    }

    /// Returns the range of a sleeping replica if a majority has no newer entries.
    async fn confirm_asleep(&self, key: ReplicaKey, sleep: SleepId) -> Option<LogRange> {
        let range = self.sleeping_range(key, sleep).await.filter(|range| range.is_confirmable)?;
        self.comparisons.hurry();
        let is_newest = self.comparisons.is_newest(key.group).await;
        // The peers may have been asked about the entries of a later sleep.
        if !is_newest || !self.table.lock().still_sleeps(key.group, sleep) {
            return None;
        }
        point!("range-confirmed-asleep");
        Some(range.offsets)
    }

    /// Wakes the log in a task of its own, so that a caller that is not polled holds no place in the queue of wake-ups.
    /// Returns `None` if the wake-up has waited too long for its turn.
    async fn wake_detached(self: &Arc<Self>, key: ReplicaKey, sleep: SleepId) -> Option<()> {
        let replicas = Arc::clone(self);
        let (sender, woken) = oneshot::channel();
        self.context.spawn("wake-for-reader", async move {
            let _ = sender.send(replicas.wake_in_turn(key, sleep, None).await.ok());
        });
        woken.await.ok()?
    }

    /// Returns the range from the table, or else from the replica's saved state. `None` if `sleep` has ended.
    async fn sleeping_range(&self, key: ReplicaKey, sleep: SleepId) -> Option<SleepingRange> {
        let known = self.table.lock().sleeper(key.group)?.range;
        let range = match known {
            Some(range) => range,
            None => self.range_of(&Box::pin(self.sleeping_view(key, sleep)).await?, &self.catalog.log(key.group)?),
        };
        let mut logs = self.table.lock();
        if !logs.still_sleeps(key.group, sleep) {
            return None;
        }
        logs.sleeper(key.group)?.range = Some(range);
        Some(range)
    }

    /// Derives the range of a sleeping replica from its `view`, and whether peers can confirm it without a wake-up.
    pub(super) fn range_of(&self, view: &LogView, log: &CatalogLog) -> SleepingRange {
        let key = view.key();
        let membership = view.membership();
        let nodes: BTreeSet<NodeId> = log.wanted.iter().map(|place| place.node).collect();
        let is_confirmable = match self.context.last_entry(key) {
            // The log has never been used.
            None => log.founders.iter().any(|place| place.replica == key.replica),
            last => {
                view.applied() == last
                    && membership.is_settled_voter(key.replica)
                    && nodes == membership.replicas.into_values().collect()
            }
        };
        SleepingRange { offsets: view.log_range(), is_confirmable }
    }

    /// Returns the local replica of `log`, once it neither starts nor stops. The replica of a new log may take a moment
    /// to appear. `None` if the catalog assigns none to this node, or after [`START_TIMEOUT`].
    async fn steady_replica(&self, log: LogId) -> Option<AssignedReplica> {
        let unchanging = |here: Option<AssignedReplica>| here.filter(|here| !here.state.is_changing());
        if let Some(here) = unchanging(self.table.lock().get(log)) {
            return Some(here);
        }
        self.catalog.log(log)?.replica_on(self.context.config().node)?;
        Box::pin(self.context.clock().timeout(START_TIMEOUT, self.table.wait_for(log, unchanging))).await.ok()
    }
}

/// Returns true if the table's row `here` holds this very run of `replica`.
fn runs(here: Option<&AssignedReplica>, replica: &LogReplica) -> bool {
    here.and_then(|here| here.state.log()).is_some_and(|running| running.is(replica))
}
