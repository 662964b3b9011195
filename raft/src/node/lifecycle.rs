//! Life cycle of a node, from its start to its end.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::{join, join_all};
use futures_util::{FutureExt, StreamExt as _, stream};
use quipu_protocol::peer::catalog_reply::Outcome;
use quipu_protocol::peer::refusal::Reason;
use quipu_protocol::{LogId, NodeId, ReplicaId};
use quipu_storage::journal::ReplicaKey;
use tokio::sync::{Notify, oneshot};

use super::inner::POISONED;
use super::{
    Fatal, Inner, absences, beat, bootstrap, checkpoints, disk_watch, errors, failover, reconcile, repair,
    replica_start, scrub, sleep, space_watch,
};
use crate::catalog::{self, Catalog, Place};
use crate::group::{Group, Role, StartError, StopReason};
use crate::peers::{GroupNetwork, LocalReplica};

/// Time without activity after which the journal is marked idle.
const IDLE: Duration = Duration::from_millis(10);

/// Pause before a failed registration is repeated.
const REGISTER_RETRY_DELAY: Duration = Duration::from_millis(500);

/// Pause before the catalog's replica is started again after an error of the metadata store.
const START_RETRY_DELAY: Duration = Duration::from_millis(500);

/// Shortest time between two saves of the commits that peers report.
const SAVE_COMMITS_INTERVAL: Duration = Duration::from_secs(1);

/// Longest time for a transfer of leadership.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(3);
/// Interval between two checks that leadership was transferred.
const HAND_OVER_CHECK_INTERVAL: Duration = Duration::from_millis(10);

impl Inner {
    /// Starts the tasks of the node.
    pub(super) fn spawn_tasks(self: &Arc<Self>) {
        self.watch_journal();
        self.spawn("peer-commits", Arc::clone(self).save_peer_commits());
        self.spawn("heartbeats", beat::run(Arc::clone(self)));
        self.spawn("disk-watch", disk_watch::run(Arc::downgrade(self)));
        self.spawn("space", space_watch::run(Arc::downgrade(self)));
        self.spawn("scrub", scrub::run(self.journal.clone(), Arc::clone(&self.environment.clock), &self.config));
        let node = Arc::clone(self);
        self.spawn("node", async move {
            if let Err(fatal) = node.run().await {
                node.fail(fatal);
            }
        });
    }

    async fn run(self: &Arc<Self>) -> Result<(), Fatal> {
        bootstrap::check_not_refused(self)?;
        bootstrap::find_cluster(self).await?;
        bootstrap::check_peer_clusters(self).await?;
        self.check_disk().await?;
        self.start_catalog().await?;
        // Peers that have not answered yet may still belong to another cluster.
        let meeting = Arc::clone(self);
        self.spawn("meeting", async move {
            if let Err(fatal) = bootstrap::wait_for_peer(&meeting).await {
                meeting.fail(fatal);
            }
        });
        let registering = Arc::clone(self);
        self.spawn("registration", async move { registering.register().await });
        self.spawn("failover", failover::run(Arc::clone(self)));
        self.spawn("repair", repair::run(Arc::downgrade(self)));
        checkpoints::spawn_tasks(self);
        sleep::spawn_tasks(self);
        absences::spawn_task(self);
        reconcile::run(self).await;
        Ok(())
    }

    /// Asks the peers if this node's disk is an old copy, before any replica votes.
    async fn check_disk(self: &Arc<Self>) -> Result<(), Fatal> {
        let (silent, original) = match self.identity().boot_count {
            0 | 1 => (Vec::new(), None),
            _ => join(bootstrap::ask_peers(self), bootstrap::find_original(self)).await,
        };
        if let Some(address) = original {
            let node = self.config.node;
            let reason = format!(
                "node {node} is running at {address} on the data directory of which this one is a copy; stop that \
                 process before this directory is used"
            );
            return Err(Fatal::OldDisk { by: node, reason });
        }
        let refused = self.peers.disk_refused();
        if let Some((by, reason)) = refused.now_or_never() {
            quipu_protocol::point!("old-disk-refused");
            return Err(bootstrap::keep_refusal(self, by, reason));
        }
        let node = Arc::clone(self);
        self.spawn("silent-peers", async move { bootstrap::ask_silent_peers(&node, silent).await });
        let node = Arc::clone(self);
        self.spawn("disk-refused", async move {
            let (by, reason) = node.peers.disk_refused().await;
            node.fail(bootstrap::keep_refusal(&node, by, reason));
        });
        Ok(())
    }

    /// Saves the commits that peers report, so that an old copy of a peer's disk is noticed
    /// even after a restart of this node.
    async fn save_peer_commits(self: Arc<Self>) {
        let reported = self.peers.commits_reported();
        loop {
            reported.notified().await;
            for (disk, commit) in self.peers.unsaved_commits() {
                self.journal.save_peer_commit(disk, commit);
            }
            self.environment.clock.sleep(SAVE_COMMITS_INTERVAL).await;
        }
    }

