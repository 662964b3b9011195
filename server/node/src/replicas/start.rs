//! Starts the replicas of logs and coordinators. Each has a task that lasts until it stops, so that
//! they start in parallel.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quipu_protocol::{LogId, Writers, point};
use quipu_raft::group::{self, Group, StartError, StopReason};
use quipu_raft::machine::{Machine, Shared};
use quipu_state::catalog::{Catalog, CatalogLog, GroupKind, Place};
use quipu_state::coordinator::CoordinatorReplica;
use quipu_state::log::{IssuedProducers, LogOptions, LogReplica, ProducerBounds};
use quipu_storage::journal::{Journal, ReplicaKey};

use super::{Cause, Replicas};
use crate::table::{RunState, SleepId};

/// A new log elects its leader at once while fewer replicas than this are awake on its first node. Otherwise it sleeps
/// until its first use.
const MAX_AWAKE_FOR_NEW_LOGS: usize = 64;

impl Replicas {
    /// Saves newer states for the logs that were busy when the node crashed. Each of them would otherwise read its
    /// recent entries one at a time. Must complete before the first replica is [added](Self::add).
    pub(crate) async fn reapply_after_crash(&self) {
        let journal = self.context.journal();
        let mut replicas = Vec::new();
        for key in journal.interleaved_replicas(self.context.config().sleep.max_awake_logs) {
            let Some(log) = self.catalog.log(key.group) else { continue };
            let is_assigned = log.replica_on(self.context.config().node) == Some(key.replica);
            if is_assigned && log.kind != GroupKind::Coordinator && journal.damage(key).is_none() {
                replicas.push((key, self.context.blank_log(&log)));
            }
        }
        let logs = Shared::reapply_together(replicas, journal, self.context.kv()).await;
        if logs > 0 {
            point!("entries-reapplied-together");
            tracing::info!(logs, "the entries since the last saved states were applied again");
        }
    }

    /// Adds a replica that the catalog assigns to this node. Most replicas begin asleep.
    ///
    /// 1. The replica is marked as absent if it joins its group, or may have missed entries.
    /// 2. A damaged replica fails at once.
    /// 3. A replica starts if it never sleeps, or if it is to elect the first leader of a new log.
    pub(crate) fn add(self: &Arc<Self>, key: ReplicaKey) {
        let Some(log) = self.catalog.log(key.group) else { return };
        let stored_log = self.context.journal().replica(key);
        let damage = self.context.journal().damage(key);
        let founder_position = log.founders.iter().position(|place| place.replica == key.replica);
        let is_new = founder_position == Some(0) && stored_log.is_none() && self.context.progress().is_ready();
        // A partition waits for its first use, because a topic can have many that are never used.
        let elects_first_leader = is_new && !self.is_partition(key.group);
        let may_have_missed = !self.context.progress().has_caught_up();
        let mut logs = self.table.lock();
        if logs.get(key.group).is_some() {
            // The log's previous replica on this node has not been removed yet.
            return;
        }
        if founder_position.is_none() && !log.is_arriving_at(self.context.config().node) {
            logs.mark_joining(key.group);
        }
        if may_have_missed {
            logs.mark_returning(key.group);
        }
        if let Some(damage) = damage {
            return logs.set(key, RunState::Failed { reason: StartError::Damaged(damage).to_string(), damaged: true });
        }
        let cause = if log.kind == GroupKind::Coordinator || self.context.config().sleep.after.is_none() {
            Cause::NeverSleeps
        } else if elects_first_leader && logs.active().len() < MAX_AWAKE_FOR_NEW_LOGS {
            Cause::Request { permit: None }
        } else {
            // A replica that was interrupted with uncommitted entries is checked before all others.
            let was_busy = stored_log.is_some_and(|stored_log| stored_log.committed != stored_log.last);
            let check_at = if was_busy { Duration::ZERO } else { self.context.clock().monotonic() };
            if let Some(sleeper) = logs.set_asleep(key, check_at) {
                sleeper.was_interrupted = was_busy;
            }
            drop(logs);
            return self.comparisons.compare_later(key.group);
        };
        logs.set(key, RunState::Starting);
        drop(logs);
        self.context.spawn("replica", Arc::clone(self).run_replica(key, cause, None));
    }