    async fn start_catalog(self: &Arc<Self>) -> Result<(), Fatal> {
        let fatal = |error: &StartError| Fatal::Catalog { reason: errors::chain(error) };
        let identity = self.identity();
        let replica = ReplicaId::new(identity.catalog_replica);
        let key = ReplicaKey { group: LogId::CATALOG, replica };
        // A node that joined its cluster has no list of founders.
        let founders = identity.founders.iter().filter(|founder| founder.catalog_voter);
        let founders: Vec<Place> = founders
            .map(|it| Place { replica: ReplicaId::new(it.catalog_replica), node: NodeId::new(it.id) })
            .collect();
        let role = replica_start::prepare_start(&self.journal, key, &founders).await.map_err(|error| fatal(&error))?;
        if let Err(damage) = repair::before_start(self, key).await {
            return Err(fatal(&StartError::Damaged(damage)));
        }
        let group = loop {
            let network = GroupNetwork::new(Arc::clone(&self.peers), LogId::CATALOG, replica);
            let started = Group::start(
                key,
                Catalog::default(),
                self.journal.clone(),
                Arc::clone(&self.kv),
                &self.environment,
                network,
                self.config.group.clone(),
            );
            match started.await {
                Err(error) if error.is_transient() => {
                    tracing::warn!(%error, "the catalog's replica cannot start yet");
                    self.environment.clock.sleep(START_RETRY_DELAY).await;
                }
                started => break started.map_err(|error| fatal(&error))?,
            }
        };
        let stopped = group.stopped();
        let node = Arc::downgrade(self);
        self.spawn("catalog-watch", async move {
            let reason = stopped.await;
            if let Some(node) = node.upgrade().filter(|_| reason != StopReason::Shutdown) {
                node.fail(Fatal::Catalog { reason: reason.to_string() });
            }
        });
        self.peers.registry().insert(LogId::CATALOG, replica, Arc::new(group.clone()));
        role.take(&group).await;
        self.watch_leaders(&group, None);
        self.catalog.send_replace(Some(group));
        Ok(())
    }

    /// Registers this start in the catalog. Retries until that succeeds.
    async fn register(&self) {
        loop {
            match self.change(catalog::register(&self.peers.me())).await {
                Ok(Outcome::Joined(_)) => return,
                Ok(Outcome::Refusal(refusal)) if refusal.reason() == Reason::OlderDisk => {
                    quipu_protocol::point!("old-disk-refused");
                    return self.fail(Fatal::OldDisk { by: self.config.node, reason: refusal.message });
                }
                // The cluster does not exist in the catalog yet, or the catalog has no leader.
                Ok(_) | Err(_) => self.environment.clock.sleep(REGISTER_RETRY_DELAY).await,
            }
        }
    }

    /// Registers the node's callbacks in the journal.
    fn watch_journal(self: &Arc<Self>) {
        self.mark_when_idle();
        let node = Arc::downgrade(self);
        self.journal.set_failed_hook(Box::new(move |reason| {
            if let Some(node) = node.upgrade() {
                node.fail(Fatal::Journal { reason: reason.to_owned() });
            }
        }));
        let damage = Arc::clone(&self.damage);
        self.journal.set_damage_hook(Box::new(move || damage.notify_one()));
        let node = Arc::downgrade(self);
        self.journal.set_seal_hook(Box::new(move || save_states(&node)));
    }

    /// Marks the journal as idle after a pause. A busy journal wakes no task for that: the time
    /// of the last commit is checked once in [`IDLE`].
    fn mark_when_idle(self: &Arc<Self>) {
        let clock = Arc::clone(&self.environment.clock);
        let (active, last) = (Arc::new(Notify::new()), Arc::clone(&self.last_write));
        let (hook, noted, now) = (Arc::clone(&active), Arc::clone(&last), Arc::clone(&clock));
        self.journal.set_activity_hook(Box::new(move || {
            *noted.lock().expect(POISONED) = now.monotonic();
            hook.notify_one();
        }));
        let journal = self.journal.clone();
        self.spawn("idle-mark", async move {
            loop {
                active.notified().await;
                loop {
                    let left = (*last.lock().expect(POISONED) + IDLE).saturating_sub(clock.monotonic());
                    if left.is_zero() {
                        break;
                    }
                    clock.sleep(left).await;
                }
                journal.mark_idle();
            }
        });
    }

    pub(crate) fn fail(&self, fatal: Fatal) {
        tracing::error!(node = self.config.node.get(), reason = %fatal, "node cannot go on");
        self.progress.send_if_modified(|progress| {
            let first = progress.fatal.is_none();
            progress.fatal.get_or_insert(fatal);
            first
        });
    }

    /// Reports peers of another cluster while none of the node's own has answered; `None`
    /// withdraws the report. Each report is logged once.
    pub(crate) fn report_foreign_peers(&self, report: Option<String>) {
        let is_new = self.foreign_peers.send_if_modified(|known| {
            let is_new = *known != report;
            known.clone_from(&report);
            is_new
        });
        if let Some(report) = report.filter(|_| is_new) {
            tracing::error!(node = self.config.node.get(), "{report}");
        }
    }