    /// True if `log` belongs to a topic that is more than a plain log.
    fn is_partition(&self, log: LogId) -> bool {
        let topic = self.catalog.view(|catalog| catalog.topic_of(log)).flatten();
        topic.is_some_and(|(topic, _)| !topic.is_plain_log)
    }

    /// Starts a sleeping replica, unless `sleep` has ended.
    pub(super) fn wake(self: &Arc<Self>, key: ReplicaKey, sleep: SleepId, cause: Cause) {
        let mut logs = self.table.lock();
        if logs.still_sleeps(key.group, sleep) {
            let now = self.context.clock().monotonic();
            let slept = logs.sleeper(key.group).and_then(|sleeper| Some(now.saturating_sub(sleeper.since?)));
            logs.set(key, RunState::Starting);
            drop(logs);
            self.wake_ups.fetch_add(1, Ordering::Relaxed);
            self.context.spawn("replica", Arc::clone(self).run_replica(key, cause, slept));
        }
    }

    /// Starts a replica, and marks it as failed if the start fails or if it later stops by itself. `slept` is the
    /// length of the sleep that has just ended, if that is known.
    async fn run_replica(self: Arc<Self>, key: ReplicaKey, cause: Cause, slept: Option<Duration>) {
        let (Some(catalog), Some(log)) = (self.catalog.replica(), self.catalog.log(key.group)) else {
            // The log was deleted, or the node ends.
            self.table.lock().remove(key.group);
            return self.reconcile_queue.push(key.group);
        };
        let failed = |reason| RunState::Failed { reason, damaged: self.context.journal().damage(key).is_some() };
        match self.run_until_stopped(&catalog, key, &log, cause, slept).await {
            Ok(StopReason::Shutdown) => {}
            Ok(reason) => {
                let failed = failed(reason.to_string());
                let mut logs = self.table.lock();
                let has_stopped = match logs.state(key) {
                    Some(RunState::Running(replica)) => replica.group().is_stopped(),
                    Some(RunState::Coordinator(replica)) => replica.group().is_stopped(),
                    _ => false,
                };
                if has_stopped {
                    self.context.peers().registry().remove(key.group, key.replica);
                    logs.set(key, failed);
                }
            }
            Err(error) => {
                tracing::error!(log = key.group.get(), replica = key.replica.get(), %error, "replica cannot be started");
                let failed = failed(error.to_string());
                self.table.lock().set(key, failed);
            }
        }
    }

    /// Runs a replica, and returns the reason for which it has stopped.
    ///
    /// 1. A founder writes its group's first entry.
    /// 2. The group is started, and published to peers and clients.
    /// 3. A replica that never sleeps takes its first role. Any other one runs until it is idle.
    async fn run_until_stopped(
        self: &Arc<Self>,
        catalog: &Group<Catalog>,
        key: ReplicaKey,
        log: &CatalogLog,
        cause: Cause,
        slept: Option<Duration>,
    ) -> Result<StopReason, StartError> {
        let role = prepare_start(self.context.journal(), key, &log.founders).await?;
        // The starts are boxed, because their futures are large and this future lives as long as the replica.
        if log.kind == GroupKind::Coordinator {
            let stamps = self.context.peers().clock().clone();
            let level = self.context.level().clone();
            let resources = self.context.resources(key);
            let replica = Box::pin(CoordinatorReplica::start(resources, catalog.clone(), stamps, level)).await?;
            self.leadership.watch_leaders(replica.group(), None);
            self.publish(replica.group(), RunState::Coordinator(replica.clone()));
            role.take(replica.group()).await;
            return Ok(replica.group().stopped().await);
        }
        let replica = Box::pin(self.start_log(catalog, key, log)).await?;
        let group = replica.group();
        replica.activity().set_last_sleep(slept, replica.range().end());
        self.leadership.watch_leaders(group, self.catalog.last_leader(key, log).map(|place| place.node));
        if matches!(cause, Cause::Request { .. }) {
            replica.activity().touch();
            // Requests wait for the election, instead of being sent to the last leader.
            group.on_leader_lost(group.status().term);
        }
        self.publish(group, RunState::Running(replica.clone()));
        // The log may have been altered during the start.
        if let Some(log) = self.catalog.log(key.group) {
            replica.follow(log.config);
        }
        if matches!(cause, Cause::NeverSleeps) {
            role.take(group).await;
        } else {
            tokio::select! {
                biased;
                _ = group.stopped() => {}
                () = self.run_until_idle(&replica, cause) => {}
            }
        }
        Ok(group.stopped().await)
    }