    /// Marks the node as ready: it takes part in its cluster.
    pub(crate) fn become_ready(&self) {
        self.progress.send_if_modified(|progress| !std::mem::replace(&mut progress.ready, true));
    }

    pub(super) async fn ready(&self) -> Result<(), Fatal> {
        let mut progress = self.progress.subscribe();
        let reached = progress.wait_for(|progress| progress.ready || progress.fatal.is_some()).await;
        // The sender is in `self`, so it exists.
        let fatal = reached.ok().and_then(|progress| progress.fatal.clone());
        fatal.map_or(Ok(()), Err)
    }

    pub(super) async fn failed(&self) -> Fatal {
        let mut progress = self.progress.subscribe();
        loop {
            if let Some(fatal) = progress.borrow_and_update().fatal.clone() {
                return fatal;
            }
            if progress.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    pub(super) async fn hand_over(&self) {
        let hand_over = |(group, local): (LogId, LocalReplica)| async move {
            // A successor that does not answer must not use up the time of the other groups.
            let limit = self.config.group.election_min;
            let _ = self.environment.clock.timeout(limit, self.hand_over_one(group, &local)).await;
        };
        let handed =
            stream::iter(self.replicas_by_urgency()).for_each_concurrent(beat::MAX_ELECTIONS, hand_over).boxed();
        // A replica that does not take over in time will campaign after this node is gone.
        let _ = self.environment.clock.timeout(HAND_OVER_TIMEOUT, handed).await;
    }

    /// The running replicas, those of the catalog and the coordinators first.
    pub(super) fn replicas_by_urgency(&self) -> Vec<(LogId, LocalReplica)> {
        let (mut replicas, logs) = (self.peers.registry().all(), self.logs.lock());
        replicas.sort_by_cached_key(|(group, _)| logs.active().get(group).is_some_and(|it| it.state.log().is_some()));
        replicas
    }

    /// Transfers the leadership of a group to another replica if this one leads. Returns true
    /// if that succeeded.
    pub(super) async fn hand_over_one(&self, group: LogId, local: &LocalReplica) -> bool {
        let status = local.endpoint.status();
        let others = status.matched.iter().filter(|(id, _)| **id != local.replica);
        let others = others.filter(|(id, _)| status.membership.is_voter(**id));
        let Some((to, _)) = others.max_by_key(|(id, matched)| (self.is_ready_with_space(&status, **id), **matched))
        else {
            return false;
        };
        if status.role != Role::Leader {
            return false;
        }
        let handed = async {
            if let Err(why) = local.endpoint.hand_over(*to).await {
                tracing::warn!(group = group.get(), why, "leadership stays");
                return false;
            }
            while local.endpoint.status().role == Role::Leader {
                self.environment.clock.sleep(HAND_OVER_CHECK_INTERVAL).await;
            }
            true
        };
        self.environment.clock.timeout(HAND_OVER_TIMEOUT, handed).await.unwrap_or(false)
    }

    pub(super) async fn shutdown(&self) {
        // Requests and tasks could start replicas again, so that is prevented first.
        let logs = self.logs.lock().close();
        self.tasks.lock().expect(POISONED).clear();
        join_all(logs.into_values().map(|log| log.state.shutdown())).await;
        if let Some(catalog) = self.catalog.send_replace(None) {
            catalog.shutdown().await;
        }
        self.peers.close();
        let (done, closed) = oneshot::channel();
        self.journal.close(Box::new(move |result| {
            let _ = done.send(result);
        }));
        if let Ok(Err(error)) = closed.await {
            tracing::error!(%error, "cannot close the journal");
        }
        if let Err(error) = self.kv.close() {
            // The store is a cache of the journal, and the next start rebuilds it.
            tracing::warn!(%error, "the metadata store was not closed cleanly");
        }
    }

    /// Ends everything at once, like a crash.
    pub(super) fn abort(&self) {
        self.logs.lock().close();
        self.tasks.lock().expect(POISONED).clear();
        self.peers.close();
        self.catalog.send_replace(None);
    }
}

/// Saves the state of every machine, as far as its entries are durable in the journal.
fn save_states(node: &Weak<Inner>) {
    let Some(node) = node.upgrade() else { return };
    let catalog = node.catalog().map(|catalog| (LogId::CATALOG, catalog.save_state_if_worthwhile()));
    let logs = node.logs.lock().active().clone();
    let logs = logs.into_iter().filter_map(|(id, log)| Some((id, log.state.save_state()?)));
    for (group, saved) in catalog.into_iter().chain(logs) {
        if let Err(error) = saved {
            tracing::error!(group = group.get(), %error, "cannot save a state");
        }
    }
}

impl Inner {
    /// True if `node` is this node.
    pub(crate) fn is_me(&self, node: NodeId) -> bool {
        self.config.node == node
    }
}