    /// Makes a started replica available to peers and clients.
    fn publish<M: Machine>(&self, group: &Group<M>, state: RunState) {
        let key = group.key();
        point!("replica-started");
        let mut logs = self.table.lock();
        // The node may have ended.
        if logs.state(key).is_some() {
            self.context.peers().registry().insert(key.group, key.replica, Arc::new(group.clone()));
            logs.set(key, state);
        }
    }

    /// Starts the Raft group of a log, with the log's configuration and this node's shared resources.
    async fn start_log(
        self: &Arc<Self>,
        catalog: &Group<Catalog>,
        key: ReplicaKey,
        log: &CatalogLog,
    ) -> Result<LogReplica, StartError> {
        // The clocks of the catalog's leader and of this node may each differ by the allowed skew.
        let skew =
            i64::try_from(self.context.config().max_clock_skew.as_millis()).unwrap_or(i64::MAX).saturating_mul(2);
        let producers = catalog.clone();
        let issued_producers = IssuedProducers::new(move |now| {
            producers.view(|catalog| {
                let next = catalog.next_producer();
                let unissued = catalog.unissued_producer(now, skew);
                ProducerBounds { next, unissued }
            })
        });
        let options = LogOptions {
            settings: log.config,
            archives: self.archives.access(),
            exclusive: log.config.writers == Writers::Exclusive,
            clock: Some(self.context.peers().clock().clone()),
            level: self.context.level().clone(),
            issued_producers: Some(issued_producers),
            rounds: Some(self.rounds.clone()),
            peer_space: Some(self.context.peers().space().clone()),
            ..self.context.config().log.clone()
        };
        let mut resources = self.context.resources(key);
        resources.network.set_newest(log.wanted.iter().map(|place| (place.node, place.replica)));
        let replica = LogReplica::start(resources, options).await?;
        if replica.archive().root().is_some() {
            self.chunks.follow(&replica);
        }
        Ok(replica)
    }

    /// Cancels the work that is left for the replica of `log`, which was removed from the table.
    pub(crate) fn forget(&self, log: LogId) {
        self.comparisons.cancel(log);
    }
}

/// First role of a replica after its start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FirstRole {
    /// The group's first founder, if it has never voted. It campaigns at once, unless there is
    /// a leader.
    Campaigning,
    /// Any other replica. It waits for a leader, or for its election timeout.
    Following,
}

impl FirstRole {
    /// Begins the role.
    pub(crate) async fn take<M: Machine>(self, group: &Group<M>) {
        if self == Self::Campaigning {
            group.campaign().await;
        }
    }
}

/// Prepares the start of a replica. For one of the `founders` of its group, makes the group's
/// first entry durable. A replica that replaced a founder is not one of them.
pub(crate) async fn prepare_start(
    journal: &Journal,
    key: ReplicaKey,
    founders: &[Place],
) -> Result<FirstRole, StartError> {
    let Some(position) = founders.iter().position(|place| place.replica == key.replica) else {
        return Ok(FirstRole::Following);
    };
    let members = founders.iter().map(|place| (place.replica, place.node)).collect();
    group::bootstrap(journal, key, &members).await?;
    let has_voted = journal.replica(key).is_some_and(|state| state.vote.is_some());
    Ok(if position == 0 && !has_voted { FirstRole::Campaigning } else { FirstRole::Following })
}
